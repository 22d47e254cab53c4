"""Measures a large group: `make bench PARTS=fleet`, or `python -m benchmarks.fleet --help`.

In the case `churn` instances register and depart (`churn.py`). The rest is about the case `rollout`.

The member has TLS and users, each host has the login of an invitation, and the group has the default policy.
Applying and baking take no time, so all of a rollout's time is that of the protocol. Calls and events are
those that the server counts; the renewals of leases are among them. One more event for each host stands for
its watch of the keys.

History is the growth of the pages that count against the quota. The idle hour is shortened: the hosts make
its periodic passes one after the other, and the clock of their reporters moves on by the interval each time.
The idle CPU time is measured in real time. Only hosts with several endpoints check their member for silence.
"""

from __future__ import annotations

import argparse
import json
import multiprocessing
import os
import re
import resource as limits
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from functools import partial
from itertools import pairwise
from multiprocessing.connection import Connection
from pathlib import Path
from typing import NamedTuple

import requests

from benchmarks import churn, fleet_hosts, loads
from benchmarks.fleet_reports import LIMIT_S, have_reported, seconds_until
from benchmarks.invited import GROUP, SecuredMember, login_of
from benchmarks.servers import MIB, BenchError, Binary, Certificates, Server, places
from etcd_agent.config.agent_file import load
from etcd_client import Client
from etcd_fleet.protocol.codec import load as load_record
from etcd_fleet.protocol.codes import RolloutResult
from etcd_fleet.protocol.paths import Paths
from etcd_fleet.protocol.progress import Progress

HOSTS_OF_A_PROCESS = 200
HOSTS_AT_ONCE, LOGINS_OF_EACH = 30, 50
SETTLE_S = 1.0
"""Time for the writes that follow a pass."""
_AGENT = """\
nodes = ["{member.url}"]
client_cakeys = "{member.ca_file}"
state_dir = "{folder}/state"
[report]
enabled = true
[rollout]
group = "{group}"
"""
_RESOURCE = '[resource]\nkeys = ["/app"]\n[[template]]\ncontents = ""\ndest = "{folder}/out"\n'
_RENEWAL_S = 10.0
"""Most hosts make a call within this time."""
_COMMANDS = {"fleet": ["fleet"], "rollout status": ["rollout", "status", GROUP]}
_SPAWN = multiprocessing.get_context("spawn")
_BUSY = [sys.executable, "-c", "while True: pass"]
_ROLLOUT_HOSTS = (30, 300, 3000)
_PATHS = Paths("/_agents/rollout", GROUP)


def _total(member: SecuredMember, name: str, label: str = "") -> float:
    """The sum of a metric's samples, or of those with this label."""
    text = requests.get(f"{member.url}/metrics", timeout=60, verify=member.ca_file).text
    samples = re.findall(rf"^{name}({{.*}})? (\S+)$", text, re.MULTILINE)
    return sum(float(value) for labels, value in samples if label in labels)


class Fleet(NamedTuple):
    """A member and its hosts. `client` is root's, and `path` that of the hosts' agent.toml."""

    server: Server
    member: SecuredMember
    client: Client
    path: Path
    pipes: Sequence[Connection]


