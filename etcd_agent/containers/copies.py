"""Copies a compose container with other variables or arguments, and proves that nothing else differs.

The copy is made from the running container, so it needs neither the deployment's shell nor its files.
podman has recorded the command of podman-compose; other containers are sent back to the API as described.
"""

from __future__ import annotations

import io
import json
import os
from collections.abc import Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Any
from urllib.parse import quote

from etcd_agent.containers import api, engine, environment, privileged
from etcd_agent.containers.container import COMPOSE, SHARED_NAMESPACES, Container
from etcd_agent.errors import BusyError, ReloadError

_CREATE_LIMIT_S = 120.0
_TRIAL = "etcd-py-agent-check"
_PROJECT_LABELS = (f"{COMPOSE}project", "io.podman.compose.project")
_GIVEN_ANEW = ("-e", "--env", "--env-file", "--name", "-p", "--pull", "--requires")
_OF_AN_ENDPOINT = ("IPAMConfig", "Links", "Aliases", "DriverOpts", "GwPriority")
# These name the container itself, or are compared in another form.
_NOT_COMPARED = {
    *("Env", "Image", "Hostname", "CreateCommand", "Annotations", "Labels", "Binds", "Mounts"),
    *("VolumesFrom", "Links", "LogConfig", "Volumes", "AttachStdout", "AttachStderr"),
}


