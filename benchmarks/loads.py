"""The loads of the benchmark: each function measures one running server, or three.

A load fills the key space, warms up, and then measures one run of the load generator, with the CPU time and
memory of the server. `startup` measures the cost of a large key space instead.
"""

import json
import shutil
import subprocess
import time
import urllib.request
from collections.abc import Callable, Iterator, Mapping
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from dataclasses import dataclass, replace
from itertools import count
from pathlib import Path
from typing import Any

from benchmarks import failover
from benchmarks.cluster import Trio
from benchmarks.servers import MIB, BenchError, Server

Measured = Server | Trio

LOADGEN = Path(__file__).parent / "loadgen"
LOADGEN_PROGRAM = LOADGEN.parents[1] / "build/crates/release/etcd-loadgen"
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


def build_loadgen() -> None:
    """Build the load generator; cargo does nothing if it is up to date."""
    cargo = shutil.which("cargo") or shutil.which(str(Path.home() / ".cargo/bin/cargo"))
    if cargo is None:
        raise BenchError("cargo is missing: install Rust to build the load generator")
    built = subprocess.run([cargo, "build", "--release", "--quiet", "--locked"], cwd=LOADGEN, check=False)
    if built.returncode != 0:
        raise BenchError("the load generator does not build")


def command_of(server: Measured, workload: str, options: Mapping[str, object]) -> list[str]:
    """The command line of the load generator."""
    command = [str(LOADGEN_PROGRAM), workload, "--address", server.address]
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


@contextmanager
def beside(server: Server, workload: str, **options: object) -> Iterator[None]:
    """Another load during the context. Raises BenchError if it ends early."""
    command = command_of(server, workload, {"total": 1_000_000, "seconds": 600, **options})
    with subprocess.Popen(command, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL) as other:
        try:
            yield
            if other.poll() is not None:
                raise BenchError(f"{server.binary.name}: the load {workload} has ended early")
        finally:
            other.kill()


@contextmanager
def beside_ranges(server: Server) -> Iterator[None]:
    """Ten clients read 5 MB at a time during the context."""
    keys = 20_000
    filled(server, keys)
    with beside(server, "range-all", keys=keys, clients=10, connections=10):
        yield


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
    with beside(server, "snapshot"):
        sample = measured(server, "put", scale, 10_000_000, prefix="w")
    return Sample({**sample.figures, "raised": sample.figures["p99_us"] / without["p99_us"]}, sample.error)


def put_beside_ranges(server: Server, scale: Scale) -> Sample:
    with beside_ranges(server):
        return put_1(server, scale)


def put_beside_compaction(server: Server, scale: Scale) -> Sample:
    """The puts of the first second of a compaction, which removes a revision of each key."""
    fill(server, scale.keys)
    fill(server, scale.keys)
    revision = call(server, "kv/put", {"key": "eA=="})["header"]["revision"]
    with ThreadPoolExecutor(1) as pool:
        begun_s = time.monotonic()
        compaction = pool.submit(call, server, "kv/compaction", {"revision": revision, "physical": True})
        sample = measured(server, "put", replace(scale, seconds=1), 10_000_000, prefix="w")
        compaction.result()
    return Sample({**sample.figures, "compaction_s": time.monotonic() - begun_s}, sample.error)


