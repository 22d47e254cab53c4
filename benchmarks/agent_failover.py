"""The rows `failover` and `heartbeat` of `make bench-agent`, in which a pgbouncer follows Patroni.

A failover is timed from the put of the leader's key until pgbouncer runs it. A heartbeat is a member's record
with another position in the log, which changes no file; its figure is the follower's CPU time.

The benchmark writes Patroni's keys, with a lease, and asks a real pgbouncer every millisecond. The members
are two addresses of one PostgreSQL, and the pool has no clients. Each follower has a pgbouncer and keys of
its own, and they take turns, so that other load on the machine slows all alike. Each agent is the only host
of a group with a new group's policy.
"""

from __future__ import annotations

import json
import os
import pwd
import shutil
import socket
import struct
import tempfile
import time
import uuid
from collections.abc import Callable, Iterator, Mapping
from contextlib import ExitStack, contextmanager
from functools import partial
from pathlib import Path
from typing import NamedTuple

from benchmarks.agent_peer import confd_command, family_cpu_s, seconds_until
from benchmarks.agent_probes import running_postgresql, running_process
from benchmarks.servers import BenchError, Server, free_ports
from etcd_client import Client
from etcd_ctl.setup.permissions import paths_of
from etcd_fleet.protocol.group_policy import DEFAULT_POLICY
from etcd_fleet.state.policies import write_policy

PGBOUNCER = shutil.which("pgbouncer") or "/usr/sbin/pgbouncer"
_REST_S = 1.5
"""After each failover. The agent reloads at most once a second for such keys."""
_PASS_S = 0.1
"""After each heartbeat, so that each has a pass of its own."""
_LOOK_S, _ANSWER_S, _TTL_S = 0.001, 60.0, 86_400
_MEMBERS = {"pg1": "127.0.0.11", "pg2": "127.0.0.12"}
_DATABASE = {"patroni": "/main", "database": "postgres", "user": "app", "password": "secret"}
_PROTOCOL_3, _READY_FOR_QUERY = 3 << 16, b"Z\0\0\0\5I"
_PGBOUNCER = """\
[pgbouncer]
unix_socket_dir = {folder}/socket
auth_type = trust
auth_file = {folder}/users
admin_users = admin
%include {folder}/databases.ini
"""
_AGENT = """\
nodes = ["{url}"]
state_dir = "{folder}/state"
runtime_dir = "{folder}/run"
[host]
id = "{group}"
[report]
enabled = true
[rollout]
group = "{group}"
"""
_RESOURCE = """\
[resource]
prefix = "/{group}"
keys = ["/databases", "/main/leader", "/main/members"]
[[template]]
src = "database:pgbouncer.ini.j2"
dest = "{folder}/databases.ini"
mode = "0640"
sensitive = true
[plugins.database]
"""
_CONSOLE = 'pgbouncer = "host={folder}/socket port=6432 user=admin dbname=pgbouncer"\n'
_NO_PROBE = "[probe]\nenabled = false\n"
_RELOADS = {
    "probe": _CONSOLE,
    "plugin": _CONSOLE + _NO_PROBE,
    "signal": '[reload]\ncmd = "kill -HUP {pid}"\n' + _NO_PROBE,
}
_CONFD_RESOURCE = """\
[template]
prefix = "/{group}"
keys = ["/main/leader", "/main/members"]
src = "pool"
dest = "{folder}/databases.ini"
mode = "0644"
reload_cmd = "kill -HUP {pid}"
"""
_CONFD_TEMPLATE = """\
{{$member := json (getv (printf "/main/members/%s" (getv "/main/leader")))}}
{{$address := split (index (split $member.conn_url "/") 2) ":"}}
[databases]
app = host={{index $address 0}} port={{index $address 1}}
"""


class _Pool:
    """A pgbouncer in a folder of its own, and a connection to its console. All end with the stack."""

    def __init__(self, stack: ExitStack) -> None:
        # pgbouncer refuses to run as root, and another user may not reach the benchmark's directory.
        folder = self.folder = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="bench-pool-")))
        self.group = f"pool-{uuid.uuid4().hex}"
        """Also names its keys. The group of an earlier row would take its host for one that has died."""
        user = pwd.getpwnam("nobody").pw_uid if os.geteuid() == 0 else os.geteuid()
        folder.chmod(0o750)
        for part in ("socket", "conf.d", "templates"):
            (folder / part).mkdir()
        shutil.chown(folder / "socket", user)
        (folder / "users").write_text('"admin" ""\n')
        (folder / "databases.ini").write_text("[databases]\n")
        (folder / "pgbouncer.ini").write_text(_PGBOUNCER.format(folder=folder))
        command = [PGBOUNCER, f"{folder}/pgbouncer.ini"]
        self.pid = stack.enter_context(running_process(command, folder / "pgbouncer.log", user=user))
        self._console = stack.enter_context(socket.socket(socket.AF_UNIX))
        self._console.settimeout(_ANSWER_S)
        address = f"{folder}/socket/.s.PGSQL.6432"
        seconds_until(lambda: not self._console.connect_ex(address), time.monotonic(), "pgbouncer starts")
        self._ask(b"", struct.pack("!I", _PROTOCOL_3) + b"user\0admin\0database\0pgbouncer\0\0")

    def _ask(self, kind: bytes, body: bytes) -> bytes:
        """Send a message of PostgreSQL's protocol, and return the answer. psql would take too long."""
        self._console.sendall(kind + struct.pack("!I", 4 + len(body)) + body)
        answer = b""
        while not answer.endswith(_READY_FOR_QUERY):
            if not (part := self._console.recv(1 << 16)):
                raise BenchError(f"pgbouncer has closed its console: {answer!r}")
            answer += part
        return answer

    def runs(self, member: str) -> bool:
        """Wait a moment, and return whether pgbouncer sends clients to this member."""
        time.sleep(_LOOK_S)
        return _MEMBERS[member].encode() in self._ask(b"Q", b"SHOW DATABASES\0")


