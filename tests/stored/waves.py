"""The rollout group of a fixture: hosts whose rollouts pause after a wave of one host."""

from __future__ import annotations

import json
import subprocess
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Any

from tests.stored.packing import WORKING_DIRECTORY
from tests.stored.proposals import ctl
from tests.waiting import WAIT_S, wait_until

HOSTS = ("a", "b", "c")
_SETTINGS = """\
nodes = ["{url}"]
state_dir = "{home}/state"
runtime_dir = "{folder}/run"
[host]
id = "{host}"
[rollout]
group = "web"
waves = [{{ hosts = 1, pause = true }}, "100%"]
bake = "0s"
[report]
enabled = true
"""
_RESOURCE = """\
[resource]
keys = ["/app"]
[[template]]
contents = '{{{{ getv("/app/value") }}}}'
dest = "{folder}/app.conf"
"""


class Group:
    """The hosts below `folder`, with the programs in `programs` and the member at `url`."""

    def __init__(self, programs: Path, folder: Path, url: str) -> None:
        self._program, self._folder, self._url = str(programs / "etcd-py-agent"), folder, url

    @contextmanager
    def running(self, *hosts: str) -> Iterator[None]:
        with ExitStack() as stack:
            for host in hosts:
                folder = self._folder / host
                (folder / "conf.d").mkdir(parents=True, exist_ok=True)
                (folder / "agent.toml").write_text(
                    _SETTINGS.format(url=self._url, home=WORKING_DIRECTORY, folder=folder, host=host)
                )
                if not (resource := folder / "conf.d/app.toml").exists():
                    resource.write_text(_RESOURCE.format(folder=WORKING_DIRECTORY))
                command = [self._program, "--config", str(folder / "agent.toml"), "run"]
                stack.callback(stack.enter_context(subprocess.Popen(command, cwd=folder)).terminate)
            wait_until(lambda: all(map(self._is_ready, hosts)), "the first pass of each host")
            yield

    def _is_ready(self, host: str) -> bool:
        command = [self._program, "--config", str(self._folder / host / "agent.toml"), "status", "--json"]
        done = subprocess.run(command, cwd=self._folder / host, capture_output=True, timeout=WAIT_S)
        status = json.loads(done.stdout or "{}")
        return bool(status.get("alive") and status["ready"])

    def rollout(self, command: str, *options: str) -> str:
        words = [self._program, "rollout", command, "web", *options, "--endpoints", self._url]
        return subprocess.run(words, capture_output=True, text=True, timeout=WAIT_S, check=False).stdout

    def records(self) -> dict[str, Any]:
        """What the commands show of the open rollout and of the earlier ones."""
        return {command: json.loads(self.rollout(command, "--json")) for command in ("status", "history")}

    def policy(self) -> Any:
        """What `group show` says of the policy and of the settings in force."""
        return json.loads(ctl(Path(self._program).parent, self._url, "group", "show", "web", "--json").stdout)

    def await_pause(self, value: str, hosts: int) -> None:
        def is_paused() -> bool:
            return len(self.hosts_with(value)) == hosts and "PAUSED" in self.rollout("status")

        wait_until(is_paused, f"the pause with {value} on {hosts} hosts")

    def values(self) -> list[str]:
        """What the hosts' files contain, sorted."""
        return sorted(path.read_text() for path in self._folder.glob("*/app.conf"))

    def hosts_with(self, value: str) -> set[str]:
        return {path.parent.name for path in self._folder.glob("*/app.conf") if path.read_text() == value}

    def promote_until(self, value: str, hosts: int) -> None:
        def is_done() -> bool:
            self.rollout("promote")
            return self.values() == [value] * hosts and "DONE" in self.rollout("status")

        wait_until(is_done, f"{value} on all hosts")
