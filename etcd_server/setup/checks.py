"""Finds out whether a start of the member would fail, before `setup` or `join` stops or changes anything.

What depends on the unit's user, sandbox, variables or credentials is checked by `inside_unit`, in a temporary
unit with the same settings. As for any start, systemd first prepares the unit's folders for state and logs,
and runs the administrator's ExecStartPre=, which may fetch a key.
"""

from __future__ import annotations

import json
import os
import pwd
import secrets
import tempfile
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from etcd_client.certificates.cluster import CLIENT_PORT, PEER_PORT
from etcd_common import unit_files
from etcd_fleet.setup import SetupError, host
from etcd_fleet.setup.places import CA_FOLDER, MEMBER_PROFILE
from etcd_server.setup import certificates, ports
from etcd_server.setup.unit import NAME, SETTINGS, TIMERS, USER, Unit, drop_in, service_settings
from etcd_server.storage.directory.datadir import refuse_foreign
from etcd_server.storage.errors import StorageError

_PROGRAM = "/usr/bin/etcd-py"
_LIMIT_S = 240


@dataclass(frozen=True, slots=True)
class Stored:
    """What a data directory knows: the number of members, and the names of the raised alarms."""

    members: int = 0
    alarms: tuple[str, ...] = ()


@dataclass(frozen=True, slots=True)
class Unencrypted:
    """What the member would write without encryption."""

    data: bool
    archive: bool


def read_stored(unit: Unit) -> Stored:
    """Read the data directory, with the unit's key. The member may be running. Raises SetupError."""
    if not unit.has_data:
        return Stored()
    state = unit.data_dir / "state.db"
    # After a restore the files belong to root, and `setup` gives them to the server only later.
    is_servers = state.stat().st_uid == pwd.getpwnam(USER).pw_uid
    found = _ask_inside(unit, "data", as_root=not is_servers)
    return Stored(found["members"], tuple(found["alarms"]))


def check_start(unit: Unit) -> Unencrypted:
    """Raise SetupError unless the files can be written, and the member can then start with them."""
    for timer in TIMERS:
        host.require_unit(timer)
    written = (SETTINGS, drop_in(NAME), MEMBER_PROFILE)
    for folder in (*(path.parent for path in written), CA_FOLDER, certificates.FOLDER):
        _try_to_write(folder)
    unit.check_archive()
    if unit.data_dir.exists():
        try:
            refuse_foreign(unit.data_dir)
        except StorageError as error:
            raise SetupError(str(error)) from None
    found = _ask_inside(unit, "restart" if unit.has_data else "first-start")
    # The first member begins on loopback.
    private = [f"https://127.0.0.1:{port}" for port in (CLIENT_PORT, PEER_PORT)]
    ports.check_free([*found["listen_urls"], *private], int(host.unit_property(NAME, "MainPID")))
    return Unencrypted(found["has_plain_data"], found["has_plain_archive"])


def _try_to_write(folder: Path) -> None:
    """Raise SetupError if the folder's file system is read-only or full. It leaves no file behind."""
    nearest = next(path for path in (folder, *folder.parents) if os.path.lexists(path))
    try:
        with tempfile.TemporaryFile(dir=nearest, buffering=0) as file:
            file.write(bytes(4096))
    except OSError as error:
        raise SetupError(
            f"{nearest}: {error.strerror}: expected a directory in which root can write"
        ) from None


def _ask_inside(unit: Unit, question: str, *, as_root: bool = False) -> dict[str, Any]:
    """Return the answer of `inside_unit` for the settings that will be written. Raises SetupError."""
    name = f"{NAME}-check-{secrets.token_hex(4)}.service"
    unit_file = Path(unit_files.RUNTIME_UNITS, name)
    # With a plus, systemd runs the program as root, and outside the sandbox.
    command = (f"+{_PROGRAM}" if as_root else _PROGRAM, "inside-unit", question)
    with tempfile.TemporaryDirectory(prefix=f"{NAME}-check-", dir="/run") as folder:
        planned = Path(folder, SETTINGS.name)
        planned.write_text(unit.settings_text(unit.flags()))
        Path(folder, "input").touch()
        settings = service_settings(unit.drop_in_text(planned))
        before = [] if unit.is_running else unit_files.values_of(settings, "ExecStartPre")
        text = unit_files.oneshot_text(NAME, settings, command, folder, _LIMIT_S)
        text += "".join(f"ExecStartPre={line}\n" for line in before)
        try:
            unit_file.touch(0o600)  # A drop-in may hold a secret.
            unit_file.write_bytes(os.fsencode(text))
            host.run("systemctl", "start", name)
        except SetupError:
            host.run("journalctl", "--sync")
            log = " ".join(host.run("journalctl", f"--unit={name}", "--output=cat").split())
            raise SetupError(
                f"systemd cannot run a command with the settings of `systemctl cat {NAME}`: {log}"
            ) from None
        finally:
            unit_file.unlink(missing_ok=True)
        # Each command writes from the beginning of the file, so text of ExecStartPre= may follow.
        answer: dict[str, Any] = json.loads(Path(folder, "output").read_bytes().splitlines()[0])
    if "problem" in answer:
        raise SetupError(f"the member could not start: {answer['problem']}; nothing was changed")
    return answer
