"""The version of a build: `version.py pip|version|release|time` prints that form of it.

`VERSION` in etcd_server/version.py is the only statement of the version. A build adds the time of its commit,
so that each later commit is newer for pip, rpm and dpkg. Unlike a count of commits, the time is also known in
a shallow clone and in an export. This needs only the standard library, because setup.py uses it.
"""

from __future__ import annotations

import re
import subprocess
import sys
import time
from pathlib import Path

ROOT = Path(__file__).resolve().parent.parent
MODULE = "etcd_server/version.py"
STATEMENT = re.compile(r'^VERSION = "(.*)"$', re.MULTILINE)
STAMP = "packaging/commit-time"
"""In a tree without git, the time of its commit: `git archive` and the sdist write it."""


def version(root: Path) -> str:
    [stated] = STATEMENT.findall((root / MODULE).read_text(encoding="utf-8"))
    return str(stated)


def commit_time_s(root: Path) -> int | None:
    """The time of the tree's commit; None if the tree does not tell."""
    stamp = (root / STAMP).read_text().strip()
    if stamp.isdigit():
        return int(stamp)
    # Without this check, git would answer for a repository around the tree.
    if not (root / ".git").exists():
        return None
    command = ["git", "rev-list", "--topo-order", "--reverse", "--timestamp", "--parents", "HEAD", "--"]
    try:
        listed = subprocess.run(command, cwd=root, stdout=subprocess.PIPE, text=True, check=True).stdout
    except (OSError, subprocess.CalledProcessError):
        return None
    # A commit counts as later than its parents, also if it was made in the same second or by a slow clock.
    times_s: dict[str, int] = {}
    for time_s, commit, *parents in map(str.split, listed.splitlines()):
        times_s[commit] = max([int(time_s), *(times_s[parent] + 1 for parent in parents)])
    return max(times_s.values())


def forms(root: Path) -> dict[str, str]:
    """The version for pip; the version and the release for rpm and dpkg; the content of STAMP."""
    stated, time_s = version(root), commit_time_s(root)
    if time_s is None:
        return {"pip": stated, "version": stated, "release": "1", "time": ""}
    build = time.strftime("%Y%m%d%H%M%S", time.gmtime(time_s))
    return {"pip": f"{stated}.post{build}", "version": stated, "release": build, "time": str(time_s)}


if __name__ == "__main__":
    print(forms(ROOT)[sys.argv[1]])
