"""The time from the put of one of many whole files until the agent has reloaded with it."""

from __future__ import annotations

import statistics
import time
from pathlib import Path
from typing import TYPE_CHECKING

from etcd_client import ops

if TYPE_CHECKING:
    from benchmarks.agent import Agent

FILE_BYTES = 4096
_RESOURCE = """\
[resource]
prefix = "{prefix}"
keys = ["/"]
[[template]]
copy = "/"
dest = "{folder}/out"
[reload]
cmd = "echo $AGENT_REVISION >> {folder}/reloads/files"
"""
_PAUSE_S = 1.0


def _site(number: int, version: int) -> str:
    return f"# site {number}, version {version}\n".ljust(FILE_BYTES, "#")


def median_change_s(agent: Agent, count: int, changes: int) -> float:
    """Run the agent, which has no resource yet, with ``count`` files, and change one file at a time."""
    prefix = f"/bench/{agent.folder.name}"
    Path(agent.folder, "conf.d/files.toml").write_text(_RESOURCE.format(prefix=prefix, folder=agent.folder))
    puts = [ops.put(f"{prefix}/{number % 10}/{number}.conf", _site(number, 0)) for number in range(count)]
    for start in range(0, count, 100):
        agent.client.txn(success=puts[start : start + 100])
    times_s = []
    with agent:
        agent.wait(lambda: agent.revision("files") > 0, "the files are not applied")
        for version in range(1, changes + 1):
            time.sleep(_PAUSE_S)  # The pass before has tidied up.
            revision = agent.client.put(f"{prefix}/0/0.conf", _site(0, version)).revision
            begun_s = time.monotonic()
            agent.wait(lambda at=revision: agent.revision("files") >= at, "the change is not applied")  # type: ignore[misc]
            times_s.append(time.monotonic() - begun_s)
    return statistics.median(times_s)
