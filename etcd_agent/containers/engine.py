"""Asks podman and Docker about containers, through their own programs. Safe from any thread."""

from __future__ import annotations

import contextlib
import json
import os
import re
import shutil
import time
from collections.abc import Sequence

from etcd_agent.containers import privileged
from etcd_agent.containers.container import COMPOSE, Container
from etcd_agent.errors import BusyError, ReloadError
from etcd_agent.process import commands, procfs

ENGINES = ("podman", "docker")
_MONITORS = {"conmon": "podman", "containerd-shim": "docker"}
_FRESH_S = 3.0
"""How long the description of a container is used again, if its process lives."""
_ABSENT = ("no such container", "no such object", "no container with")
_AWAY = re.compile(r"(?i)(?:cannot|failed to) connect to the docker|error during connect|: no answer: ")
_NUMBERED = re.compile(r"(.+[-_])\d+")
_TRIES = 3
_TIME = re.compile(r"\d\d:\d\d:\d\d[.,\d]*")

_latest: dict[str, tuple[float, Container]] = {}
_replicas: dict[tuple[str, ...], tuple[float, list[Container]]] = {}


def find(name: str) -> Container | None:
    """Return the container as it is now; None if no engine has it. Raises ReloadError.

    If a replica of a compose service does not run, another replica that runs stands for it.
    """
    asked_s, known = _latest.get(name, (0.0, None))
    if known and _is_fresh(asked_s, [known]):
        return known
    engines = [known.engine] if known else list(filter(shutil.which, ENGINES))
    if not engines:
        raise ReloadError(f"container {name}: expected podman or docker in PATH")
    errors = {}
    for engine in engines:
        try:
            if found := _named(engine, name):
                _latest[name] = time.monotonic(), found
                return found
        except ReloadError as failure:
            errors[engine] = str(failure)
    # The container may run behind an engine that does not answer.
    if errors and not (len(engines) > len(errors) and list(errors) == ["docker"] and _is_docker_unused()):
        raise BusyError(f"container {name}: {'; '.join(errors.values())}")
    return None


def _is_fresh(asked_s: float, containers: Sequence[Container]) -> bool:
    is_alive = all(each.pid and procfs.is_alive(each.pid) for each in containers)
    return is_alive and time.monotonic() - asked_s < _FRESH_S


def _named(engine: str, name: str) -> Container | None:
    try:
        (found,) = inspect(engine, name)
    except ReloadError as failure:
        if not _is_absent(failure):
            raise
        named = None
    else:
        named = found if found.name == name else None  # An engine also takes "db" as the beginning of an ID.
    replica = _NUMBERED.fullmatch(name)
    if not replica or (named and (named.pid or not named.is_of_compose)):
        return named
    for other in _listed(engine, f"--filter=label={COMPOSE}service", f"--filter=name={replica[1]}"):
        if other.pid and (numbered := _NUMBERED.fullmatch(other.name)) and numbered[1] == replica[1]:
            return other
    return named


def _is_absent(failure: ReloadError) -> bool:
    return any(words in str(failure).lower() for words in _ABSENT)


def _is_docker_unused() -> bool:
    """Whether this host has only Docker's client: no daemon is meant to run, and no container is left."""
    if "docker" in _with_containers() or "DOCKER_HOST" in os.environ:
        return False
    shown = privileged.run(("systemctl", "show", "--property=ActiveState,UnitFileState", "docker.service"))
    return shown.ok and "ActiveState=inactive" in shown.output and "=enabled" not in shown.output


def error(message: str, output: str) -> ReloadError:
    """Return the error of a command with this output. An engine that is away says nothing about the files."""
    return (BusyError if _AWAY.search(output) else ReloadError)(message)


