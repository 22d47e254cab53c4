"""Measures the agent: `make bench-agent`, or `python -m benchmarks.agent --help`.

An agent follows a server; both are new and on the same disk. Rows:

    peer                     one template with 10, 1,000 and 10,000 keys, beside confd (`agent_peer.py`)
    failover                 from the put of Patroni's leader key until pgbouncer runs it, beside confd
    heartbeat                CPU time for a leased write that changes no file, in a group, beside confd
    latency-1, latency-1000  from the response of a put until the file of its resource has the value, and
                             until its reload has run, with one resource and with a thousand, `wait` 0
    coalesced                reloads of a resource with `wait` 100 ms to 1 s after 100 puts within a second
    idle                     the agent's CPU time with a thousand unchanged resources
    for-each                 a file for each of 5,000 keys: from the start of the agent until the first
                             reload, and from a change of one key, and of all, until the next reload
    sealed                   a change of one of 1,000 sealed values beside plain values, in one file and in a
                             file each: the median time until the reload, and the agent's CPU time
    files                    from the put of one of 200 and of 2,000 whole files of 4 KiB until the reload,
                             and the CPU time of that change
    upstreams                CPU time of `adopt nginx` with 1,000 sites, and of a change among 100 and 1,000
    merge                    from `apply` of one changed file in a tree of 200 to three hosts, beside Ansible
    features                 rollouts and whole files through the commands, the console and the library
    member                   a member's memory under changes, undos and compactions, for an hour
    nginx                    from the start of a put until nginx has new workers, with probe, check and reload
    probes                   what the probe adds to a change of nginx and of a DSN, and to an idle agent
    commands                 the CPU time of frequent commands, most of which goes to imports
    watchers                 a server with a thousand connections that have a watch each, and its events

The files are polled every half millisecond, and the polling is included in the times.
"""

from __future__ import annotations

import argparse
import contextlib
import json
import os
import random
import shlex
import signal
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, replace
from pathlib import Path
from shutil import which

from benchmarks import (
    agent_ansible,
    agent_failover,
    agent_features,
    agent_files,
    agent_member,
    agent_peer,
    agent_probes,
    agent_upstreams,
)
from benchmarks.agent_group import Group
from benchmarks.loads import build_loadgen, load
from benchmarks.servers import MIB, BenchError, Binary, Server, cpu_s, memory, running
from etcd_client import Client, ops
from etcd_client.sealing import PrivateKey

MANY = 1000
LOOK_S = 0.0005
LIMIT_S = 120.0
WORST_LATENCY_S = 0.025
MOST_IDLE_SHARE = 0.003
IDLE_THREADS = 20
"""An idle agent has about ten. At its start it has one more for each resource."""
FILES = 5000
FILES_LIMIT_S = 5.0
BURST = 100
SETTLE_S = (0.1, 1.0)
ONE_FILE_LIMIT_S = 0.1
SEALED_LIMIT_S = 0.02
WHOLE_FILES = 2000
WHOLE_FILE_LIMIT_S = 0.5
ADOPT_LIMIT_S = 4.0
MOST_REQUESTS = 30
MOST_GROWTH = 2.0
"""How many times the CPU time a change may take on a host with ten times as much."""
START_LIMIT_S = 0.3
PEER_RATIOS = {"change_s": (0.7, 2.0, 3.0), "cpu_s": (0.5, 2.0, 3.0), "memory_mib": (0.5, 0.5, 0.5)}
"""The targets for confd's figure divided by the agent's, by size."""
PROBE_LIMITS_S = {"nginx": 0.02, "dsn": 0.5}
PROBE_LIMIT_MIB = 1.0
"""Two agents with the same configuration can differ by that much."""
FAILOVER_LIMIT_S = 0.05
"""How much longer than confd the agent may take."""
HEARTBEAT_RATIO = 3.0
"""How many times the CPU time of confd the agent may take."""
ROWS = (
    "peer",
    "failover",
    "heartbeat",
    "latency",
    "coalesced",
    "idle",
    "for-each",
    "sealed",
    "files",
    "upstreams",
    "merge",
    "features",
    "nginx",
    "probes",
    "commands",
    "watchers",
    "member",
)
COMMAND_RUNS = 5
MOST_MEMBER_GROWTH = 0.02
"""By what share a member's peak memory in the last third of the time may exceed that of the middle third."""