@contextmanager
def running_fleet(
    binary: Binary,
    folder: Path,
    size: int,
    before_hosts: Callable[[Server, SecuredMember, Sequence[str]], object] = lambda *_: None,
) -> Iterator[Fleet]:
    """Start a member, and hosts that have applied the first value. before_hosts: gets their passwords."""
    server = Server(binary, folder / "data", places(["bench"]), certificates=Certificates.create(folder))
    (folder / "archive").mkdir()
    server.flags["--archive-dir"] = str(folder / "archive")
    processes, pipes = [], []
    try:
        server.start()
        member = SecuredMember(server)
        (folder / "conf.d").mkdir()
        (folder / "conf.d/app.toml").write_text(_RESOURCE.format(folder=folder))
        (path := folder / "agent.toml").write_text(_AGENT.format(member=member, folder=folder, group=GROUP))
        with member.root_client() as client:
            client.put("/app/value", "first")
            passwords = member.add_hosts(size)
            before_hosts(server, member, passwords)
            # The first host becomes the coordinator, and has a process of its own.
            for first, end in pairwise([0, *range(1, size, HOSTS_OF_A_PROCESS), size]):
                some = {number: passwords[number] for number in range(first, end)}
                ours, theirs = _SPAWN.Pipe()
                pipes.append(ours)
                processes.append(_SPAWN.Process(target=fleet_hosts.serve, args=(str(path), some, theirs)))
                processes[-1].start()
                seconds_until(partial(have_reported, client, end), "the first value")
            yield Fleet(server, member, client, path, pipes)
    finally:
        for process in processes:
            process.kill()
            process.join()
        server.stop()


def measure(
    binary: Binary, folder: Path, size: int, rollouts: int, idle_s: float = 0.0, *, only_idle: bool = False
) -> Iterator[tuple[str, float]]:
    """The figures of one size. rollouts: how many follow the restart. idle_s: for each idle figure."""
    of_logins: dict[str, float] = {}

    def log_in(server: Server, member: SecuredMember, passwords: Sequence[str]) -> None:
        if not only_idle:
            of_logins["CPU of the member for a login, ms"] = _login_ms(server, member, passwords)
            of_logins["light hosts back after a restart, s"] = _light_hosts_back_s(server, folder, passwords)

    with running_fleet(binary, folder, size, log_in) as (server, member, client, path, pipes):
        yield from of_logins.items()
        if only_idle:
            time.sleep(idle_s)  # The first rollout ends meanwhile.
        else:
            yield from _figures(server, member, client, path, size, pipes)
            yield from _after_a_restart(server, member, client, size, rollouts)
        if idle_s:
            yield from _idle(server, member, pipes, idle_s)


def _login_ms(server: Server, member: SecuredMember, passwords: Sequence[str]) -> float:
    """The member's CPU time for the login of an invited host, while others log in too."""
    some, before_s = passwords[:HOSTS_AT_ONCE], server.cpu_s()
    member.log_in_at_once(some, LOGINS_OF_EACH)
    return 1000 * (server.cpu_s() - before_s) / (len(some) * LOGINS_OF_EACH)


def _light_hosts_back_s(server: Server, folder: Path, passwords: Sequence[str]) -> float:
    """Restart the member, and have the load generator make the calls of all hosts at the same moment."""
    logins = folder / "logins"
    logins.write_text("".join(json.dumps(login_of(*host)) + "\n" for host in enumerate(passwords)))
    server.stop()
    server.start()
    report = loads.load(server, "hosts", logins=logins, prefix="/app/value")
    if report["errors"]:
        raise BenchError(f"{report['errors']} hosts have not come back: {report['first_error']}")
    return float(report["seconds"])


def _periodic_passes(client: Client, pipes: Sequence[Connection], count: int) -> None:
    """Have each host make so many periodic passes, each at the store's latest revision."""
    for _ in range(count):
        revision = client.range("/app/value").revision
        for pipe in pipes:
            pipe.send(revision)
            if not pipe.poll(LIMIT_S):
                raise BenchError(f"not within {LIMIT_S:g} s: a periodic pass")
            pipe.recv()
        time.sleep(SETTLE_S)


def _slowest_login_s(member: SecuredMember, ended: threading.Event) -> float:
    """Log in as root and read a key every few seconds, until the event; returns the longest time."""
    durations_s: list[float] = []
    while not (durations_s and ended.wait(2.0)):
        began_s = time.monotonic()
        with member.root_client() as client:
            client.get("/app/value")
        durations_s.append(time.monotonic() - began_s)
    return max(durations_s)


