"""An agent answers the console's request for the plan of a proposal."""

import json
from functools import partial
from typing import Any

import pytest

from etcd_agent.daemon.passes import applier_of
from etcd_agent.fleet.plans import PlanResponder
from etcd_agent.model.settings import AgentConfig
from etcd_agent.store.follower import Store
from etcd_client import Client, PermissionDenied
from etcd_client.changeset import KeyChange
from etcd_client.proposals import Proposals
from etcd_client.types import base64_text
from tests.integration.fleet.test_fleet_plans import answer, config, server

__all__ = ["config", "server"]


def test_a_proposal_is_planned_from_the_store(config: AgentConfig, monkeypatch: pytest.MonkeyPatch) -> None:
    store = Store(config)
    client = store.client
    number = Proposals(client).propose([KeyChange(b"/app/a", b"1"), KeyChange(b"/app/value", b"proposed")])
    (stored,) = client.get_prefix("/_proposals/").kvs

    def ask(name: str, number: int) -> None:
        document = {"proposal": base64_text(stored.key), "number": str(number)}
        client.put(f"/_agents/plan/request/{name}", json.dumps(document))

    def refusing_proposals(key: bytes | str) -> Any:
        if key == stored.key:
            raise PermissionDenied("etcdserver: permission denied")
        return Client.get(client, key)

    planner = PlanResponder(config, store, partial(applier_of, config))
    try:
        ask("edited since", number - 1)
        ask("proposal", number)
        (resource,) = answer(client, "proposal")
        assert resource["diff"].endswith("+proposed\n")
        assert not client.get("/_agents/plan/answer/a%2Fb/edited since")
        monkeypatch.setattr(client, "get", refusing_proposals)
        ask("without the role", number)
        (resource,) = answer(client, "without the role")
        assert (
            resource["error"] == "not checked: this agent may not read the proposals below /_proposals/app/"
        )
    finally:
        planner.close()
        store.close()
