"""The rows of the benchmark: one Row for each line of the table, with the code that measures a server.

A row fills the key space, warms up, and then measures one run of the load generator, with the CPU time and
memory of the server. `startup` measures the cost of a large key space instead. Targets are ratios to the
other server, except for the absolute ones.
"""

import json
import subprocess
import urllib.request
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from itertools import count
from pathlib import Path
from typing import Any

from benchmarks import failover
from benchmarks.cluster import Trio
from benchmarks.servers import MIB, BenchError, Server

Measured = Server | Trio

LOADGEN = Path(__file__).parent / "loadgen"
VALUE_BYTES = 256
UNIMPLEMENTED = "code 12:"
"""The error of a call that a server does not have."""


@dataclass(frozen=True)
class Scale:
    """The length of a run. requests: a factor for each row's number; keys: the size of the large key
    space."""

    requests: float
    seconds: int
    keys: int
    rounds: int


FULL = Scale(requests=1.0, seconds=30, keys=1_000_000, rounds=3)
QUICK = Scale(requests=0.2, seconds=5, keys=100_000, rounds=1)


@dataclass(frozen=True)
class Sample:
    """One run of one row with one server. Figures that the row does not have are None."""

    figures: Mapping[str, float]
    error: str = ""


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
        unit = "s" if self.figure.endswith("_s") else "x"
        return f"{'≤' if self.at_most else '≥'} {self.bound:g} {unit}"


@dataclass(frozen=True)
class Row:
    """A line of the table. figure: the one whose ratio is shown. measure: gets a running server, or three if
    `members` is 3."""

    name: str
    title: str
    measure: Callable[[Any, Scale], Sample]
    targets: tuple[Target, ...] = field(default=())
    figure: str = "rate"
    members: int = 1
    tls: bool = False


def command_of(server: Measured, workload: str, options: Mapping[str, object]) -> list[str]:
    """The command line of the load generator."""
    command = [str(LOADGEN / "target/release/etcd-loadgen"), workload, "--address", server.address]
    if isinstance(server, Server):
        if server.certificates is not None:
            command += ["--ca", str(server.certificates.authority)]
        if server.token:
            command += ["--token", server.token]
    for name, value in options.items():
        command += [f"--{name.replace('_', '-')}", str(value)]
    return command


def load(server: Measured, workload: str, **options: object) -> dict[str, Any]:
    """Run the load generator once; returns its report. Raises BenchError if it fails."""
    command = command_of(server, workload, options)
    result = subprocess.run(command, capture_output=True, text=True, check=False, timeout=1800)
    if result.returncode != 0:
        raise BenchError(f"{server.binary.name}: {result.stderr.strip() or result.returncode}")
    report: dict[str, Any] = json.loads(result.stdout)
    return report


def fill(server: Measured, keys: int) -> None:
    """Put keys with large transactions."""
    report = load(server, "fill", total=keys, clients=8, connections=2, value_size=VALUE_BYTES)
    if report["errors"]:
        raise BenchError(f"{server.binary.name}: fill: {report['first_error']}")


def filled(server: Measured, keys: int) -> None:
    """Put keys and restart the server, because etcd 3.4 keeps buffers of the large transactions, and copies
    them for each read."""
    fill(server, keys)
    server.stop()
    server.start()


def measured(server: Measured, workload: str, scale: Scale, total: int, **options: object) -> Sample:
    """Run a workload once; returns its report with the server's CPU time and memory."""
    total = max(int(total * scale.requests), 3)
    cpu_s = server.cpu_s()
    report = load(server, workload, total=total, seconds=scale.seconds, **options)
    cpu_s = server.cpu_s() - cpu_s
    memory = server.memory()
    figures = {
        "rate": report["rate"],
        "p50_us": report["p50_us"],
        "p99_us": report["p99_us"],
        "cpu_s_per_10k": cpu_s / max(report["count"], 1) * 10_000,
        "rss_mib": memory.resident / MIB,
        "anonymous_mib": memory.anonymous / MIB,
        "loadgen_cpu": report["loadgen_cpu_seconds"] / report["seconds"],
    }
    return Sample(figures, report.get("first_error", ""))


MANY: Mapping[str, int] = {"clients": 1000, "connections": 100}
_runs = count()


def put_1(server: Measured, scale: Scale) -> Sample:
    load(server, "put", total=100, prefix="w")
    return measured(server, "put", scale, 10_000)


def put_beside_snapshot(server: Server, scale: Scale) -> Sample:
    """`raised`: the p99 while snapshots are taken, as a multiple of the p99 without them."""
    filled(server, scale.keys)
    load(server, "put", total=100, prefix="w")
    without = load(server, "put", total=1_000_000, seconds=scale.seconds, prefix="w")
    command = command_of(server, "snapshot", {"total": 1_000, "seconds": 600})
    with subprocess.Popen(command, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL) as saving:
        try:
            sample = measured(server, "put", scale, 10_000_000, prefix="w")
            if saving.poll() is not None:
                raise BenchError(f"{server.binary.name}: the snapshots have ended early")
        finally:
            saving.kill()
    return Sample({**sample.figures, "raised": sample.figures["p99_us"] / without["p99_us"]}, sample.error)