def replicas(container: Container) -> list[Container]:
    """Return the container, and then the other replicas of its compose service. Raises ReloadError."""
    if not container.is_of_compose or container.is_one_off:
        return [container]
    labels = tuple(f"{name}={container.label(name)}" for name in (f"{COMPOSE}project", f"{COMPOSE}service"))
    asked_s, found = _replicas.get(labels, (0.0, []))
    if container.id not in (each.id for each in found) or not _is_fresh(asked_s, found):
        found = _listed(
            container.engine, "--all", *(f"--filter=label={each}" for each in labels), known=container
        )
        _replicas[labels] = time.monotonic(), found
    return [container, *(each for each in found if each.id != container.id and not each.is_one_off)]


def all_of(engine: str) -> list[Container]:
    """Return all containers of an engine. Raises ReloadError."""
    return _listed(engine, "--all")


def _listed(engine: str, *options: str, known: Container | None = None) -> list[Container]:
    """Return the containers of ``ps`` with these options, by name. ``known`` is not asked for again."""
    for tries_left in reversed(range(_TRIES)):
        ids = _output((engine, "ps", "--quiet", "--no-trunc", *options)).decode().split()
        found = [known] if known and known.id in ids else []
        try:
            if others := [each for each in ids if not known or each != known.id]:
                found += inspect(engine, *others)
            break
        except ReloadError as failure:  # A container may be removed between the two questions.
            if not tries_left or not _is_absent(failure):
                raise
    return sorted(found, key=lambda container: (len(container.name), container.name))


def has_image(container: Container, name: str) -> bool:
    """Whether this name stands for the container's image now."""
    found = privileged.run((container.engine, "image", "inspect", "--format={{.Id}}", name))
    return found.ok and container.get("Image").removeprefix("sha256:") in found.output


def image_of(container: Container) -> str:
    """Return the name of the container's image; its ID if the tag has moved."""
    return container.image_name if has_image(container, container.image_name) else str(container.get("Image"))


def latest(name: str) -> Container | None:
    """Return the container, or its last description if it was removed. Raises ReloadError."""
    return find(name) or remembered(name)


def remembered(name: str) -> Container | None:
    """Return the last description of a container, without a call."""
    return _latest[name][1] if name in _latest else None


def running() -> list[Container]:
    """Return the running containers. An engine is only asked if /proc shows that it has some."""
    found = []
    for engine in filter(_with_containers().__contains__, ENGINES):
        with contextlib.suppress(ReloadError):  # This user may have no access.
            found += _listed(engine)
    return found


def _with_containers() -> set[str | None]:
    """Return the engines of which /proc shows a container."""
    monitors = (pid for pid in procfs.pids() if procfs.name(pid) in _MONITORS)
    return {_MONITORS.get(procfs.name(pid)) for pid in monitors if not procfs.is_in_container(pid)}


def was_stopped_on_request(container: Container) -> bool:
    """Whether the engine has recorded a stop since the container's start."""
    end = "--stream=false" if container.engine == "podman" else f"--until={time.time():.3f}"
    filters = (f"--filter=container={container.id}", "--filter=event=stop")
    since = f"--since={container.get('State', 'StartedAt')}"
    result = privileged.run((container.engine, "events", since, end, *filters))
    return result.ok and container.id in result.output


def log_since(container: Container, since_s: float, pattern: re.Pattern[str] | None = None) -> str:
    """Return what the container, or its successor, has logged since then; or each ``pattern``."""
    result = privileged.run((container.engine, "logs", f"--since={since_s:.3f}", "--tail=30", container.name))
    lines = pattern.findall(result.output) if pattern else result.output.splitlines()
    distinct = {_TIME.sub("", line): line for line in lines}  # Each start in a loop logs the same.
    return commands.excerpt("\n".join(distinct.values())) if result.ok else ""


def inspect(engine: str, *names: str) -> list[Container]:
    """Return these containers as they are now. Raises ReloadError."""
    answer = _output((engine, "container", "inspect", *names))
    try:
        return [Container(engine, document) for document in json.loads(answer)]
    except ValueError as failure:
        raise ReloadError(f"{engine} container inspect: expected JSON: {failure}") from failure


def _output(words: Sequence[str]) -> bytes:
    try:
        return privileged.output(words)
    except ReloadError as failure:
        raise error(str(failure), str(failure)) from failure
