"""The rows of `make bench-agent` with real services: `nginx`, and what the probe adds to a good change.

For the latter, two agents differ only in that table. Each has a real nginx, and writes the login to a real
PostgreSQL, which asks for SCRAM. They get their changes in turn, so that other load on the machine slows both
alike.
"""

from __future__ import annotations

import glob
import os
import shutil
import socketserver
import statistics
import subprocess
import tempfile
import threading
import time
from collections import defaultdict
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any, NamedTuple

from benchmarks.agent_peer import family, family_cpu_s, pss_mib, seconds_until
from benchmarks.servers import BenchError, Server, free_ports
from etcd_client import Client

NGINX = "/usr/sbin/nginx"
_INTERVAL_S = 5
"""Between two checks of all files, so that the idle time has some."""
_REST_S = 0.3
_DATABASES = ("postgres", "template1")
_KEYS = {"nginx": "/nginx/upstreams/app/servers/1", "dsn": "/dsn/databases/main"}
_AGENT = """\
nodes = ["{url}"]
prefix = "/{folder.name}"
interval = "{interval_s}s"
state_dir = "{folder}/state"
runtime_dir = "{folder}/run"
"""
_RESOURCES = {
    "nginx": """\
[resource]
prefix = "/nginx"
keys = ["/"]
[[template]]
src = "nginx:http.conf.j2"
dest = "{folder}/out/nginx"
[plugins.nginx]
conf = "{folder}/nginx.conf"
pid = "{folder}/nginx.pid"
""",
    "dsn": """\
[resource]
prefix = "/dsn"
keys = ["/databases"]
[[template]]
src = "database:libpq.uri.j2"
dest = "{folder}/out/dsn"
mode = "0600"
sensitive = true
[plugins.database]
""",
}
_NGINX = """\
daemon off; pid {folder}/nginx.pid; error_log {folder}/nginx.log;
events {{}}
http {{ {temporary} access_log off; include {folder}/out/nginx*;
    server {{ listen 127.0.0.1:{port}; location / {{ proxy_pass http://app; }} }} }}
"""
_PROBE, _NO_PROBE = "", "[probe]\nenabled = false\n"


class _Backend(socketserver.TCPServer):
    """Answers each request with 200, and counts its connections."""

    def __init__(self) -> None:
        super().__init__(("127.0.0.1", 0), socketserver.BaseRequestHandler)
        self.address = f"127.0.0.1:{self.server_address[1]}"
        self.connections = 0
        threading.Thread(target=self.serve_forever, daemon=True).start()

    def finish_request(self, request: Any, client_address: Any) -> None:
        self.connections += 1
        if request.recv(4096):
            request.sendall(b"HTTP/1.0 200 OK\r\n\r\n")

    def __exit__(self, *error: object) -> None:
        self.shutdown()
        self.server_close()


class Pair(NamedTuple):
    """One figure of both agents."""

    plain: float
    probing: float


class Figures(NamedTuple):
    """The times are those of one change, by resource. ``connections``: those of the idle agents."""

    change_s: dict[str, Pair]
    cpu_s: dict[str, Pair]
    memory_mib: Pair
    connections: int


@dataclass(frozen=True)
class _Agent:
    folder: Path
    pid: int

    def change(self, client: Client, name: str, value: str) -> float:
        """Return the time from the start of a put until the resource's file has the value."""
        path, begun_s = self.folder / "out" / name, time.monotonic()
        client.put(f"/{self.folder.name}{_KEYS[name]}", value)
        took_s = seconds_until(
            lambda: path.exists() and value in path.read_text(), begun_s, f"{path} changes"
        )
        time.sleep(_REST_S + took_s)  # The rest of the pass must not slow the next change.
        return took_s

    def reload(self, client: Client, backend: str) -> float:
        """Return the time from the start of a put until nginx has a new worker, which uses this backend."""
        master = int((self.folder / "nginx.pid").read_text())
        former, begun_s = set(family(master)), time.monotonic()
        client.put(f"/{self.folder.name}{_KEYS['nginx']}", backend)
        took_s = seconds_until(lambda: not former.issuperset(family(master)), begun_s, "nginx reloads")
        if backend not in (self.folder / "out/nginx").read_text():
            raise BenchError(f"nginx was reloaded without {backend}")
        time.sleep(_REST_S + took_s)
        return took_s

    def cpu_s(self) -> float:
        """Return its CPU time with that of its children, also of those that have ended."""
        ticks = Path(f"/proc/{self.pid}/stat").read_text().rpartition(")")[2].split()[13:15]
        return family_cpu_s(self.pid) + sum(map(int, ticks)) / os.sysconf("SC_CLK_TCK")


def postgresql_programs() -> Path | None:
    """Return the folder of PostgreSQL's programs; Debian has one for each version."""
    found = shutil.which("initdb") or max(glob.glob("/usr/lib/postgresql/*/bin/initdb"), default=None)
    return Path(found).resolve().parent if found else None


@contextmanager
def running_process(command: Sequence[str | Path], log: Path, **options: Any) -> Iterator[int]:
    """Run a program until the context ends, and give its process ID."""
    with log.open("ab") as file, subprocess.Popen(command, stdout=file, stderr=file, **options) as process:
        try:
            yield process.pid
        finally:
            process.terminate()


