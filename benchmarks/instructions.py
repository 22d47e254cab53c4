"""Counts the instructions of frequent work: `make bench PARTS=instructions`.

Unlike a time, the count hardly depends on the machine's other load, so it can be compared with that of
another release. The programs run under valgrind's callgrind, which counts all threads and child processes,
but not the kernel. Only the load is counted, not the start. The exit status is 1 if a row needs a tenth more
than with the programs of `--against`. The agent reads the mounts of each new process, so its row needs a
machine on which few processes start.
"""

from __future__ import annotations

import argparse
import re
import shutil
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import replace
from functools import partial
from pathlib import Path

from benchmarks import agent_peer, loads
from benchmarks.servers import BenchError, Binary, Server, running
from etcd_client import Client, ops

MOST_RATIO = 1.1
_LIMIT_S = 600.0
_KEYS, _ALONE = 3_000, 300
_MANY = {**loads.MANY, "total": _KEYS}
_WATCHERS, _CHANGES = 1_000, 30
_PASSES, _KEYS_OF_A_PASS = 10, 100
_RARE_TIMERS = {
    # Everything is fifty times as slow, so each request would get fifty times its share of commits and ticks.
    "--backend-batch-interval": "5s",
    "--heartbeat-interval": "1000",
    "--election-timeout": "10000",
}
_REPORTS = '[report]\nenabled = true\nttl = "1h"\n'
"""Both agents do the same work, whatever their defaults. The lease's timers are rare, as those above."""

Counts = Mapping[str, float]
"""Instructions for one unit of work, by the name of the row."""


class Callgrind:
    """Runs programs under callgrind, whose files are in one folder."""

    def __init__(self, folder: Path) -> None:
        self._folder = folder
        self._pipes = f"--vgdb-prefix={folder}/vgdb"
        self.command = (
            *("valgrind", "--quiet", "--tool=callgrind", "--instr-atstart=no", "--trace-children=yes"),
            *("--fair-sched=yes", f"--callgrind-out-file={folder}/counts.%p", self._pipes),
        )

    def count(self, pid: int, work: Callable[[], object]) -> int:
        """The instructions of a process and its descendants while `work` runs."""
        family = [int(folder.name) for folder in agent_peer.family(pid)]
        for each in family:
            self._order(each, "instrumentation", "on")
            self._order(each, "zero")
        work()
        for each in family:
            self._order(each, "dump")
        total = 0
        for path in self._folder.glob("counts.*.*"):
            total += int(re.findall(r"(?m)^totals: (\d+)", path.read_text(errors="replace"))[0])
            path.unlink()
        if not total:
            raise BenchError(f"callgrind has counted nothing for process {pid}")
        return total

    def _order(self, pid: int, *words: str) -> None:
        command = ["vgdb", self._pipes, f"--pid={pid}", *words]
        done = subprocess.run(command, capture_output=True, text=True, timeout=_LIMIT_S, check=False)
        if done.returncode:
            raise BenchError(f"{' '.join(command)}: {done.stderr.strip()}")


def _load(server: Server, workload: str, **options: object) -> None:
    """Run the load generator. Raises BenchError if a request fails."""
    report = loads.load(server, workload, **options)
    if report["errors"]:
        raise BenchError(f"{server.binary.name}: {workload}: {report['first_error']}")


def count_server(programs: Path, folder: Path) -> Iterator[tuple[str, float]]:
    """The rows of a member. All but the gateway's have many clients at once."""
    callgrind = Callgrind(folder)
    server = Server(replace(Binary.of(str(programs / "etcd-py")), wrapper=callgrind.command), folder / "data")
    server.flags.update(_RARE_TIMERS)

    def count(workload: str, prefix: str, **options: object) -> int:
        """The lower of two counts: a first run, a tick or a checkpoint can add a tenth."""
        runs = (partial(_load, server, workload, prefix=f"{prefix}{number}", **options) for number in (1, 2))
        return min(callgrind.count(server.pid, run) for run in runs)

    server.start()
    try:
        yield "put", count("put", prefix="put", **_MANY) / _KEYS
        yield "get", count("range", prefix="put", keys=_KEYS, order="random", **_MANY) / _KEYS
        yield "txn", count("txn", prefix="txn", **_MANY) / _KEYS
        watch = {"watchers": _WATCHERS, "connections": 100, "total": _CHANGES}
        yield "event", count("watch", prefix="event", **watch) / (_WATCHERS * _CHANGES)
        # With many clients, the size of the batches varies so much that counts differ by a third.
        yield "gateway put", count("gateway-put", prefix="gateway", clients=1, total=_ALONE) / _ALONE
        loads.login(server)
        yield "put of a user", count("put", prefix="user", **_MANY) / _KEYS
    finally:
        server.stop()


