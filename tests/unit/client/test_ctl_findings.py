"""The findings of `doctor` that take hours or thousands of entries to cause in a real cluster."""

from __future__ import annotations

import pytest

from etcd_ctl.cluster.findings import Cluster, findings
from etcd_ctl.cluster.survey import Seen

NOW_S = 1_800_000_000
SNAPSHOT, ARCHIVE = "etcdpy_snapshot_saved_timestamp_seconds", "etcdpy_archive_complete_until_seconds"


def member(name, *, metrics=None, is_learner=False, **status):
    usual = {"leader": 1, "raftIndex": 9000, "raftAppliedIndex": 9000, "version": "3.7.0", "dbSizeQuota": 0}
    return Seen(
        {"name": name, "ID": 1, "isLearner": is_learner},
        f"http://{name}.example.com:2379",
        {**usual, "header": {"revision": 1}, **status},
        metrics=metrics or {},
    )


@pytest.mark.parametrize(
    ("third", "expected"),
    [
        ({"raftIndex": 4000, "raftAppliedIndex": 4000}, []),
        ({"raftIndex": 3000, "raftAppliedIndex": 3000}, ["warning lag: c is 6000 entries behind"]),
        ({"raftAppliedIndex": 3000}, ["warning lag: c is 6000 entries behind"]),
        ({"leader": 0}, ["critical member: c is cut off from the leader"]),
        ({"is_learner": True}, ["warning learner: c is a learner, and has no vote"]),
        ({"metrics": {SNAPSHOT: NOW_S - 24 * 3600}}, []),
        ({"metrics": {SNAPSHOT: NOW_S - 30 * 3600}}, ["warning backup: the last snapshot is 30 hours old"]),
        ({"metrics": {SNAPSHOT: 0, ARCHIVE: NOW_S - 60}}, []),
        (
            {"metrics": {SNAPSHOT: NOW_S, ARCHIVE: NOW_S - 1200}},
            ["warning backup: the archive is 20 minutes behind"],
        ),
    ],
)
def test_one_member_of_three_differs(third, expected):
    cluster = Cluster([member("a"), member("b"), member("c", **third)], NOW_S)
    assert [f"{each.level} {each.check}: {each.text}" for each in findings(cluster)] == expected
