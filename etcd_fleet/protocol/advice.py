"""The advice that stopped rollouts and held parts share. Pure."""

from __future__ import annotations

from collections.abc import Sequence

from etcd_fleet.protocol.records import MOST_NAMES

_REVERT = "etcd-pyctl revert --change"


def write_anew(keys: Sequence[str], reason: str = "the old value fails too") -> str:
    """Return the advice for keys whose old values are no way back."""
    return f"write a value that works to {', '.join(keys[:MOST_NAMES])}: {reason}"


def revert(revisions: Sequence[int]) -> str:
    """Return the commands that take these changes back, the newest first. Later puts stay."""
    return " && ".join(f"{_REVERT} {each} --skip-changed --yes" for each in reversed(revisions))


def is_revert(advice: str) -> bool:
    """Whether the advice is from ``revert``, and so needs the store's history."""
    return advice.startswith(_REVERT)


def advice_for(program: str, advice: str) -> str:
    """Return an advised command as one of this program. Records name the agent's, which all releases have."""
    return " && ".join(
        command.replace("etcd-py-agent ", f"{program} ", 1) for command in advice.split(" && ")
    )
