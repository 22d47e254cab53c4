"""A process with its own namespaces for mounts, processes and network, in which a scenario runs.

When that process ends, for any reason, the kernel removes the members, their file systems, the interfaces and
the rules. Nothing has a name outside, so several scenarios can run at the same time.
"""

from __future__ import annotations

import contextlib
import os
import signal
import subprocess
import sys
from functools import cache
from pathlib import Path

from tests.live import ROOT
from tests.waiting import SCENARIO_S, WAIT_S

_APART = (
    *("unshare", "--mount", "--propagation", "private", "--net"),
    *("--pid", "--fork", "--kill-child", "--mount-proc"),
)
_PROBE = (
    "import pathlib, tempfile; from tests.namespaces.network import Network; "
    "Network(pathlib.Path(tempfile.mkdtemp()), 1).heal()"
)


@cache
def why_not() -> str:
    """The reason why namespaces are not available, in one line; empty if they are."""
    try:
        done = subprocess.run(
            [*_APART, sys.executable, "-c", _PROBE],
            capture_output=True, text=True, timeout=WAIT_S, check=False, cwd=ROOT,
        )  # fmt: skip
    except FileNotFoundError:
        return "there is no unshare"
    return done.stderr.strip().splitlines()[-1] if done.returncode else ""


def perform(scenario: str, folder: Path, seed: int) -> str:
    """Run `scenarios.main` for one scenario in new namespaces; returns its output. Fails if the scenario
    fails."""
    apart = () if why_not() else _APART
    hosts = "loopback" if why_not() else "namespaces"
    program = "import sys; from tests.namespaces.scenarios import main; main(*sys.argv[1:])"
    process = subprocess.Popen(
        [*apart, sys.executable, "-c", program, scenario, hosts, str(folder), str(seed)],
        stdout=subprocess.PIPE, stderr=subprocess.PIPE, stdin=subprocess.DEVNULL,
        text=True, cwd=ROOT, start_new_session=True,
    )  # fmt: skip
    try:
        told, errors = process.communicate(timeout=SCENARIO_S)
    finally:
        # End the remaining processes: on loopback there is no namespace that ends them.
        with contextlib.suppress(ProcessLookupError):
            os.killpg(process.pid, signal.SIGKILL)
        process.wait()
    assert process.returncode == 0, f"seed {seed}\n{told[-6000:]}\n{errors[-8000:]}"
    return told
