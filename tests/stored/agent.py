"""The agent of a fixture: its configuration and its commands, which each release has."""

from __future__ import annotations

import json
import os
import subprocess
from pathlib import Path
from typing import Any

from tests.waiting import WAIT_S

_SETTINGS = """\
nodes = ["{url}"]
state_dir = "{folder}/state"
runtime_dir = "{folder}/run"
[host]
id = "web-1"
labels = {{ role = "web" }}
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

    def __init__(self, programs: Path, folder: Path, url: str) -> None:
        self.folder = folder
        self.command = [str(programs / "etcd-py-agent"), "--config", str(folder / "agent.toml")]
        # A command that fails is quoted in the fleet's keys, which must have no path.
        self.environment = {**os.environ, "FIXTURE": str(folder)}
        folder.mkdir(exist_ok=True)
        (folder / "agent.toml").write_text(_SETTINGS.format(url=url, folder=folder))

    def add_resources(self) -> None:
        """`app` and `steady`, whose reload fails for the value "bad", and a service."""
        files = {f"conf.d/{n}.toml": _RESOURCE.format(name=n, folder=self.folder) for n in ("app", "steady")}
        files |= {"templates/value.j2": '{{ getv("/value") }}\n', "services.d/web.toml": _SERVICE}
        for name, text in files.items():
            (self.folder / name).parent.mkdir(exist_ok=True)
            (self.folder / name).write_text(text)

    def run(self, *arguments: str, fails: bool = False) -> str:
        done = subprocess.run(
            [*self.command, *arguments],
            env=self.environment,
            capture_output=True,
            text=True,
            timeout=WAIT_S,
            check=False,
        )
        assert bool(done.returncode) == fails, (arguments, done.returncode, done.stdout, done.stderr)
        return done.stdout

    def views(self) -> dict[str, Any]:
        """What the commands show of the state and of the fleet's keys, in a group that is halted."""
        commands = {"history app": False, "fleet": True, "rollout status": True}
        return {
            command: json.loads(self.run(*command.split(), "--json", fails=fails))
            for command, fails in commands.items()
        }
