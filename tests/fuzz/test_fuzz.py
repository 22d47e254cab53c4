"""A few seconds of each fuzzing target; `python -m tests.fuzz` runs longer."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.fuzz import member
from tests.fuzz.frame import TARGETS, run
from tests.limits import REQUEST_S

DURATION_S = 3.0
SEED = 1


@pytest.mark.parametrize("name", TARGETS)
def test_no_input_does_harm(name: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    # More than the second of a long run, because a busy disk delays all clients.
    monkeypatch.setattr(member, "LONGEST_ANSWER_S", REQUEST_S)
    print(run(name, tmp_path, duration_s=DURATION_S, seed=SEED))
