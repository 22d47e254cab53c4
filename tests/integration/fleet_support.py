"""Many agent processes with little start-up time: one process imports the agent, and forks for each host.

`python -m tests.integration.fleet_support` is that process. For each line "FILE LOG" on its input it starts
an agent with the configuration FILE, and prints the process ID. It ends all agents when its input ends.

`AgentFleet` is a fleet in one folder: hosts with one resource each. Their reload command writes its start and
end to a common file, and fails if the resource's file contains BAD.
"""

from __future__ import annotations

import importlib
import io
import os
import select
import signal
import subprocess
import sys
from contextlib import redirect_stderr, redirect_stdout, suppress
from pathlib import Path
from types import TracebackType
from unittest.mock import patch

from etcd_agent.cli.main import main
from etcd_agent.disk.locks import is_locked
from tests.limits import with_agent_limits
from tests.waiting import WAIT_S, wait_until

# So many agents get a lower priority: on one machine they would starve the members of the store.
_CROWD = 20
ROOT = Path(__file__).resolve().parents[2]

RELOAD = """#!/bin/sh
# What a service does when it is reloaded on host $1.
echo "start $1" >> EVENTS
while [ -e HOLD/$1 ]; do sleep 0.05; done
sleep 0.02
grep -q BAD HOSTS/$1/app.conf
refused=$?
echo "stop $1" >> EVENTS
[ $refused -ne 0 ]
"""

AGENT = """
state_dir = "HOST/state"
runtime_dir = "HOST/run"
nodes = [NODES]
log_level = "info"

[host]
id = "NAME"

[rollout]
group = "web"
max_concurrent = 2
canary = ["CANARY"]
max_failures = 0
bake = "0s"
on_failure = "halt"
lease_ttl = "8s"

[report]
enabled = true
ttl = "10s"
"""

RESOURCE = """
[resource]
name = "app"
keys = ["/app"]

[[template]]
src = "app.j2"
dest = "HOST/app.conf"

[reload]
cmd = ["RELOAD", "NAME"]

[health]
retries = 0
"""


def run_agent(*arguments: object, **environment: str) -> subprocess.CompletedProcess[str]:
    """One command of etcd-py-agent in this process, because starting Python would take most of the time."""
    words, printed, err = [str(each) for each in arguments], io.BytesIO(), io.StringIO()
    out = io.TextIOWrapper(printed, write_through=True)
    status: object = 0
    with (
        redirect_stdout(out),
        redirect_stderr(err),
        patch.object(sys, "stdin", io.StringIO()),
        patch.dict(os.environ, {"COLUMNS": "200", **environment}),
    ):
        try:
            main(words)
        except SystemExit as end:
            status = end.code or 0
    assert isinstance(status, int)
    return subprocess.CompletedProcess(words, status, printed.getvalue().decode(), err.getvalue())


