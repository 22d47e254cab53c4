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
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path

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


def _percent(server: Server, title: str, during: Callable[[], object]) -> float:
    """Print and return the load while a function runs."""
    began_s, member_s, processes_s = time.monotonic(), server.cpu_s(), _processes_cpu_s(server)
    during()
    elapsed_s = time.monotonic() - began_s
    member = 100 * (server.cpu_s() - member_s) / elapsed_s
    processes = 100 * (_processes_cpu_s(server) - processes_s) / elapsed_s
    print(
        f"{title:<28} {member + processes:5.1f} %, of which processes {processes:.1f} %",
        flush=True,
    )
    return member + processes


def main() -> int:
    parser = argparse.ArgumentParser(prog="bench-consoles", description=__doc__)
    parser.add_argument("--hosts", type=int, default=300, metavar="N")
    parser.add_argument("--seconds", type=float, default=60, metavar="S", help="the time of each figure")
    options = parser.parse_args()
    binary, values = Binary.of(str(Path(sys.executable).with_name("etcd-py"))), itertools.count()
    with (
        tempfile.TemporaryDirectory(prefix="bench-consoles-") as folder,
        running_fleet(binary, Path(folder), options.hosts) as fleet,
        sync_playwright() as driver,
    ):

        def roll_out_again_and_again() -> None:
            ends_s = time.monotonic() + options.seconds
            while time.monotonic() < ends_s:
                roll_out(fleet.client, options.hosts, f"value {next(values)}")

        alone = _percent(fleet.server, "rollouts, no console", roll_out_again_and_again)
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
        idle = _percent(fleet.server, "idle hosts, five consoles", lambda: time.sleep(options.seconds))
        busy = _percent(fleet.server, "rollouts, five consoles", roll_out_again_and_again)
    print(f"the consoles add {busy - alone:.1f} % during rollouts; the target is under {TARGET_PERCENT} %")
    return int(max(idle, busy - alone) >= TARGET_PERCENT)


if __name__ == "__main__":
    sys.exit(main())
