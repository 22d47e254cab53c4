"""The programs of one release, which `fork_server.py` runs."""

from __future__ import annotations

import json
import os
import signal
import subprocess
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any, NamedTuple

from tests.limits import CTL_VARIABLES
from tests.plugin_support import ended
from tests.waiting import result_of

FORK_SERVER = Path(__file__).with_name("fork_server.py")


class Done(NamedTuple):
    status: int
    output: str


class Release:
    """A built checkout. Its commands have `home` as their home and working directory."""

    def __init__(self, checkout: Path, home: Path) -> None:
        self.programs = checkout / ".venv/bin"
        # Nothing else is inherited: a proxy, PGHOST or PYTHONPATH would change what the commands reach.
        self.environment = {"PATH": os.environ["PATH"], "HOME": str(home), "LANG": "C.UTF-8", **CTL_VARIABLES}
        self._log = home / "output"
        self._server = subprocess.Popen(
            [self.programs / "python", "-P", FORK_SERVER],
            stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True, cwd=home, env=self.environment,
        )  # fmt: skip
        greeting = self._answer()
        # Otherwise a release could be compared with itself, and all would pass.
        assert checkout.samefile(greeting["checkout"]), f"{checkout} has the agent of {greeting['checkout']}"
        self.version: str = greeting["version"]

    def run(self, command: Sequence[str], environment: Mapping[str, str]) -> Done:
        """Run `etcd-py-agent ...` or `etcd-pyctl ...` to its end, with further variables."""
        request = {"command": command, "log": str(self._log), "environment": environment}
        print(json.dumps(request), file=self._server.stdin, flush=True)
        child = self._answer()
        try:
            return Done(self._answer(), self._output())
        except TimeoutError:
            os.kill(child, signal.SIGKILL)  # The abandoned read then takes its status.
            raise AssertionError(f"{command} of {self.version} has not ended:\n{self._output()}") from None

    def close(self) -> None:
        ended([self._server])

    def _answer(self) -> Any:
        line = result_of(self._server.stdout.readline)
        assert line, f"the fork server of {self.programs} has ended"
        return json.loads(line)

    def _output(self) -> str:
        return self._log.read_text(errors="replace")
