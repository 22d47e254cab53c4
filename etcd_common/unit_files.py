"""Reads the files of a systemd service, and makes a unit that runs one command with the same settings."""

from __future__ import annotations

import os
from collections.abc import Iterable, Iterator, Mapping
from pathlib import Path

RUNTIME_UNITS = "/run/systemd/system"
_UNIT_FOLDERS = ("/usr/lib/systemd/system", RUNTIME_UNITS, "/etc/systemd/system")
# The beginnings of the settings that say how the service runs, and not what it may do.
_LIFE_CYCLE = (
    *("ExecStart", "ExecStop", "ExecReload", "ExecCondition"),
    *("Type", "PIDFile", "BusName", "RemainAfterExit", "NotifyAccess", "Watchdog"),
    *("Restart", "StartLimit", "FailureAction", "SuccessExitStatus", "Timeout", "RuntimeMax", "Standard"),
)
_ESCAPES = str.maketrans({"\\": "\\\\", '"': '\\"', "%": "%%"})
Setting = tuple[str, str]


def quoted(word: str) -> str:
    """Return a word as it is written in a unit file."""
    return f'"{word.translate(_ESCAPES)}"'


def settings_at_next_start(
    unit: str, fragment: str, loaded_drop_ins: Iterable[str], planned: Mapping[str, str]
) -> list[Setting]:
    """Return the lines of [Service] of a unit and its drop-ins, in systemd's order. Raises OSError.

    `unit` has no suffix. `fragment` and `loaded_drop_ins` are the paths that systemd shows. `planned` are
    texts of drop-ins by path, which count as if they were written.
    """
    # systemd does not know the drop-ins that were added since its last daemon-reload.
    on_disk = filter(os.path.exists, (*loaded_drop_ins, *_drop_ins_of(unit)))
    by_name = {os.path.basename(path): path for path in (*on_disk, *planned)}
    paths = (fragment, *(by_name[name] for name in sorted(by_name)))
    texts = (planned[path] if path in planned else os.fsdecode(Path(path).read_bytes()) for path in paths)
    return [setting for text in texts for setting in service_settings(text)]


def service_settings(text: str) -> Iterator[Setting]:
    """Yield the names and values in the section [Service] of a unit file."""
    lines = (line.strip() for line in text.removeprefix("\ufeff").split("\n"))
    without_comments = "\n".join(line for line in lines if not line.startswith(("#", ";")))
    section = ""
    for line in f"{without_comments}\n".replace("\\\n", " ").split("\n"):
        name, equals, value = line.partition("=")
        if line.startswith("["):
            section = line
        elif equals and section == "[Service]":
            yield name.strip(), value.strip()


def values_of(settings: Iterable[Setting], wanted: str) -> list[str]:
    """Return the values of a setting that may be repeated. An empty one drops those before it."""
    values: list[str] = []
    for name, value in settings:
        if name == wanted:
            values = [*values, value] if value else []
    return values


def redirections(folder: str) -> tuple[str, ...]:
    """Return the unit settings that redirect standard input and output to `folder`/input and `folder`/output.

    `folder` must be below /run. Files are used because SELinux would not let systemd take over a service's
    pipes, sockets or temporary files, as `systemd-run --pipe` requires.
    """
    return f"StandardInput=file:{folder}/input", f"StandardOutput=file:{folder}/output"


def oneshot_text(
    unit: str, settings: Iterable[Setting], command: Iterable[str], folder: str, timeout_s: float
) -> str:
    """Return a unit that runs a command with these settings, and the files input and output of `folder`."""
    lines = [
        "[Unit]",
        f"Description=Check inside the sandbox of {unit}",
        "CollectMode=inactive-or-failed",
        "[Service]",
        "Slice=system.slice",  # an instance would leave a slice of its own behind
        *(f"{name}={value}" for name, value in settings if not name.startswith(_LIFE_CYCLE)),
        "Type=oneshot",
        f"ExecStart={' '.join(map(quoted, command))}",
        f"TimeoutStartSec={timeout_s:.0f}",
        "RuntimeDirectoryPreserve=yes",  # it is that of the running service
        *redirections(folder),
        "StandardError=journal",
    ]
    return "\n".join(lines) + "\n"


def _drop_ins_of(unit: str) -> Iterator[str]:
    """Yield the drop-ins of a unit and of its template. A later one replaces an earlier one of its name."""
    stem, at, _ = unit.partition("@")
    for folder in _UNIT_FOLDERS:
        for name in (stem + at, unit):
            yield from map(str, Path(folder, f"{name}.service.d").glob("[!.]*.conf"))
