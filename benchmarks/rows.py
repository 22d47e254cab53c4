"""The table of the benchmark: one Row for each line, with its load and its targets."""

import os
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

from benchmarks import loads, maintenance
from benchmarks.loads import Sample, Scale

CORES = tuple(sorted(os.sched_getaffinity(0)))
KIB = 1024


@dataclass(frozen=True)
class Target:
    """The target of a figure: at least (or at most) `bound`, for the ratio of this server to etcd, or for
    the figure itself."""

    figure: str
    bound: float
    at_most: bool = False
    absolute: bool = False

    def reached(self, value: float) -> bool:
        """Whether a value meets the target."""
        return value <= self.bound if self.at_most else value >= self.bound

    def text(self) -> str:
        """The target as text for the table."""
        unit = {"s": "s", "mib": "MiB"}.get(self.figure.rpartition("_")[2], "x") if self.absolute else "x"
        return f"{'≤' if self.at_most else '≥'} {self.bound:g} {unit}"


@dataclass(frozen=True)
class Row:
    """A line of the table. figure: the one whose ratio is shown. measure: gets a running server, or three if
    `members` is 3. cores: those of the server; 0: as --cores says. delay_s: between members, each way."""

    name: str
    title: str
    measure: Callable[[Any, Scale], Sample]
    targets: tuple[Target, ...] = ()
    figure: str = "rate"
    members: int = 1
    tls: bool = False
    cores: int = 0
    delay_s: float = 0.0


def faster(ratio: float) -> tuple[Target, ...]:
    """This many times etcd's rate."""
    return (Target("rate", ratio),)


HALF_P99 = (Target("p99_us", 0.5, at_most=True),)
HALF_MEMORY = Target("rss_mib", 0.5, at_most=True)
KEPT = Target("kept", 0.9, absolute=True)
QUICK_START = Target("start_s", 1.0, at_most=True, absolute=True)
GET = loads.get("linearizable")

ROWS = (
    Row("put-1", "put, 1 client", loads.put_1),
    Row("put-1000", "put, 1,000 clients on 100 connections", loads.put_1000, faster(1.0)),
    Row("put-random", "put in random order, 1,000 clients, large store", loads.put_random, faster(2.0)),
    Row("get-beside-writer", "get in a large store beside a writer", loads.get_beside_writer, faster(2.5)),
    Row("gateway-put", "gateway: put, 100 connections", loads.gateway_put, faster(2.5)),
    Row("gateway-range", "gateway: range of 100 keys, 100 connections", loads.gateway_range, faster(3.0)),
    Row("agents", "1,000 agents list and watch 1,000 keys at once", loads.agents, faster(1.0)),
    Row("put-16k", "put of 16 KiB, 100 clients", loads.put_large(16 * KIB, 100)),
    Row("put-256k", "put of 256 KiB, 20 clients", loads.put_large(256 * KIB, 20)),
    Row(
        "put-beside-snapshot",
        "put, 1 client, while snapshots of {keys:,} keys are taken",
        loads.put_beside_snapshot,
        (Target("raised", 2.0, at_most=True, absolute=True), *HALF_P99),
    ),
    Row(
        "put-beside-ranges", "put, 1 client, while ten read 5 MB at a time", loads.put_beside_ranges, HALF_P99
    ),
    Row(
        "put-beside-compaction",
        "put, 1 client, while {keys:,} revisions are compacted",
        loads.put_beside_compaction,
        HALF_P99,
    ),
    Row(
        "put-large-store",
        "put, 1,000 clients, after a start with {keys:,} keys",
        loads.put_into_large_store,
        (KEPT, Target("rss_mib", 150, at_most=True, absolute=True), QUICK_START),
    ),
    Row("get-linearizable", "linearizable get, 1,000 clients", GET, faster(1.0)),
    Row("get-serializable", "serializable get, 1,000 clients", loads.get("serializable"), faster(1.0)),
    Row("txn", "compare-and-put, 1,000 clients", loads.txn, faster(1.5)),
    Row("txn-16", "txn of 16 puts, 50 clients", loads.txn_16, faster(1.5)),
    Row("kubernetes", "Kubernetes: 5,000 objects of 4 KiB, 200 watchers", loads.kubernetes, faster(1.0)),
    Row("watch", "events to 1,000 watchers of a key", loads.watch, faster(2.0)),
    Row("event-1000", "from a put to the events of 1,000 watchers", loads.event_latency(1_000), HALF_P99),
    Row("event-10000", "from a put to the events of 10,000 watchers", loads.event_latency(10_000), HALF_P99),
    Row(
        "watch-beside-ranges",
        "events while ten clients read 5 MB at a time",
        loads.watch_beside_ranges,
        (*faster(1.0), *HALF_P99),
    ),
    Row("range-100k", "range of 100,000 keys", loads.range_100k, faster(2.0)),
    Row("stream-100k", "RangeStream of 100,000 keys", loads.stream_100k, faster(2.0)),
    Row("lease-keepalive", "lease keep-alive, 1,000 streams", loads.lease_keepalive, faster(1.2)),
    Row("v2-set", "v2 API: set, 100 clients", loads.v2_set, faster(0.8)),
    Row("v2-get", "v2 API: get, 100 clients", loads.v2_get, faster(0.8)),
    Row(
        "v2-large-tree", "v2 API: first gets in a tree of {keys:,} files", loads.v2_large_tree, (HALF_MEMORY,)
    ),
    Row("tls-put-1000", "TLS: put, 1,000 clients", loads.put_1000, (Target("rate", 1.5),), tls=True),
    Row("tls-get", "TLS: linearizable get, 1,000 clients", GET, (Target("rate", 1.5),), tls=True),
    Row("users-put-1000", "with a token: put, 1,000 clients", loads.with_users(loads.put_1000), (KEPT,)),
    Row("users-get", "with a token: get, 1,000 clients", loads.with_users(loads.get_filled), (KEPT,)),
    Row(
        "startup",
        "start and memory, {keys:,} keys",
        loads.startup,
        (QUICK_START, HALF_MEMORY, Target("started_rss_mib", 0.5, at_most=True)),
    ),
    Row(
        "maintenance",
        "snapshot save, snapshot restore and endpoint hashkv, large store",
        maintenance.measure,
        (
            Target("save_s", 2.0, at_most=True),
            Target("restore_s", 3.0, at_most=True),
            Target("hashkv_s", 2.0, at_most=True),
        ),
    ),
    *(
        Row(
            f"cores-{cores}", f"put, 1,000 clients, cores of the server: {cores}", loads.put_1000, cores=cores
        )
        for cores in (1, 2, 4, 8)
        if cores <= len(CORES)
    ),
    Row("three-put-1", "three members: put, 1 client", loads.put_1, members=3),
    Row(
        "three-put-1-delayed",
        "three members, 0.5 ms apart: put, 1 client",
        loads.put_1,
        members=3,
        delay_s=0.0005,
    ),
    Row("three-put-1000", "three members: put, 1,000 clients", loads.put_1000, faster(1.2), members=3),
    Row("three-get-leader", "three members: get at the leader, 1,000 clients", GET, faster(1.0), members=3),
    Row(
        "three-get-follower",
        "three members: get at a follower, 1,000 clients",
        loads.through_follower(GET),
        faster(1.0),
        members=3,
    ),
    Row(
        "three-pause",
        "three members: the leader is killed",
        loads.leader_killed,
        (Target("pause_s", 2.0, at_most=True, absolute=True),),
        members=3,
    ),
)
