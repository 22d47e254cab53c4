"""Lets compose itself create a service again, if a copy cannot do: as when a key is a part of ``image``.

compose does not get the project's files, which may have been edited. The agent writes a file with this one
service: its definition as it was deployed, and over that all that the running container shows.
"""

from __future__ import annotations

import os
import re
import shutil
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path
from typing import Any

from etcd_agent.containers import api, engine, privileged
from etcd_agent.containers.compose.definition import (
    OF_PROJECT,
    Definition,
    Service,
    as_yaml,
    project_folder,
    scalar,
    texts_in,
)
from etcd_agent.containers.compose.interpolation import (
    Origin,
    Part,
    Value,
    escaped,
    expanded,
    has_own,
    text_of,
)
from etcd_agent.containers.compose.shown import plain_settings
from etcd_agent.containers.compose.variables import Variables
from etcd_agent.containers.container import COMPOSE, KEPT, OF_DEPLOYMENT, Container
from etcd_agent.containers.copies import Copy, endpoints_of
from etcd_agent.process import commands

_SHOWN = {"command": "Cmd", "user": "User", "working_dir": "WorkingDir"}
_NAMESPACES = {"network_mode": "NetworkMode", "ipc": "IpcMode", "pid": "PidMode"}
_OF_THE_PROGRAMS = (COMPOSE, "io.podman.compose.", KEPT)
_SCALES = ("scale", "deploy.replicas")
_UNNAMED = re.compile(r"[0-9a-f]{64}")