class AgentFleet:
    """The hosts "h00", "h01", ...; the first is the canary. A context manager that ends all its processes."""

    def __init__(self, folder: Path, size: int, nodes: list[str], head: str = "") -> None:
        """head: further lines for each agent.toml."""
        self.folder = folder
        self.names = [f"h{number:02}" for number in range(size)]
        self.canary = self.names[0]
        self.events_path = folder / "events"
        self.events_path.touch()
        self.hold = folder / "hold"
        self.hold.mkdir()
        self.pids: dict[str, int] = {}
        reload = folder / "reload"
        text = RELOAD.replace("EVENTS", str(self.events_path)).replace("HOLD", str(self.hold))
        reload.write_text(text.replace("HOSTS", str(folder)))
        reload.chmod(0o755)
        for number, name in enumerate(self.names):
            # Each host starts with another member, to distribute the load.
            turned = [nodes[(number + step) % len(nodes)] for step in range(len(nodes))]
            self._write(name, turned, reload, head)
        self._starter = subprocess.Popen(
            [sys.executable, "-m", "tests.integration.fleet_support"],
            cwd=ROOT,
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            text=True,
        )

    def _write(self, name: str, nodes: list[str], reload: Path, head: str) -> None:
        host = self.folder / name
        for part in ("conf.d", "templates", "run"):
            (host / part).mkdir(parents=True)
        values = {
            "HOST": str(host),
            "NAME": name,
            "CANARY": self.canary,
            "NODES": ", ".join(f'"{node}"' for node in nodes),
            "RELOAD": str(reload),
        }
        (host / "agent.toml").write_text(with_agent_limits(head + _filled(AGENT, values)))
        (host / "conf.d" / "app.toml").write_text(_filled(RESOURCE, values))
        (host / "templates" / "app.j2").write_text("{{ getv('/app/value') }} on {{ host }}\n")

    def start(self, *names: str) -> None:
        assert self._starter.stdin is not None and self._starter.stdout is not None
        for name in names:
            host = self.folder / name
            self._starter.stdin.write(f"{host}/agent.toml {host}/log\n")
            self._starter.stdin.flush()
            ready, _, _ = select.select([self._starter.stdout], [], [], WAIT_S)
            assert ready, "the starter does not answer"
            self.pids[name] = int(self._starter.stdout.readline())
            if len(self.names) >= _CROWD:
                with suppress(ProcessLookupError):
                    os.setpriority(os.PRIO_PROCESS, self.pids[name], os.getpriority(os.PRIO_PROCESS, 0) + 8)

    def kill(self, name: str) -> None:
        os.kill(self.pids.pop(name), signal.SIGKILL)

    def restart(self, name: str, number: signal.Signals = signal.SIGKILL) -> None:
        os.kill(self.pids.pop(name), number)
        wait_until(lambda: not is_locked(str(self.folder / name / "state")), "the end of its agent")
        self.start(name)

    def run(self, name: str, *arguments: str) -> subprocess.CompletedProcess[str]:
        """A command on this host."""
        return run_agent("--config", self.config(name), *arguments)

    def signal(self, name: str, number: signal.Signals) -> None:
        os.kill(self.pids[name], number)

    def config(self, name: str) -> Path:
        return self.folder / name / "agent.toml"

    def content(self, name: str) -> str:
        path = self.folder / name / "app.conf"
        return path.read_text() if path.exists() else ""

    def log(self, name: str) -> str:
        path = self.folder / name / "log"
        return path.read_text(errors="replace") if path.exists() else ""

    @property
    def events(self) -> list[tuple[str, str]]:
        """("start" or "stop", host) of all reloads so far, in order."""
        lines = self.events_path.read_text().splitlines()
        return [(kind, name) for kind, _, name in (line.partition(" ") for line in lines)]

    def most_at_once(self) -> int:
        """The highest number of hosts that were in a reload at the same time."""
        now: set[str] = set()
        most = 0
        for kind, name in self.events:
            assert (name in now) == (kind == "stop"), f"{kind} {name} out of order"
            now = now | {name} if kind == "start" else now - {name}
            most = max(most, len(now))
        return most

    def __enter__(self) -> AgentFleet:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        assert self._starter.stdin is not None and self._starter.stdout is not None
        for name in self.names:
            (self.hold / name).unlink(missing_ok=True)
        self._starter.stdin.close()
        try:
            self._starter.wait(WAIT_S)
        finally:
            self._starter.kill()
            self._starter.wait(WAIT_S)
            self._starter.stdout.close()


def _filled(text: str, values: dict[str, str]) -> str:
    for name, value in values.items():
        text = text.replace(name, value)
    return text


def _serve() -> None:
    """The process that forks. It starts no threads, so its children have no inconsistent locks."""
    for module in ("etcd_agent.daemon.agent", "etcd_agent.rollout.gate"):  # `run` imports them late
        importlib.import_module(module)
    children: set[int] = set()
    for line in sys.stdin:
        config, _, log = line.strip().partition(" ")
        pid = os.fork()
        if pid == 0:
            _become(config, log)
        children.add(pid)
        print(pid, flush=True)
        children -= _ended()
    for pid in children - _ended():
        os.kill(pid, signal.SIGKILL)
    for pid in children:
        _wait(pid)


def _become(config: str, log: str) -> None:
    """Run the agent of one host in the child process, until it ends."""
    status = 1
    try:
        output = os.open(log, os.O_WRONLY | os.O_CREAT | os.O_APPEND, 0o600)
        nothing = os.open(os.devnull, os.O_RDONLY)
        for source, target in ((nothing, 0), (output, 1), (output, 2)):
            os.dup2(source, target)
        main(["--config", config, "run"])
    except SystemExit as end:
        status = end.code if isinstance(end.code, int) else 1
    finally:
        sys.stderr.flush()
        os._exit(status)


def _ended() -> set[int]:
    """The children that have ended since the last call."""
    found: set[int] = set()
    while True:
        try:
            pid, _ = os.waitpid(-1, os.WNOHANG)
        except ChildProcessError:
            return found
        if pid == 0:
            return found
        found.add(pid)


def _wait(pid: int) -> None:
    try:
        os.waitpid(pid, 0)
    except ChildProcessError:
        return


if __name__ == "__main__":
    _serve()
