"""`make bench PARTS=growth`: the cost of template functions and commands at ten times the usual input.

Each row runs at a minimal size, at the usual size, and at ten times that in one dimension. The cost of the
minimal run is subtracted from the other two, so that a slow start cannot hide a quadratic part.
"""

import argparse
import contextlib
import ctypes
import gc
import importlib
import os
import pkgutil
import re
import resource
import signal
import sys
import tempfile
import time
import traceback
from collections.abc import Callable, Sequence
from functools import partial
from pathlib import Path
from typing import NamedTuple

from benchmarks.growth import commands, templates
from benchmarks.growth.job import DIMENSIONS, Job, Row
from benchmarks.servers import MIB, BenchError, Binary, Server, memory, running

FACTOR = 10
LIMIT = 15
"""Sorting and the processor's caches add to the factor. A quadratic cost grows a hundredfold."""
MINIMAL = 2
ROUNDS = 5
"""For a row that seems to grow more than its input: the speed of a machine varies from run to run."""
_RUN_LIMIT_S = 120
_POLL_S = 0.02
_SET_CHILD_SUBREAPER = 36  # of prctl(2)


class Cost(NamedTuple):
    cpu_s: float
    memory_bytes: float


# A smaller cost cannot be told from noise, and counts as this.
_NOISE = Cost(0.02, 4 * MIB)


def growth(minimal: Cost, usual: Cost, large: Cost) -> tuple[float, float]:
    """The factors by which CPU time and memory have grown."""
    cpu, peak = (
        max(0, high - base) / max(low - base, noise, base / 4)
        for base, low, high, noise in zip(minimal, usual, large, _NOISE, strict=True)
    )
    return cpu, peak


def _start(function: Callable[[], object]) -> int:
    """Call the function in a new process, and return its ID."""
    sys.stdout.flush()
    if pid := os.fork():
        return pid
    status = 1
    try:
        function()
        status = 0
    except SystemExit as ended:
        status = int(ended.code or 0)
    except BaseException:  # it must not return into the parent's code
        traceback.print_exc()
    finally:
        sys.stdout.flush()
        sys.stderr.flush()
        os._exit(status)


def _redirected(function: Callable[[Job], object], job: Job) -> None:
    signal.alarm(_RUN_LIMIT_S)
    signal.signal(signal.SIGINT, signal.default_int_handler)
    os.chdir(job.folder)
    for number, (name, mode) in enumerate((("stdin", "a+"), ("stdout", "w"), ("stderr", "w"))):
        with open(name, mode, encoding="utf-8") as file:
            file.seek(0)
            os.dup2(file.fileno(), number)
    function(job)


def _meter(row: Row, job: Job) -> None:
    """Run the row, and write its cost to a file. It includes workers that outlive their parent."""
    ctypes.CDLL(None).prctl(_SET_CHILD_SUBREAPER, 1, 0, 0, 0)
    before = memory(os.getpid(), "the benchmark").anonymous
    pid = _start(partial(_redirected, row.run, job))
    is_interrupted = False
    while (
        row.until
        and not is_interrupted
        and not os.waitid(os.P_PID, pid, os.WEXITED | os.WNOHANG | os.WNOWAIT)
    ):
        time.sleep(_POLL_S)
        if is_interrupted := row.until(job):
            os.kill(pid, signal.SIGINT)
    status = os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1])
    with contextlib.suppress(ChildProcessError):
        while True:
            os.wait()
    used = resource.getrusage(resource.RUSAGE_CHILDREN)
    (job.folder / "cost").write_text(f"{used.ru_utime + used.ru_stime} {used.ru_maxrss * 1024 - before}")
    sys.exit(not is_interrupted if row.until else status != row.status)


def _wait(pid: int, job: Job) -> None:
    if os.waitpid(pid, 0)[1]:
        said = (job.folder / "stderr").read_text(errors="replace").strip().splitlines()
        reason = said[-1][:300] if said else f"an unexpected exit status, or no end within {_RUN_LIMIT_S} s"
        raise BenchError(f"with {job.count} {job.dimension}: {reason}")


