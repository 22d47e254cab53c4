"""The command `top`: rates, latencies and state of the members, on the whole screen."""

from __future__ import annotations

import os
import signal
import sys
import time
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager, nullcontext
from threading import Event
from typing import NamedTuple

import click

from etcd_client.admin.gateway import Message
from etcd_client.errors import EtcdError
from etcd_common.display.sizes import size
from etcd_common.display.streams import write_raw
from etcd_common.display.tables import drawn
from etcd_ctl.cluster.endpoints import CLUSTER, all_at_once, ask, chosen
from etcd_ctl.cluster.metrics import values
from etcd_ctl.formats import write
from etcd_ctl.settings import Settings, with_settings

_TITLES = (
    "endpoint", "state", "puts/s", "ranges/s", "txns/s", "request", "fsync", "watches", "size", "in use",
    "revision", "not applied", "member",
)  # fmt: skip
# Another screen, without a cursor and without wrapped lines; back again; the first line; what is below.
_BEGIN, _END, _HOME, _REST = (
    "\x1b[?1049h\x1b[?25l\x1b[?7l",
    "\x1b[?7h\x1b[?25h\x1b[?1049l",
    "\x1b[H",
    "\x1b[J",
)


class Sample(NamedTuple):
    """What an endpoint said. error: why it said nothing; the other fields are then empty."""

    at_s: float
    took_s: float
    status: Message
    metrics: Mapping[str, float]
    error: str = ""


@click.command(short_help="Show live rates and latencies of the members.")
@CLUSTER
@click.option("--interval", type=click.FloatRange(min=0.1), default=2.0, show_default=True, help="Seconds.")
@click.option("--count", type=click.IntRange(min=1), help="End after so many measurements.")
@with_settings
def top(settings: Settings, *, cluster: bool, interval: float, count: int | None) -> None:
    """Show rates, latencies and state of the members until interrupted.

    Without a terminal the command prints one table.

    \b
    Example:
      etcd-pyctl top --cluster
    """
    terminal = sys.stdout.isatty()
    endpoints = chosen(settings, cluster)
    before = _samples(settings, endpoints)
    left = count or (None if terminal else 1)
    with _other_screen() if terminal else nullcontext():
        while left is None or left > 0:
            Event().wait(interval)
            after = _samples(settings, endpoints)
            table = drawn(_TITLES, [row(*each) for each in zip(endpoints, before, after, strict=True)])
            if terminal:
                lines = "\x1b[K\n".join([f"{time.strftime('%H:%M:%S')}  Ctrl-C ends", *table.splitlines()])
                write_raw(f"{_HOME}{lines}{_REST}")
            else:
                write(table)
            before = after
            left = left and left - 1


@contextmanager
def _other_screen() -> Iterator[None]:
    """Use the other screen of the terminal, and leave it also if a signal ends the program."""

    def leave(number: int, frame: object) -> None:
        # `write_raw` could be running at the moment, and cannot be called by itself.
        os.write(sys.stdout.fileno(), _END.encode())
        signal.signal(number, signal.SIG_DFL)
        signal.raise_signal(number)

    for each in (signal.SIGTERM, signal.SIGHUP):
        signal.signal(each, leave)
    write_raw(_BEGIN)
    try:
        yield
    finally:
        write_raw(_END)


def _samples(settings: Settings, endpoints: Sequence[str]) -> list[Sample]:
    return all_at_once(lambda endpoint: _sample(settings, endpoint), endpoints)


def _sample(settings: Settings, endpoint: str) -> Sample:
    began_s = time.monotonic()
    try:
        status = ask(settings, endpoint, "Status")
        took_s = time.monotonic() - began_s
        return Sample(time.monotonic(), took_s, status, values(settings, endpoint))
    except (EtcdError, click.ClickException) as error:
        return Sample(began_s, 0.0, {}, {}, error.text if isinstance(error, EtcdError) else error.message)


def row(endpoint: str, before: Sample, after: Sample) -> tuple[str, ...]:
    """The cells under _TITLES. Rates need two samples."""
    if after.error:
        return (endpoint, after.error, *[""] * (len(_TITLES) - 2))
    return (endpoint, *_cells(before, after))


def _cells(before: Sample, after: Sample) -> Iterator[str]:
    status, metrics = after.status, after.metrics
    member = status["header"]["member_id"]

    def grown(name: str) -> float:
        return max(metrics.get(name, 0.0) - before.metrics.get(name, 0.0), 0.0) if before.metrics else 0.0

    def rate(name: str) -> str:
        return f"{grown(name) / max(after.at_s - before.at_s, 1e-9):.1f}"

    if status["isLearner"]:
        yield "learner"
    else:
        yield "leader" if status["leader"] == member else "follower" if status["leader"] else "no leader"
    yield rate("etcd_mvcc_put_total")
    yield rate("etcd_mvcc_range_total")
    yield rate("etcd_mvcc_txn_total")
    yield f"{1000 * after.took_s:.1f} ms"
    syncs = grown("etcd_disk_wal_fsync_duration_seconds_count")
    total_s = grown("etcd_disk_wal_fsync_duration_seconds_sum")
    yield f"{1000 * total_s / syncs:.1f} ms" if syncs else ""
    yield f"{metrics.get('etcd_debugging_mvcc_watcher_total', 0):.0f}"
    yield size(status["dbSize"])
    yield size(status["dbSizeInUse"])
    yield str(status["header"]["revision"])
    yield str(status["raftIndex"] - status["raftAppliedIndex"])
    yield f"{member:x}"