def put_1000(server: Measured, scale: Scale) -> Sample:
    load(server, "put", total=2_000, prefix="w", **MANY)
    # New keys in each run: puts of existing ones take longer.
    return measured(server, "put", scale, 200_000, prefix=f"k{next(_runs)}-", **MANY)


def get(consistency: str) -> Callable[[Measured, Scale], Sample]:
    def measure(server: Measured, scale: Scale) -> Sample:
        keys = 10_000
        filled(server, keys)
        options = {"keys": keys, "order": "random", "consistency": consistency, **MANY}
        load(server, "range", total=2_000, **options)
        return measured(server, "range", scale, 200_000, **options)

    return measure


def with_users(measure: Callable[[Server, Scale], Sample]) -> Callable[[Server, Scale], Sample]:
    """The same measurement as a user with the permission for all keys, and before and after it without
    authentication, because the store grows meanwhile.

    `kept`: the rate of the user as a share of the mean of the others.
    """

    def measure_both(server: Server, scale: Scale) -> Sample:
        before = measure(server, scale)
        login(server)
        sample = measure(server, scale)
        logout(server)
        after = measure(server, scale)
        without = (before.figures["rate"] + after.figures["rate"]) / 2
        return Sample({**sample.figures, "kept": sample.figures["rate"] / without}, sample.error)

    return measure_both


def login(server: Server) -> None:
    """Enable authentication, and give the server the token of a user who is not root."""
    everything = {"permType": 2, "key": "AA==", "range_end": "AA=="}
    for path, body in (
        ("user/add", {"name": "root", "password": "root"}),
        ("role/add", {"name": "all"}),
        ("role/grant", {"name": "all", "perm": everything}),
        ("user/add", {"name": "load", "password": "load"}),
        ("user/grant", {"user": "root", "role": "root"}),
        ("user/grant", {"user": "load", "role": "all"}),
        ("enable", {}),
    ):
        call(server, path, body)
    server.token = call(server, "authenticate", {"name": "load", "password": "load"})["token"]


def logout(server: Server) -> None:
    """Disable authentication."""
    token = call(server, "authenticate", {"name": "root", "password": "root"})["token"]
    call(server, "disable", {}, token)
    server.token = ""


def call(server: Server, path: str, body: Mapping[str, object], token: str = "") -> Any:
    """One request to the Auth service. Raises BenchError."""
    headers = {"Authorization": token} if token else {}
    request = urllib.request.Request(f"{server.url}/v3/auth/{path}", json.dumps(body).encode(), headers)
    try:
        with urllib.request.urlopen(request, timeout=10) as response:
            return json.load(response)
    except OSError as error:
        raise BenchError(f"{server.binary.name}: {path}: {error}") from error


def get_filled(server: Server, scale: Scale) -> Sample:
    """Linearizable gets of keys that are put before the first measurement."""
    keys = 10_000
    if not server.token:
        filled(server, keys)
    options = {"keys": keys, "order": "random", **MANY}
    load(server, "range", total=2_000, **options)
    return measured(server, "range", scale, 200_000, **options)


def txn(server: Server, scale: Scale) -> Sample:
    load(server, "txn", total=2_000, prefix="w", **MANY)
    return measured(server, "txn", scale, 100_000, **MANY)


def watch(server: Server, scale: Scale) -> Sample:
    return measured(server, "watch", scale, 1_000, watchers=1000, connections=100, clients=10)


def watch_beside_ranges(server: Server, scale: Scale) -> Sample:
    """Events of one key while ten clients read 5 MB at a time."""
    keys = 20_000
    filled(server, keys)
    options = {"keys": keys, "clients": 10, "connections": 10, "total": 1_000_000, "seconds": 600}
    with subprocess.Popen(
        command_of(server, "range-all", options), stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL
    ) as readers:
        try:
            load(server, "watch", prefix="e", total=10, watchers=1)
            return measured(server, "watch", scale, 500, prefix="e", watchers=1)
        finally:
            readers.kill()


def range_100k(server: Server, scale: Scale) -> Sample:
    keys = 100_000
    filled(server, keys)
    load(server, "range-all", total=1, keys=keys)
    return measured(server, "range-all", scale, 30, keys=keys)


def stream_100k(server: Server, scale: Scale) -> Sample:
    """Without figures for an etcd that does not have RangeStream."""
    keys = 100_000
    filled(server, keys)
    first = load(server, "stream-all", total=1, keys=keys)
    if first.get("first_error", "").startswith(UNIMPLEMENTED):
        return Sample({})
    return measured(server, "stream-all", scale, 30, keys=keys)


def lease_keepalive(server: Server, scale: Scale) -> Sample:
    return measured(server, "lease-keepalive", scale, 200_000, **MANY)


