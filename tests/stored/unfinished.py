"""A fixture's agent with unfinished work.

Each resource restarts a unit of its name. A script stands in for systemctl, and files decide what it answers.
"""

from __future__ import annotations

import os
import subprocess
from pathlib import Path
from typing import Any

from tests.stored.agent import Agent
from tests.stored.content import Api
from tests.stored.packing import WORKING_DIRECTORY
from tests.waiting import wait_until

RESOURCES = ("restarted", "starting", "stopped", "pending", "crashed", "retried", "killed")
_SYSTEMCTL = """\
#!/bin/sh
for unit; do :; done
name=${unit%.service}
cd "$FIXTURE"
case $1 in
    show) echo "ActiveState=$(cat "$name.state")"; echo "MainPID=$(cat "$name.pid")" ;;
    *restart)
        echo restart >>"$name.calls"
        test ! -e "$name.refuses" || exit 1
        echo active >"$name.state"
        cp "$name.conf" "$name.loaded"
        echo $(($(cat "$name.pid") + 1)) >"$name.pid" ;;
esac
"""
_RESOURCE = """\
[resource]
prefix = "/{name}"
keys = ["/value"]
[[template]]
contents = '{{{{ getv("/value") }}}}'
dest = "{folder}/{name}.conf"
[check]
cmd = 'echo check >>"$FIXTURE/{name}.calls"'
[reload]
unit = "{name}.service"
action = "restart"
[health]
cmd = 'cd "$FIXTURE" && echo health >>{name}.calls && ! grep -qs sick {name}.loaded'
retries = {retries}
interval = "200ms"
[rollback]
enabled = {rolls_back}
"""


def agent_of(programs: Path, folder: Path, url: str) -> Agent:
    agent = Agent(programs, folder / "agent/unfinished", url, has_group=False)
    agent.environment["PATH"] = f"{agent.folder}/bin:{os.environ['PATH']}"
    return agent


def write(agent: Agent, api: Api) -> None:
    """Apply "good" to each resource, and then a value whose apply does not come to its end."""

    def put(name: str, value: str) -> None:
        api.call("kv/put", key=f"/{name}/value".encode(), value=value.encode())

    def configure(name: str, retries: int = 0) -> None:
        rolls_back = str(name not in ("pending", "crashed")).lower()
        text = _RESOURCE.format(name=name, folder=WORKING_DIRECTORY, retries=retries, rolls_back=rolls_back)
        agent.write(f"conf.d/{name}.toml", text)

    agent.write("bin/systemctl", _SYSTEMCTL)
    (agent.folder / "bin/systemctl").chmod(0o755)
    for name in RESOURCES:
        configure(name)
        agent.write(f"{name}.state", "inactive")  # so the first files are on no probation
        agent.write(f"{name}.pid", "5000000")  # above the kernel's limit, so it is that of no process
        put(name, "good")
    agent.run("once")
    for name in RESOURCES:
        agent.write(f"{name}.state", "active")
    agent.run("once")
    agent.write("starting.state", "activating")
    agent.write("stopped.state", "inactive")
    for name in ("pending", "crashed", "retried"):
        agent.write(f"{name}.refuses", "")
    for name in RESOURCES:
        put(name, "sick" if name in ("starting", "retried", "killed") else "new")
    for name in RESOURCES[:-1]:
        agent.call("once", name)
    configure("killed", retries=1000)
    calls = agent.folder / "killed.calls"
    calls.write_text("")
    with subprocess.Popen(
        [*agent.command, "once", "killed"], cwd=agent.folder, env=agent.environment
    ) as once:
        try:
            wait_until(lambda: "restart\nhealth\nhealth" in calls.read_text(), "the second health check")
        finally:
            once.kill()
    configure("killed")


def resume(agent: Agent) -> dict[str, Any]:
    """Run the agent for each resource, and then for all, which shows what is held. One unit has failed.

    Returns for each one the first exit status, the content of its file, and the calls that it has caused.
    """
    for name in RESOURCES:
        agent.write(f"{name}.state", "failed" if name == "crashed" else "active")
        agent.write(f"{name}.calls", "")
        (agent.folder / f"{name}.refuses").unlink(missing_ok=True)
    statuses = {name: agent.call("once", name).returncode for name in RESOURCES}
    agent.call("once")
    return {
        name: {
            "status": statuses[name],
            "file": (agent.folder / f"{name}.conf").read_text(),
            "calls": (agent.folder / f"{name}.calls").read_text().split(),
        }
        for name in RESOURCES
    }
