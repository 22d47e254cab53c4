"""What ``--group`` of ``adopt`` and ``init`` does on a host that no invitation has put into a group."""

from __future__ import annotations

import os
from collections.abc import Mapping
from typing import Any

from etcd_agent.adopt import group_access
from etcd_agent.adopt.place import AgentPlace
from etcd_agent.cli.support import store_of
from etcd_agent.cli.terminal import echo, section
from etcd_agent.config.toml_table import read_toml
from etcd_agent.errors import StoreError
from etcd_agent.model.settings import AgentConfig
from etcd_client import EtcdError
from etcd_fleet.protocol.group_policy import DEFAULT_POLICY
from etcd_fleet.views.policies import policy_lines


def settings_for(place: AgentPlace, options: Mapping[str, Any]) -> dict[str, bool] | None:
    """Return the settings that turn on plans; None unless the host gets its first group."""
    present = read_toml(place.path).raw if os.path.exists(place.path) else {}

    def is_stated(name: str) -> bool:
        table, _, setting = name.partition(".")
        return isinstance(present.get(table), Mapping) and setting in present[table]

    if not options["group"] or is_stated("rollout.group"):
        return None
    is_decided = is_stated("rollout.answer_plans") or is_stated("plan.enabled")
    return {} if is_decided else {"rollout.answer_plans": True}


def prepare(config: AgentConfig) -> None:
    """Give a new group its policy, or print the commands that the group lacks. Failures only warn."""
    group = config.rollout.group
    try:
        with store_of(config) as store:
            if not group_access.is_permitted(store.client, config):
                commands = group_access.grant_commands(config)
                echo(
                    f"warning: the group {group} needs these commands, as root of etcd:", *commands, err=True
                )
            elif group_access.give_default_policy(store.client, config):
                section(f"The new group {group} gets this policy:", list(policy_lines(DEFAULT_POLICY)))
    except (StoreError, EtcdError) as error:
        echo(f"warning: the group {group} may lack a policy; see `etcd-pyctl group set`: {error}", err=True)