def v2_set(server: Server, scale: Scale) -> Sample:
    load(server, "v2-set", total=1_000, prefix="w", clients=100)
    return measured(server, "v2-set", scale, 100_000, clients=100)


def v2_get(server: Server, scale: Scale) -> Sample:
    keys = 10_000
    load(server, "v2-set", total=keys, clients=100)
    return measured(server, "v2-get", scale, 100_000, keys=keys, order="random", clients=100)


def startup(server: Server, scale: Scale) -> Sample:
    """Fill, stop and start a server: the time until it serves, and its memory before and after."""
    fill(server, scale.keys)
    full = server.memory()
    disk = server.disk_bytes()
    server.stop()
    server.start()
    started = server.memory()
    figures = {
        "start_s": server.start_s,
        "rss_mib": full.resident / MIB,
        "anonymous_mib": full.anonymous / MIB,
        "started_rss_mib": started.resident / MIB,
        "started_anonymous_mib": started.anonymous / MIB,
        "disk_mib": disk / MIB,
    }
    return Sample(figures)


def through_follower(measure: Callable[[Trio, Scale], Sample]) -> Callable[[Trio, Scale], Sample]:
    """The same measurement, with all clients connected to a follower."""

    def elsewhere(trio: Trio, scale: Scale) -> Sample:
        trio.through_follower = True
        return measure(trio, scale)

    return elsewhere


def leader_killed(trio: Trio, scale: Scale) -> Sample:
    """The longest time without a response for a client with three endpoints after the leader is killed."""
    pause = failover.lose_leader(trio, kill=True)
    return Sample({"pause_s": pause.longest_s})


V2_TARGETS = (Target("rate", 2.0), Target("rss_mib", 0.5, at_most=True))

ROWS = (
    Row("put-1", "put, 1 client", put_1, (Target("rate", 1.0),)),
    Row(
        "put-beside-snapshot",
        "put, 1 client, while snapshots of {keys:,} keys are taken",
        put_beside_snapshot,
        (Target("raised", 2.0, at_most=True, absolute=True),),
        figure="p99_us",
    ),
    Row("put-1000", "put, 1,000 clients on 100 connections", put_1000, (Target("rate", 1.5),)),
    Row("get-linearizable", "linearizable get, 1,000 clients", get("linearizable"), (Target("rate", 2.5),)),
    Row("get-serializable", "serializable get, 1,000 clients", get("serializable")),
    Row("txn", "compare-and-put, 1,000 clients", txn),
    Row("watch", "events to 1,000 watchers of a key", watch),
    Row(
        "watch-beside-ranges",
        "events while ten clients read 5 MB at a time",
        watch_beside_ranges,
        figure="p99_us",
    ),
    Row("range-100k", "range of 100,000 keys", range_100k, (Target("rate", 1.0),)),
    Row("stream-100k", "RangeStream of 100,000 keys", stream_100k, (Target("rate", 1.0),)),
    Row("lease-keepalive", "lease keep-alive, 1,000 streams", lease_keepalive),
    Row("v2-set", "v2 API: set, 100 clients", v2_set, V2_TARGETS),
    Row("v2-get", "v2 API: get, 100 clients", v2_get, V2_TARGETS),
    Row("tls-put-1000", "TLS: put, 1,000 clients", put_1000, (Target("rate", 1.5),), tls=True),
    Row(
        "tls-get",
        "TLS: linearizable get, 1,000 clients",
        get("linearizable"),
        (Target("rate", 1.5),),
        tls=True,
    ),
    Row(
        "users-put-1000",
        "with a user's token: put, 1,000 clients",
        with_users(put_1000),
        (Target("kept", 0.9, absolute=True),),
    ),
    Row(
        "users-get",
        "with a user's token: linearizable get, 1,000 clients",
        with_users(get_filled),
        (Target("kept", 0.9, absolute=True),),
    ),
    Row(
        "startup",
        "start and memory, {keys:,} keys",
        startup,
        (
            Target("start_s", 1.0, at_most=True, absolute=True),
            Target("rss_mib", 0.5, at_most=True),
            Target("started_rss_mib", 0.5, at_most=True),
        ),
        figure="rss_mib",
    ),
    Row("three-put-1", "three members: put, 1 client", put_1, (Target("rate", 1.2),), members=3),
    Row(
        "three-put-1000",
        "three members: put, 1,000 clients on 100 connections",
        put_1000,
        (Target("rate", 1.2),),
        members=3,
    ),
    Row(
        "three-get-leader",
        "three members: linearizable get at the leader, 1,000 clients",
        get("linearizable"),
        (Target("rate", 2.0),),
        members=3,
    ),
    Row(
        "three-get-follower",
        "three members: linearizable get at a follower, 1,000 clients",
        through_follower(get("linearizable")),
        (Target("rate", 2.0),),
        members=3,
    ),
    Row(
        "three-pause",
        "three members: the leader is killed",
        leader_killed,
        (Target("pause_s", 2.0, at_most=True, absolute=True),),
        figure="pause_s",
        members=3,
    ),
)