@dataclass(frozen=True, slots=True)
class Copy:
    """How to copy ``original``. ``changes`` has None for a variable that goes.

    ``successors``: the containers that replace others, by the IDs of those. ``injected``: the paths of the
    files that compose has copied into the container. ``is_trial``: the copy belongs to no project.
    ``command``: the words in place of the original's command, if these differ.
    """

    original: Container
    changes: Mapping[str, str | None] = field(default_factory=dict, repr=False)
    successors: Mapping[str, Container] = field(default_factory=dict)
    injected: Collection[str] = ()
    is_trial: bool = False
    command: Sequence[str] = field(default=(), repr=False)

    @property
    def differs(self) -> bool:
        """Whether the copy gets other variables or another command."""
        return bool(self.changes or self.command)

    def create(self, name: str) -> Container:
        """Return the copy, which is not started. After a ReloadError there is none."""
        original = self.original
        try:
            if original.is_of_podman_compose:
                self._by_command(name)
            else:
                self._by_api(name)
            (copy,) = engine.inspect(original.engine, name)
            if found := next(self._differences(copy), ""):
                raise ReloadError(f"it would have another {found}")
        except ReloadError as error:
            privileged.run((original.engine, "rm", name))
            kind = BusyError if isinstance(error, BusyError) else ReloadError
            reason = environment.masked(str(error), (*self.variables.values(), *self.command))
            raise kind(f"{original.name} cannot be copied: {reason}") from None
        return copy

    def try_out(self) -> None:
        """Create a copy, and remove it. Raises ReloadError."""
        copy = replace(self, is_trial=True).create(f"{_TRIAL}-{os.urandom(4).hex()}")
        privileged.run((copy.engine, "rm", copy.id))

    @property
    def variables(self) -> dict[str, str]:
        """The variables that the copy gets."""
        variables = {**self.original.variables, **self.changes}
        if variables.get("HOSTNAME") == self.original.get("Config", "Hostname"):
            variables.pop("HOSTNAME", None)  # podman sets it at the start.
        return {name: value for name, value in variables.items() if value is not None}

    @property
    def _labels(self) -> dict[str, str]:
        labels = dict(self.original.get("Config", "Labels") or {})
        return labels | {name: _TRIAL for name in _PROJECT_LABELS if self.is_trial and name in labels}

    # podman-compose

    def _by_command(self, name: str) -> None:
        original = self.original
        before, options, command = _parts_of_command(original)
        has_ports = "-p" in options
        options = _without(options, _GIVEN_ANEW)
        options += (f"--label={label}={_TRIAL}" for label in _PROJECT_LABELS if self.is_trial)
        options += (f"--requires={','.join(required)}" for required in [self._required()] if required)
        # A port that podman has chosen, and an unnamed volume, stay the same.
        for port, bindings in original.get("HostConfig", "PortBindings").items() if has_ports else ():
            for binding in bindings or ():
                address = f"[{binding['HostIp']}]" if ":" in binding["HostIp"] else binding["HostIp"]
                options += ("-p", f"{address}:{binding['HostPort']}:{port}".removeprefix(":"))
        for mount in original.get("Mounts") or ():
            if mount.get("Name") and not any(mount["Name"] in word for word in options):
                options.append(f"--volume={mount['Name']}:{mount['Destination']}")
        lines = {variable: value for variable, value in self.variables.items() if value.isprintable()}
        exported = {variable: value for variable, value in self.variables.items() if variable not in lines}
        with privileged.private_folder() as folder:
            path = Path(folder, "variables")
            path.write_bytes(os.fsencode("".join(f"{each}={value}\n" for each, value in lines.items())))
            words = [
                *(original.engine, *before, "create", f"--name={name}", *options, "--pull=never"),
                *(f"--env-file={path}", *(f"--env={variable}" for variable in exported)),
                *(engine.image_of(original), *(self.command or command)),
            ]
            result = privileged.run_hidden(words, exported, _CREATE_LIMIT_S)
        if not result.ok:
            raise ReloadError(f"podman create: {result.ending(_CREATE_LIMIT_S)}")

    def _required(self) -> list[str]:
        """Return the containers that the copy requires. podman would start those that do not run."""
        ids = [] if self.is_trial else self.original.get("Dependencies") or []
        others = [each for each in ids if each not in self.successors]
        found = engine.inspect(self.original.engine, *others) if others else []
        found += (self.successors[each] for each in ids if each in self.successors)
        return [each.id for each in found if each.pid and not each.get("IsInfra")]

    # Docker Compose

    def _by_api(self, name: str) -> None:
        program, path = self.original.engine, f"/containers/{self.original.id}"
        described = Container(program, json.loads(api.call(program, "GET", f"{path}/json")))
        host, endpoints = self._host_config(described), endpoints_of(described)
        first = host["NetworkMode"] if host["NetworkMode"] in endpoints else next(iter(endpoints), None)
        if first and described.is_of_podman:
            host["NetworkMode"] = first
        networking = {"EndpointsConfig": {first: endpoints.pop(first)} if first else {}}
        request = self._config(described) | {"HostConfig": host, "NetworkingConfig": networking}
        api.call(program, "POST", f"/containers/create?name={name}", request)
        for network, endpoint in endpoints.items():  # Older engines take only one at the creation.
            body = {"Container": name, "EndpointConfig": endpoint}
            api.call(program, "POST", f"/networks/{quote(network)}/connect", body)
        for each in self.injected:
            if not self.original.on_host(each) and (archive := _archive_of(self.original, each)):
                api.call(program, "PUT", f"/containers/{name}/archive?path=/", archive)

    def _config(self, described: Container) -> dict[str, Any]:
        config = dict(described.get("Config")) | ({"Cmd": list(self.command)} if self.command else {})
        if not _has_own_hostname(described):
            config |= {"Hostname": "", "Domainname": ""}
        if str(described.get("HostConfig", "NetworkMode")).startswith("container:"):
            config["ExposedPorts"] = None  # Those of the image are refused in a request.
        return config | {
            "Env": [f"{name}={value}" for name, value in self.variables.items()],
            "Entrypoint": config.get("Entrypoint") or [],  # Without a list, that of the image would count.
            "Image": engine.image_of(self.original),
            "Labels": self._labels,
        }

    def _host_config(self, described: Container) -> dict[str, Any]:
        host = dict(described.get("HostConfig")) | {"VolumesFrom": None}
        host |= {name: self._shared(host.get(name)) for name in SHARED_NAMESPACES}
        # Unnamed volumes, and those of `volumes_from`, have no source in the request.
        present = {mount["Destination"]: mount for mount in described.get("Mounts") or ()}
        host["Mounts"] = [
            {"Source": present.pop(os.path.normpath(mount["Target"]), {}).get("Name", "")} | mount
            for mount in host.get("Mounts") or ()
        ]
        bound = {os.path.normpath(bind.split(":")[1]) for bind in host.get("Binds") or () if ":" in bind}
        host["Binds"] = [bind for bind in host.get("Binds") or () if ":" in bind] + [
            f"{mount.get('Name') or mount['Source']}:{target}:{'rw' if mount['RW'] else 'ro'}"
            for target, mount in present.items()
            if target not in bound and mount["Type"] in ("bind", "volume")
        ]
        if described.is_of_podman:  # It describes these in another form than it takes.
            limits = host.get("Ulimits") or ()
            host["Ulimits"] = [
                each | {"Name": each["Name"].removeprefix("RLIMIT_").lower()} for each in limits
            ]
            host |= {"Runtime": "", "MemorySwappiness": max(host.get("MemorySwappiness") or 0, 0) or None}
            host |= {"CpuPeriod": 0, "CpuQuota": 0} if host.get("NanoCpus") else {}
        return host

    def _shared(self, mode: Any) -> Any:
        """Return the mode of a namespace, which may be that of a container that has a successor."""
        successor = self.successors.get(str(mode).removeprefix("container:"))
        return f"container:{successor.id}" if successor else mode

    # The comparison

    def _differences(self, copy: Container) -> Iterator[str]:
        old = self.original
        yield from (
            f"variable {name}" for name, text in self.variables.items() if copy.variables.get(name) != text
        )
        labels = copy.get("Config", "Labels") or {}
        yield from (f"label {name}" for name, text in self._labels.items() if labels.get(name) != text)
        if _has_own_hostname(old) and old.get("Config", "Hostname") != copy.get("Config", "Hostname"):
            yield "host name"
        was, now = _summary(old), _summary(copy)
        if self.command:  # It has as many words as the original's command, and follows the entry point.
            was["command"] = [*was["command"][: -len(self.command)], *self.command]
            was |= {"Cmd": list(self.command)} if "Cmd" in was else {}
        for name in was.keys() | now.keys():
            expected = self._shared(was.get(name)) if name in SHARED_NAMESPACES else was.get(name)
            if expected != now.get(name):
                yield name