@contextmanager
def running_postgresql(programs: Path, port: int, log: Path, hosts: str = "127.0.0.1") -> Iterator[None]:
    """Run a server with the user app, which logs each connection. It refuses to run as root."""
    user = "postgres" if os.geteuid() == 0 else None
    log.write_text("")  # It may say that an earlier server was ready.
    with tempfile.TemporaryDirectory() as folder:
        Path(folder, "password").write_text("secret")
        if user:
            shutil.chown(folder, user)
        initdb = [str(programs / "initdb"), "-N", "-Ddata", "-Uapp", "-Ascram-sha-256", "--pwfile=password"]
        subprocess.run(initdb, cwd=folder, user=user, check=True, stdout=subprocess.DEVNULL)
        flags = f"-D data -h {hosts} -p {port} -k {folder} -c log_connections=on -c lc_messages=C"
        with running_process([programs / "postgres", *flags.split()], log, cwd=folder, user=user):
            seconds_until(lambda: "ready to accept" in log.read_text(), time.monotonic(), "PostgreSQL starts")
            for name in _DATABASES:  # The probe of an empty database also tries the old value.
                dsn = f"postgresql://app:secret@127.0.0.1:{port}/{name}"
                subprocess.run([programs / "psql", "-q", "-c", "CREATE TABLE orders ()", dsn], check=True)
            yield


@contextmanager
def _agent(program: Path, folder: Path, url: str, probe: str) -> Iterator[_Agent]:
    """Run an agent and its nginx. ``probe`` ends each resource file."""
    for part in ("conf.d", "out"):
        (folder / part).mkdir(parents=True)
    (port,) = free_ports(1)
    kinds = ("client_body", "proxy", "fastcgi", "uwsgi", "scgi")
    temporary = " ".join(f"{kind}_temp_path {folder}/temp;" for kind in kinds)
    (folder / "nginx.conf").write_text(_NGINX.format(folder=folder, temporary=temporary, port=port))
    (folder / "out/nginx").write_text("upstream app { server 127.0.0.1:1 down; }\n")
    (folder / "agent.toml").write_text(_AGENT.format(url=url, folder=folder, interval_s=_INTERVAL_S))
    for name, text in _RESOURCES.items():
        (folder / f"conf.d/{name}.toml").write_text(text.format(folder=folder) + probe)
    with (
        running_process([NGINX, "-c", folder / "nginx.conf"], folder / "nginx.log"),
        running_process([program, "--config", folder / "agent.toml", "run"], folder / "log") as pid,
    ):
        yield _Agent(folder, pid)


def _connections(backends: Sequence[_Backend], log: Path) -> int:
    """Return the number of connections to the backends and to PostgreSQL since the last call."""
    count = log.read_text().count("connection received")
    log.write_text("")
    for backend in backends:
        count += backend.connections
        backend.connections = 0
    return count


def _prepare(stack: ExitStack, server: Server) -> tuple[Path, Client, list[_Backend]]:
    """Return a new folder, a client and two listening backends, all of which end with the stack."""
    folder = Path(stack.enter_context(tempfile.TemporaryDirectory(dir=server.data_dir.parent))).resolve()
    backends = [stack.enter_context(_Backend()) for _ in range(2)]
    return folder, stack.enter_context(Client(server.url)), backends


def measure_reloads(program: Path, server: Server, changes: int) -> list[float]:
    """Return the time of each change of nginx, with the probe, nginx's check and its reload."""
    with ExitStack() as stack:
        folder, client, servers = _prepare(stack, server)
        backends = [each.address for each in servers]
        agent = stack.enter_context(_agent(program, folder / "reloading", server.url, _PROBE))
        agent.change(client, "nginx", backends[0])
        return [agent.reload(client, backends[number % 2]) for number in range(1, changes + 1)]


def measure(program: Path, programs: Path, server: Server, changes: int, idle_s: float) -> Figures:
    """Return the median time and the mean CPU time of ``changes`` for each resource and agent."""
    with ExitStack() as stack:
        folder, client, backends = _prepare(stack, server)
        log, (port,) = folder / "logins", free_ports(1)
        stack.enter_context(running_postgresql(programs, port, log))
        values = {
            "nginx": [backend.address for backend in backends],
            "dsn": [f"postgresql://app:secret@127.0.0.1:{port}/{name}" for name in _DATABASES],
        }
        agents = [
            stack.enter_context(_agent(program, folder / name, server.url, probe))
            for name, probe in (("plain", _NO_PROBE), ("probing", _PROBE))
        ]
        change_s, cpu_s = {}, {}
        for name in _KEYS:
            for agent in agents:
                agent.change(client, name, values[name][0])
            before_s, times = {agent: agent.cpu_s() for agent in agents}, defaultdict(list)
            for number in range(1, changes + 1):
                for agent in agents:
                    times[agent].append(agent.change(client, name, values[name][number % 2]))
            if _connections(backends, log) < changes:
                raise BenchError(f"not each change of {name} was probed")
            change_s[name] = Pair(*(statistics.median(times[agent]) for agent in agents))
            cpu_s[name] = Pair(*((agent.cpu_s() - before_s[agent]) / changes for agent in agents))
        time.sleep(idle_s)
        memory_mib = Pair(*(pss_mib(agent.pid) for agent in agents))
        return Figures(change_s, cpu_s, memory_mib, _connections(backends, log))
