"""The commands `check perf` and `check datascale`: write keys, measure, delete them, judge.

The loads and limits are those of etcdctl (ctlv3/command/check.go).
"""

from __future__ import annotations

import math
import queue
import random
import sys
import threading
import time
from collections import Counter
from collections.abc import Iterator
from typing import NamedTuple

import click

from etcd_client.client import Client
from etcd_client.ctl.cluster.endpoints import ask
from etcd_client.ctl.commandline import FEATURE, INPUT, Failure
from etcd_client.ctl.formats import write
from etcd_client.ctl.settings import Settings, with_settings
from etcd_client.errors import EtcdError

_LOADS = {"small": "s", "medium": "m", "large": "l", "xLarge": "xl"}
_LONGEST_S, _MOST_DEVIATION_S = 0.5, 0.1


class Perf(NamedTuple):
    writes_per_s: int
    clients: int


class Scale(NamedTuple):
    keys: int
    clients: int


PERF = {"s": Perf(150, 50), "m": Perf(1000, 200), "l": Perf(8000, 500), "xl": Perf(15000, 1000)}
SCALE = {
    "s": Scale(10_000, 50),
    "m": Scale(100_000, 200),
    "l": Scale(1_000_000, 500),
    "xl": Scale(3_000_000, 1000),
}


class Measured(NamedTuple):
    """The seconds that each write took, how long all took, and the errors by their text."""

    times_s: list[float]
    elapsed_s: float
    errors: Counter[str]


@click.group()
def check() -> None:
    """Measure whether the cluster is fast enough: perf, datascale. Both write keys, and delete them.

    \b
    Example:
      etcd-pyctl check perf --load s
    """


_COMPACT = click.option("--auto-compact", is_flag=True, help="Compact the history afterwards.")
_DEFRAG = click.option("--auto-defrag", is_flag=True, help="Defragment the endpoints afterwards.")
_LOAD = click.option("--load", default="s", help="s, m, l or xl. [default: s]")


@check.command()
@_LOAD
@click.option("--prefix", default="/etcdctl-check-perf/", show_default=True, help="Prefix of the keys.")
@click.option("--seconds", type=click.IntRange(min=1), default=60, show_default=True, help="Duration.")
@_COMPACT
@_DEFRAG
@with_settings
def perf(
    settings: Settings, *, load: str, prefix: str, seconds: int, auto_compact: bool, auto_defrag: bool
) -> None:
    """Write at a fixed rate, and judge rate and latencies.

    Use etcdctl for the loads l and xl: this program cannot send so many requests.

    \b
    Example:
      etcd-pyctl check perf --load s
    """
    plan = PERF[_chosen(load)]
    with settings.client(lasting=True) as client:
        _require_empty(client, prefix)
        try:
            measured = written(
                client, prefix, 1024, plan.clients, _paced(plan.writes_per_s, seconds), seconds
            )
        finally:
            _clean_up(settings, client, prefix, compact=auto_compact, defrag=auto_defrag)
    if not judged(measured, plan.writes_per_s):
        write("FAIL\n")
        raise SystemExit(1)
    write("PASS\n")


def judged(measured: Measured, writes_per_s: int) -> bool:
    """Print the verdicts. Whether all are good."""
    times = measured.times_s
    good = _no_errors(measured)
    rate = len(times) / measured.elapsed_s
    mean = sum(times) / max(len(times), 1)
    deviation = math.sqrt(sum((each - mean) ** 2 for each in times) / max(len(times), 1))
    slowest = max(times, default=math.inf)
    for fine, passed, failed in (
        (
            rate > 0.9 * writes_per_s,
            f"Throughput is {int(rate) + 1} writes/s",
            f"FAIL: Throughput too low: {int(rate) + 1} writes/s",
        ),
        (
            slowest <= _LONGEST_S,
            f"Slowest request took {slowest:f}s",
            f"Slowest request took too long: {slowest:f}s",
        ),
        (deviation <= _MOST_DEVIATION_S, f"Stddev is {deviation:f}s", f"Stddev too high: {deviation:f}s"),
    ):
        write(f"PASS: {passed}\n" if fine else f"{failed}\n")
        good = good and fine
    return good


