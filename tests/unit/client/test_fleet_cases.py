"""A group's state, the operator's actions and the reports, by the cases that the console runs too."""

import json
from contextlib import suppress

import pytest

from etcd_fleet.operator.actions import end_halt, halt_group, promote
from etcd_fleet.operator.errors import NotApplicable
from etcd_fleet.operator.queries import read_group, read_hosts
from etcd_fleet.operator.status import view_of
from etcd_fleet.operator.undo import plan_undo, request_undo
from etcd_fleet.protocol.paths import Paths
from tests.markdown import read
from tests.properties.memory_client import MemoryClient, MemoryStore

SHARED = json.loads(read("tests/data/fleet.json"))
OPERATOR = SHARED["operator"]
PATHS = Paths("/fleet", "web")


def resume(client, group):
    with suppress(NotApplicable):
        end_halt(client, PATHS)


ACTIONS = {
    "halt": lambda client, group: halt_group(client, PATHS, **OPERATOR),
    "resume": resume,
    "promote": lambda client, group: promote(client, group, by=OPERATOR["by"], to_all=False),
    "undo": lambda client, group: request_undo(client, group, plan_undo(group), by=OPERATOR["by"]),
}


def cases(kind):
    return pytest.mark.parametrize("case", SHARED[kind], ids=lambda case: case["name"])


def client_with(keys):
    client = MemoryClient(MemoryStore())
    for key, record in keys.items():
        client.put(PATHS.top + key, json.dumps(record))
    return client


def stored(client):
    return {kv.key.decode().removeprefix(PATHS.top): kv for kv in client.get_prefix("/").kvs}


@cases("states")
def test_state(case):
    view = view_of(read_group(client_with(case["keys"]), PATHS), [], OPERATOR["now"])
    assert view.state == case["state"]
    assert {rollout.resource: rollout.state for rollout in view.rollouts} == case["rollouts"]


@cases("actions")
def test_action(case):
    client = client_with(case["keys"])
    before = stored(client)
    ACTIONS[case["action"]](client, read_group(client, PATHS))
    after = stored(client)
    puts = {key: json.loads(kv.value) for key, kv in after.items() if kv != before.get(key)}
    assert puts.keys() == case["puts"].keys()
    for key, fields in case["puts"].items():
        assert {name: puts[key][name] for name in fields} == fields
    assert sorted(before.keys() - after.keys()) == case["deletes"]


@cases("reports")
def test_reports(case):
    hosts = read_hosts(client_with(case["keys"]), PATHS.top.removesuffix("/"))
    found = [
        {
            "name": host.name,
            "is_alive": host.is_alive,
            "group": host.group,
            "resources": list(host.resources),
            "is_well": host.well,
        }
        for host in hosts
    ]
    assert found == case["hosts"]
