"""The advice that stopped rollouts and held parts share. Pure."""

from __future__ import annotations

import shlex
from collections.abc import Sequence

from etcd_fleet.protocol.changes import MOST_NAMES, HeldPart

DEPLOY_TEMPLATES = "deploy the old or corrected templates"
_REVERT = "etcd-pyctl revert"


def write_anew(keys: Sequence[str], reason: str = "the old value fails too") -> str:
    """Return the advice for keys whose old values are no way back."""
    return f"write a value that works to {', '.join(keys[:MOST_NAMES])}: {reason}"


def revert(revisions: Sequence[int]) -> str:
    """Return the commands that take these changes back, the newest first. Later puts stay."""
    return " && ".join(f"{_REVERT} --change {each} --skip-changed --yes" for each in reversed(revisions))


def revert_key(key: str, first: int) -> str:
    """Return the command line that reverts ``key`` to its value before the revision ``first``."""
    return f"{_REVERT} --to {first - 1} --exact --yes {shlex.quote(key)}"


def retry_alone(part: HeldPart) -> str:
    """Return the `put --retry` command that retries just the first of several writes that were rolled back
    together.

    Returns "" if the write was rolled back alone, or if the hold is about templates or only deletions.
    """
    puts = (key for change in part.changes for key in change.keys if key not in part.deleted)
    if not part.is_among_others or part.templates or (key := next(puts, None)) is None:
        return ""
    return shlex.join(["etcd-pyctl", "put", "--retry", "--ignore-value", "--ignore-lease", "--", key])


def is_revert(advice: str) -> bool:
    """Whether the advice is from ``revert``, and so needs the store's history."""
    return advice.startswith(_REVERT)


def takes_keys_back(advice: str) -> bool:
    """Whether the command line in ``advice`` only writes earlier values back: a revert, or an undo with
    --keys.
    """
    return is_revert(advice) or advice.endswith(" --keys")


def advice_for(program: str, advice: str) -> str:
    """Return an advised command as one of this program. Records name the agent's, which all releases have."""
    return " && ".join(
        command.replace("etcd-py-agent ", f"{program} ", 1) for command in advice.split(" && ")
    )
