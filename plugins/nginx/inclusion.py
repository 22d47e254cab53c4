"""Finds the plugin's files that nginx no longer includes, because someone has changed a site. Reads files.

A site that was switched off is no fault, and must not stop the servers of the other sites. But an upstream
that is still there without its ``include``, as after a run of Ansible, serves other servers than the keys.
"""

from __future__ import annotations

import os
import re
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass

from etcd_agent import CheckError, Resource, UpstreamCheck, real_paths, surroundings

from ..common import resolver
from . import fields
from .configuration import Configuration, read_file

_SERVERS = re.compile(rb".*\n# The servers of (\S+)\n")


@dataclass(frozen=True, slots=True)
class Unread:
    """A written file that nginx does not read.

    ``is_fault``: nginx serves something else than the keys say.
    """

    message: str
    is_fault: bool


def servers_key(content: bytes) -> str | None:
    """For a file of the template ``servers.inc``, the key of its upstream."""
    found = _SERVERS.match(content) if content.startswith(resolver.HEADER) else None
    return os.fsdecode(found[1]) if found else None


def files_of_checks(resource: Resource, files: Mapping[str, bytes]) -> dict[UpstreamCheck, str]:
    """For each check of ``[health.upstreams]``, the destination among ``files`` that has its servers."""
    dests = {servers_key(content): dest for dest, content in files.items()}
    return {
        check: dest
        for check in resource.health.upstreams
        if (dest := dests.get(f"{fields.FOLDERS['http']}/{check.upstream}"))
    }


def own_servers(conf: str, files: Mapping[str, bytes]) -> dict[str, list[str]]:
    """Return the arguments of the ``server`` lines of each HTTP upstream that a user's own template fills."""
    paths = set(map(real_paths(), files.keys() - _ours(files).keys()))
    configuration = _read(conf, files) if paths else None
    servers: dict[str, list[str]] = {}
    filled = set()
    for line in configuration.directives() if configuration else ():
        if line.name == "server" and line.blocks and line.blocks[-1].is_upstream and line.context == "http":
            name = line.blocks[-1].arguments[0]
            servers.setdefault(name, []).append(" ".join(line.arguments))
            filled |= {name} if line.file.real in paths else set()
    return {name: lines for name, lines in servers.items() if name in filled}


def require_loadable(conf: str, files: Mapping[str, bytes]) -> None:
    """Raise CheckError if nginx could not load its configuration, or does not follow ``files``."""
    if (configuration := _read(conf, files)) is None:
        return
    for where, path in configuration.missing_includes():
        raise CheckError(f"nginx could neither reload nor start: {where} includes {path}, which is missing")
    for each in _unread(configuration, _ours(files)):
        if each.is_fault:
            raise CheckError(each.message)


def around(conf: str, files: Mapping[str, bytes]) -> Configuration | None:
    """Read nginx's configuration from the main file ``conf``, as it is with a resource's ``files`` in place.

    Returns None if this plugin has written none of those files, or if the configuration cannot be read.
    """
    return _read(conf, files) if _ours(files) else None


def unread(configuration: Configuration, files: Mapping[str, bytes]) -> Iterator[Unread]:
    """Find the written files that nginx does not include. ``files`` are those of a resource."""
    return _unread(configuration, _ours(files))


def unread_dests(conf: str, files: Mapping[str, bytes]) -> set[str]:
    """Return the paths of the files that ``unread`` finds."""
    if configuration := around(conf, files):
        return {dest for dest in _ours(files) if os.path.realpath(dest) not in configuration.files}
    return set()


def _read(conf: str, files: Mapping[str, bytes]) -> Configuration | None:
    """The configuration with these files; None if it cannot be read, which is for the check to report."""
    try:
        return Configuration.shared(conf, files)
    except CheckError:
        return None


def _ours(files: Mapping[str, bytes]) -> dict[str, bytes]:
    """Those of the files that a template of this plugin has written."""
    return {dest: content for dest, content in files.items() if content.startswith(resolver.HEADER)}


def _unread(configuration: Configuration, ours: Mapping[str, bytes]) -> Iterator[Unread]:
    conf, real = configuration.main.path, configuration.real_on_host
    missing = [dest for dest in ours if real(dest) not in configuration.files]
    blocks = {
        f"{fields.FOLDERS.get(each.context)}/{each.arguments[0]}": each
        for each in (configuration.directives() if missing else ())
        if each.is_upstream
    }
    for dest in missing:
        key = servers_key(ours[dest])
        container = surroundings.container()
        if container and container.inside(dest) is None and (key is None or key in blocks):
            remedy = "create the container with a -v that mounts this file's directory, not a copy"
            yield Unread(f"the container {container.name} does not see {dest}: {remedy}", True)
        elif key is None:
            yield Unread(f"nginx does not read {dest}: nothing includes it, starting from {conf}", True)
        elif block := blocks.get(key):
            yield Unread(
                f"upstream {block.arguments[0]} ({block.where}) does not follow its keys, because it does "
                f"not include {dest}; put the include back, or run `etcd-py-agent adopt nginx` again",
                True,
            )
        else:
            remedy = "if the site is permanently gone, remove this [[template]] from the resource"
            yield Unread(f"no site includes {dest}, so the keys of {key} have no effect; {remedy}", False)


def including(configuration: Configuration, files: Mapping[str, bytes]) -> list[str]:
    """The administrator's files that include one of the plugin's among ``files``."""
    ours = set(map(configuration.real_on_host, _ours(files)))
    return [
        file.real if surroundings.is_container() else file.path
        for file in configuration.files.values()
        if any(each.real in ours for included in file.includes.values() for each in included)
    ]


def on_disk(paths: Iterable[str]) -> dict[str, bytes]:
    """The contents of those of the files that exist."""
    return {path: read_file(path) for path in paths if os.path.isfile(path)}