_AGENT = """\
nodes = ["{url}"]
state_dir = "{folder}/state"
runtime_dir = "{folder}/run"
"""
_RESOURCE = """\
[resource]
prefix = "/bench/{name}"
keys = ["/value"]
wait = {{ min = "{least_s}s", max = "{most_s}s" }}
[[template]]
src = "value.j2"
dest = "{folder}/out/{name}"
[reload]
cmd = "echo $AGENT_REVISION >> {folder}/reloads/{name}"
"""
_FOR_EACH = """\
[resource]
prefix = "/bench/each"
keys = ["/items"]
[[template]]
contents = "{{{{ item.value }}}}"
for_each = "/items/*"
dest = "{folder}/out/{{{{ item.name }}}}"
prune = true
[reload]
cmd = "echo $AGENT_REVISION >> {folder}/reloads/each"
"""
_ONE_FILE = """\
[resource]
prefix = "/bench/each"
keys = ["/items"]
[[template]]
contents = "{{{{ getvs('/items/*') | join(' ') }}}}"
dest = "{folder}/out/all"
[reload]
cmd = "echo $AGENT_REVISION >> {folder}/reloads/each"
"""


@dataclass(frozen=True)
class Line:
    """One line of the table. reached: None if the row has no target."""

    row: str
    figure: str
    value: str
    wanted: str = ""
    reached: bool | None = None


class Agent:
    """An agent in its own folder, with `count` resources, which are applied when the context is entered."""

    def __init__(
        self, program: Path, folder: Path, server: Server, count: int, settle_s: tuple[float, float]
    ) -> None:
        self.program = program
        self.folder = folder
        self.names = [f"r{number:04}" for number in range(count)]
        self.client = Client(server.url)
        for part in ("conf.d", "templates", "out", "reloads"):
            (folder / part).mkdir(parents=True)
        (folder / "agent.toml").write_text(_AGENT.format(url=server.url, folder=folder))
        (folder / "templates" / "value.j2").write_text('{{ getv("/value") }}\n')
        least_s, most_s = settle_s
        for name in self.names:
            text = _RESOURCE.format(name=name, folder=folder, least_s=least_s, most_s=most_s)
            (folder / "conf.d" / f"{name}.toml").write_text(text)
            self.client.put(f"/bench/{name}/value", "first")

    def __enter__(self) -> Agent:
        command = [str(self.program), "--config", str(self.folder / "agent.toml"), "run"]
        with (self.folder / "log").open("wb") as log:
            self._process = subprocess.Popen(command, stdout=log, stderr=log)
        try:
            for name in self.names:
                self.wait(lambda name=name: self.reloads(name) > 0, f"{name} is not applied")  # type: ignore[misc]
        except BaseException:
            self.__exit__()
            raise
        return self

    def __exit__(self, *_: object) -> None:
        self.client.close()
        self._process.send_signal(signal.SIGTERM)
        try:
            self._process.wait(LIMIT_S)
        except subprocess.TimeoutExpired:
            self._process.kill()
            self._process.wait()

    def wait(self, is_so: Callable[[], bool], otherwise: str) -> None:
        """Poll until the condition holds. Raises BenchError after a timeout."""
        deadline_s = time.monotonic() + LIMIT_S
        while not is_so():
            if time.monotonic() > deadline_s or self._process.poll() is not None:
                last = (self.folder / "log").read_text(errors="replace").strip().splitlines()[-1:]
                raise BenchError(f"{otherwise}; the agent's last line: {' '.join(last)}")
            time.sleep(LOOK_S)

    def content(self, name: str) -> str:
        return (self.folder / "out" / name).read_text().strip()

    def reloads(self, name: str) -> int:
        """The number of reloads of the resource."""
        path = self.folder / "reloads" / name
        return path.read_text().count("\n") if path.exists() else 0

    def revision(self, name: str) -> int:
        """The revision of the resource's last reload; 0 before the first."""
        path = self.folder / "reloads" / name
        return max(map(int, path.read_text().split()), default=0) if path.exists() else 0

    @property
    def pid(self) -> int:
        return self._process.pid


