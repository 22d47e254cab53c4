"""Runs the rollout scripts of this folder; interaction.py lists their commands."""

from collections.abc import Callable
from pathlib import Path

import pytest

from tests.golden import datadriven
from tests.golden.rollouts.interaction import Interaction


@pytest.mark.parametrize("path", datadriven.scripts(Path(__file__).parent), ids=lambda path: path.stem)
def test_rollout_script(path: Path, golden: Callable[[Path, datadriven.Handler], None]) -> None:
    golden(path, Interaction().handle)
