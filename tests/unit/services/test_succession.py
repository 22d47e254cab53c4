"""Members of a cluster of five stop soon after each other, and the others never wait for an election timeout.

No time passes after a stop, so a new leader can only come from a transfer.
"""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.cluster import Cluster, ClusterMember


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[Cluster]:
    cluster = Cluster(tmp_path, 5)
    yield cluster
    cluster.close()


def begin_to_stop(member: ClusterMember) -> None:
    """Do what the loop does at SIGTERM. The member keeps its links."""
    member.is_stopping = True
    member.engine.transfer_leadership()
    member.turn()
    member.cluster.settle()


def has_lasting_leader(cluster: Cluster) -> bool:
    return any(member.is_leader and not member.is_stopping for member in cluster.running)


@pytest.mark.parametrize("has_ended", [True, False], ids=["gone", "still stopping"])
def test_the_successor_does_not_hand_back_to_the_leader_that_has_stopped(
    cluster: Cluster, has_ended: bool
) -> None:
    if not cluster.members[1].is_leader:
        cluster.leader.engine.node.transfer_leadership(1)
        cluster.wait(lambda: cluster.members[1].is_leader, "the first member leads")
    first = cluster.leader
    begin_to_stop(first)
    if has_ended:
        first.crash()
        cluster.settle()
    begin_to_stop(cluster.leader)
    assert has_lasting_leader(cluster)


def test_the_leadership_passes_by_several_members_that_are_stopping(cluster: Cluster) -> None:
    for follower in cluster.followers[:3]:
        begin_to_stop(follower)
    begin_to_stop(cluster.leader)
    assert has_lasting_leader(cluster)


def test_a_leader_chooses_again_if_its_choice_has_just_ended(cluster: Cluster) -> None:
    leader = cluster.leader
    assert leader.engine.transfer_leadership()
    cluster.members[leader.engine.node.status.transfer_target].crash()
    cluster.settle()
    begin_to_stop(leader)
    assert has_lasting_leader(cluster)


def test_a_silent_member_whose_link_is_still_up_is_not_chosen(cluster: Cluster) -> None:
    cluster.followers[0].crash()  # The first among equals.
    for member in cluster.running:
        member.connected.clear()
    cluster.pass_time(0.3)
    begin_to_stop(cluster.leader)
    assert has_lasting_leader(cluster)


def test_a_leader_without_links_does_not_wait_for_a_successor(cluster: Cluster) -> None:
    leader = cluster.leader
    cluster.pass_time(0.1)
    for follower in cluster.followers:
        follower.crash()
    cluster.settle()
    assert not leader.engine.transfer_leadership()
