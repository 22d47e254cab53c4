"""The rules of `doctor`, by a table of cases. tests/integration/ctl/test_doctor.py causes
the faults in real clusters."""

from __future__ import annotations

import json
import subprocess

import pytest

from etcd_ctl.cluster.findings import findings
from etcd_ctl.cluster.metrics import series
from etcd_ctl.cluster.observed import Agent, Cluster
from etcd_ctl.cluster.survey import Seen
from tests.markdown import read
from tests.waiting import WAIT_S

SHARED = json.loads(read("tests/data/findings.json"))
DEFAULTS = SHARED["defaults"]


def member_of(given: dict) -> Seen:
    fields = DEFAULTS["member"] | given
    status = None if fields["status"] is None else DEFAULTS["status"] | fields["status"]
    return Seen(
        {"name": fields["name"], "ID": int(fields["id"], 16), "isLearner": not fields["is_voter"]},
        status=status,
        hash=fields["hash"] and tuple(fields["hash"]),
        **{name: fields[name] for name in fields.keys() - {"name", "id", "is_voter", "status", "hash"}},
    )


def cluster_of(case: dict) -> Cluster:
    fields = DEFAULTS["cluster"] | case
    return Cluster(
        [member_of(each) for each in fields["members"]],
        agents={host: Agent(**agent) for host, agent in fields["agents"].items()},
        rollouts={key: json.dumps(record).encode() for key, record in fields["rollouts"].items()},
        **{name: fields[name] for name in ("now_s", "alarms", "is_open", "past")},
    )


@pytest.mark.parametrize("case", SHARED["cases"], ids=lambda case: case["name"])
def test_shared_case(case):
    cluster = cluster_of(case)
    assert [each._asdict() for each in findings(cluster)] == case["findings"]
    assert max(cluster.survives, 0) == case["survives"]
    assert [each.name for each in cluster.unasked] == case.get("unasked", [])


def test_each_advice_is_a_line_of_shell():
    lines = [each["fix"] for case in SHARED["cases"] for each in case["findings"]]
    assert not any("\n" in line for line in lines)
    subprocess.run(["sh", "-n"], input="\n".join(lines), text=True, check=True, timeout=WAIT_S)


def test_metrics_with_escapes_and_timestamps():
    page = 'left{file="C:\\\\a \\"b\\".crt"} 3 1700000000000\npeers{Remote="b",Local="a"} 1\n'
    assert series(page) == {'left{file="C:\\a "b".crt"}': 3, 'peers{Local="a",Remote="b"}': 1}