def latency(agent: Agent, puts: int) -> Iterator[Line]:
    """Single puts one after another, each to a random resource."""
    choice = random.Random(1)
    to_file: list[float] = []
    to_reload: list[float] = []
    for number in range(puts):
        name = choice.choice(agent.names)
        value, before = f"value {number}", agent.reloads(name)
        agent.client.put(f"/bench/{name}/value", value)
        begun_s = time.monotonic()
        agent.wait(lambda name=name, value=value: agent.content(name) == value, f"{name} is not written")  # type: ignore[misc]
        to_file.append(time.monotonic() - begun_s)
        agent.wait(lambda name=name, before=before: agent.reloads(name) > before, f"{name} is not reloaded")  # type: ignore[misc]
        to_reload.append(time.monotonic() - begun_s)
    row = f"latency-{len(agent.names)}"
    worst_s = _percentile(to_file, 99)
    yield Line(row, "file, p50", _ms(statistics.median(to_file)))
    yield Line(
        row, "file, p99", _ms(worst_s), f"≤ {WORST_LATENCY_S * 1000:.0f} ms", worst_s <= WORST_LATENCY_S
    )
    yield Line(row, "reload, p50", _ms(statistics.median(to_reload)))
    yield Line(row, "reload, p99", _ms(_percentile(to_reload, 99)))


def coalesced(agent: Agent) -> Iterator[Line]:
    """A burst of puts to one resource: the number of reloads, the last of which has the last value."""
    name = agent.names[0]
    before = agent.reloads(name)
    begun_s = time.monotonic()
    for number in range(BURST):
        agent.client.put(f"/bench/{name}/value", f"burst {number}")
        time.sleep(max(0.0, begun_s + (number + 1) / BURST - time.monotonic()))
    took_s = time.monotonic() - begun_s
    agent.wait(lambda: agent.content(name) == f"burst {BURST - 1}", f"{name} is not written")
    agent.wait(lambda: agent.reloads(name) > before, f"{name} is not reloaded")
    time.sleep(2 * SETTLE_S[0])
    reloads = agent.reloads(name) - before
    # One reload whenever the maximum wait is reached, and one after the last change.
    most = int(took_s / SETTLE_S[1]) + 1
    figure = f"reloads after {BURST} puts in {took_s:.1f} s"
    yield Line("coalesced", figure, str(reloads), f"≤ {most}", reloads <= most)


def idle(agent: Agent, seconds: float) -> Iterator[Line]:
    """The agent without any change."""
    threads = f"/proc/{agent.pid}/task"
    agent.wait(lambda: len(os.listdir(threads)) <= IDLE_THREADS, "the threads of the start do not end")
    time.sleep(1.0)
    before_s, begun_s = cpu_s(agent.pid, "etcd-py-agent"), time.monotonic()
    time.sleep(seconds)
    share = (cpu_s(agent.pid, "etcd-py-agent") - before_s) / (time.monotonic() - begun_s)
    figure = f"CPU of {len(agent.names)} resources"
    yield Line("idle", figure, f"{share:.2%}", f"< {MOST_IDLE_SHARE:.1%}", share < MOST_IDLE_SHARE)
    yield Line("idle", "memory", f"{memory(agent.pid, 'etcd-py-agent').resident / MIB:.0f} MiB")


def for_each(agent: Agent, count: int) -> Iterator[Line]:
    """``count`` files of one template. The agent has no resources yet, and is started and ended here."""
    keys = [f"/bench/each/items/{number:05}" for number in range(count)]

    def put_all(value: str) -> int:
        batches = ([ops.put(key, value) for key in keys[at : at + 100]] for at in range(0, count, 100))
        return max(agent.client.txn(success=batch).revision for batch in batches)

    def applied(figure: str, begun_s: float, revision: int, limit_s: float = FILES_LIMIT_S) -> Line:
        agent.wait(lambda: agent.revision("each") >= revision, f"revision {revision} is not applied")
        took_s = time.monotonic() - begun_s
        return Line("for-each", figure, f"{took_s:.2f} s", f"< {limit_s:g} s", took_s < limit_s)

    def settle() -> None:
        """Wait until the pass has also tidied up, so that the next figure does not include that."""
        order = [str(agent.program), "--config", str(agent.folder / "agent.toml"), "status"]
        agent.wait(lambda: b" APPLIED " in subprocess.run(order, capture_output=True).stdout, "not applied")

    (agent.folder / "conf.d" / "each.toml").write_text(_FOR_EACH.format(folder=agent.folder))
    put_all("first")
    begun_s = time.monotonic()
    with agent:
        yield applied(f"{count} new files, with the agent's start", begun_s, 1)
        settle()
        revision = agent.client.put(keys[0], "second").revision
        yield applied(f"1 of {count} files changed", time.monotonic(), revision, ONE_FILE_LIMIT_S)
        settle()
        # The agent is paused, so that it finds all transactions at once.
        os.kill(agent.pid, signal.SIGSTOP)
        revision = put_all("third")
        os.kill(agent.pid, signal.SIGCONT)
        yield applied(f"{count} files changed", time.monotonic(), revision)
        if any(agent.content(key.rpartition("/")[2]) != "third" for key in keys):
            raise BenchError("for-each: a file does not have the last value")