def roll_out(client: Client, size: int, value: str) -> float:
    """Change the hosts' key; returns the seconds until all of them have applied it."""
    wanted = (client.put("/app/value", value).revision, RolloutResult.COMPLETED, size)

    def is_done() -> bool:
        found = client.get(_PATHS.key("state", "app"))
        progress = load_record(Progress, found.value if found else b"")
        return (progress.revision, progress.result, progress.done) == wanted

    return seconds_until(is_done, f"the rollout of {value!r}")


def _figures(
    server: Server, member: SecuredMember, client: Client, path: Path, size: int, pipes: Sequence[Connection]
) -> Iterator[tuple[str, float]]:
    def history_bytes() -> float:
        return _total(member, "etcd_mvcc_db_total_size_in_use_in_bytes")

    def archive_bytes() -> float:
        return sum(file.stat().st_size for file in Path(server.flags["--archive-dir"]).rglob("*"))

    def totals() -> list[float]:
        names = ("grpc_server_started_total", "etcd_debugging_mvcc_events_total")
        return [_total(member, name) for name in names]

    time.sleep(2)
    before, first_history, first_archive = totals(), history_bytes(), archive_bytes()
    yield "rollout, s", roll_out(client, size, "second")
    seconds_until(partial(have_reported, client, size), "the reports")
    calls, events = ((after - earlier) / size for after, earlier in zip(totals(), before, strict=True))
    yield "calls for each host", calls
    yield "events for each host", events + 1
    _periodic_passes(client, pipes, 1)  # Each host records once that its keys are no longer a change.
    history = history_bytes()
    yield "history for each host, bytes", (history - first_history) / size
    yield "archive for each host, bytes", (archive_bytes() - first_archive) / size
    _periodic_passes(client, pipes, round(3600 / load(str(path)).interval_s))
    yield "history of an idle hour, bytes", history_bytes() - history
    yield "memory of the member, MiB", server.memory().resident / MIB
    yield "descriptors of the member", len(os.listdir(f"/proc/{server.pid}/fd"))
    logins = partial(_total, member, "grpc_server_started_total", '"Authenticate"')
    for name, command in _COMMANDS.items():
        began_s = time.monotonic()
        member.run(*command)
        yield f"{name}, s", time.monotonic() - began_s

    earlier_logins = logins()
    member.run("invite", "agent", "one-more", "--group", GROUP)
    time.sleep(_RENEWAL_S)
    yield "logins of hosts after an invite", logins() - earlier_logins - 1


def _after_a_restart(
    server: Server, member: SecuredMember, client: Client, size: int, rollouts: int
) -> Iterator[tuple[str, float]]:
    """Restart the member: the figures of the hosts' return, and of rollouts beside a busy core."""

    def count(prefix: str) -> int:
        return client.get_prefix(prefix, count_only=True).count

    def are_back() -> bool:
        is_watched = _total(member, "etcd_debugging_mvcc_watcher_total") >= size
        return is_watched and count(_PATHS.key("member", "")) == count(_PATHS.assignment("")) == size

    server.stop()
    server.start()
    started_cpu_s = server.cpu_s()
    with ThreadPoolExecutor(1) as pool:
        slowest_login = pool.submit(_slowest_login_s, member, are_all_back := threading.Event())
        try:
            yield "back after a restart, s", seconds_until(are_back, "all hosts are back")
        finally:
            are_all_back.set()
    yield "  CPU for each host, ms", 1000 * (server.cpu_s() - started_cpu_s) / size
    yield "  slowest login of a person, s", slowest_login.result()
    with subprocess.Popen(_BUSY) as busy:
        try:
            for number in range(rollouts):
                yield "rollout beside a busy core, s", roll_out(client, size, f"further {number}")
        finally:
            busy.kill()


