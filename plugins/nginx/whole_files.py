"""What the plugin derives from nginx's configuration for a resource of whole files. Reads these files."""

from __future__ import annotations

import os
import re
import shlex
import stat
from collections import defaultdict
from collections.abc import Collection, Iterator, Sequence
from pathlib import PurePath

from etcd_agent import Applied, Problem, Resource, Target, procfs, real_paths

from ..common import comparison, upstreams
from ..common.registered import Registrations
from . import fields, references
from .configuration import Configuration, Directive
from .server_requests import ServerRequests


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


def unreadable_files(configuration: Configuration, applied: Applied, worker: int) -> Iterator[Problem]:
    """Yield a problem for each of the agent's password files that is closed to this worker.

    nginx opens such a file only for a login, so neither its test nor a request without a login fails.
    """
    user, named = procfs.credentials(worker), password_files(configuration).keys()
    for path in sorted(named & set(map(real_paths(), applied.files if named else ()))):
        if user and user.uid and _is_closed(path, user.uid, {user.gid, *user.groups}):
            word = shlex.quote(path)
            cure = f"run `touch {word}; chmod 640 {word}; chgrp {user.gid} {word}` on each host, and retry"
            text = f"nginx's workers may not read it: {cure}"
            yield Problem(text, path, check=f"password file {path}", public=f"{path}: {text}")


def password_files(configuration: Configuration) -> dict[str, Directive]:
    """Return a line that names each password file, by its real path."""
    return {
        configuration.view.real(configuration.path(word)): each
        for each in configuration.directives()
        if each.name == "auth_basic_user_file"
        for word in each.arguments
        if "$" not in word
    }


def _is_closed(path: str, uid: int, groups: Collection[int]) -> bool:
    """Whether the file's mode keeps this user from reading it. An ACL leaves that in doubt."""
    try:
        status, has_acl = os.stat(path), "system.posix_acl_access" in os.listxattr(path)
    except OSError:
        return False
    bit = stat.S_IRGRP if has_acl or status.st_gid in groups else stat.S_IROTH
    return status.st_uid != uid and not status.st_mode & bit


def direct_targets(
    directives: Sequence[Directive], own: Collection[str], sites: ServerRequests | None
) -> Iterator[Target]:
    """Yield a target for each location or stream in the ``own`` files that passes to a plain address."""
    named = {(each.context, each.arguments[0].lower()) for each in directives if each.is_upstream}
    first_words = {
        (each.blocks[-1], each.name): each.arguments
        for each in reversed(directives)
        if each.name in ("server_name", "listen") and each.blocks and each.arguments
    }
    passes: dict[str, dict[Directive, str]] = defaultdict(dict)
    for line in (each for each in directives if each.name in references.PASSES and each.file.real in own):
        address = address_of(line.arguments[0]) if line.arguments and line.blocks[1:] else ""
        if not address or (line.context, address.partition(":")[0].lower()) in named:
            continue
        if line.context == "http":
            place = (word for block in line.blocks if block.name == "location" for word in block.arguments)
            site = first_words.get((line.blocks[1], "server_name"), ["_"])[0]
            passes[" ".join(("site", site, *place))][line] = address
        elif "udp" not in (listen := first_words.get((line.blocks[1], "listen"), ["_"])):
            passes[f"stream {listen[0]}"][line] = address
    for name, lines in passes.items():
        servers = {address: [address] for address in lines.values()}
        target = upstreams.target_of(
            fields.PLUGIN, name, servers, Registrations({}, frozenset()), is_http=name.startswith("site")
        )
        if sites:
            requests, options = sites.of_lines(list(lines))
            target = comparison.with_requests(target, requests, dict.fromkeys(servers, options))
        yield target


def address_of(target: str) -> str:
    """Return "HOST:PORT" or "unix:PATH" for the argument of a directive such as ``proxy_pass``.

    Returns "" if variables keep the address from being known.
    """
    if socket := re.match(r"(?:\w+://)?(unix:[^:$]+)(?::|\Z)", target):
        return socket[1]
    if "$" in target:  # nginx resolves it by itself, for each request.
        return ""
    host = references.host_of(target)
    return host if re.search(r":\d+\Z", host) else f"{host}:{443 if target.startswith('https:') else 80}"
