"""Runs a command inside the sandbox of a unit, and leaves the unit itself alone.

The command is a unit of its own below /run, which lasts as long as it runs. That unit has the [Service] lines
of the original and of all its drop-ins, so systemd itself merges them and builds the sandbox.
"""

from __future__ import annotations

import os
import shlex
import tempfile
import time
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path

from etcd_agent.errors import CheckError, ReloadError
from etcd_agent.process import commands
from etcd_agent.systemd import units
from etcd_agent.systemd.drop_in import quoted

_RUNTIME_UNITS = "/run/systemd/system"
_UNIT_FOLDERS = ("/usr/lib/systemd/system", _RUNTIME_UNITS, "/etc/systemd/system")
# The beginnings of the settings that say how the service runs, and not what it may do.
_LIFE_CYCLE = (
    *("ExecStart", "ExecStop", "ExecReload", "ExecCondition"),
    *("Type", "PIDFile", "BusName", "RemainAfterExit", "NotifyAccess", "Watchdog"),
    *("Restart", "StartLimit", "FailureAction", "SuccessExitStatus", "Timeout", "RuntimeMax", "Standard"),
)
_ASK_LIMIT_S = 30.0


class NoSandboxError(Exception):
    """The unit's sandbox cannot be entered here; the text says why."""


@dataclass(frozen=True, slots=True)
class Sandbox:
    """The sandbox of the service ``unit``. ``settings`` are the lines of [Service], in systemd's order."""

    unit: str
    settings: Sequence[tuple[str, str]]

    @classmethod
    def of(cls, unit: str, drop_ins: Mapping[str, str]) -> Sandbox:
        """Read a unit from disk, as it will be at its next start. Raises NoSandboxError.

        ``unit`` has no suffix. ``drop_ins`` are texts by path, which count as if they were written.
        """
        if not os.path.isdir(_RUNTIME_UNITS):
            raise NoSandboxError("systemd is not running")
        if os.geteuid() != 0:
            raise NoSandboxError("that needs root")
        try:
            shown = units.show("systemctl", f"{unit}.service", ("FragmentPath", "DropInPaths"), _ASK_LIMIT_S)
        except ReloadError as error:
            raise NoSandboxError(str(error)) from error
        if not os.path.isfile(fragment := shown.get("FragmentPath", "")):
            raise NoSandboxError("the unit is masked or not installed")
        # systemd does not know the drop-ins that were added since its last daemon-reload.
        on_disk = filter(os.path.exists, (*shown.get("DropInPaths", "").split(), *_drop_ins_of(unit)))
        by_name = {os.path.basename(path): path for path in (*on_disk, *drop_ins)}
        paths = (fragment, *(by_name[name] for name in sorted(by_name)))
        texts = (
            drop_ins[path] if path in drop_ins else os.fsdecode(Path(path).read_bytes()) for path in paths
        )
        return cls(unit, [setting for text in texts for setting in service_settings(text)])

    @property
    def hides_homes(self) -> bool:
        return dict(self.settings).get("ProtectHome", "") not in ("", "no", "false", "off", "0")

    def run(self, arguments: Sequence[str], given: bytes, timeout_s: float) -> bytes:
        """Run the unit's program with other arguments and the input ``given``, and return its output.

        Raises CheckError if it fails, or if systemd cannot build the sandbox.
        """
        stem, at, instance = self.unit.partition("@")
        name = f"{stem}-check-{os.getpid()}{at}{instance}.service"
        unit_file, started_s = Path(_RUNTIME_UNITS, name), time.time()
        with tempfile.TemporaryDirectory(prefix=f"{stem}-check-", dir="/run") as folder:
            Path(folder, "input").write_bytes(given)
            try:
                unit_file.touch(0o600)  # a drop-in may hold a secret
                unit_file.write_bytes(os.fsencode(self._unit_text(arguments, folder, timeout_s)))
                units.run("systemctl", ("start", "--", name), timeout_s + _ASK_LIMIT_S)
            except ReloadError as error:
                reason = commands.excerpt(units.journal(f"--unit={name}", started_s)) or error
                raise CheckError(f"the sandbox of {self.unit}.service does not work: {reason}") from error
            finally:
                unit_file.unlink(missing_ok=True)
            return Path(folder, "output").read_bytes()

    def _unit_text(self, arguments: Sequence[str], folder: str, timeout_s: float) -> str:
        commands_of_unit = (shlex.split(value) for name, value in self.settings if name == "ExecStart")
        program = next((words[0] for words in commands_of_unit if words), "")
        lines = [
            "[Unit]",
            f"Description=Check inside the sandbox of {self.unit}",
            "CollectMode=inactive-or-failed",
            "[Service]",
            "Slice=system.slice",  # an instance would leave a slice of its own behind
            *(f"{name}={value}" for name, value in self.settings if not name.startswith(_LIFE_CYCLE)),
            "Type=oneshot",
            f"ExecStart={' '.join(map(quoted, (program, *arguments)))}",
            f"TimeoutStartSec={timeout_s:.0f}",
            "RuntimeDirectoryPreserve=yes",  # it is that of the running service
            f"StandardInput=file:{folder}/input",
            f"StandardOutput=file:{folder}/output",
            "StandardError=journal",
        ]
        return "\n".join(lines) + "\n"


def service_settings(text: str) -> Iterator[tuple[str, str]]:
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


def _drop_ins_of(unit: str) -> Iterator[str]:
    """Yield the drop-ins of a unit and of its template. A later one replaces an earlier one of its name."""
    stem, at, _ = unit.partition("@")
    for folder in _UNIT_FOLDERS:
        for name in (stem + at, unit):
            yield from map(str, Path(folder, f"{name}.service.d").glob("[!.]*.conf"))
