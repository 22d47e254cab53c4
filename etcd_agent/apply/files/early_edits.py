"""Recognises that a person has given a host a change by hand, before its turn in the rollout.

A repair of that edit would take the service back to the old value until the host's turn, such as to a
database that was given up.
"""

from __future__ import annotations

from etcd_agent.apply.files.plan import Plan


def is_taken_back(change: Plan, *, by: Plan) -> bool:
    """Whether the plan ``by`` removes a line from the disk that ``change`` will write again."""
    coming = {file.dest: file.content for file in change.files}
    for action in by.actions:
        if action.before is not None and action.after is not None:
            removed = _lines(action.before.content) - _lines(action.after.content)
            if removed & _lines(coming.get(action.dest, b"")):
                return True
    return False


def _lines(content: bytes) -> set[bytes]:
    return {line.strip() for line in content.splitlines() if line.strip()}