@check.command()
@_LOAD
@click.option("--prefix", default="/etcdctl-check-datascale/", show_default=True, help="Prefix of the keys.")
@_COMPACT
@_DEFRAG
@with_settings
def datascale(settings: Settings, *, load: str, prefix: str, auto_compact: bool, auto_defrag: bool) -> None:
    """Write many keys, and show how much memory the first endpoint needs for them.

    \b
    Example:
      etcd-pyctl check datascale --load s
    """
    plan = SCALE[_chosen(load)]
    with settings.client(lasting=True) as client:
        _require_empty(client, prefix)
        before = _memory_bytes(settings)
        about = f"{plan.keys} key-value pairs, 1024 bytes per key-value, {plan.clients} concurrent clients"
        write(f"Start data scale check for work load [{about}].\n")
        try:
            keys = iter(range(plan.keys))
            measured = written(client, prefix, 512, plan.clients, keys, plan.keys)
            after = _memory_bytes(settings)
        finally:
            _clean_up(settings, client, prefix, compact=auto_compact, defrag=auto_defrag)
    if not _no_errors(measured):
        raise SystemExit(1)
    write(f"PASS: Approximate system memory used : {(after - before) / 2**20:.2f} MB.\n")


def written(
    client: Client, prefix: str, value_bytes: int, threads: int, ticks: Iterator[int], total: int
) -> Measured:
    """Write a key for each tick, from several threads. A tick is how much of `total` has been done."""
    waiting: queue.Queue[bytes | None] = queue.Queue(threads)
    times: list[float] = []
    errors: Counter[str] = Counter()
    value = bytes(value_bytes)

    def work() -> None:
        while (key := waiting.get()) is not None:
            began_s = time.monotonic()
            try:
                client.put(key, value)
            except EtcdError as error:
                errors[error.text] += 1
            else:
                times.append(time.monotonic() - began_s)

    workers = [threading.Thread(target=work, daemon=True) for _ in range(threads)]
    for worker in workers:
        worker.start()
    began_s = time.monotonic()
    bar = Progress(total)
    try:
        for done in ticks:
            waiting.put(prefix.encode() + random.randbytes(16).hex().encode().ljust(256, b"0"))
            bar.show(done)
    finally:
        # Also after an interruption: a later write would leave a key, because the caller deletes them now.
        for _ in workers:
            waiting.put(None)
        for worker in workers:
            worker.join()
        bar.end()
    return Measured(times, time.monotonic() - began_s, errors)


class Progress:
    """A line on the terminal with what has been done. Nothing if standard error is no terminal."""

    def __init__(self, total: int) -> None:
        self._total = total
        self._shown = -1
        self._terminal = sys.stderr.isatty()

    def show(self, done: int) -> None:
        percent = 100 * done // self._total
        if self._terminal and percent != self._shown:
            self._shown = percent
            click.echo(f"\r{'#' * (percent // 2):50} {percent} %", err=True, nl=False)

    def end(self) -> None:
        if self._terminal:
            click.echo(f"\r{' ' * 60}\r", err=True, nl=False)


def _paced(writes_per_s: int, seconds: int) -> Iterator[int]:
    """The seconds that have passed, as often as a write is due."""
    began_s = time.monotonic()
    for number in range(writes_per_s * seconds):
        delay_s = began_s + number / writes_per_s - time.monotonic()
        if delay_s > 0:
            time.sleep(delay_s)
        passed_s = time.monotonic() - began_s
        if passed_s > seconds:
            return
        yield int(passed_s)


def _chosen(load: str) -> str:
    name = _LOADS.get(load, load)
    if name not in PERF:
        raise Failure(f"unknown load option {load}: expected s, m, l or xl", FEATURE)
    return name


def _require_empty(client: Client, prefix: str) -> None:
    if client.get_prefix(prefix, limit=1).kvs:
        text = f"prefix {prefix!r} has keys. Delete with 'etcd-pyctl del --prefix {prefix}' first"
        raise Failure(text, INPUT)


def _no_errors(measured: Measured) -> bool:
    if measured.errors:
        write("FAIL: too many errors\n")
        for text, count in measured.errors.items():
            write(f"FAIL: ERROR({text}) -> {count}\n")
    return not measured.errors


def _clean_up(settings: Settings, client: Client, prefix: str, *, compact: bool, defrag: bool) -> None:
    """Delete the keys, also after an interruption."""
    revision = client.delete_prefix(prefix).revision
    if compact:
        write(f"Compacting with revision {revision}\n")
        client.compact(revision, physical=True)
        write(f"Compacted with revision {revision}\n")
    for endpoint in settings.listed() if defrag else ():
        write(f'Defragmenting "{endpoint}"\n')
        ask(settings, endpoint, "Defragment")
        write(f'Defragmented "{endpoint}"\n')


def _memory_bytes(settings: Settings) -> float:
    """The memory of the first endpoint. Raises Failure."""
    from etcd_client.ctl.cluster.metrics import values

    endpoint = settings.listed()[0]
    found = values(settings, endpoint).get("process_resident_memory_bytes")
    if not found:
        raise Failure(f"{endpoint}/metrics: expected process_resident_memory_bytes")
    return found