def measure(row: Row, dimension: str, count: int, server: Server) -> Cost:
    """One run, in new processes, so that none finds the caches or the free memory of another."""
    with tempfile.TemporaryDirectory(dir=server.data_dir.parent) as folder:
        job = Job(dimension, count, Path(folder), server.url)
        if row.prepare:
            _wait(_start(partial(_redirected, row.prepare, job)), job)
        before_s = server.cpu_s()
        _wait(_start(partial(_meter, row, job)), job)
        cpu_s, peak = map(float, (job.folder / "cost").read_text().split())
        return Cost(cpu_s + (server.cpu_s() - before_s if row.uses_server else 0), peak)


def _report(row: Row, dimension: str, scale: float, server: Server) -> bool:
    """Print one line. False if the cost grows too fast."""
    usual = max(MINIMAL, round(DIMENSIONS[dimension] * scale))
    title = f"{row.name:<36} {dimension:<6}"

    def one_round() -> list[Cost]:
        return [measure(row, dimension, count, server) for count in (MINIMAL, usual, usual * FACTOR)]

    try:
        rounds = [one_round()]
        if max(growth(*rounds[0])) > FACTOR:
            rounds += [one_round() for _ in range(ROUNDS - 1)]
    except BenchError as error:
        print(f"{title} FAILED {error}")
        return False
    costs = sorted(rounds, key=lambda costs: max(growth(*costs)))[len(rounds) // 2]
    cpu, peak = growth(*costs)
    is_linear = max(cpu, peak) <= LIMIT
    cpu_s, memory_bytes = (max(0, large - base) for base, _, large in zip(*costs, strict=True))
    verdict = "" if is_linear else "  GROWS TOO FAST"
    print(f"{title} {cpu_s:7.2f} {cpu:7.1f} {memory_bytes / MIB:7.0f} {peak:7.1f}{verdict}")
    return is_linear


def _import_all() -> None:
    """The programs import on first use. Each run would repeat that, and its noise would hide small costs."""
    for name in ("etcd_agent", "etcd_ctl"):
        for module in pkgutil.walk_packages(importlib.import_module(name).__path__, f"{name}."):
            if not module.name.endswith(".__main__"):
                importlib.import_module(module.name)
    gc.freeze()


def main(arguments: Sequence[str] | None = None) -> int:
    parser = argparse.ArgumentParser(prog="python -m benchmarks.growth", description=__doc__)
    parser.add_argument("--rows", type=re.compile, default="", help="a regular expression for their names")
    parser.add_argument("--dimension", choices=list(DIMENSIONS), help="only this one")
    parser.add_argument("--scale", type=float, default=1, help="a factor for the usual sizes")
    options = parser.parse_args(arguments)
    for name in [name for name in os.environ if name.startswith(("ETCDCTL_", "ETCD_"))]:
        del os.environ[name]  # they could name another store
    try:
        runs = [
            (row, dimension)
            for row in (*templates.rows(), *commands.rows())
            for dimension in row.dimensions
            if options.rows.search(row.name) and options.dimension in (None, dimension)
        ]
        if not runs:
            raise BenchError("no row matches; names are such as 'function gets' and 'ctl export'")
        _import_all()
        binary = Binary.of(str(Path(sys.executable).parent / "etcd-py"))
        with running(binary, Path(tempfile.gettempdir())) as server:
            print(f"{'row':<36} {'more':<6} {'cpu s':>7} {'growth':>7} {'MiB':>7} {'growth':>7}")
            failed = sum(not _report(row, dimension, options.scale, server) for row, dimension in runs)
    except BenchError as error:
        print(f"growth: {error}", file=sys.stderr)
        return 2
    print(f"{failed} of {len(runs)} failed or grew more than {LIMIT}-fold")
    return int(failed > 0)


if __name__ == "__main__":
    sys.exit(main())
