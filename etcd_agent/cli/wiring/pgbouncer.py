"""Plans how a host's pgbouncer includes the agent's file, and admits the agent to its console."""

from __future__ import annotations

import os
import pwd
import re
import secrets
import shutil
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from pathlib import Path
from typing import NamedTuple

from etcd_agent.adopt import readers
from etcd_agent.cli.samples import Sample
from etcd_agent.cli.wiring.plan import Wiring, appended
from etcd_agent.disk.files import FileSystem
from etcd_agent.errors import ConfigError
from etcd_agent.model.results import FileState
from etcd_agent.systemd import drop_in

UNIT = "pgbouncer.service"
_USER = "etcd_py_agent"
"""The agent's user on the console. The marker in the agent's file has the same name."""
_LOGIN = re.compile(rf'^"{_USER}"\s+"(\w+)"'.encode(), re.MULTILINE)
_METHODS = {"md5": "md5", "scram-sha-256": "scram-sha-256", "plain": "password", "trust": "trust"}
"""The method in an ``auth_hba_file`` for each ``auth_type``."""
_MOST_INCLUDES = 10  # pgbouncer's limit of their depth
_COMMENT = ";; For etcd-py-agent."
_BY_HAND = "write the resource by hand, from conf.d/pgbouncer.toml.sample"


def plan(sample: Sample, passfile: str, unit: str) -> Wiring:
    """Plan the changes of the pgbouncer.ini beside the sample's target. Raises ConfigError or FilesError."""
    target, disk = sample.target, FileSystem()
    path = os.path.join(os.path.dirname(target), "pgbouncer.ini")
    if (main := disk.read(path)) is None:
        raise ConfigError(f"{path} does not exist: install pgbouncer, or give a --target beside its file")
    # Only with the usual path does the plugin use libpq, which is much faster than starting psql.
    if (psql := shutil.which("psql", path="/usr/bin") or shutil.which("psql")) is None:
        raise ConfigError("the agent reloads pgbouncer with psql: install PostgreSQL's client programs")
    entries = list(_entries(path, target))
    settings = {each.name: each.value for each in entries if each.name and each.section == "pgbouncer"}
    databases = [each.name for each in entries if each.name and each.section in ("databases", "%include")]
    auth_file = settings.get("auth_file") or sample.templates[1]["dest"]
    hba_file = sample.templates[2]["dest"]
    _refuse_unfit(path, target, auth_file, hba_file, settings, databases)
    method = _METHODS.get(settings.get("auth_type", "md5"))

    private = FileState(b"", 0o640, main.uid, _group(unit, settings, main))
    users = (disk.read(auth_file) or private).content
    password = found[1].decode() if (found := _LOGIN.search(users)) else secrets.token_hex(24)
    content = main.content
    missing = _missing_settings(settings, auth_file)
    if method:
        missing += ("auth_type = hba", f"auth_hba_file = {hba_file}")
    if missing:
        content = _with_settings(path, content, entries, missing)
    if not any(each.section == "%include" for each in entries):
        content = appended(content, "", _COMMENT, f"%include {target}")
    files = {
        # pgbouncer does not start if an included file is missing.
        target: disk.read(target) or private,
        auth_file: replace(private, content=users if found else appended(users, f'"{_USER}" "{password}"')),
        passfile: FileState(
            f"*:*:pgbouncer:{_USER}:{password}\n".encode(), 0o600, os.geteuid(), os.getegid()
        ),
    }
    if method:
        files[hba_file] = replace(private, content=_admitting_all(method))
    if content != main.content:
        files[path] = replace(main, content=content)

    sample = sample.with_values({sample.templates[1]["dest"]: auth_file}).with_settings(
        {
            "plugins.database.pgbouncer": f"{_address(path, settings)} user={_USER} dbname=pgbouncer",
            "plugins.database.passfile": passfile,
            "plugins.database.psql": psql,
        }
    )
    access = {"owner": readers.user_name(private.uid), "group": readers.group_name(private.gid)}
    for number in range(len(sample.templates)):
        sample = sample.with_template_settings(number, {"mode": "0640", **access})
    warning = (
        f"{path} has databases of its own: {', '.join(databases)}; "
        "each keeps its address until a key of the same name replaces it"
    )
    command = ("systemctl", "try-reload-or-restart", unit)
    return Wiring(sample, files, command, warnings=[warning] if databases else [])


class _Entry(NamedTuple):
    """A setting; without a name, the start of a section. ``line`` counts in the main file, from 1."""

    line: int
    section: str
    name: str = ""
    value: str = ""


def _entries(path: str, target: str) -> Iterator[_Entry]:
    """Yield the entries of a main file, also of the included files other than ``target``.

    The line that includes ``target`` starts the section "%include".
    """
    section = ""
    for number, line in _lines(path, target):
        if line.startswith(("%include", "[")):
            section = line[1:].partition("]")[0] if line.startswith("[") else "%include"
            yield _Entry(number, section)
        elif "=" in line and not line.startswith((";", "#")):
            name, _, value = line.partition("=")
            yield _Entry(number, section, name.strip(), value.strip())


