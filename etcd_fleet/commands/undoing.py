"""The steps of ``rollout undo`` that refuse a bad return, and that put keys back."""

from __future__ import annotations

import shlex
from collections.abc import Sequence
from functools import partial

from etcd_client import Client
from etcd_client.changeset import KeyChange
from etcd_common.display.questions import is_confirmed
from etcd_common.display.sizes import counted
from etcd_common.display.streams import echo
from etcd_fleet.commands.caller import Caller
from etcd_fleet.operator.errors import NotApplicable
from etcd_fleet.operator.restore_keys import restore_keys
from etcd_fleet.operator.review import (
    changes_of,
    may_revert,
    objection_to_undo,
    undone_rollouts,
)
from etcd_fleet.state.group import Group
from etcd_fleet.state.undo_scope import UndoTargets
from etcd_fleet.views.rollouts import (
    change_line,
)

_SHOWN_KEYS = 20


def refuse_bad_return(
    client: Client, caller: Caller, group: Group, targets: UndoTargets, *, keys: bool | None
) -> None:
    """Raise NotApplicable if an undo of whatever is the latest rollout would bring bad values back."""
    rollouts = undone_rollouts(group, targets)
    for resource, to in targets.items():
        own = changes_of(client, (each for each in rollouts if each.resource == resource))
        is_doubtful = may_revert(own, caller.user)
        if objection := objection_to_undo(client, group, {resource: to}, may_be_revert=is_doubtful):
            break
    else:
        return
    for change in changes_of(client, rollouts):
        echo(change_line(change), err=True)
    commands = []
    for resource in targets:
        options = ["--resource", resource, "--rollout", str(group.resources[resource].progress.number)]
        options += ["--keys"] if keys else []
        commands.append(shlex.join([caller.program, "rollout", "undo", group.paths.group, *options]))
    raise NotApplicable(
        f"this undo would return to {objection}, so nothing was done. If you mean it: {' && '.join(commands)}"
    )


def put_back(
    client: Client, group: Group, targets: UndoTargets, changes: Sequence[KeyChange], *, is_sure: bool
) -> bool:
    """Show the keys of an undo and restore them. Returns False if the operator declines."""
    if not changes:
        echo("no key without a lease differs from the last good state")
        return True
    revision = restore_keys(client, group, targets, changes, partial(_confirm_keys, changes, is_sure=is_sure))
    if revision is None:
        return False
    echo(f"{counted(len(changes), 'key')} put back at revision {revision}")
    return True


def _confirm_keys(changes: Sequence[KeyChange], *, is_sure: bool) -> bool:
    """Print the first changes, and ask whether to write them unless ``--keys`` was given."""
    echo(*map(str, changes[:_SHOWN_KEYS]))
    if len(changes) > _SHOWN_KEYS:
        echo(f"and {len(changes) - _SHOWN_KEYS} more")
    return is_sure or is_confirmed(f"Put {counted(len(changes), 'key')} back?")
