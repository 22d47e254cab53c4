"""The agent of a fixture: its configuration and its commands, which each release has."""

from __future__ import annotations

import json
import os
import subprocess
from pathlib import Path
from typing import Any

from tests.stored.packing import WORKING_DIRECTORY
from tests.waiting import WAIT_S

_SETTINGS = """\
nodes = ["{url}"]
state_dir = "{folder}/state"
runtime_dir = "{folder}/run"
[host]
id = "web-1"
labels = {{ role = "web" }}
"""
_GROUP = """\
[rollout]
group = "web"
max_failures = 0
bake = "0s"
[report]
enabled = true
"""
_RESOURCE = """\
[resource]
prefix = "/{name}"
keys = ["/value"]
[[template]]
src = "value.j2"
dest = "{folder}/{name}.conf"
mode = "0640"
[reload]
cmd = 'cd "$FIXTURE" && echo {name} >> reloads && ! grep -q bad {name}.conf'
"""
_SERVICE = """\
[service]
address = "%H:8080"
metadata = { weight = "10" }
"""


class Agent:
    """The agent in `folder`, of the programs in `programs`, which follows the member at `url`."""

    def __init__(self, programs: Path, folder: Path, url: str, *, has_group: bool = True) -> None:
        self.folder = folder
        self.command = [str(programs / "etcd-py-agent"), "--config", str(folder / "agent.toml")]
        # A command that fails is quoted in the fleet's keys, which must have no path.
        self.environment = {**os.environ, "FIXTURE": str(folder)}
        folder.mkdir(exist_ok=True)
        settings = _SETTINGS.format(url=url, folder=folder)
        self.write("agent.toml", settings + _GROUP if has_group else settings)

    def add_resources(self) -> None:
        """`app` and `steady`, whose reload fails for the value "bad", and a service."""
        self.add_resource("app")
        self.add_resource("steady")
        self.write("services.d/web.toml", _SERVICE)

    def add_resource(self, name: str, more_tables: str = "") -> None:
        self.write(f"conf.d/{name}.toml", _RESOURCE.format(name=name, folder=WORKING_DIRECTORY) + more_tables)
        self.write("templates/value.j2", '{{ getv("/value") }}\n')

    def write(self, name: str, text: str) -> None:
        (self.folder / name).parent.mkdir(exist_ok=True)
        (self.folder / name).write_text(text)

    def call(self, *arguments: str) -> subprocess.CompletedProcess[str]:
        return subprocess.run(
            [*self.command, *arguments],
            cwd=self.folder,
            env=self.environment,
            capture_output=True,
            text=True,
            timeout=WAIT_S,
            check=False,
        )

    def run(self, *arguments: str, fails: bool = False) -> str:
        done = self.call(*arguments)
        assert bool(done.returncode) == fails, (arguments, done.returncode, done.stdout, done.stderr)
        return done.stdout

    def views(self) -> dict[str, Any]:
        """What the commands show of the state and of the fleet's keys, in a group that is halted."""
        commands = {"history app": False, "fleet": True, "rollout status": True}
        return {
            command: json.loads(self.run(*command.split(), "--json", fails=fails))
            for command, fails in commands.items()
        }