class Program:
    """compose for the service of these replicas, as it was deployed."""

    def __init__(self, replicas: Sequence[Container], definition: Definition, variables: Variables) -> None:
        self._replicas, self._container = replicas, replicas[0]
        self._definition, self._variables = definition, variables
        self._scope = variables.scope | {name: [Part(text)] for name, text in self._shell_variables()}
        self._plain = plain_settings(self._container) | dict.fromkeys(_SCALES)
        self._unknown: list[str] = []
        self.guesses: list[str] = []
        """A warning for each default that compose would use, although the pipeline may have overridden it."""
        self._exported: dict[str, str] = {}
        self._project: dict[str, dict[str, Any]] = {"networks": {}, "volumes": {}}
        self._service = self._new_service()

    def obstacle(self) -> str:
        """Return why compose cannot create the same containers, with the cure; or ""."""
        container = self._container
        if not self._definition.service:
            return "its compose files cannot be read: fix them"
        if container.is_of_podman and not container.is_of_podman_compose:
            for other in engine.all_of(container.engine):
                if any(map(other.needs, self._replicas)):
                    return f"podman does not let compose remove it while {other.name} exists: deploy by hand"
        return next(iter(self._unknown), "")

    def run(self, before: Sequence[str], timeout_s: float) -> commands.Result:
        """Create all replicas again, as the arguments of the command ``before``. Raises ReloadError."""
        container, name = self._container, self._container.label(f"{COMPOSE}service")
        project: dict[str, Any] = {**self._project, "services": {name: self._service}}
        if container.is_of_podman_compose:
            # If it covers all services, it removes the project's pod and networks.
            project["services"][f"not-{name}"] = {"image": "none", "network_mode": "none"}
            project["x-podman"] = self._of_project("x-podman") | {"in_pod": bool(container.get("Pod"))}
        with privileged.private_folder() as folder:
            Path(folder, "compose.yaml").write_bytes(os.fsencode(as_yaml(project)))
            Path(folder, "empty").touch()
            words = [
                *(*before, "env", f"--chdir={folder}", *self._program()),
                f"--project-name={container.label(f'{COMPOSE}project')}",
                *(f"--file={folder}/compose.yaml", f"--env-file={folder}/empty"),
                *("up", "-d", "--no-deps", "--no-build", "--force-recreate"),
                *(f"--scale={name}={self._service['deploy']['replicas']}", name),
            ]
            return privileged.run_hidden(words, self._exported, timeout_s)

    def _program(self) -> list[str]:
        container = self._container
        if container.is_of_podman_compose:
            return ["podman-compose"]
        is_old = container.label(f"{COMPOSE}version").startswith("1.") and shutil.which("docker-compose")
        is_plugin = not is_old and privileged.run(("docker", "compose", "version")).ok
        return [
            *[f"DOCKER_HOST=unix://{api.podman_socket()}"] * (container.engine == "podman"),
            *(("docker", "compose") if is_plugin else ("docker-compose",)),
            *("--project-directory", project_folder(container)),
        ]

    # The service

    def _new_service(self) -> Service:
        """Return each setting with a key from the definition, and the others from the container if it can."""
        given, shown = self._definition.service, self._shown()
        names = [name for name in self._definition.settings if name != "networks"]
        own = {name: self._filled(given[name], name) for name in names if self._has_key(given[name])}
        service = {name: self._filled(given[name], name) for name in names if name not in shown | own}
        service |= _as_templates(shown) | own
        if "volumes" in own:
            service["volumes"] = list(map(self._with_whole_source, own["volumes"]))
        for setting in ("secrets", "configs"):
            self._project[setting] = dict(self._injected(setting))
        service["labels"] = _as_mapping(service.get("labels") or {}) | _as_templates(
            {KEPT + name: self._container.label(name) for name in OF_DEPLOYMENT}
        )
        wanted = given.get("scale") or (given.get("deploy") or {}).get("replicas")
        count = text_of(expanded(scalar(wanted), self._scope)) if self._has_key(wanted) else ""
        replicas = int(count) if count.isdecimal() else len(self._replicas)
        service["deploy"] = (service.get("deploy") or {}) | {"mode": "replicated", "replicas": replicas}
        service |= {"scale": None} | ({} if replicas == 1 else {"container_name": None})
        return {name: value for name, value in service.items() if value not in (None, "")}

    def _shown(self) -> Service:
        """Return the settings that the container shows. None stands for a setting that it does not have."""
        container, given = self._container, self._definition.service
        variables = Copy(container, self._variables.needs(removes=True).changes).variables
        config = container.get("Config")
        labels = config.get("Labels") or {}
        shown: Service = {name: config[field] for name, field in _SHOWN.items() if field in config} | {
            "image": engine.image_of(container),
            "environment": variables,
            "labels": {name: text for name, text in labels.items() if not name.startswith(_OF_THE_PROGRAMS)},
        }
        if self._has_key(given.get("image")):  # The container also shows what its present image has given.
            named = self._variables.values(self._scope)
            shown = {"environment": {name: text for name, text in variables.items() if name in named}}
            shown["pull_policy"] = given.get("pull_policy")
        shown |= {"container_name": container.name, "volumes": self._volumes(), "volumes_from": None}
        shown |= self._ports() | self._networks()
        for name, field in _NAMESPACES.items():
            if str(given.get(name)).startswith("service:"):
                shown[name] = container.get("HostConfig", field)
        return shown | {"label_file": None}

    def _ports(self) -> Service:
        bindings = [each.get("HostConfig", "PortBindings") or {} for each in self._replicas]
        if any(each != bindings[0] for each in bindings):  # The engine has chosen them.
            return {}
        ports = [
            f"{f'[{address}]' if ':' in address else address}:{each['HostPort']}:{port}".lstrip(":")
            for port, bound in bindings[0].items()
            for each in bound or ()
            for address in [each["HostIp"]]
        ]
        return {"ports": ports or None}

    def _networks(self) -> Service:
        """Return the container's networks. They are external, so that compose never creates one again."""
        container, given = self._container, self._definition.service
        endpoints = endpoints_of(container)
        links = [link for each in endpoints.values() for link in each.get("Links", ())]
        found: Service = {"links": None, "external_links": links or None, "networks": None}
        if not endpoints or "network_mode" in given:
            return found | {"network_mode": container.get("HostConfig", "NetworkMode")}
        options = {
            self._network_of(name): self._filled(each, "networks")
            for name, each in _as_mapping(given.get("networks") or {}).items()
        }
        self._project["networks"] = {name: {"external": True} for name in endpoints}
        return found | {"networks": {name: options.get(name) or {} for name in endpoints}}

    def _volumes(self) -> list[Any] | None:
        """Return the container's mounts, with the options that the definition gives them."""
        entries = self._filled(self._definition.service.get("volumes") or [])
        given = {os.path.normpath(_target_of(entry)): entry for entry in entries}
        found: list[Any] = [
            each for each in entries if isinstance(each, dict) and each.get("type") == "tmpfs"
        ]
        for mount in self._container.get("Mounts") or ():
            source, target = mount.get("Name") or mount.get("Source"), mount["Destination"]
            if mount["Type"] not in ("bind", "volume") or target in self._definition.injected:
                continue
            if _UNNAMED.fullmatch(source):  # Each replica has its own, which compose passes on.
                found.append(target)
                continue
            self._project["volumes"] |= {source: {"external": True}} if mount.get("Name") else {}
            entry = given.get(os.path.normpath(target), "")
            if isinstance(entry, dict):
                found.append(entry | {"source": source})
            else:
                options = entry.split(":")[2:] or ["rw" if mount["RW"] else "ro"]
                found.append(":".join((source, target, *options)))
        return found or None

    def _with_whole_source(self, entry: Any) -> Any:
        """Return an entry of ``volumes`` for a file in another folder, and declare its volume."""
        source, colon, rest = (
            entry.partition(":") if isinstance(entry, str) else (entry.get("source"), ":", "")
        )
        if not (source and colon):
            return entry
        if source.startswith((".", "/", "~")):
            source = self._whole(source)
        else:
            self._project["volumes"][source] = self._filled(
                self._of_project("volumes").get(source), "volumes"
            )
        return f"{source}:{rest}" if isinstance(entry, str) else entry | {"source": source}

    def _injected(self, setting: str) -> Iterator[tuple[str, Any]]:
        """Yield the declaration of each of the service's secrets or configs."""
        for name, given in self._definition.sources(setting).items():
            source = self._filled(given, setting)
            if variable := source.get("environment"):
                self._exported[variable] = self._filled(f"${{{variable}}}", setting).replace("$$", "$")
            yield name, source | ({"file": self._whole(source["file"])} if "file" in source else {})

    def _of_project(self, setting: str) -> dict[str, Any]:
        return dict(self._definition.service.get(OF_PROJECT, {}).get(setting) or {})

    def _network_of(self, name: str) -> str:
        """Return the engine's name for a network of the project."""
        declared = self._filled(self._of_project("networks").get(name) or {})
        usual = name if declared.get("external") else f"{self._container.label(f'{COMPOSE}project')}_{name}"
        return str(declared.get("name") or usual)

    def _whole(self, path: str) -> str:
        return os.path.normpath(os.path.join(project_folder(self._container), os.path.expanduser(path)))

    # Variables

    def _has_key(self, value: Any) -> bool:
        return any(has_own(expanded(template, self._scope)) for template in texts_in(value))

    def _filled(self, value: Any, setting: str = "") -> Any:
        """Return a value with its variables filled in. Those of a ``setting`` must be known, or be shown."""
        if setting in self._plain and "$" in str(value) and not self._has_key(value):
            return _as_templates(self._plain[setting])
        if isinstance(value, dict):
            return {name: self._filled(each, setting and f"{setting}.{name}") for name, each in value.items()}
        if not isinstance(value, str):
            return [self._filled(each, setting) for each in value] if isinstance(value, list) else value
        parts, where = expanded(value, self._scope), self._definition.scope_files[0]
        self._unknown += (
            f"{setting} has ${{{part.name}}}, whose value is not known: set it in {where}"
            for part in parts
            if setting and part.origin is Origin.UNKNOWN
        )
        self.guesses += (
            f"a change gives {setting} the default of ${{{part.name}}}: for another value, set it in {where}"
            for part in parts
            if setting and part.origin is Origin.ASSUMED and part.name not in self._scope
        )
        return escaped(text_of(parts))

    def _shell_variables(self) -> Iterator[tuple[str, str]]:
        """Yield the values that compose has filled in, as the container shows them."""
        present, scope = self._container.variables, self._variables.scope
        shown: list[tuple[Value, str | None]] = [
            (expanded(f"${name}" if template is None else template, scope), present.get(name))
            for name, template in self._definition.environment.items()
        ]
        image, name = expanded(self._definition.service.get("image", ""), scope), self._container.image_name
        # podman puts a registry before a short name.
        shown += ((image, name.split("/", number)[-1]) for number in range(name.count("/") + 1))
        command, words = self._definition.service.get("command"), self._container.get("Config", "Cmd") or []
        pairs = (
            zip(command, words, strict=False) if isinstance(command, list) else [(command, " ".join(words))]
        )
        shown += ((expanded(template, scope), word) for template, word in pairs if isinstance(template, str))
        for value, text in shown:
            if len(found := self._variables.pieces(value, text)) == 1:
                for part, piece in zip(value, found[0], strict=True):
                    is_other = part.origin is Origin.UNKNOWN or part.text != piece
                    if part.name and not part.is_own and is_other:
                        yield part.name, piece


def _as_templates(value: Any) -> Any:
    """Return a value in which compose finds no variable."""
    if isinstance(value, dict):
        return {name: _as_templates(each) for name, each in value.items()}
    if isinstance(value, list):
        return list(map(_as_templates, value))
    return escaped(value) if isinstance(value, str) else value


def _as_mapping(entries: Mapping[str, Any] | Sequence[str]) -> dict[str, Any]:
    return dict(entries if isinstance(entries, Mapping) else (each.partition("=")[::2] for each in entries))


def _target_of(entry: Any) -> str:
    return str(entry.get("target") if isinstance(entry, dict) else entry.split(":")[:2][-1])
