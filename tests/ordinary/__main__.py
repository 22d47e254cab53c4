"""python -m tests.ordinary [--old COMMIT|FOLDER] [--new COMMIT|FOLDER] [-- OPTIONS OF PYTEST]

Runs the same ordinary changes through the agents of two releases, and compares the results. A commit is built
once, as for `make test-release PARTS=upgrade`. A folder names a checkout that has its programs in .venv/bin.
"""

from __future__ import annotations

import argparse
import os
import signal
import subprocess
import sys
from pathlib import Path

from tests.upgrade.__main__ import ROOT, checkout_of

HERE = Path(__file__).parent
SYSTEM_PYTHON = "/usr/bin/python3"
"""Commits are built for it, as packages are: 0.7.0 cannot render all templates on Python 3.14 or later."""


def main(arguments: list[str]) -> int:
    end = arguments.index("--") if "--" in arguments else len(arguments)
    parser = argparse.ArgumentParser(usage=__doc__)
    parser.add_argument("--old", default="latest", help="default: the latest release")
    parser.add_argument("--new", default=str(ROOT), help="default: today's programs")
    options = parser.parse_args(arguments[:end])
    old, new = (str(checkout_of(each, SYSTEM_PYTHON)) for each in (options.old, options.new))
    checkouts = {"ORDINARY_OLD": old, "ORDINARY_NEW": new}
    # Without the bytecode, each start of a program would compile its modules again.
    os.environ.pop("PYTHONDONTWRITEBYTECODE", None)
    signal.signal(signal.SIGINT, lambda *_: None)  # pytest gets it too, and must stop its servers
    command = [sys.executable, "-m", "pytest", "-p", "tests.ordinary.fixtures", str(HERE)]
    return subprocess.call([*command, *arguments[end + 1 :]], cwd=ROOT, env={**os.environ, **checkouts})


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
