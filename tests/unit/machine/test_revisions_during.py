"""Which revisions the store had in a second, by the replicated times."""

import pytest

from etcd_server.api.proto import command_pb2, rpc_pb2
from tests.unit.machine.machines import Lab

NOW_S = 100


@pytest.mark.parametrize(
    ("times_s", "compacted", "expected"),
    [
        ([10, 20, 20, 30], 0, {9: [], 10: [1, 2], 15: [2], 20: [2, 3, 4], 25: [4], 99: [5], 200: []}),
        ([10, 20, 20, 30], 4, {15: [], 20: [4], 25: [4], 35: [5]}),
        ([0, 0, 30], 0, {25: [], 35: [4]}),
        ([10, 5000], 0, {15: []}),
    ],
)
def test_the_revisions_of_a_second(lab: Lab, times_s, compacted, expected) -> None:
    put = command_pb2.Command(put=rpc_pb2.PutRequest(key=b"k"))
    for time_s in times_s:
        lab.machine.apply(lab.machine.applied_index + 1, 1, [put], time_s)
    if compacted:
        lab.compact(compacted)
        lab.finish_compaction()
    assert {time_s: list(lab.machine.revisions_during(time_s, NOW_S)) for time_s in expected} == expected