def sealed(program: Path, folder: Path, server: Server, puts: int) -> Iterator[Line]:
    """What sealing adds to a change. Both agents run at once and take turns, so noise hits both alike."""
    private = PrivateKey()
    for shape, text in (("one file", _ONE_FILE), ("a file each", _FOR_EACH)):
        with contextlib.ExitStack() as stack:
            changers = []
            for kind, stored in (("plain", lambda key, value: value), ("sealed", private.public.seal)):
                agent = Agent(program, folder / f"{kind}-{len(text)}", server, 0, SETTLE_S)
                (agent.folder / "agent.keys").mkdir()
                (agent.folder / "agent.keys" / "bench.key").write_text(private.file_text())
                changers.append(stack.enter_context(_changing(agent, text, stored)))
            plain, of_sealed = zip(*([change() for change in changers] for _ in range(puts)), strict=True)
        for at, (figure, middle) in enumerate((("reload", statistics.median), ("CPU", statistics.mean))):
            base_s, took_s = (middle(each[at] for each in costs) for costs in (plain, of_sealed))
            yield Line(
                "sealed",
                f"{shape}: {figure}, beyond {_ms(base_s)}",
                _ms(took_s - base_s),
                f"≤ {SEALED_LIMIT_S * 1000:.0f} ms",
                took_s - base_s <= SEALED_LIMIT_S,
            )


@contextlib.contextmanager
def _changing(
    agent: Agent, text: str, stored: Callable[[str, str], str | bytes]
) -> Iterator[Callable[[], tuple[float, float]]]:
    """Run the agent with MANY values. Yields what changes a value, and returns its time and its CPU time."""
    prefix = f"/bench/{agent.folder.name}"
    keys, draw = [f"{prefix}/items/{number:04}" for number in range(MANY)], random.Random(1)
    resource_text = text.replace("/bench/each", prefix).format(folder=agent.folder)
    resource_text = resource_text.replace("[[template]]", '[[template]]\nmode = "0600"')  # for secrets
    (agent.folder / "conf.d" / "each.toml").write_text(resource_text)
    puts = [ops.put(key, stored(key, draw.randbytes(12).hex())) for key in keys]
    for at in range(0, MANY, 100):
        agent.client.txn(success=puts[at : at + 100])

    def change() -> tuple[float, float]:
        key, before_s = draw.choice(keys), cpu_s(agent.pid, "etcd-py-agent")
        revision = agent.client.put(key, stored(key, draw.randbytes(12).hex())).revision
        begun_s = time.monotonic()
        agent.wait(lambda: agent.revision("each") >= revision, f"revision {revision} is not applied")
        took_s = time.monotonic() - begun_s
        time.sleep(2 * SETTLE_S[0])  # The pass tidies up.
        return took_s, cpu_s(agent.pid, "etcd-py-agent") - before_s

    with agent:
        agent.wait(lambda: agent.reloads("each") > 0, "the values are not applied")
        for _ in range(2):
            change()
        yield change


