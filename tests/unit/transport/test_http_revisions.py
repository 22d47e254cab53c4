"""The page /revisions."""

from __future__ import annotations

import json
from array import array

import pytest

from etcd_server.storage.errors import DiskFailed
from etcd_server.storage.revision_times import Records
from etcd_server.transport.http.revisions import answer


def records() -> Records:
    return Records(array("Q", [1000, 2000, 3000]), array("Q", [5, 6, 8]))


@pytest.mark.parametrize(
    ("body", "status", "expected"),
    [
        (b'{"at": 2500}', 200, {"revision": 6}),
        (b'{"of": [4, 6, 7, 9]}', 200, {"times": [None, 2000, 3000, None]}),
        (b'{"at": 999}', 404, 5),
        *(
            (body, 400, 3)
            for body in (b"", b"[]", b"{}", b'{"at": "1"}', b'{"at": true}', b'{"at": -1}', b'{"at": 1e3}')
        ),
        *((body, 400, 3) for body in (b'{"of": 7}', b'{"of": [-1]}', b'{"of": [%s1]}' % (b"1," * 10_000))),
        (b"[" * 100_000, 400, 3),
    ],
)
def test_the_answers(body: bytes, status: int, expected: object) -> None:
    found = answer(body, records)
    document = json.loads(found.body)
    assert found.status == status
    assert (document if status == 200 else document["code"]) == expected


@pytest.mark.parametrize(
    ("time_ms", "replicated", "revision"),
    [(2500, range(5, 9), 6), (2500, range(7, 9), 7), (2500, range(3, 5), 4), (999, range(2, 5), 4)],
)
def test_the_replicated_times_decide(time_ms: int, replicated: range, revision: int) -> None:
    assert json.loads(answer(b'{"at": %d}' % time_ms, records, replicated).body) == {"revision": revision}


def test_a_record_that_cannot_be_read() -> None:
    def fail() -> Records:
        raise DiskFailed("times: Input/output error")

    found = answer(b'{"at": 1}', fail)
    assert (found.status, json.loads(found.body)["message"]) == (500, "times: Input/output error")
