"""The story of `make demo`, end to end: a server, agents and a real nginx. The demo checks each step."""

import subprocess
import sys

from tests.markdown import ROOT
from tests.waiting import SCENARIO_S, WAIT_S


def test_the_demo() -> None:
    # On a busy machine a step takes longer than the demo would let a user wait.
    program = f"import sys, scripts.demo as demo; demo.LIMIT_S = {WAIT_S}; sys.exit(demo.main())"
    done = subprocess.run(
        [sys.executable, "-c", program],
        cwd=ROOT,
        capture_output=True,
        text=True,
        timeout=SCENARIO_S,
        check=False,
    )
    assert done.returncode == 0, done.stdout + done.stderr
