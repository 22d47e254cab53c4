"""The logs of real members record the events of their cluster."""

from __future__ import annotations

from pathlib import Path
from typing import Any

from tests.live_cluster import LiveCluster, LiveMember
from tests.waiting import wait_until


def line(member: LiveMember, text: str, after: str = "", **fields: Any) -> dict[str, Any]:
    """Wait for the first log line of a member that contains this text, with these fields, after this time."""

    def find() -> dict[str, Any] | None:
        found = [one for one in member.log if text in one["msg"] and fields.items() <= one.items()]
        return next((one for one in found if one["ts"] > after), None)

    told = wait_until(find, f'"{text}" with {fields} in the log of {member.folder.name}')
    assert isinstance(told, dict)
    return told


def test_the_loss_of_the_leader_can_be_reconstructed(tmp_path: Path) -> None:
    with LiveCluster(tmp_path) as cluster:
        cluster.start()
        old = cluster.leader()
        status = old.status()
        assert status is not None
        old_id = f"{status.header.member_id:x}"
        old.kill()
        new = cluster.leader()
        status = new.status()
        assert status is not None
        new_id = f"{status.header.member_id:x}"
        [other] = [member for member in cluster.running if member is not new]
        cluster.start(old)
        for member in (new, other):
            assert line(member, "starting an etcd server")["data-dir"] == str(member.data_dir)
            down = line(member, "peer became inactive (message send to peer failed)", **{"peer-id": old_id})
            line(member, "peer became active", down["ts"], **{"peer-id": old_id})
        lost = line(new, f"lost leader {old_id}", **{"leader-id": old_id})
        assert lost["level"] == "warn"
        line(new, "asking the other members for their votes")
        line(new, f"elected leader {new_id}", **{"leader-id": new_id})
        for member in (old, other):
            line(member, f" {new_id} at term ", **{"leader-id": new_id})
