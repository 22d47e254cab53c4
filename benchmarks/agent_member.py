"""The row `member` of `make bench-agent`: a member's memory under changes, undos and compactions.

Three agents follow a tree of 200 files, of which one changes every five seconds. Each minute an operator
undoes the latest change, and the history before the last five minutes is compacted. Meanwhile a program
writes other keys, so that the member's caches fill as they would in days of such changes.
"""

from __future__ import annotations

import random
import time
from collections import deque
from collections.abc import Iterator

from benchmarks.agent_group import Group, write_site
from benchmarks.servers import MIB
from etcd_client import Client

_FILES = 200
_MINUTE_S = 60
_CHANGES_A_MINUTE = 12
_KEPT_MINUTES = 5
_OTHER_KEYS = 5000
_OTHER_PUTS_A_CHANGE = 100
_OTHER_BYTES = 1024


def measure(group: Group, minutes: int) -> Iterator[float]:
    """Yield the member's resident memory in MiB at the end of each minute."""
    draw, revisions = random.Random(1), deque[int]()
    with group.hosts(_FILES, with_nginx=False), group.agents(), Client(group.server.url) as client:
        begun_s = time.monotonic()
        for change in range(1, minutes * _CHANGES_A_MINUTE + 1):
            path = write_site(group.tree, draw.randrange(_FILES), change)
            revision = client.put(group.key_of(path), path.read_bytes()).revision
            for _ in range(_OTHER_PUTS_A_CHANGE):
                client.put(f"/other/{draw.randrange(_OTHER_KEYS)}", draw.randbytes(_OTHER_BYTES))
            time.sleep(max(0.0, begun_s + _MINUTE_S * change / _CHANGES_A_MINUTE - time.monotonic()))
            if change % _CHANGES_A_MINUTE:
                continue
            group.settle()
            group.control("rollout", "undo", group.name, "--keys", "--yes")
            group.settle()
            revisions.append(revision)
            if len(revisions) > _KEPT_MINUTES:
                group.control("compaction", str(revisions.popleft()))
            yield group.server.memory().resident / MIB