def _summary(container: Container) -> dict[str, Any]:
    """Return what a copy must share with its original, by the name of each difference."""
    found = {
        "image": container.get("Image"),
        "command": [container.get("Path"), *(container.get("Args") or ())],
        "set of ports": container.get("HostConfig", "PortBindings"),
        "pod": container.get("Pod"),
    }
    for mount in container.get("Mounts") or ():
        found[f"mount {mount['Destination']}"] = mount.get("Source"), mount["RW"]
    for name, endpoint in endpoints_of(container).items():
        found[f"network {name}"] = sorted(endpoint.get("Aliases", ())), endpoint.get("IPAMConfig")
    if not container.is_of_podman_compose:  # The same command gives the same settings.
        settings = {**container.get("Config"), **container.get("HostConfig")}
        found |= {name: value for name, value in settings.items() if name not in _NOT_COMPARED}
        found["log driver"] = container.get("HostConfig", "LogConfig", "Type")
    return {name: _normal(value) for name, value in found.items() if value}


def _normal(value: Any) -> Any:
    """Return a setting without the order of its entries, which engines do not keep."""
    is_of_entries = isinstance(value, list) and all(isinstance(each, dict) for each in value)
    return sorted(value, key=json.dumps) if is_of_entries else value


def _has_own_hostname(container: Container) -> bool:
    hostname, mode = (
        container.get("Config", "Hostname") or "",
        str(container.get("HostConfig", "NetworkMode")),
    )
    return not (
        container.id.startswith(hostname) or hostname == os.uname().nodename or mode.startswith("container:")
    )


def endpoints_of(container: Container) -> dict[str, dict[str, Any]]:
    """Return the settings of the container in each of its networks."""
    mode = str(container.get("HostConfig", "NetworkMode"))
    if mode in ("host", "none") or mode.startswith(("container:", "ns:")):
        return {}
    found = {}
    for network, endpoint in (container.get("NetworkSettings", "Networks") or {}).items():
        given = endpoint | {
            "Aliases": [each for each in endpoint.get("Aliases") or () if each != container.id[:12]]
        }
        found[network] = {name: given[name] for name in _OF_AN_ENDPOINT if given.get(name)}
    return found


def _parts_of_command(container: Container) -> tuple[list[str], list[str], list[str]]:
    """Return the words that have created a container: before the verb, before the image, and after it."""
    words, command = container.get("Config", "CreateCommand") or [], container.get("Config", "Cmd") or []
    verb = next((number for number, word in enumerate(words) if word in ("run", "create")), None)
    if verb is None:
        raise ReloadError("podman has not recorded its command")
    image = len(words) - len(command) - 1
    name = words[image].removeprefix("sha256:") if image > verb else ""
    is_image = name and (name in container.image_name or name in container.get("Image"))
    if words[image + 1 :] != command or not is_image:  # The command is that of the image.
        image, command = len(words) - 1, []
    return words[1:verb], [word for word in words[verb + 1 : image] if word != "-d"], command


def _without(options: Sequence[str], names: Collection[str]) -> list[str]:
    """Return the words without these options, each of which has a value."""
    words, kept = iter(options), []
    for word in words:
        if word in names:
            next(words, None)
        elif word.partition("=")[0] not in names:
            kept.append(word)
    return kept


def _archive_of(container: Container, path: str) -> bytes:
    """Return a tar archive with a file of the container under its whole path; b"" if it is missing."""
    import tarfile  # slow to import

    try:
        answer = api.call(container.engine, "GET", f"/containers/{container.id}/archive?path={quote(path)}")
    except BusyError:
        raise
    except ReloadError:  # The file belongs to an edit that is not deployed.
        return b""
    archive = io.BytesIO()
    with tarfile.open(fileobj=io.BytesIO(answer)) as found, tarfile.open(fileobj=archive, mode="w") as moved:
        for member in found:
            content = found.extractfile(member) if member.isfile() else None
            member.name = os.path.join(os.path.dirname(path), member.name).lstrip("/")
            moved.addfile(member, content)
    return archive.getvalue()