def _lines(path: str, target: str, depth: int = 0) -> Iterator[tuple[int, str]]:
    """Yield each line with its number. The lines of an included file have that of their ``%include``."""
    state = FileSystem().read(path) if os.path.isabs(path) and depth < _MOST_INCLUDES else None
    if state is None:
        raise ConfigError(f"pgbouncer's `%include {path}` cannot be followed: expected a file's whole path")
    for number, raw in enumerate(state.content.splitlines(), 1):
        line = os.fsdecode(raw).strip()
        included = line.removeprefix("%include").strip()
        if line.startswith("%include") and os.path.realpath(included) != os.path.realpath(target):
            yield from ((number, each) for _, each in _lines(included, target, depth + 1))
        else:
            yield number, line


def _with_settings(path: str, content: bytes, entries: Sequence[_Entry], settings: Sequence[str]) -> bytes:
    """Return the main file with more lines at the end of [pgbouncer]. Raises ConfigError.

    A second header would not do: at each, pgbouncer resets all settings of the section to their defaults.
    """
    end = max((each.line for each in entries if each.section == "pgbouncer"), default=0)
    if not end:
        return appended(content, "", "[pgbouncer]", _COMMENT, *settings)
    if [each.section for each in entries if each.line == end][-1] != "pgbouncer":
        wanted = "` and `".join(settings)
        raise ConfigError(
            f"{path}: [pgbouncer] ends in an included file: set `{wanted}` there, and repeat this"
        )
    lines = content.splitlines(keepends=True)
    return appended(b"".join(lines[:end]), _COMMENT, *settings) + b"".join(lines[end:])


def _refuse_unfit(
    path: str, target: str, auth_file: str, hba_file: str, settings: Mapping[str, str], databases: list[str]
) -> None:
    """Raise ConfigError if the agent would damage this pgbouncer's files, or could not log in."""
    if os.path.realpath(target) in map(os.path.realpath, (path, auth_file, hba_file)):
        raise ConfigError(f"--target: pgbouncer needs {target} as it is; expected a new file beside it")
    if _USER in databases:
        raise ConfigError(f"{path} has another file of the agent already: give that file as --target")
    auth_type = settings.get("auth_type", "md5")
    is_wired = (auth_type, settings.get("auth_hba_file")) == ("hba", hba_file)
    if auth_type not in (*_METHODS, "any") and not is_wired:
        raise ConfigError(
            f"{path}: init cannot give the agent credentials with auth_type {auth_type}: {_BY_HAND}"
        )
    if not os.path.isabs(auth_file):
        raise ConfigError(f"{path}: expected the whole path in auth_file, not {auth_file}")


def _missing_settings(settings: Mapping[str, str], auth_file: str) -> list[str]:
    """Return the lines that the section [pgbouncer] lacks."""
    lines = []
    admins = settings.get("admin_users", "").replace(",", " ").split()
    if _USER not in admins:
        lines.append(f"admin_users = {', '.join([*admins, _USER])}")
    if not settings.get("auth_file"):
        lines.append(f"auth_file = {auth_file}")
    return lines


def _admitting_all(method: str) -> bytes:
    """Return the content of a pgbouncer hba file that admits every client with this authentication method.

    It gives the same access as that method did as the ``auth_type``.
    """
    sources = (("local", ""), ("host", " 0.0.0.0/0"), ("host", " ::/0"))
    return appended(
        b"",
        *(
            f"{kind} {database} all{network} {method}"
            for database in ("all", "replication")
            for kind, network in sources
        ),
    )


def _group(unit: str, settings: Mapping[str, str], main: FileState) -> int:
    """Return the group with which pgbouncer runs; if that is not known, the group of its main file."""
    with suppress(KeyError):
        return pwd.getpwnam(settings["user"]).pw_gid
    reader = readers.reader_of(unit, "")
    return reader.gid if reader else main.gid


def _address(path: str, settings: Mapping[str, str]) -> str:
    """Return host and port of the console, for psql. Raises ConfigError."""
    host = settings.get("unix_socket_dir", "/tmp")
    if not host or any(map(Path(host).is_relative_to, drop_in.TEMPORARY)):  # The agent has its own /tmp.
        host = settings.get("listen_addr", "").partition(",")[0].strip()
        host = {"*": "127.0.0.1", "0.0.0.0": "127.0.0.1", "::": "::1"}.get(host, host)
    if not host:
        raise ConfigError(f"{path}: the agent cannot reach pgbouncer: set listen_addr or unix_socket_dir")
    return f"host={host} port={settings.get('listen_port', '6432')}"
