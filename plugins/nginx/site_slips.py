"""Compares nginx's sites before and after a change of whole files, for slips that `nginx -t` accepts.

Each slip has a deliberate form that passes, and a fault that the present files have too is no slip.
"""

from __future__ import annotations

import os
from collections import defaultdict
from collections.abc import Iterator
from functools import cached_property
from pathlib import Path

from etcd_agent import CheckError, Resource, Staged

from ..common import site_health
from .configuration import Configuration, Directive
from .site_requests import SiteMap
from .whole_files import password_files

_HTTPS = 443
_NO_NAMES = ("_", "")


def check_sites(conf: str, resource: Resource, staged: Staged) -> None:
    """Raise CheckError for the first slip in the staged files."""
    change = _Change(conf, staged)
    site_health.note_change(resource, set(change.changed))
    if change.future.main.real in change.removed:
        raise CheckError(f"nginx's main file {conf} would be deleted")
    for slips in (_unread_sites, _emptied_files, _missing_password_files, _lost_tls, _shared_names):
        try:
            slip = next(slips(change), "")
        except CheckError:  # The present files cannot be read, so the change may be the repair.
            return
        if slip:
            raise CheckError(slip)


class _Change:
    """Both configurations, with real paths. The present one is slow to read, and few changes need it."""

    def __init__(self, conf: str, staged: Staged) -> None:
        contents = {file.dest: Path(file.path).read_bytes() for file in staged.files if file.changed}
        self._conf = conf
        self.changed = {os.path.realpath(dest): content for dest, content in contents.items()}
        self.removed = set(map(os.path.realpath, staged.removed))
        self.future = Configuration(conf, contents, staged.removed)
        self.new_sites = SiteMap(self.future)

    @cached_property
    def present(self) -> Configuration:
        return Configuration(self._conf)

    @cached_property
    def old_sites(self) -> SiteMap:
        return SiteMap(self.present)


def _unread_sites(change: _Change) -> Iterator[str]:
    """Name a new ``include`` that matches nothing, while a site that is kept is no longer read."""
    for pattern, (file, where) in _empty_includes(change.future).items():
        if file in change.changed and pattern not in _empty_includes(change.present):
            unread = change.present.files.keys() - change.future.files.keys() - change.removed
            yield from (
                f"the include of {pattern} in {where} matches no file, and nginx would no longer read the "
                f"site in {each.server.where}; to switch that site off, delete its file or its include"
                for each in change.old_sites.listeners
                if each.server.file.real in unread
            )


def _empty_includes(configuration: Configuration) -> dict[str, tuple[str, str]]:
    """Return the real path and the place of each pattern of ``include`` that matches no file."""
    return {
        statement.arguments[0]: (file.real, f"{file.path}:{statement.line}")
        for file in configuration.files.values()
        for statement, included in file.includes.items()
        if not included
    }


def _emptied_files(change: _Change) -> Iterator[str]:
    for path in sorted(path for path, content in change.changed.items() if not content.strip()):
        for file in (each.server.file for each in change.old_sites.listeners):
            if file.real == path:
                yield f"{file.path} would become empty; to switch its site off, delete the file"
        has_logins = os.path.exists(path) and os.path.getsize(path)
        if has_logins and path in password_files(change.future) and path in password_files(change.present):
            yield f"the password file {path} would become empty; to let nobody in, keep a comment"


def _missing_password_files(change: _Change) -> Iterator[str]:
    """nginx notices these only at a login. A file of a container's image has no path on the host."""
    for path, line in password_files(change.future).items():
        is_absent = os.path.isabs(path) and not os.path.exists(path)
        is_new = is_absent and path not in change.changed and path not in password_files(change.present)
        if is_new or path in change.removed:
            yield f"the password file {path} in {line.where} would be missing"


def _lost_tls(change: _Change) -> Iterator[str]:
    sites = change.new_sites
    for new in sites.listeners:
        if new.port == _HTTPS and sites.has_certificate(new.server) and not sites.has_tls(new):
            old = (
                each for each in change.old_sites.listeners if (each.host, each.port) == (new.host, _HTTPS)
            )
            if any(map(change.old_sites.has_tls, old)):
                yield (
                    f"the site in {new.server.where} would listen on port {_HTTPS} without ssl; "
                    "to serve plain HTTP there, remove its ssl_certificate too"
                )


def _shared_names(change: _Change) -> Iterator[str]:
    shared = {claim: servers for claim, servers in _claims(change.new_sites).items() if len(servers) > 1}
    before = _claims(change.old_sites) if shared else {}
    for (name, address), servers in shared.items():
        if len(servers) > len(before.get((name, address), ())):
            yield (
                f"the server name {name} on {address} is in {servers[0].where} and in {servers[1].where}, "
                "so nginx would ignore the second site"
            )


def _claims(sites: SiteMap) -> dict[tuple[str, str], list[Directive]]:
    """Return the ``server`` blocks that claim each name on each address."""
    found = defaultdict[tuple[str, str], list[Directive]](list)
    for listener in sites.listeners:
        for name in {name.lower() for name in sites.names_of(listener.server)}.difference(_NO_NAMES):
            found[name, f"{listener.host}:{listener.port}"].append(listener.server)
    return found
