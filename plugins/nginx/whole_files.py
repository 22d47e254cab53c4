"""What the plugin derives from nginx's configuration for a resource of whole files. Reads these files."""

from __future__ import annotations

import os
import re
import shlex
import stat
from collections import Counter, defaultdict
from collections.abc import Collection, Iterator, Sequence
from functools import partial
from pathlib import Path, PurePath

from etcd_agent import Applied, CheckError, Problem, Resource, Staged, Target, procfs

from ..common import site_health, upstreams
from ..common.answers import Question, Request
from ..common.registered import Registrations
from ..common.site_health import SiteRequest
from . import fields, references
from .configuration import Configuration, Directive, File
from .site_requests import SiteMap

_HTTPS = 443
_MOST_NAMES = 3
_MOST_PATHS = 24
_NO_NAMES = ("_", "")


def is_read(configuration: Configuration, resource: Resource) -> bool:
    """Whether the resource's file or folder is nginx's: in its folder, or with what nginx includes."""
    view, directives = configuration.view, list(configuration.directives())
    if all(each.name != "events" for each in directives):  # It is another program's main file.
        return False
    patterns = (
        configuration.path(each.arguments[-1])
        for each in directives
        if each.name == "include" and each.arguments
    )
    places = [*configuration.files, *(view.real(os.path.dirname(each)) for each in patterns)]
    return any(
        PurePath(place).is_relative_to(top) or PurePath(top).is_relative_to(view.real(configuration.folder))
        for top in (os.path.realpath(template.top) for template in resource.templates)
        for place in places
    )


def requests_of(configuration: Configuration) -> dict[Question, SiteRequest]:
    """Return a request for the first names and locations of each site, on each of its addresses."""
    sites, found = SiteMap(configuration), dict[Question, SiteRequest]()
    for listener in sites.listeners:
        if (origin := sites.origin(listener)) is None:
            continue
        (scheme, _, address), server = origin.partition("://"), listener.server
        paths = sorted({"/", *sites.sample_paths(server)}, key=lambda path: (len(path), path))[:_MOST_PATHS]
        stated = {path: partial(sites.stated_statuses, server, path) for path in paths}
        for host in sites.host_headers(listener)[:_MOST_NAMES]:
            for path in paths:
                request, is_tls = Request(path, host or Request().host), scheme == "https"
                site = SiteRequest(f"site {host or address}", server.file.real, stated[path])
                found.setdefault(Question(address, request, is_tls, host * is_tls), site)
    return found


def unreadable_files(configuration: Configuration, applied: Applied, worker: int) -> Iterator[Problem]:
    """Yield a problem for each of the agent's password files that is closed to this worker.

    nginx opens such a file only for a login, so neither its test nor a request without a login fails.
    """
    user, own = procfs.credentials(worker), set(map(os.path.realpath, applied.files))
    for path in sorted(_password_files(configuration).keys() & own):
        if user and user.uid and _is_closed(path, user.uid, {user.gid, *user.groups}):
            word = shlex.quote(path)
            cure = f"run `touch {word}; chmod 640 {word}; chgrp {user.gid} {word}` on each host, and retry"
            yield Problem(f"nginx's workers may not read it: {cure}", path, check=f"password file {path}")


def _password_files(configuration: Configuration) -> dict[str, Directive]:
    """Return a line that names each password file, by its real path."""
    return {
        configuration.view.real(configuration.path(word)): each
        for each in configuration.directives()
        if each.name == "auth_basic_user_file"
        for word in each.arguments
        if "$" not in word
    }


def _missing_password_files(future: Configuration, staged: Staged) -> dict[str, Directive]:
    """Return those of ``_password_files`` that would not exist, which nginx notices only at a login.

    A file of a container's image has no path on the host, and is not judged.
    """
    named = _password_files(future)
    kept = {os.path.realpath(file.dest) for file in staged.files} if named else set()
    removed = set(map(os.path.realpath, staged.removed))
    return {
        path: line
        for path, line in named.items()
        if path in removed or (os.path.isabs(path) and not (path in kept or os.path.exists(path)))
    }


def _is_closed(path: str, uid: int, groups: Collection[int]) -> bool:
    """Whether the file's mode keeps this user from reading it. An ACL leaves that in doubt."""
    try:
        status, has_acl = os.stat(path), "system.posix_acl_access" in os.listxattr(path)
    except OSError:
        return False
    bit = stat.S_IRGRP if has_acl or status.st_gid in groups else stat.S_IROTH
    return status.st_uid != uid and not status.st_mode & bit


