"""Hosts without a coordinator must not flood the store, and so the coordinator that has just won."""

from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from etcd_agent.rollout import gate
from etcd_fleet.protocol.records import Assignment

OUTAGE_S = 6000


@pytest.mark.parametrize("hosts", [3, 300, 3000])
def test_a_group_of_any_size_campaigns_at_a_moderate_rate(hosts, monkeypatch):
    member = Mock(assignment=Assignment(size=hosts.bit_length()), is_closed=False)
    member.take_assignment = lambda kv: setattr(member, "assignment", None)
    campaign, now_s = Mock(return_value=None), 0
    monkeypatch.setattr(gate, "Membership", Mock(return_value=member))
    monkeypatch.setattr(gate.Coordinator, "campaign", campaign)
    monkeypatch.setattr(gate, "time", SimpleNamespace(monotonic=lambda: now_s, time=lambda: now_s))
    host = gate.FleetGate(Mock(), Mock(), Mock())
    with host._lock:
        host._take_assignment(None)
    while now_s < OUTAGE_S:
        host._campaign_if_due()
        now_s += 1
    assert 0.5 < hosts * campaign.call_count / OUTAGE_S < 100
