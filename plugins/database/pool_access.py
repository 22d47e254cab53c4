"""Refuses a change after which the agent could not log in to pgbouncer's console.

Without the console, the agent can verify neither the change nor its rollback. An obstacle that the present
files have too does not count: it stops no correction, and may be none, as with a container's mapped port.
"""

from __future__ import annotations

import base64
import hashlib
import hmac
import os
import re
from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass
from pathlib import Path
from urllib.parse import parse_qsl, unquote

from etcd_agent import Resource, refuse_change

from . import differences, other_users, pool, pool_hba, pool_settings

_SETTING = "plugins.database.pgbouncer"
_RELEVANT = ("admin_users", "auth_", "client_tls_sslmode", "listen_", "unix_socket_dir")
_WITH_PASSWORD = frozenset({"md5", "password", "plain", "scram-sha-256"})
_URI = re.compile(r"postgres(?:ql)?://(?:([^@/]*)@)?(\[[^]]*\]|[^:/?]*)(?::(\d+))?[^?]*\??(.*)")
_USER = re.compile(r'^[ \t]*"((?:[^"\n]|"")*)"[ \t]+"((?:[^"\n]|"")*)"', re.MULTILINE)
_PASSFILE_LINE = re.compile(":".join([r"((?:\\.|[^:\\])*)"] * 5))
_SCRAM = re.compile(r"SCRAM-SHA-256\$(\d{1,7}):([^$]+)\$([^:]+):.+")
_MD5 = re.compile(r"md5[0-9a-f]{32}")
_ADDRESS = (
    "its {} does not match the agent's connection; to move the console, first change "
    f"{_SETTING}, then the key, and then restart pgbouncer"
)
_PASSWORD = (
    "the password of the agent's user differs from that in plugins.database.passfile; to rotate it, add a "
    f"second user to /clients and admin_users, switch passfile and {_SETTING} to it, and restart the agent"
)


@dataclass(frozen=True, slots=True)
class Login:
    """How the agent logs in to the console. ``options`` has all of the connection string."""

    host: str
    port: str
    user: str
    options: Mapping[str, str]

    @classmethod
    def of(cls, console: pool.Console) -> Login:
        if uri := _URI.fullmatch(console.conninfo):
            parts = zip(("user", "host", "port"), uri.groups(), strict=False)
            options = {name: unquote(part).strip("[]") for name, part in parts if part}
            options |= parse_qsl(uri[4])
        else:
            options = differences.fields(console.conninfo)
        host = options.get("hostaddr") or options.get("host") or "/var/run/postgresql"
        options = {"passfile": console.passfile, **options}
        return cls(host, options.get("port", "5432"), options.get("user", ""), options)

    @property
    def is_local(self) -> bool:
        """Whether this login connects through a Unix socket."""
        return self.host.startswith(("/", "@"))

    def password(self) -> str | None:
        """Return this login's password as libpq finds it in the password file; None if it is not known."""
        hosts = (self.options.get("host", self.host), "localhost" if self.is_local else "*")
        wanted = (hosts, (self.port,), ("pgbouncer",), (self.user,))
        for line in (_read(self.options["passfile"]) or "").splitlines():
            if found := _PASSFILE_LINE.match(line):
                *fields, password = (re.sub(r"\\(.)", r"\1", each) for each in found.groups())
                if all(field in ("*", *values) for field, values in zip(fields, wanted, strict=True)):
                    return password
        return None


def judge(
    resource: Resource, console: pool.Console, files: Mapping[str, bytes], previous: Mapping[str, bytes]
) -> None:
    """Refuse the change if the new ``files`` would lock the agent out of pgbouncer's admin console.

    An obstacle that the ``previous`` files have too does not count. Both map destinations to contents.
    """
    ini = next((dest for dest in files if pool.has_marker(files[dest])), "")
    lists = other_users.dests(resource)
    if not console.conninfo or not any(map(previous.get, (ini, *lists))):
        return
    new, old = (
        {name: value for name, value in pool_settings.of(text).items() if name.startswith(_RELEVANT)}
        for text in (files.get(ini, b""), previous.get(ini, b""))
    )
    others = (*lists, *pool_hba.dests(resource))
    if new == old and all(files.get(each) == previous.get(each) for each in others):
        return
    # What the agent's file does not set comes from the host's main file, or is a default.
    running = pool.settings_in_force(console, resource.health.timeout_s)
    if not running and lists:
        running = {"auth_file": lists[0]}
    rest = {name: value for name, value in running.items() if name not in old}
    login = Login.of(console)

    def obstacles(settings: Mapping[str, str], side: Mapping[str, bytes]) -> list[tuple[str, str]]:
        written = {os.path.realpath(dest): os.fsdecode(side.get(dest, b"")) for dest in files}

        def read(path: str) -> str | None:
            if not os.path.isabs(path) or resource.reload.container:  # Only its name can tell which it is.
                name = os.path.basename(path)
                return next((text for dest, text in written.items() if os.path.basename(dest) == name), None)
            real = os.path.realpath(path)
            return written[real] if real in written else _read(real)

        whole = {**rest, **settings}
        found = [(line, "") for line in _of_connection(login, whole)]
        return [*found, *_of_user(login, whole, read)]

    present = obstacles(old, previous)
    for line, detail in obstacles(new, files):
        if (line, detail) not in present:
            refuse_change(f"the agent would be locked out of pgbouncer's console: {line}", is_public=True)


