"""Lets compose itself create a service again, if a copy cannot do: as when a key is a part of ``command``.

compose gets the deployment's circumstances from the running containers, and runs only if the comparison of
its definition with those containers shows no other change.
"""

from __future__ import annotations

import json
import os
import re
import shutil
from collections.abc import Iterator, Sequence
from pathlib import Path

from etcd_agent.containers import api, engine, privileged
from etcd_agent.containers.compose.definition import PINS, Definition, project_files, project_folder
from etcd_agent.containers.compose.interpolation import Origin, Part, Value, expanded, has_own, text_of
from etcd_agent.containers.compose.variables import Variables
from etcd_agent.containers.container import COMPOSE, Container
from etcd_agent.process import commands

_KNOWS_NO_DEPS = (1, 4)
_PORT = re.compile(r"(?:.*:)?(\d+):(\d+)(/\w+)?")


class Program:
    """compose for the service of these replicas, as it was deployed."""

    def __init__(self, replicas: Sequence[Container], definition: Definition, variables: Variables) -> None:
        self._replicas, self._container = replicas, replicas[0]
        self._definition, self._variables = definition, variables
        self._of_shell = dict(self._shell_variables())
        self._scope = variables.scope | {name: [Part(text)] for name, text in self._of_shell.items()}

    def difference(self) -> str:
        """Return what else compose would change, with the cure; or ""."""
        container, service = self._container, self._definition.service
        if not service or Definition.of(container).service != service:
            return "the compose files have changed since the deployment: deploy the edit, or take it back"
        if other := next(filter(self._is_tied_to, engine.all_of(container.engine)), None):
            return f"{other.name} is tied to it, and would fail or be restarted: deploy such changes by hand"
        for setting, templates in self._definition.settings.items():
            for part in (part for template in templates for part in expanded(template, self._scope)):
                if part.origin is Origin.UNKNOWN and setting != "image":
                    where = self._definition.scope_files[0]
                    return f"{setting} has ${{{part.name}}}, whose value is not known: set it in {where}"
        if found := next(self._other_changes(), ""):
            return f"compose would also change {found}: deploy the edit, or take it back"
        return ""

    def run(self, timeout_s: float) -> commands.Result:
        """Create all replicas again. Raises ReloadError."""
        container, name = self._container, self._container.label(f"{COMPOSE}service")
        files = project_files(container, "config_files")
        with privileged.private_folder() as folder:
            if pins := self._pins():
                files.append(f"{folder}/{PINS}")
                Path(files[-1]).write_text(json.dumps({"services": {name: pins}}))
            words = [
                *("env", f"--chdir={project_folder(container)}", *self._program()),
                f"--project-name={container.label(f'{COMPOSE}project')}",
                *(f"--file={path}" for path in files),
                *(f"--env-file={path}" for path in self._variables.given_scope_files),
                *(f"--profile={profile}" for profile in self._definition.service.get("profiles", ())),
                *("up", "-d", "--no-deps", "--no-build", "--force-recreate"),
                *(f"--scale={name}={len(self._replicas)}", name),
            ]
            return privileged.run_hidden(words, self._of_shell, timeout_s)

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

    def _pins(self) -> dict[str, str]:
        """Return the settings that keep the image, unless a key chooses it or compose would keep it."""
        service = self._definition.service
        image = expanded(service.get("image", ""), self._scope)
        if any(part.origin is Origin.OWN for part in image):
            return {}
        kept = engine.image_of(self._container)
        if "pull_policy" in service:
            return {"image": kept, "pull_policy": "never"}
        return {} if engine.has_image(self._container, text_of(image) or kept) else {"image": kept}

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
        for value, text in shown:
            if len(found := self._variables.pieces(value, text)) == 1:
                for part, piece in zip(value, found[0], strict=True):
                    is_other = part.origin is Origin.UNKNOWN or part.text != piece
                    if part.name and not part.is_own and is_other:
                        yield part.name, piece

    def _other_changes(self) -> Iterator[str]:
        container, service = self._container, self._definition.service
        for name, value in self._variables.values(self._scope).items():
            if not has_own(value) and container.variables.get(name) != text_of(value):
                yield f"the variable {name}"
        mounted = {volume.target: volume.source for volume in container.volumes}
        for source, target, *_ in (each.split(":") for each in self._short("volumes") if ":" in each):
            path = os.path.realpath(os.path.join(project_folder(container), source))
            found = mounted.get(os.path.normpath(target))
            if found is None or (source.startswith((".", "/")) and found != path):
                yield f"the mount {target}"
        bindings = container.get("HostConfig", "PortBindings") or {}
        for port in filter(None, map(_PORT.fullmatch, self._short("ports"))):
            bound = [each["HostPort"] for each in bindings.get(port[2] + (port[3] or "/tcp")) or ()]
            if port[1] not in bound and service.get("network_mode") != "host":
                yield f"the port {port[1]}"

    def _short(self, setting: str) -> list[str]:
        """Return the entries of a setting that are in the short syntax, and have no key."""
        entries = (each for each in self._definition.service.get(setting) or () if isinstance(each, str))
        values = (expanded(entry, self._scope) for entry in entries)
        return [text_of(value) for value in values if not has_own(value)]

    def _is_tied_to(self, other: Container) -> bool:
        """Whether a container needs a replica, or an old podman-compose would stop it with the replicas."""
        version = tuple(map(int, re.findall(r"\d+", self._container.label("io.podman.compose.version"))))
        is_needed = () < version < _KNOWS_NO_DEPS and any(each.needs(other) for each in self._replicas)
        return any(map(other.needs, self._replicas)) or (is_needed and not other.get("IsInfra"))
