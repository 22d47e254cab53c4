"""The case `churn` of `fleet.py`: instances register and depart, and each host of a group lists them.

The first host is a real agent with a template and a reload command, and coordinates the group. The others are
simulated (`churn_hosts.py`), and get the CPU time that is left. Each instance is a key with a lease of its
own, which needs no renewal during the run. The oldest instance departs first, so the least key in a host's
file tells which departures it has.
"""

from __future__ import annotations

import math
import multiprocessing
import os
import statistics
import sys
import time
from bisect import bisect_right
from collections import Counter, deque
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import ExitStack
from functools import partial
from multiprocessing.connection import Connection
from pathlib import Path
from typing import NamedTuple

from benchmarks import agent_peer, churn_hosts
from benchmarks.agent_probes import running_process
from benchmarks.churn_hosts import Reload
from benchmarks.fleet_reports import LIMIT_S, REPORTS, have_reported, seconds_until
from benchmarks.invited import GROUP, KEYS, SecuredMember, login_of, name_of
from benchmarks.servers import BenchError, Binary, Certificates, Server, places
from etcd_client import Client, Lease
from etcd_fleet.protocol.group_policy import DEFAULT_POLICY

_HOSTS_OF_A_PROCESS = 30
_TTL_S = 86_400
_AFTERMATH_S = 8.0
"""The writes within this time after the churn count too: the last reports are among them."""
_SATURATED_PERCENT = 90
_BUSY = "cores busy, %"
_END_KEY = b"/end"
_AGENT = """\
nodes = ["{member.url}"]
client_cakeys = "{member.ca_file}"
username = "{user}"
password_file = "{folder}/password"
state_dir = "{folder}/state"
runtime_dir = "{folder}/run"
[host]
id = "{host}"
[report]
enabled = true
[rollout]
group = "{group}"
"""
_RESOURCE = """\
[resource]
keys = ["/app"]
[[template]]
contents = '''
{{% for each in gets("/app/*") %}}
{{{{ each.key }}}} {{{{ each.value }}}}
{{% endfor %}}
'''
dest = "{folder}/out"
[reload]
cmd = "read key rest < {folder}/out; echo $(date +%s.%N) $key >> {folder}/reloads"
"""

Figures = Iterator[tuple[str, float]]


class Load(NamedTuple):
    """The sizes of a run. ``rate`` counts the registrations and departures of a second together."""

    hosts: int = 300
    instances: int = 1000
    rate: float = 20.0
    seconds: float = 300.0


class _Instances:
    """The registered instances. ``departed_at`` has the start of each departure, by key."""

    def __init__(self, client: Client, count: int) -> None:
        self._client = client
        self._leases: deque[tuple[str, Lease]] = deque()
        self.departed_at: dict[str, float] = {}
        for _ in range(count):
            self._register()

    def _register(self) -> None:
        key, lease = f"{KEYS}{len(self._leases) + len(self.departed_at):09}", self._client.lease(_TTL_S)
        self._client.put(key, '{"address": "10.0.0.1", "port": 8080}', lease=lease)
        self._leases.append((key, lease))

    def _depart(self) -> None:
        key, lease = self._leases.popleft()
        self.departed_at[key] = time.time()
        lease.revoke()

    def churn(self, load: Load) -> None:
        """Let instances register and depart in turn."""
        begun_s, pairs = time.monotonic(), math.ceil(load.rate * load.seconds / 2)
        for number, write in enumerate([self._register, self._depart] * pairs, 1):
            write()
            time.sleep(max(0.0, begun_s + number / load.rate - time.monotonic()))


class _Hosts(NamedTuple):
    """The hosts of one kind: their processes, and a function that reads each host's reloads."""

    pids: Sequence[int]
    reloads: Callable[[], list[list[Reload]]]

    def cpu_s(self) -> float:
        return sum(map(agent_peer.family_cpu_s, self.pids))

    def have_dropped(self, key: str) -> bool:
        return all(reloads[-1].oldest_key > key for reloads in self.reloads())


def _start_agent(stack: ExitStack, member: SecuredMember, folder: Path, password: str) -> _Hosts:
    """Write the configuration, which the simulated hosts share, and start the real agent."""
    (folder / "conf.d").mkdir()
    (folder / "conf.d/app.toml").write_text(_RESOURCE.format(folder=folder))
    (folder / "password").touch(0o600)
    (folder / "password").write_text(password)
    path, user = folder / "agent.toml", login_of(0, password)["name"]
    path.write_text(_AGENT.format(member=member, folder=folder, group=GROUP, host=name_of(0), user=user))
    program = Path(sys.executable).with_name("etcd-py-agent")

    def reloads() -> list[list[Reload]]:
        lines = (folder / "reloads").read_text().splitlines()
        return [[Reload(float(at), key) for at, key in map(str.split, lines)]]

    pid = stack.enter_context(running_process([program, "--config", path, "run"], folder / "log"))
    try:
        agent_peer.seconds_until((folder / "reloads").exists, time.monotonic(), "the agent's first reload")
    except BenchError as error:
        raise BenchError(
            f"{error}; its log ends: {(folder / 'log').read_text().splitlines()[-1:]}"
        ) from error
    return _Hosts([pid], reloads)