def _idle(
    server: Server, member: SecuredMember, pipes: Sequence[Connection], idle_s: float
) -> Iterator[tuple[str, float]]:
    """The member's load from hosts that have nothing to do, without and with their checks for its silence."""

    def percent() -> float:
        before_s = server.cpu_s()
        time.sleep(idle_s)
        return 100 * (server.cpu_s() - before_s) / idle_s

    yield "idle, one endpoint: % of a core", percent()
    start, _, port = member.url.rpartition(":")
    for pipe in pipes:
        pipe.send(f"{start}:0{port}")  # Another spelling of the same member.
    for pipe in pipes:
        if not pipe.poll(LIMIT_S):
            raise BenchError(f"not within {LIMIT_S:g} s: a further endpoint")
    time.sleep(idle_s)  # A watch asks for heartbeats when it connects, which an idle one does each minute.
    yield "idle, two endpoints: % of a core", percent()


def _print_run(size: int, directory: str, run: Callable[[Path], churn.Figures]) -> dict[str, float]:
    """Make a run in a new folder, print its figures as they come, and return them."""
    figures = {}
    with tempfile.TemporaryDirectory(dir=directory, prefix="bench-fleet-") as folder:
        for figure, value in run(Path(folder).resolve()):
            print(f"{size:>5} hosts  {figure:<36} {value:>8.2f}", flush=True)
            figures[figure] = value
    return figures


def _run_cases(options: argparse.Namespace) -> None:
    """Print the figures of each chosen case and size. Raises BenchError."""
    binary = Binary.of(options.server)
    if "rollout" in options.cases:
        loads.build_loadgen()
        for size in options.hosts or _ROLLOUT_HOSTS:
            run = partial(measure, binary, size=size, rollouts=options.rollouts, idle_s=options.idle)
            _print_run(size, options.directory, partial(run, only_idle=options.only_idle))
    if "churn" in options.cases:
        for size in options.hosts or [churn.Load().hosts]:
            sizes = churn.Load(size, options.instances, options.rate, options.seconds)
            figures = _print_run(size, options.directory, partial(churn.measure, binary, load=sizes))
            if caveat := churn.caveat(figures):
                print(caveat)


def main(arguments: Sequence[str] | None = None) -> int:
    parser = argparse.ArgumentParser(prog="bench-fleet", description=__doc__)
    cases, full = ("rollout", "churn"), churn.Load()
    parser.add_argument("--cases", nargs="+", choices=cases, default=cases, help="the default is both")
    parser.add_argument("--hosts", type=int, nargs="+", metavar="N", help="default: 30 300 3000; churn: 300")
    parser.add_argument("--instances", type=int, default=full.instances, metavar="N", help="of the churn")
    parser.add_argument("--rate", type=float, default=full.rate, metavar="N", help="its writes a second")
    parser.add_argument("--seconds", type=float, default=full.seconds, metavar="S", help="its duration")
    parser.add_argument("--rollouts", type=int, default=1, metavar="N", help="beside a busy core")
    parser.add_argument("--idle", type=float, default=60, metavar="S", help="the time of each idle figure")
    parser.add_argument("--only-idle", action="store_true", help="leave out the other figures of a rollout")
    parser.add_argument("--server", default=str(Path(sys.executable).with_name("etcd-py")), metavar="PROGRAM")
    parser.add_argument("--directory", default="build", metavar="DIR", help="where all data go")
    options = parser.parse_args(arguments)
    if min(options.instances, options.rate, options.seconds, *options.hosts or ()) <= 0:
        parser.error("expected positive numbers for --hosts, --instances, --rate and --seconds")
    Path(options.directory).mkdir(parents=True, exist_ok=True)
    most_files = limits.getrlimit(limits.RLIMIT_NOFILE)[1]
    limits.setrlimit(limits.RLIMIT_NOFILE, (most_files, most_files))
    try:
        _run_cases(options)
    except BenchError as error:
        print(f"bench-fleet: {error}", file=sys.stderr)
        return 1
    return 0


if __name__ == "__main__":
    sys.exit(main())
