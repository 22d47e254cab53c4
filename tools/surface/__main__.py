"""Adds the surface of a release to the record.

    CHECKOUT/.venv/bin/python -m tools.surface CHECKOUT NAME

CHECKOUT has the release after `make setup`; NAME is its commit or version. No line is removed.
"""

from __future__ import annotations

import sys
from importlib.metadata import distribution
from pathlib import Path

from tools.surface import RECORD, library, listed, programs


def main() -> None:
    if len(sys.argv) != 3:
        sys.exit(__doc__)
    checkout, name = Path(sys.argv[1]).resolve(), sys.argv[2]
    if not Path(str(distribution("etcd-py").locate_file(""))).resolve().is_relative_to(checkout):
        sys.exit(f"{sys.executable} has another etcd-py: expected {checkout}/.venv/bin/python")
    sys.path[0] = str(checkout)
    before = RECORD.read_text().splitlines()
    comments = [before[0], f"# release {name}"]
    added = {*library.lines(listed(checkout), before), *programs.lines(checkout)}.difference(before)
    lines = sorted(line for line in added.union(before) if not line.startswith("#"))
    RECORD.write_text("\n".join([*comments, *lines, ""]))
    print(f"{RECORD}: {len(added)} lines added")


if __name__ == "__main__":
    main()
