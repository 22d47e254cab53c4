"""Runs a command inside the sandbox of a unit, and leaves the unit itself alone.

The command is a unit of its own below /run, which lasts as long as it runs. That unit has the [Service] lines
of the original and of all its drop-ins, so systemd itself merges them and builds the sandbox.
"""

from __future__ import annotations

import os
import shlex
import tempfile
import time
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path

from etcd_agent.errors import CheckError, ReloadError
from etcd_agent.process import commands
from etcd_agent.systemd import units
from etcd_common import unit_files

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
        if not os.path.isdir(unit_files.RUNTIME_UNITS):
            raise NoSandboxError("systemd is not running")
        if os.geteuid() != 0:
            raise NoSandboxError("that needs root")
        try:
            shown = units.show("systemctl", f"{unit}.service", ("FragmentPath", "DropInPaths"), _ASK_LIMIT_S)
        except ReloadError as error:
            raise NoSandboxError(str(error)) from error
        if not os.path.isfile(fragment := shown.get("FragmentPath", "")):
            raise NoSandboxError("the unit is masked or not installed")
        loaded = shown.get("DropInPaths", "").split()
        return cls(unit, unit_files.settings_at_next_start(unit, fragment, loaded, drop_ins))

    @property
    def hides_homes(self) -> bool:
        return dict(self.settings).get("ProtectHome", "") not in ("", "no", "false", "off", "0")

    def run(self, arguments: Sequence[str], given: bytes, timeout_s: float) -> bytes:
        """Run the unit's program with other arguments and the input ``given``, and return its output.

        Raises CheckError if it fails, or if systemd cannot build the sandbox.
        """
        stem, at, instance = self.unit.partition("@")
        name = f"{stem}-check-{os.getpid()}{at}{instance}.service"
        unit_file, started_s = Path(unit_files.RUNTIME_UNITS, name), time.time()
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
        return unit_files.oneshot_text(self.unit, self.settings, (program, *arguments), folder, timeout_s)