def count_agent(programs: Path, folder: Path) -> Iterator[tuple[str, float]]:
    """The row of an agent: a pass for one changed key of a template that lists a hundred."""
    callgrind, out = Callgrind(folder), folder / "out"
    for part in ("conf.d", "templates"):
        (folder / part).mkdir()
    with running(Binary.of(str(programs / "etcd-py")), folder) as server, Client(server.url) as client:
        keys = [f"/list/{number:03}" for number in range(_KEYS_OF_A_PASS)]
        client.txn(success=[ops.put(key, "first") for key in keys])
        command = agent_peer.configure_agent(str(programs / "etcd-py-agent"), folder, server.url, "/list")
        with (folder / "agent.toml").open("a") as settings:
            settings.write(_REPORTS)

        def change(numbers: range) -> None:
            for number in numbers:
                client.put(keys[number], "second")
                _wait_for_text(out, f"{keys[number]} second\n")
                _wait_until_idle(agent.pid)

        with subprocess.Popen([*callgrind.command, *command], stderr=subprocess.DEVNULL) as agent:
            try:
                change(range(_PASSES))
                total = callgrind.count(agent.pid, partial(change, range(_PASSES, 2 * _PASSES)))
            finally:
                agent.terminate()
    yield "pass of an agent", total / _PASSES


def _wait_for_text(path: Path, text: str) -> None:
    agent_peer.seconds_until(
        lambda: path.exists() and text in path.read_text(), time.monotonic(), f"{path} has {text!r}", _LIMIT_S
    )


def _wait_until_idle(pid: int) -> None:
    """Wait for the end of a pass, which goes on after the file is written."""
    for _ in range(round(_LIMIT_S / 0.5)):
        before_s = agent_peer.family_cpu_s(pid)
        time.sleep(0.5)
        if agent_peer.family_cpu_s(pid) - before_s < 0.01:
            return
    raise BenchError(f"the agent is not idle after {_LIMIT_S:g} s")


def count_all(programs: Path, directory: Path) -> Counts:
    """All rows for the programs in one folder."""
    counts: dict[str, float] = {}
    for rows in (count_server, count_agent):
        with tempfile.TemporaryDirectory(dir=directory, prefix="bench-instructions-") as folder:
            counts.update(rows(programs, Path(folder).resolve()))
    return counts


def compare(ours: Counts, theirs: Counts) -> tuple[list[str], bool]:
    """The lines of the table, and whether each row is within the limit."""
    lines, is_within = [f"{'instructions for one':<22}{'this':>12}{'other':>12}  ratio"], True
    for row, count in ours.items():
        ratio = count / theirs[row]
        verdict = f"  expected less than {MOST_RATIO}" if ratio >= MOST_RATIO else ""
        lines.append(f"{row:<22}{count:>12,.0f}{theirs[row]:>12,.0f}  {ratio:5.2f}{verdict}")
        is_within &= ratio < MOST_RATIO
    return lines, is_within


def main(arguments: Sequence[str] | None = None) -> int:
    parser = argparse.ArgumentParser(prog="bench-instructions", description=__doc__)
    parser.add_argument("--against", type=Path, required=True, metavar="DIR", help="has the other programs")
    parser.add_argument("--directory", type=Path, default="build", metavar="DIR", help="where all data go")
    options = parser.parse_args(arguments)
    options.directory.mkdir(parents=True, exist_ok=True)
    try:
        if not shutil.which("valgrind"):
            raise BenchError("valgrind is missing: install the package valgrind")
        loads.build_loadgen()
        ours = count_all(Path(sys.executable).parent, options.directory)
        theirs = count_all(options.against, options.directory)
    except BenchError as error:
        print(f"bench-instructions: {error}", file=sys.stderr)
        return 1
    lines, is_within = compare(ours, theirs)
    print("\n".join(lines))
    return 0 if is_within else 1


if __name__ == "__main__":
    sys.exit(main())