def put_large(value_bytes: int, clients: int) -> Callable[[Server, Scale], Sample]:
    """Puts of 1 GiB in all."""

    def measure(server: Server, scale: Scale) -> Sample:
        options = {"value_size": value_bytes, "clients": clients, "connections": 10}
        load(server, "put", total=clients, prefix="w", **options)
        return measured(server, "put", scale, (1 << 30) // value_bytes, **options)

    return measure


def put_into_large_store(server: Server, scale: Scale) -> Sample:
    """`kept`: the rate as a share of that of the empty store."""
    empty = put_1000(server, scale)
    filled(server, scale.keys)
    sample = put_1000(server, scale)
    kept = sample.figures["rate"] / empty.figures["rate"]
    return Sample({**sample.figures, "kept": kept, "start_s": server.start_s}, sample.error)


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


def put_random(server: Server, scale: Scale) -> Sample:
    """Puts of the keys of a store that is larger than its cache, in an order that jumps about."""
    keys = scale.keys // 2
    filled(server, keys)
    return measured(server, "put", replace(scale, requests=1.0, seconds=5), keys, order="random", **MANY)


def get_beside_writer(server: Server, scale: Scale) -> Sample:
    keys = scale.keys // 2
    filled(server, keys)
    with beside(server, "put", prefix="w"):
        return measured(server, "range", scale, 200_000, keys=keys, order="random", **MANY)


def gateway_put(server: Server, scale: Scale) -> Sample:
    load(server, "gateway-put", total=500, prefix="w", clients=100)
    return measured(server, "gateway-put", scale, 30_000, clients=100, order="random")


def gateway_range(server: Server, scale: Scale) -> Sample:
    filled(server, 10_000)
    return measured(server, "gateway-range", scale, 6_000, keys=100, clients=100)


def agents(server: Server, scale: Scale) -> Sample:
    """The rate counts the agents."""
    filled(server, 1_000)
    sample = measured(
        server, "agents", replace(scale, requests=1.0, seconds=120), 2_000, keys=1_000, clients=1_000
    )
    return Sample({**sample.figures, "rate": sample.figures["rate"] / 2}, sample.error)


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
        call(server, f"auth/{path}", body)
    server.token = call(server, "auth/authenticate", {"name": "load", "password": "load"})["token"]


def logout(server: Server) -> None:
    """Disable authentication."""
    token = call(server, "auth/authenticate", {"name": "root", "password": "root"})["token"]
    call(server, "auth/disable", {}, token)
    server.token = ""


def call(server: Server, path: str, body: Mapping[str, object], token: str = "") -> Any:
    """One request to the JSON gateway. Raises BenchError."""
    headers = {"Authorization": token} if token else {}
    request = urllib.request.Request(f"{server.url}/v3/{path}", json.dumps(body).encode(), headers)
    try:
        with urllib.request.urlopen(request, timeout=600) as response:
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


def txn_16(server: Server, scale: Scale) -> Sample:
    options = {"txn_ops": 16, "clients": 50, "connections": 10}
    load(server, "fill", total=8_000, prefix="w", **options)
    return measured(server, "fill", scale, 400_000, **options)


def kubernetes(server: Server, scale: Scale) -> Sample:
    options = {"keys": 5_000, "value_size": 4_096, "watchers": 200, "clients": 50, "connections": 10}
    return measured(server, "kubernetes", scale, 50_000, **options)


def watch(server: Server, scale: Scale) -> Sample:
    return measured(server, "watch", scale, 1_000, watchers=1000, connections=100, clients=10)


def event_latency(watchers: int) -> Callable[[Server, Scale], Sample]:
    """The time from the put of a single client to the events of all watchers of its key."""

    def measure(server: Server, scale: Scale) -> Sample:
        return measured(server, "watch", scale, 1_000_000 // watchers, watchers=watchers, connections=100)

    return measure


def watch_beside_ranges(server: Server, scale: Scale) -> Sample:
    """Events of one key while ten clients read 5 MB at a time."""
    with beside_ranges(server):
        # A hundred events would be over before the first ranges are answered.
        load(server, "watch", prefix="e", total=1_000_000, seconds=1, watchers=1)
        return measured(server, "watch", scale, 10_000, prefix="e", watchers=1)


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


def v2_large_tree(server: Server, scale: Scale) -> Sample:
    """Gets of files that were not read before, and the memory of their tree."""
    load(server, "v2-set", total=scale.keys, seconds=600, clients=100)
    return measured(server, "v2-get", scale, 100_000, keys=scale.keys, order="random", clients=100)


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
