"""A fixture's agent that holds two contents: one has failed, and an operator has rolled back the other."""

from __future__ import annotations

import json
from pathlib import Path

from tests.stored.agent import Agent
from tests.stored.content import Api

RESOURCES = ("failed", "by-hand")
_HEALTH = """\
[health]
cmd = '! grep -q sick "$FIXTURE/{name}.conf"'
retries = 1
interval = "10ms"
"""


def agent_of(programs: Path, folder: Path, url: str) -> Agent:
    """The agent is in no group, so nothing but its manifests holds the contents."""
    return Agent(programs, folder / "agent/holds", url, has_group=False)


def write(agent: Agent, api: Api) -> None:
    for name in RESOURCES:
        agent.add_resource(name, _HEALTH.format(name=name))
        api.call("kv/put", key=f"/{name}/value".encode(), value=b"good")
    agent.run("once")
    api.call("kv/put", key=b"/failed/value", value=b"sick")
    api.call("kv/put", key=b"/by-hand/value", value=b"unwanted")
    agent.run("once", fails=True)
    agent.run("rollback", "by-hand")


def read(agent: Agent) -> dict[str, object]:
    """Run the agent once for each resource; return the exit statuses, the plan's holds, files and reloads."""
    planned = json.loads(agent.call("plan", "--json").stdout)["resources"]
    return {
        "held": {resource["name"]: resource["held"] for resource in planned},
        "statuses": {name: agent.call("once", name).returncode for name in RESOURCES},
        "files": {path.stem: path.read_text() for path in agent.folder.glob("*.conf")},
        "reloads": (agent.folder / "reloads").read_text(),
    }
