"""What an operator sees and does while a group has running agents of an earlier release."""

from __future__ import annotations

import shlex

from etcd_client import Client
from etcd_fleet.operator.errors import NotApplicable, needing
from etcd_fleet.protocol.advice import advice_for
from etcd_fleet.protocol.paths import Paths
from etcd_fleet.protocol.records import PROTOCOL
from etcd_fleet.state.group import Group


def command_to_go_on(group: Group, program: str) -> str:
    """Return the command line that lets a group's rollouts continue without waiting for outdated
    agents to be upgraded.

    ``program`` is the name of the program that the user is running, such as etcd-pyctl.
    """
    words = ["etcd-py-agent", "rollout", "promote", group.paths.group, "--without-old-agents"]
    return advice_for(program, shlex.join(words))


def check_is_upgraded(group: Group, program: str) -> None:
    """Raise NotApplicable if the group's rollouts are paused until agents of an earlier release are
    upgraded.
    """
    if group.awaits_upgrade:
        raise NotApplicable(
            f"group {group.paths.group}: {group.old_agents_text}. Nothing was done. "
            f"To go on without them, run: {command_to_go_on(group, program)}"
        )


def leave_out(client: Client, paths: Paths) -> None:
    """Record in the store that the group's upgrade is finished, so that rollouts no longer wait for old
    agents.
    """
    with needing(f"write {paths.protocol}", "--group", paths.group):
        client.put(paths.protocol, str(PROTOCOL))
