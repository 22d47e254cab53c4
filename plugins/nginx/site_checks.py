"""Checks a change of whole files for faults that neither `nginx -t` nor a rehearsal can show.

A rehearsal has no login, and asks a name only once. A fault that the present files have too does not count.
"""

from __future__ import annotations

import os
import re
from collections import defaultdict
from collections.abc import Iterator
from functools import cached_property
from pathlib import Path

from etcd_agent import CheckError, Staged

from .configuration import Configuration, Directive
from .site_requests import SiteMap
from .whole_files import password_files

_NO_NAMES = ("_", "")
# nginx knows three schemes in braces and $apr1$, and leaves the rest to crypt(3), whose results begin with
# $ID$ or are those of DES. Eleven characters hold the 64 bits of DES, so the last has only 16 values.
_DES = rb"[./a-zA-Z0-9]{10}[.26AEIMQUYcgkosw]"
_HASH = rb"\$[a-z0-9,=]+\$|\{(PLAIN|S?SHA)\}|(_[\w./]{8}|[./a-zA-Z0-9]{2})(%b)+(:|\Z)" % _DES
# "!" and "*" lock a user out on purpose, alone or before the hash.
_PASSWORD_LINE = re.compile(rb"#|\s*\Z|[^:]*:([!*]+(:|\Z)|[!*]*(%b))" % _HASH)


def check_sites(conf: str, staged: Staged) -> None:
    """Raise CheckError for the first fault in the staged files."""
    change = _Change(conf, staged)
    if change.future.main.real in change.removed:
        raise CheckError(f"nginx's main file {conf} would be deleted")
    for faults in (_useless_password_files, _missing_password_files, _shared_names):
        try:
            fault = next(faults(change), "")
        except CheckError:  # The present files cannot be read, so the change may be the repair.
            return
        if fault:
            raise CheckError(fault)


class _Change:
    """Both configurations, with real paths. The present one is slow to read, and few changes need it."""

    def __init__(self, conf: str, staged: Staged) -> None:
        contents = {file.dest: Path(file.path).read_bytes() for file in staged.files if file.changed}
        self._conf = conf
        self.changed = {os.path.realpath(dest): content for dest, content in contents.items()}
        self.removed = set(map(os.path.realpath, staged.removed))
        self.future = Configuration.shared(conf, contents, staged.removed)
        self.new_sites = self.future.derived(SiteMap)

    @cached_property
    def present(self) -> Configuration:
        return Configuration.shared(self._conf)

    @cached_property
    def old_sites(self) -> SiteMap:
        return self.present.derived(SiteMap)


def _useless_password_files(change: _Change) -> Iterator[str]:
    for path in sorted(path for path, content in change.changed.items() if not content.strip()):
        has_logins = os.path.exists(path) and os.path.getsize(path)
        if has_logins and path in password_files(change.future) and path in password_files(change.present):
            yield f"the password file {path} would become empty; to let nobody in, keep a comment"
    for path in sorted(change.changed.keys() & password_files(change.future)):
        before = _lines_without_hash(Path(path).read_bytes()) if os.path.isfile(path) else []
        if len(numbers := _lines_without_hash(change.changed[path])) > len(before):
            cure = "expected USER:HASH, with a hash from `htpasswd` or `openssl passwd -6`"
            yield f"{path}:{numbers[-1]}: the line has no hash of a password; {cure}"


def _lines_without_hash(content: bytes) -> list[int]:
    return [at for at, line in enumerate(content.splitlines(), start=1) if not _PASSWORD_LINE.match(line)]


def _missing_password_files(change: _Change) -> Iterator[str]:
    """nginx notices these only at a login. A file of a container's image has no path on the host."""
    for path, line in password_files(change.future).items():
        is_absent = os.path.isabs(path) and not os.path.exists(path)
        is_new = is_absent and path not in change.changed and path not in password_files(change.present)
        if is_new or path in change.removed:
            yield f"the password file {path} in {line.where} would be missing"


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
