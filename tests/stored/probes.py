"""A fixture's agent with a change that waits for its probe."""

from __future__ import annotations

from pathlib import Path

from tests.stored.agent import Agent
from tests.stored.content import Api

_PROBE = """\
[probe]
cmd = 'grep -qxf {{src}} "$FIXTURE/reachable"'
"""


def agent_of(programs: Path, folder: Path, url: str) -> Agent:
    return Agent(programs, folder / "agent/probes", url, has_group=False)


def write(agent: Agent, api: Api) -> None:
    agent.add_resource("probed", _PROBE)
    agent.write("reachable", "old\n")
    for value in (b"old", b"new"):
        api.call("kv/put", key=b"/probed/value", value=value)
        agent.run("once", fails=value == b"new")
