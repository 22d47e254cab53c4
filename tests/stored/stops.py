"""The values that a fixture's agents keep out of their files, in a group of two hosts and on a lone host.

    parts    A canary has rolled back the database "sick", a person has undone the database "unwanted", and
             a later change of a third database has reached all hosts. The lone host has only the first hold.
    undone   A person has undone the only change.
    pinned   A person has undone a value while a program was writing another key.

The store still has all these values. Each reload appends its file to `loaded`.
"""

from __future__ import annotations

import itertools
import json
import re
import subprocess
import sys
import threading
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Any

from tests.ctl import run_ctl
from tests.limits import expiring
from tests.stored.agent import Agent
from tests.stored.content import Api, decoded
from tests.stored.packing import WORKING_DIRECTORY
from tests.stored.proposals import ctl
from tests.waiting import WAIT_S, wait_until

MEMBERS = ("a", "b")
STOPPED = re.compile("sick|unwanted")
_GROUP = """\
[rollout]
group = "web"
canary = ["a"]
bake = "0s"
on_failure = "halt"
[report]
enabled = true
"""
_RESOURCE = """\
[resource]
prefix = "/{prefix}"
keys = ["/"]
[[template]]
dest = "{folder}/{name}.conf"
{template}
[reload]
cmd = 'cd "$FIXTURE" && cat {name}.conf >>loaded'
[health]
cmd = '! grep -q sick "$FIXTURE/{name}.conf"'
retries = 0
interval = "100ms"
"""
_OWN_TEMPLATE = """contents = '{{ getvs("/*") }}'"""
_TEMPLATES = {
    "parts": 'src = "database:pgpass.j2"\nsensitive = true\nmode = "0600"\n[plugins.database]',
    "undone": _OWN_TEMPLATE,
    "pinned": f'{_OWN_TEMPLATE}\n[rollout]\nbake = "2s"',
}


class Stops:
    """The hosts below `folder`, with the programs in `programs` and the member at `url`."""

    def __init__(self, programs: Path, folder: Path, url: str) -> None:
        self._programs, self._url = programs, url
        (top := folder / "agent/stops").mkdir(parents=True, exist_ok=True)
        self.hosts = {name: Agent(programs, top / name, url, has_group=False) for name in (*MEMBERS, "lone")}
        for name, agent in self.hosts.items():
            settings = (agent.folder / "agent.toml").read_text().replace('"web-1"', f'"{name}"')
            # A member's name has a hash of its state directory.
            settings = settings.replace(f"{agent.folder}/state", f"{WORKING_DIRECTORY}/state")
            agent.write("agent.toml", settings + (_GROUP if name in MEMBERS else ""))

    def write(self) -> None:
        """Bring the hosts into the states that the module describes."""
        for host, agent in self.hosts.items():
            for name in _TEMPLATES if host in MEMBERS else ["parts"]:
                values = {"prefix": name if host in MEMBERS else host, "template": _TEMPLATES[name]}
                agent.write(
                    f"conf.d/{name}.toml", _RESOURCE.format(name=name, folder=WORKING_DIRECTORY, **values)
                )
        for prefix, database in itertools.product(("parts", "lone"), ("shop", "wiki", "blog")):
            self.move(prefix, database, "good")
        for name in ("undone", "pinned"):
            self.ctl("put", f"/{name}/value", "good")
        self._write_lone_host()
        with self.running():
            wait_until(lambda: self.ctl("rollout", "status", "web", "--wait") == 0, "the first files")
            self._hold_parts()
            assert self.ctl("put", "/undone/value", "unwanted", "--wait") == 0
            self._undo("undone")
            self._pin_and_undo()
        for agent in self.hosts.values():
            agent.write("loaded", "")

    def _write_lone_host(self) -> None:
        self.hosts["lone"].run("once")
        for database, server in (("shop", "sick"), ("blog", "later")):
            self.move("lone", database, server)
            self.hosts["lone"].run("once", fails=True)

    def _hold_parts(self) -> None:
        assert self.move("parts", "wiki", "unwanted", "--wait") == 0
        self._undo("parts")
        assert self.move("parts", "blog", "next", "--wait") == 0
        assert self.move("parts", "shop", "sick", "--wait") != 0
        assert self.move("parts", "blog", "later", "--wait") == 0

    def _undo(self, resource: str) -> None:
        assert self.ctl("rollout", "undo", "web", "--resource", resource, "--no-keys", "--yes") == 0

        def has_ended() -> bool:
            is_back = not any("unwanted" in self.text(host, resource) for host in MEMBERS)
            return is_back and self._record(resource)["state"] in ("halted", "done")

        wait_until(has_ended, lambda: f"the end of the undo: {self._record(resource)}")

    def _pin_and_undo(self) -> None:
        counts = itertools.count()

        def write_and_read() -> Any:
            self.ctl("put", "/pinned/count", str(next(counts)))
            return self._record("pinned")

        wait_until(lambda: write_and_read()["is_pinned"], "a pinned rollout")
        self.ctl("put", "/pinned/value", "unwanted")
        wait_until(lambda: write_and_read() and "unwanted" in self.text("a", "pinned"), "the canary")
        self._undo("pinned")
        for _ in range(3):
            write_and_read()
        assert self.ctl("rollout", "status", "web", "--resource", "pinned") == 6

    def _record(self, resource: str) -> Any:
        (found,) = Api(self._url).call("kv/range", key=f"/_agents/rollout/web/state/{resource}".encode())[
            "kvs"
        ]
        return json.loads(decoded(found["value"]))

    @contextmanager
    def running(self) -> Iterator[None]:
        """Run the agents of the group."""
        with ExitStack() as stack:
            for agent in (self.hosts[name] for name in MEMBERS):
                process = subprocess.Popen([*agent.command, "run"], cwd=agent.folder, env=agent.environment)
                stack.callback(stack.enter_context(process).terminate)
            yield

    @contextmanager
    def with_program(self) -> Iterator[None]:
        """Let the program of `pinned` go on writing. In 0.6.0 the undo ends when it has rested for 30 s."""
        stop = threading.Event()

        def write() -> None:
            for count in itertools.count():
                Api(self._url).call("kv/put", key=b"/pinned/count", value=b"again %d" % count)
                if stop.wait(expiring(3)):
                    return

        thread = threading.Thread(target=write)
        thread.start()
        try:
            yield
        finally:
            stop.set()
            thread.join(WAIT_S)

    def ctl(self, *arguments: str) -> int:
        """Return the exit status of a command of etcd-pyctl."""
        if self._programs == Path(sys.executable).parent:
            return run_ctl(self._url, *arguments).returncode
        return ctl(self._programs, self._url, *arguments).returncode

    def move(self, prefix: str, database: str, server: str, *options: str) -> int:
        """Put another server for a database; returns the exit status."""
        url = f"postgres://user:secret@{server}.test/{database}"
        return self.ctl("put", f"/{prefix}/databases/{database}", url, *options)

    def text(self, host: str, resource: str) -> str:
        return (self.hosts[host].folder / f"{resource}.conf").read_text()

    def servers(self, host: str) -> list[str]:
        """The servers of blog, shop and wiki in a host's file."""
        return re.findall(r"(\w+)\.test", self.text(host, "parts"))

    def stopped_values_in_use(self) -> list[Path]:
        """The files that have a stopped value, and the logs of the hosts that have loaded such a value."""
        folders = [agent.folder for agent in self.hosts.values()]
        paths = [path for folder in folders for path in (*folder.glob("*.conf"), folder / "loaded")]
        return [path for path in paths if STOPPED.search(path.read_text())]