def peer(program: Path, confd: str | None, server: Server, changes: int) -> Iterator[Line]:
    """Without confd, only the agent's figures."""
    titles = {
        "start_s": "start to the file",
        "start_cpu_s": "CPU until then",
        "change_s": "put to file",
        "cpu_s": "CPU for a change",
    }
    for at, size in enumerate(agent_peer.SIZES):
        ours = agent_peer.measure(str(program), server, size, changes)._asdict()
        theirs = agent_peer.measure(confd, server, size, changes)._asdict() if confd else {}
        for name, value in ours.items():
            show = _ms if name in titles else "{:.0f} MiB".format
            line = Line(f"peer-{size}", titles.get(name, "memory"), show(value))
            if theirs:
                ratio = theirs[name] / value
                line = replace(line, figure=f"{line.figure}; confd {show(theirs[name])}, ratio {ratio:.2f}")
                if name in PEER_RATIOS:
                    line = replace(
                        line, wanted=f"≥ {PEER_RATIOS[name][at]}", reached=ratio >= PEER_RATIOS[name][at]
                    )
            if (name, at) == ("start_s", 0):
                line = replace(line, wanted=f"≤ {_ms(START_LIMIT_S)}", reached=value <= START_LIMIT_S)
            yield line


def failover(program: Path, confd: str | None, server: Server, failovers: int) -> Iterator[Line]:
    """The times of each follower, and what each agent's median adds to that of confd."""
    postgresql = agent_probes.postgresql_programs()
    if postgresql is None or not os.path.exists(agent_failover.PGBOUNCER):
        yield Line("failover", "needs pgbouncer and PostgreSQL", "not measured", reached=False)
        return
    found = agent_failover.measure(program, confd, postgresql, server, failovers)
    for name, times_s in found.items():
        yield Line("failover", f"{name}: leader's key to pgbouncer, p50", _ms(statistics.median(times_s)))
        yield Line("failover", f"{name}: slowest of {failovers}", _ms(max(times_s)))
        if confd and name != "confd":
            added_s = statistics.median(times_s) - statistics.median(found["confd"])
            wanted, is_reached = f"≤ {FAILOVER_LIMIT_S * 1000:.0f} ms", added_s <= FAILOVER_LIMIT_S
            yield Line("failover", f"{name}: more than confd, p50", _ms(added_s), wanted, is_reached)


def heartbeat(program: Path, confd: str | None, server: Server, heartbeats: int) -> Iterator[Line]:
    """The median CPU time of each follower, and each agent's as a multiple of confd's."""
    postgresql = agent_probes.postgresql_programs()
    if postgresql is None or not os.path.exists(agent_failover.PGBOUNCER):
        yield Line("heartbeat", "needs pgbouncer and PostgreSQL", "not measured", reached=False)
        return
    found = agent_failover.measure_heartbeats(program, confd, postgresql, server, heartbeats)
    for name, used_s in found.items():
        yield Line("heartbeat", f"{name}: CPU, p50", _ms(statistics.median(used_s)))
        if confd and name != "confd":
            ratio = statistics.median(used_s) / statistics.median(found["confd"])
            wanted, is_reached = f"≤ {HEARTBEAT_RATIO:g}", ratio <= HEARTBEAT_RATIO
            yield Line("heartbeat", f"{name}: times that of confd", f"{ratio:.1f}", wanted, is_reached)