def _start_simulated(stack: ExitStack, client: Client, folder: Path, passwords: Sequence[str]) -> _Hosts:
    """Start all hosts but the first, and wait until they have their files."""
    spawn, pids, pipes = multiprocessing.get_context("spawn"), [], []
    for first in range(1, len(passwords), _HOSTS_OF_A_PROCESS):
        some = dict(enumerate(passwords[first : first + _HOSTS_OF_A_PROCESS], first))
        ours, theirs = spawn.Pipe()
        process = spawn.Process(target=churn_hosts.serve, args=(f"{folder}/agent.toml", some, theirs))
        process.start()
        stack.callback(process.join)
        stack.callback(process.kill)
        assert process.pid is not None
        pids.append(process.pid)
        pipes.append(ours)
        seconds_until(partial(have_reported, client, first + len(some)), "the first files")
    return _Hosts(pids, lambda: [reloads for pipe in pipes for reloads in _ask_for_reloads(pipe)])


def _ask_for_reloads(pipe: Connection) -> list[list[Reload]]:
    pipe.send(True)
    if not pipe.poll(LIMIT_S):
        raise BenchError(f"not within {LIMIT_S:g} s: the reloads of simulated hosts")
    return list(pipe.recv())


def _idle_s() -> float:
    """Return how long this process's cores have been idle, on average."""
    cores = {f"cpu{number}" for number in os.sched_getaffinity(0)}
    rows = [row for row in map(str.split, Path("/proc/stat").read_text().splitlines()) if row[0] in cores]
    return statistics.fmean(int(row[4]) + int(row[5]) for row in rows) / os.sysconf("SC_CLK_TCK")


def delays_s(reloads: Sequence[Reload], departed_at: Mapping[str, float]) -> list[float]:
    """Return the time from each departure to a host's first reload without that instance."""
    keys = [reload.oldest_key for reload in reloads]
    if keys != sorted(keys):
        raise BenchError("a host has gone back to an instance that had departed")
    return [reloads[bisect_right(keys, key)].at - at for key, at in departed_at.items()]


def _writes_after(client: Client, revision: int) -> Counter[str]:
    """Count the keys that were put or deleted after a revision, by their kind."""
    client.put(_END_KEY, "")
    kinds: Counter[str] = Counter()
    with client.watch(prefix="/", start_revision=revision + 1) as watch:
        for key in (event.kv.key for batch in watch for event in batch.events):
            if key == _END_KEY:
                break
            kinds[next(prefix for prefix in (KEYS, REPORTS, "") if key.startswith(prefix.encode()))] += 1
    return kinds


def _figures(client: Client, instances: _Instances, kinds: Mapping[str, _Hosts], load: Load) -> Figures:
    """Run the churn, wait until each host has its last departure, and yield the figures."""
    revision = client.range(_END_KEY).revision
    begun_at, idle_s, cpu_s = time.time(), _idle_s(), {kind: hosts.cpu_s() for kind, hosts in kinds.items()}
    instances.churn(load)
    took_s, idle_s = time.time() - begun_at, _idle_s() - idle_s
    cpu_s = {kind: hosts.cpu_s() - cpu_s[kind] for kind, hosts in kinds.items()}
    yield "writes of instances a second", 2 * len(instances.departed_at) / took_s
    yield _BUSY, 100 * (1 - idle_s / took_s)
    for hosts in kinds.values():
        seconds_until(partial(hosts.have_dropped, max(instances.departed_at)), "the last departure")
    time.sleep(_AFTERMATH_S)
    for kind, hosts in kinds.items():
        by_host = hosts.reloads()
        times_s = [delay for reloads in by_host for delay in delays_s(reloads, instances.departed_at)]
        counts = [sum(0 <= reload.at - begun_at < took_s for reload in reloads) for reloads in by_host]
        yield f"{kind}: departure, p50, s", statistics.median(times_s)
        yield f"{kind}: departure, slowest, s", max(times_s)
        yield f"{kind}: most reloads a second", max(counts) / took_s
        yield f"{kind}: CPU for a reload, ms", 1000 * cpu_s[kind] / max(1, sum(counts))
    writes = _writes_after(client, revision)
    yield "writes of instances", writes[KEYS]
    yield "writes of agents", writes.total() - writes[KEYS]
    yield "  reports among them", writes[REPORTS]


def measure(binary: Binary, folder: Path, load: Load) -> Figures:
    """Yield the figures of one run, with a member and hosts of its own."""
    server = Server(binary, folder / "data", places(["bench"]), certificates=Certificates.create(folder))
    with ExitStack() as stack:
        stack.callback(server.stop)
        server.start()
        member = SecuredMember(server, DEFAULT_POLICY)
        passwords = member.add_hosts(load.hosts)
        client = stack.enter_context(member.root_client())
        instances = _Instances(client, load.instances)
        kinds = {"real agent": _start_agent(stack, member, folder, passwords[0])}
        seconds_until(partial(have_reported, client, 1), "the agent's first report")
        if load.hosts > 1:
            kinds["simulated"] = _start_simulated(stack, client, folder, passwords)
        yield from _figures(client, instances, kinds, load)


def caveat(figures: Mapping[str, float]) -> str:
    """Return a warning if the machine has limited the run, and "" otherwise."""
    if figures[_BUSY] < _SATURATED_PERCENT:
        return ""
    return (
        "The cores were the limit: the simulated hosts waited for a processor. Their departures are later, "
        "and their reloads and writes may be fewer, than on hosts of their own. Compare with fewer --hosts."
    )
