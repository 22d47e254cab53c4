"""`python -m benchmarks.consoles` measures what five open consoles cost a member with 300 hosts.

Chromium shows the overview twice, the fleet twice, and a key that all hosts read. Each figure is the CPU time
of the member together with its processes for the console, as a share of one core.
"""

from __future__ import annotations

import argparse
import itertools
import os
import shutil
import sys
import tempfile
import time
from collections.abc import Callable, Sequence
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

from playwright.sync_api import sync_playwright

from benchmarks.fleet import roll_out, running_fleet
from benchmarks.fleet_reports import LIMIT_S
from benchmarks.servers import Binary, Server

TARGET_PERCENT = 10
_VIEWS = {
    "overview": "Voters that answer",
    "overview?again": "Voters that answer",
    "fleet": "in all",
    "fleet?again": "in all",
    "keys?key=/app/value": "Used by",
}
"""Each with a text that shows that its answers have arrived."""


def _processes_cpu_s(server: Server) -> float:
    ticks = 0
    for path in Path("/proc").glob("[0-9]*/stat"):
        with suppress(OSError):
            fields = path.read_text().rpartition(")")[2].split()
            ticks += int(fields[11]) + int(fields[12]) if int(fields[1]) == server.pid else 0
    return ticks / os.sysconf("SC_CLK_TCK")


class Load(NamedTuple):
    """The CPU time of a member and its processes in some time, and the rollouts that it has had."""

    cpu_s: float
    elapsed_s: float
    rollouts: int


def _measure(server: Server, title: str, during: Callable[[], int | None]) -> Load:
    """Print and return the load while a function runs, which returns its number of rollouts."""
    began_s, member_s, processes_s = time.monotonic(), server.cpu_s(), _processes_cpu_s(server)
    rollouts = during() or 0
    processes_s = _processes_cpu_s(server) - processes_s
    load = Load(server.cpu_s() - member_s + processes_s, time.monotonic() - began_s, rollouts)
    shares = f"{load.cpu_s / load.elapsed_s:6.1%}, of which processes {processes_s / load.elapsed_s:.1%}"
    print(f"{title:<26} {shares}; {rollouts} rollouts in {load.elapsed_s:.0f} s", flush=True)
    return load


def _added_percent(load: Load, alone: Sequence[Load]) -> float:
    """Return what the consoles add to the CPU time that as many seconds and rollouts take without them."""
    idle, busy = alone[0], alone[-1]
    idle_share = idle.cpu_s / idle.elapsed_s
    rollout_s = (busy.cpu_s - idle_share * busy.elapsed_s) / max(1, busy.rollouts)
    return 100 * ((load.cpu_s - rollout_s * load.rollouts) / load.elapsed_s - idle_share)


def main() -> int:
    parser = argparse.ArgumentParser(prog="bench-consoles", description=__doc__)
    parser.add_argument("--hosts", type=int, default=300, metavar="N")
    parser.add_argument("--seconds", type=float, default=60, metavar="S", help="the time of each figure")
    parser.add_argument("--only-idle", action="store_true", help="leave out the rollouts")
    options = parser.parse_args()
    binary, values = Binary.of(str(Path(sys.executable).with_name("etcd-py"))), itertools.count()
    with (
        tempfile.TemporaryDirectory(prefix="bench-consoles-") as folder,
        running_fleet(binary, Path(folder), options.hosts) as fleet,
        sync_playwright() as driver,
    ):

        def roll_out_again_and_again() -> int:
            ends_s, rollouts = time.monotonic() + options.seconds, 0
            while time.monotonic() < ends_s:
                roll_out(fleet.client, options.hosts, f"value {next(values)}")
                rollouts += 1
            return rollouts

        def measure(title: str) -> list[Load]:
            figures = [_measure(fleet.server, f"idle hosts, {title}", lambda: time.sleep(options.seconds))]
            if not options.only_idle:
                figures.append(_measure(fleet.server, f"rollouts, {title}", roll_out_again_and_again))
                time.sleep(options.seconds / 3)  # The hosts report its end meanwhile.
            return figures

        time.sleep(options.seconds)  # The first rollout ends meanwhile.
        alone = measure("no console")
        program = shutil.which("chromium-headless-shell") or shutil.which("chromium")
        browser = driver.chromium.launch(executable_path=program)
        for view, text in _VIEWS.items():
            page = browser.new_page(ignore_https_errors=True, locale="en-GB")
            page.set_default_timeout(1000 * LIMIT_S)
            page.goto(f"{fleet.member.url}/console/#/{view}")
            page.get_by_label("User").fill("root")
            page.get_by_label("Password").fill(fleet.member.root_password)
            page.keyboard.press("Enter")
            page.get_by_text(text).first.wait_for()
        added = [_added_percent(load, alone) for load in measure("five consoles")]
    print(
        f"the consoles add {' and '.join(f'{each:.1f}%' for each in added)}; the target is {TARGET_PERCENT}%"
    )
    return int(max(added) >= TARGET_PERCENT)


if __name__ == "__main__":
    sys.exit(main())