def _configure(name: str, program: str, pool: _Pool, url: str) -> list[str]:
    """Write the files of a follower, and return its command."""
    folder = pool.folder
    values = {"group": pool.group, "folder": folder, "url": url, "pid": pool.pid}
    if name == "confd":
        (folder / "conf.d/pool.toml").write_text(_CONFD_RESOURCE.format_map(values))
        (folder / "templates/pool").write_text(_CONFD_TEMPLATE)
        return confd_command(program, folder, url)
    (folder / "agent.toml").write_text(_AGENT.format_map(values))
    (folder / "conf.d/pool.toml").write_text((_RESOURCE + _RELOADS[name]).format_map(values))
    return [program, "--config", f"{folder}/agent.toml", "run"]


class _Follower(NamedTuple):
    """Both functions return seconds: until pgbouncer runs a member, and of CPU time for a position."""

    fail_over: Callable[[str], float]
    beat: Callable[[int], float]


def _start(stack: ExitStack, name: str, program: str, url: str, port: int) -> _Follower:
    """Start a follower of pg1."""
    pool, client = _Pool(stack), stack.enter_context(Client(url))
    lease, log, group = client.lease(_TTL_S), pool.folder / "log", pool.group

    def publish(member: str, role: str, position: int = 0) -> None:
        record = {
            "conn_url": f"postgres://{_MEMBERS[member]}:{port}/postgres",
            "state": "running",
            "role": role,
            "xlog_location": position,
        }
        client.put(f"/{group}/main/members/{member}", json.dumps(record), lease=lease)

    def fail_over(leader: str) -> float:
        begun_s = time.monotonic()
        client.put(f"/{group}/main/leader", leader, lease=lease)
        try:
            took_s = seconds_until(partial(pool.runs, leader), begun_s, f"{name}: pgbouncer runs {leader}")
        except BenchError as error:
            raise BenchError(f"{error}; the log ends: {log.read_text().splitlines()[-1:]}") from error
        for member in _MEMBERS:  # As in Patroni, the roles follow the leader's key.
            publish(member, "primary" if member == leader else "replica")
        time.sleep(_REST_S)
        return took_s

    def beat(position: int) -> float:
        file = pool.folder / "databases.ini"
        before_s, written = family_cpu_s(pid), file.stat().st_mtime_ns
        publish("pg1", "primary", position)
        time.sleep(_PASS_S)
        if file.stat().st_mtime_ns != written:
            raise BenchError(f"{name}: a heartbeat has changed {file}")
        return family_cpu_s(pid) - before_s

    write_policy(client, paths_of(group), DEFAULT_POLICY, replaces=0)
    client.put(f"/{group}/databases/app", json.dumps(_DATABASE))
    client.put(f"/{group}/main/leader", "pg1", lease=lease)
    publish("pg1", "primary")
    publish("pg2", "replica")
    pid = stack.enter_context(running_process(_configure(name, program, pool, url), log))
    fail_over("pg1")
    return _Follower(fail_over, beat)


@contextmanager
def _followers(
    programs: Mapping[str, str], postgresql: Path, server: Server
) -> Iterator[Mapping[str, _Follower]]:
    """Run PostgreSQL, and each of the programs with its pgbouncer."""
    with ExitStack() as stack:
        (port,), hosts = free_ports(1), ",".join(["127.0.0.1", *_MEMBERS.values()])
        stack.enter_context(running_postgresql(postgresql, port, server.data_dir.with_name("logins"), hosts))
        yield {name: _start(stack, name, program, server.url, port) for name, program in programs.items()}


def measure(
    agent: Path, confd: str | None, postgresql: Path, server: Server, failovers: int
) -> Mapping[str, list[float]]:
    """Return the seconds of each failover, by follower.

    "plugin" is an agent that reloads through pgbouncer's console, and "probe" also probes,
    as after ``init``. "signal" and "confd" only send SIGHUP.
    """
    programs = dict.fromkeys(_RELOADS, str(agent)) | ({"confd": confd} if confd else {})
    times_s: dict[str, list[float]] = {name: [] for name in programs}
    with _followers(programs, postgresql, server) as followers:
        for number in range(failovers):
            for name, follower in followers.items():
                times_s[name].append(follower.fail_over("pg1" if number % 2 else "pg2"))
    return times_s


def measure_heartbeats(
    agent: Path, confd: str | None, postgresql: Path, server: Server, heartbeats: int
) -> Mapping[str, list[float]]:
    """Return the CPU seconds of each heartbeat, for "probe", "signal" and "confd", as in ``measure``."""
    programs = dict.fromkeys(("probe", "signal"), str(agent)) | ({"confd": confd} if confd else {})
    used_s: dict[str, list[float]] = {name: [] for name in programs}
    with _followers(programs, postgresql, server) as followers:
        for position in range(1, heartbeats + 1):
            for name, follower in followers.items():
                used_s[name].append(follower.beat(position))
    return used_s