def check_sites(conf: str, resource: Resource, staged: Staged) -> None:
    """Raise CheckError for what nginx accepts: no main file, a site lost by a slip, a name in two sites."""
    changed = {file.dest: Path(file.path).read_bytes() for file in staged.files if file.changed}
    site_health.note_change(resource, reals := set(map(os.path.realpath, changed)))
    future = Configuration(conf, changed, staged.removed)
    if future.main.real in map(os.path.realpath, staged.removed):
        raise CheckError(f"nginx's main file {conf} would be deleted")
    sites = SiteMap(future)
    conflicts = {claim: servers for claim, servers in _claims(sites).items() if len(servers) > 1}
    emptied = {os.path.realpath(dest) for dest, content in changed.items() if not content.strip()}
    has_empty_include = any(file.real in reals for file, _ in _empty_includes(future).values())
    plain = _on_https_port(sites, has_tls=False)
    missing = _missing_password_files(future, staged)
    if not (conflicts or emptied or has_empty_include or plain or missing):
        return
    try:
        present = Configuration(conf)
    except CheckError:  # The change may be the repair.
        return
    old_sites = SiteMap(present)
    _refuse_lost_sites(present, future, staged)
    for server in (each.server for each in old_sites.listeners if each.server.file.real in emptied):
        raise CheckError(f"{server.file.path} would become empty; to switch its site off, delete the file")
    for path in sorted(missing.keys() - _missing_password_files(present, Staged("", ())).keys()):
        raise CheckError(f"the password file {path} in {missing[path].where} would be missing")
    for path in sorted(emptied & _password_files(future).keys() & _password_files(present).keys()):
        if os.path.exists(path) and os.path.getsize(path):
            raise CheckError(f"the password file {path} would become empty; to let nobody in, keep a comment")
    for host in sorted(plain.keys() & _on_https_port(old_sites, has_tls=True).keys()):
        raise CheckError(f"the site in {plain[host].where} would listen on port {_HTTPS} without ssl")
    counts = Counter({claim: len(servers) for claim, servers in _claims(old_sites).items()})
    for (name, address), servers in conflicts.items():
        if len(servers) > counts[name, address]:
            raise CheckError(
                f"the server name {name} on {address} is in {servers[0].where} and in {servers[1].where}, "
                "so nginx would ignore the second site"
            )


def _on_https_port(sites: SiteMap, *, has_tls: bool) -> dict[str, Directive]:
    """Return a site for each address whose port 443 has TLS, or lacks it."""
    listeners = (each for each in sites.listeners if each.port == _HTTPS)
    return {each.host: each.server for each in listeners if sites.has_tls(each) == has_tls}


def _empty_includes(configuration: Configuration) -> dict[str, tuple[File, int]]:
    """Return the file and the line of each pattern of ``include`` that matches no file."""
    return {
        statement.arguments[0]: (file, statement.line)
        for file in configuration.files.values()
        for statement, included in file.includes.items()
        if not included
    }


def _refuse_lost_sites(present: Configuration, future: Configuration, staged: Staged) -> None:
    """Raise CheckError if a new ``include`` matches nothing, while a site that is kept is no longer read."""
    known, removed = _empty_includes(present), set(map(os.path.realpath, staged.removed))
    unread = present.files.keys() - future.files.keys() - removed
    lost = [each.server for each in SiteMap(present).listeners if each.server.file.real in unread]
    for pattern, (file, line) in _empty_includes(future).items() if lost else ():
        if pattern not in known:
            raise CheckError(
                f"the include of {pattern} in {file.path}:{line} matches no file, and nginx would no longer "
                f"read the site in {lost[0].where}; to switch that site off, delete its file or its include"
            )


def _claims(sites: SiteMap) -> dict[tuple[str, str], list[Directive]]:
    """Return the ``server`` blocks that claim each name on each address."""
    found = defaultdict[tuple[str, str], list[Directive]](list)
    for listener in sites.listeners:
        for name in {name.lower() for name in sites.names_of(listener.server)}.difference(_NO_NAMES):
            found[name, f"{listener.host}:{listener.port}"].append(listener.server)
    return found


def direct_targets(directives: Sequence[Directive], own: Collection[str]) -> Iterator[Target]:
    """Yield a target for each location in the ``own`` files that passes to an address, not to an upstream."""
    named = {each.arguments[0].lower() for each in directives if each.is_upstream}
    first_names = {
        each.blocks[-1]: each.arguments[0]
        for each in reversed(directives)
        if each.name == "server_name" and each.blocks and each.arguments
    }
    servers: dict[str, dict[str, list[str]]] = defaultdict(dict)
    for line in (each for each in directives if each.name in references.PASSES and each.file.real in own):
        address = _address_of(line.arguments[0]) if line.arguments and line.context == "http" else ""
        if address and line.blocks[1:] and address.partition(":")[0].lower() not in named:
            place = (word for block in line.blocks if block.name == "location" for word in block.arguments)
            servers[" ".join(("site", first_names.get(line.blocks[1], "_"), *place))][address] = [address]
    for name, addresses in servers.items():
        yield upstreams.target_of(
            fields.PLUGIN, name, addresses, Registrations({}, frozenset()), is_http=True
        )


def _address_of(target: str) -> str:
    """Return the address in an argument of ``proxy_pass`` and its like; "" if variables make it."""
    if socket := re.match(r"(?:\w+://)?(unix:[^:$]+)(?::|\Z)", target):
        return socket[1]
    if "$" in target:  # nginx resolves it by itself, for each request.
        return ""
    host = references.host_of(target)
    return host if re.search(r":\d+\Z", host) else f"{host}:{443 if target.startswith('https:') else 80}"