def _of_connection(login: Login, settings: Mapping[str, str]) -> Iterator[str]:
    """Yield a message for each pgbouncer setting that would keep the agent from connecting with ``login``.

    This covers the port, the socket directory, the listening address and the TLS mode.
    """
    if settings.get("listen_port", "6432") != login.port:
        yield _ADDRESS.format("listen_port")
    if login.is_local:
        folder = settings.get("unix_socket_dir", "/tmp")
        if not folder or os.path.realpath(folder) != os.path.realpath(login.host):
            yield _ADDRESS.format("unix_socket_dir")
        return
    hosts = {"*", login.host, "::" if ":" in login.host else "0.0.0.0"}
    if login.host in ("127.0.0.1", "::1"):
        hosts.add("localhost")
    elif login.host == "localhost":
        hosts |= {"127.0.0.1", "::1", "::"}
    if hosts.isdisjoint(_words(settings.get("listen_addr", ""))):
        yield _ADDRESS.format("listen_addr")
    own, its = login.options.get("sslmode", "prefer"), settings.get("client_tls_sslmode", "disable")
    strict = ("require", "verify-ca", "verify-full")
    lacks_certificate = its == "verify-full" and "sslcert" not in login.options
    if (own == "disable" and its in strict) or (its == "disable" and own in strict) or lacks_certificate:
        yield f"its client_tls_sslmode does not fit the agent's TLS; first change {_SETTING}"


def _of_user(
    login: Login, settings: Mapping[str, str], read: Callable[[str], str | None]
) -> Iterator[tuple[str, str]]:
    """Yield (message, detail) for each reason why pgbouncer's admin console would reject the agent's user.

    For a wrong password, the detail is the secret entry in the list of users, so that two wrong passwords can
    be told apart. Otherwise it is "". ``read`` returns the text of a file, or None if that is unknown.
    """
    if not login.user or (login.user == "pgbouncer" and login.is_local):  # That user needs no setting.
        return
    if login.user not in _words(settings.get("admin_users", "")):
        yield f"admin_users lacks the user of {_SETTING}; keep that user in the list", ""
    methods = {settings.get("auth_type", "md5")}
    if methods == {"hba"}:
        path = settings.get("auth_hba_file")
        methods = _hba_methods(login, read(path) if path else "")
    if not methods:
        yield f"its auth_hba_file does not admit the user of {_SETTING}; first add a line for it", ""
    elif methods == {"cert"} and (login.is_local or "sslcert" not in login.options):
        yield f"it asks for a TLS certificate; first give {_SETTING} a TCP address and sslcert", ""
    elif methods <= _WITH_PASSWORD | {"trust"}:
        path = settings.get("auth_file")
        if (text := read(path) if path else "") is None:
            return
        secret = dict(_USER.findall(text)).get(login.user.replace('"', '""'))
        if secret is None:
            yield f"its list of users lacks the user of {_SETTING}; keep it in /clients and auth_file", ""
        elif methods == {"scram-sha-256"} and _MD5.fullmatch(secret):
            yield "SCRAM cannot use the MD5 hash of the agent's user; store the password in /clients", ""
        elif "trust" not in methods and not _fits(login, secret.replace('""', '"')):
            yield _PASSWORD, secret


def _hba_methods(login: Login, text: str | None) -> set[str]:
    """Return the authentication methods by which the hba file ``text`` may admit the agent to the console.

    The result is ``{""}`` if they cannot be known, because ``text`` is None or refers to other files.
    """
    if text is None or re.search(r"(?m)^[^#\n]*(?:@|include)", text):
        return {""}
    methods: set[str] = set()
    for line in text.splitlines():
        words = re.sub(r"\s*,\s*", ",", line.partition("#")[0]).replace('"', "").split()
        if len(words) < 4 or (words[0] == "local") != login.is_local:
            continue
        if {"all", "pgbouncer"} & _words(words[1]) and {"all", login.user} & _words(words[2]):
            methods.add([word for word in words if "=" not in word][-1])
            if login.is_local:  # The first line counts. With TCP, that depends on the agent's address.
                break
    return methods - {"reject"}


def _fits(login: Login, secret: str) -> bool:
    """Whether the agent's password matches ``secret``, a password or hash from pgbouncer's userlist.txt.

    It is false if the agent's password is not known.
    """
    if (password := login.password()) is None:
        return False
    if _MD5.fullmatch(secret):
        return (
            secret[3:] == hashlib.md5(os.fsencode(password + login.user), usedforsecurity=False).hexdigest()
        )
    if not (scram := _SCRAM.fullmatch(secret)):
        return secret == password
    try:
        salted = hashlib.pbkdf2_hmac(
            "sha256", os.fsencode(password), base64.b64decode(scram[2]), int(scram[1])
        )
        return hashlib.sha256(hmac.digest(salted, b"Client Key", "sha256")).digest() == base64.b64decode(
            scram[3]
        )
    except ValueError:
        return False


def _words(text: str) -> set[str]:
    return set(text.replace(",", " ").split())


def _read(path: str) -> str | None:
    try:
        return os.fsdecode(Path(path).read_bytes()) if os.path.isfile(path) else None
    except OSError:
        return None
