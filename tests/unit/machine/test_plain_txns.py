"""Txns that are applied together have the results of `txn.apply_txn`, byte for byte."""

from pathlib import Path
from random import Random

import pytest

from etcd_server.api.errors import ClientError
from etcd_server.api.proto import command_pb2, rpc_pb2
from etcd_server.machine import txn
from etcd_server.machine.txn import response_of_puts
from tests.unit.machine.machines import Lab
from tests.unit.machine.operations import delete, put, read, when

KEYS = [b"k%d" % number for number in range(40)]
LEASE, MISSING_LEASE = 7, 8


def draw_compare(random: Random) -> rpc_pb2.Compare:
    key, sign = random.choice(KEYS), random.choice(("=", ">", "<", "!="))
    if random.random() < 0.05:
        return when("value", key, sign, b"1")
    target = random.choice(("version", "create_revision", "mod_revision", "lease"))
    return when(target, key, sign, random.choice((0, 1, LEASE, 100)), b"l" * (random.random() < 0.05))


def draw_branch(random: Random) -> list[rpc_pb2.RequestOp]:
    branch = []
    sizes, leases = random.choice(((0, 1, 200), (1, 200), (0,))), random.choice(((0, LEASE), (0,), (0,)))
    for key in random.sample(KEYS, random.choice((0, 1, 1, 1, 3, 17))):
        rare = (delete(key), read(key), put(key, prev_kv=True), put(key, lease=MISSING_LEASE))
        usual = put(key, b"1" * random.choice(sizes), lease=random.choice(leases))
        branch.append(random.choice(rare) if random.random() < 0.03 else usual)
    return branch


@pytest.mark.parametrize("seed", range(5))
def test_an_entry_of_txns_equals_its_txns_one_by_one(tmp_path: Path, seed: int) -> None:
    random = Random(seed)
    labs = []
    for name in ("together", "alone"):
        (tmp_path / name).mkdir()
        labs.append(Lab(tmp_path / name))
        labs[-1].grant(LEASE)
    together, alone = labs
    requests = [
        rpc_pb2.TxnRequest(
            compare=[draw_compare(random) for _ in range(random.randrange(3))],
            success=draw_branch(random),
            failure=draw_branch(random),
        )
        for _ in range(300)
    ]
    outcomes = together.apply(*(command_pb2.Command(txn=request) for request in requests))
    alone.machine.database.begin()
    for request, outcome in zip(requests, outcomes, strict=True):
        try:
            assert txn.apply_txn(alone.machine._store, request, alone.machine.leases.exists) == outcome
        except ClientError as error:
            assert type(outcome) is type(error)
    tables = ("revisions", "current", "history")
    assert together.content(tables) == alone.content(tables)
    assert together.machine.take_changes() == alone.machine.take_changes()
    for name in ("puts", "txns", "put_bytes"):
        assert getattr(together.machine.operations, name) == getattr(alone.machine.operations, name)


@pytest.mark.parametrize("revision", [2, 127, 128, 1 << 14, 1 << 38])
def test_each_put_has_the_revision_in_its_response(revision: int) -> None:
    response = rpc_pb2.TxnResponse.FromString(response_of_puts(revision, 2, succeeded=True))
    assert response.succeeded
    assert [each.response_put.header.revision for each in response.responses] == [revision] * 2