def whole_files(program: Path, folder: Path, server: Server, changes: int) -> Iterator[Line]:
    """A change of one file among many, and among a tenth as many."""
    for kind in ("command", "nginx") if os.path.exists(agent_probes.NGINX) else ("command",):
        found = []
        for count in (WHOLE_FILES // 10, WHOLE_FILES):
            agent = Agent(program, folder / f"{kind}-{count}", server, 0, (0.0, 0.0))
            found.append(agent_files.measure(agent, count, changes, with_nginx=kind == "nginx"))
        (few_s, few_cpu_s), (many_s, many_cpu_s) = found
        wanted, growth = f"≤ {WHOLE_FILE_LIMIT_S:g} s", many_cpu_s / few_cpu_s
        yield Line(
            "files",
            f"{kind}: 1 of {WHOLE_FILES} files",
            f"{many_s:.2f} s",
            wanted,
            many_s <= WHOLE_FILE_LIMIT_S,
        )
        yield Line(
            "files", f"{kind}: beside a tenth", f"{many_s / few_s:.1f} times", "≤ 10", many_s <= 10 * few_s
        )
        costs = f"{kind}: CPU, {_ms(few_cpu_s)} to {_ms(many_cpu_s)}"
        yield Line("files", costs, f"{growth:.1f} times", f"≤ {MOST_GROWTH:g} times", growth <= MOST_GROWTH)


def upstreams(program: Path, folder: Path, server: Server, changes: int) -> Iterator[Line]:
    """The adoption of many sites, and a change of one upstream among them and among a tenth as many."""
    if not os.path.exists(agent_probes.NGINX):
        yield Line("upstreams", "needs nginx", "not measured", reached=False)
        return
    few, many = (
        agent_upstreams.measure(program, folder / f"upstreams-{count}", server, count, changes)
        for count in (MANY // 10, MANY)
    )
    growth = many.change_cpu_s / few.change_cpu_s
    costs = f"CPU of a change, {_ms(few.change_cpu_s)} to {_ms(many.change_cpu_s)}"
    for figure, value, limit, unit in (
        (f"CPU of adopt with {MANY} sites", many.adopt_cpu_s, ADOPT_LIMIT_S, " s"),
        (costs, growth, MOST_GROWTH, " times"),
        (f"requests to backends for 1 of {MANY}", many.requests, MOST_REQUESTS, ""),
    ):
        yield Line("upstreams", figure, f"{round(value, 1):g}{unit}", f"≤ {limit:g}{unit}", value <= limit)


def merge(group: Group, ansible: str | None, changes: int) -> Iterator[Line]:
    """Without Ansible, only the agent's figures."""
    if not os.path.exists(agent_probes.NGINX):
        yield Line("merge", "needs nginx", "not measured", reached=False)
        return
    for figure, took_s in agent_ansible.measure(group, ansible, changes):
        yield Line("merge", figure, f"{took_s:.1f} s")


def features(program: Path, folder: Path, binary: Binary, rounds: int) -> Iterator[Line]:
    """Each size has a member of its own, because the console shows all hosts of the store."""
    if not os.path.exists(agent_probes.NGINX):
        yield Line("features", "needs nginx", "not measured", reached=False)
        return
    found = []
    for size in agent_features.SIZES:
        with running(binary, folder) as server:
            found.append(
                agent_features.measure(Group(program, folder / f"sites-{size}", server), size, rounds)
            )
    for name, few in found[0].items():
        many = found[1][name]
        yield Line("features", f"{name}, {_ms(few.took_s)} to", _ms(many.took_s))
        yield Line(
            "features", f"  CPU, {_ms(few.cpu_s)} to {_ms(many.cpu_s)}", f"{many.cpu_s / few.cpu_s:.1f} times"
        )


def member(group: Group, minutes: int) -> Iterator[Line]:
    """The memory after every sixth of the time, and whether it has levelled off."""
    readings = []
    for minute, mebibytes in enumerate(agent_member.measure(group, minutes), 1):
        readings.append(mebibytes)
        if minute == 1 or minute % max(1, minutes // 6) == 0:
            yield Line("member", f"memory after minute {minute}", f"{mebibytes:.1f} MiB")
    if third := minutes // 3:
        growth = max(readings[-third:]) / max(readings[-2 * third : -third]) - 1
        wanted, is_level = f"≤ {MOST_MEMBER_GROWTH:.0%}", growth <= MOST_MEMBER_GROWTH
        yield Line("member", "growth in the last third", f"{growth:.1%}", wanted, is_level)


def nginx(program: Path, server: Server, changes: int) -> Iterator[Line]:
    """A change of an upstream, as an administrator sees it."""
    if not os.path.exists(agent_probes.NGINX):
        yield Line("nginx", "needs nginx", "not measured", reached=False)
        return
    times_s = agent_probes.measure_reloads(program, server, changes)
    yield Line("nginx", "put to new workers, p50", _ms(statistics.median(times_s)))


def probes(program: Path, server: Server, changes: int, idle_s: float) -> Iterator[Line]:
    """Each figure without and with a probe, and the difference."""
    programs = agent_probes.postgresql_programs()
    if programs is None or not os.path.exists(agent_probes.NGINX):
        yield Line("probes", "needs nginx and PostgreSQL", "not measured", reached=False)
        return
    found = agent_probes.measure(program, programs, server, changes, idle_s)

    def times(figure: str, pair: agent_probes.Pair) -> Line:
        added = f"{(pair.probing - pair.plain) * 1000:+.1f} ms"
        return Line("probes", f"{figure}, {_ms(pair.plain)} to {_ms(pair.probing)}", added)

    for name, limit_s in PROBE_LIMITS_S.items():
        plain_s, probing_s = pair = found.change_s[name]
        line = times(f"{name}: put to file", pair)
        yield replace(line, wanted=f"≤ {limit_s * 1000:.0f} ms", reached=probing_s - plain_s <= limit_s)
        yield times(f"{name}: CPU", found.cpu_s[name])
    plain, probing = found.memory_mib
    figure, added = f"idle: memory, {plain:.1f} to {probing:.1f} MiB", probing - plain
    yield Line("probes", figure, f"{added:+.1f} MiB", f"< {PROBE_LIMIT_MIB:g} MiB", added < PROBE_LIMIT_MIB)
    figure = f"idle: connections to the targets in {idle_s:g} s"
    yield Line("probes", figure, str(found.connections), "0", not found.connections)


def commands(program: Path, folder: Path, server: Server) -> Iterator[Line]:
    """The median CPU time of each command. ``once`` stands for the agent's start.

    The first line is what every command needs before any code of the project runs.
    """
    agent = Agent(program, folder, server, 1, (0.0, 0.0))
    path = folder / "agent.toml"
    of_agent = [str(program), "--config", str(path)]

    def line(command: list[str], words: str) -> Line:
        whole = [*command, *shlex.split(words)]
        used_s = statistics.median(agent_upstreams.cpu_of(whole) for _ in range(COMMAND_RUNS))
        return Line("commands", f"CPU of {Path(command[0]).name} {words}", _ms(used_s))

    yield line([sys.executable], "-c 'import click'")
    yield line(of_agent, "once")
    path.write_text(path.read_text() + '[rollout]\ngroup = "bench"\nbake = "0s"\n')
    with agent:
        agent.client.put(f"/bench/{agent.names[0]}/value", "second")
        agent.wait(lambda: agent.content(agent.names[0]) == "second", "the change is not applied")
        for words in ("--help", "status", "fleet", "rollout status"):
            yield line(of_agent, words)
    yield line([str(program.with_name("etcd-pyctl")), "--endpoints", server.url], "get key")


def watchers(server: Server) -> Iterator[Line]:
    """A thousand connections with a watch each, like a thousand agents; each event is sent to all of them."""
    build_loadgen()
    before = server.memory()
    before_s = server.cpu_s()
    report = load(server, "watch", total=100, watchers=MANY, connections=MANY, clients=1)
    used_s = server.cpu_s() - before_s
    after = server.memory()
    name = server.binary.name
    yield Line("watchers", f"{name}: CPU of an event to {MANY}", f"{used_s / 100 * 1000:.1f} ms")
    yield Line("watchers", f"{name}: events", f"{report['rate']:,.0f}/s")
    yield Line("watchers", f"{name}: memory", f"+{(after.resident - before.resident) / MIB:.0f} MiB")


def _percentile(values: Sequence[float], percent: int) -> float:
    return sorted(values)[min(len(values) * percent // 100, len(values) - 1)]


def _ms(seconds: float) -> str:
    return f"{seconds * 1000:.1f} ms"


@contextlib.contextmanager
def _agent(
    program: Path, server: Server, count: int, settle_s: tuple[float, float] = (0.0, 0.0)
) -> Iterator[Agent]:
    with (
        tempfile.TemporaryDirectory(dir=server.data_dir.parent) as folder,
        Agent(program, Path(folder).resolve(), server, count, settle_s) as agent,
    ):
        yield agent


def _rows(options: argparse.Namespace, folder: Path) -> Iterator[Line]:
    program = Path(options.agent)
    binaries = [Binary.of(one) for one in options.server]
    rows = set(options.rows)
    with running(binaries[0], folder) as server:
        if "peer" in rows:
            yield from peer(program, options.against, server, max(1, options.puts // 10))
        if "failover" in rows:
            yield from failover(program, options.against, server, max(1, options.puts // 10))
        if "heartbeat" in rows:
            yield from heartbeat(program, options.against, server, max(1, options.puts // 3))
        if "latency" in rows:
            with _agent(program, server, 1) as agent:
                yield from latency(agent, options.puts)
        if "coalesced" in rows:
            with _agent(program, server, 1, SETTLE_S) as agent:
                yield from coalesced(agent)
        if rows & {"idle", "latency"}:
            with _agent(program, server, MANY) as agent:
                yield from idle(agent, options.idle_s) if "idle" in rows else ()
                yield from latency(agent, options.puts) if "latency" in rows else ()
        if "for-each" in rows:
            yield from for_each(Agent(program, (folder / "each").resolve(), server, 0, SETTLE_S), FILES)
        if "sealed" in rows:
            yield from sealed(program, (folder / "sealed").resolve(), server, max(1, options.puts // 10))
        if "files" in rows:
            yield from whole_files(program, folder.resolve(), server, max(1, options.puts // 30))
        if "upstreams" in rows:
            yield from upstreams(
                program, folder.resolve(), server, min(MANY // 10, max(1, options.puts // 30))
            )
        if "merge" in rows:
            group = Group(program, (folder / "merge").resolve(), server)
            yield from merge(group, options.ansible, max(1, options.puts // 60))
        if "nginx" in rows:
            yield from nginx(program, server, max(1, options.puts // 10))
        if "probes" in rows:
            yield from probes(program, server, max(1, options.puts // 10), options.idle_s)
        if "commands" in rows:
            yield from commands(program, (folder / "commands").resolve(), server)
    for binary in binaries if "watchers" in rows else ():
        with running(binary, folder) as server:
            yield from watchers(server)
    if "features" in rows:
        yield from features(program, folder.resolve(), binaries[0], max(1, options.puts // 100))
    if "member" in rows:
        with running(binaries[0], folder) as server:
            yield from member(Group(program, (folder / "member").resolve(), server), options.minutes)


def main(arguments: Sequence[str] | None = None) -> int:
    """Run all rows; returns the exit status."""
    parser = argparse.ArgumentParser(prog="bench-agent", description="Measures etcd-py-agent.")
    programs = Path(sys.executable).parent
    servers = [str(programs / "etcd-py"), "/usr/bin/etcd"]
    parser.add_argument("--agent", default=str(programs / "etcd-py-agent"), metavar="PROGRAM")
    parser.add_argument(
        "--server", nargs="+", default=servers, metavar="PROGRAM", help="the first is what the agent follows"
    )
    parser.add_argument("--against", default=which("confd"), metavar="CONFD", help="default: that on PATH")
    parser.add_argument(
        "--ansible", default=which("ansible-playbook"), metavar="PROGRAM", help="default: that on PATH"
    )
    parser.add_argument(
        "--rows", nargs="+", choices=ROWS, default=ROWS[:-1], help="the default is all but member"
    )
    parser.add_argument("--minutes", type=int, default=60, metavar="N", help="of the row member")
    parser.add_argument("--puts", type=int, default=300, metavar="N", help="of each latency row")
    parser.add_argument("--idle-s", type=float, default=20.0, metavar="S", help="how long to look on")
    parser.add_argument("--directory", default="build", metavar="DIR", help="where all data go")
    parser.add_argument("--json", metavar="FILE", help="writes the lines there")
    parser.add_argument("--check", action="store_true", help="exit status 1 when a target is not reached")
    options = parser.parse_args(arguments)
    directory = Path(options.directory)
    directory.mkdir(parents=True, exist_ok=True)
    lines: list[Line] = []
    try:
        with tempfile.TemporaryDirectory(dir=directory, prefix="bench-agent-") as folder:
            for line in _rows(options, Path(folder)):
                reached = {None: "", True: "yes", False: "no"}[line.reached]
                text = f"{line.row:<14} {line.figure:<48} {line.value:>12}  {line.wanted:>9}  {reached}"
                print(text.rstrip(), flush=True)
                lines.append(line)
    except BenchError as error:
        print(f"bench-agent: {error}", file=sys.stderr)
        return 1
    if options.json:
        Path(options.json).write_text(json.dumps([vars(line) for line in lines], indent=1) + "\n")
    return 1 if options.check and any(line.reached is False for line in lines) else 0


if __name__ == "__main__":
    sys.exit(main())
