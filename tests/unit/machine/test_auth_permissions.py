"""Commands while authentication is on: each needs the permission of its user when it is applied."""

from typing import Any
from unittest.mock import Mock

import pytest

from etcd_server.api import errors
from etcd_server.api.proto import command_pb2, rpc_pb2
from etcd_server.machine.auth.permissions import REQUIREMENTS
from tests.unit.machine.auth_commands import READ, WRITE, Secured, add_role, add_user, disable, enable, grant
from tests.unit.machine.machines import Lab
from tests.unit.machine.operations import delete, nested, put, read, txn, when

Put, Delete, Txn = rpc_pb2.PutRequest, rpc_pb2.DeleteRangeRequest, rpc_pb2.TxnRequest


@pytest.fixture
def secured(lab: Lab) -> Secured:
    """`eve` may read r* and write w*; lease 1 has the key "w", lease 2 the key "x"."""
    secured = Secured(lab)
    secured.change(*add_role("role", (READ, b"r", b"s"), (WRITE, b"w", b"x")), *add_user("eve", "role"))
    secured.change(*add_user("root", "root"))
    lab.grant(1)
    lab.grant(2)
    lab.put(b"w", lease=1)
    lab.put(b"x", lease=2)
    secured.change(enable())
    return secured


def test_every_kind_of_command_has_a_requirement() -> None:
    kinds = {field.name for field in command_pb2.Command.DESCRIPTOR.oneofs_by_name["kind"].fields}
    assert kinds == set(REQUIREMENTS)


ALLOWED: list[dict[str, Any]] = [
    {"put": Put(key=b"w1")},
    {"put": Put(key=b"w1", lease=1)},
    {"delete_range": Delete(key=b"w", range_end=b"x")},
    {"txn": txn(when("version", b"r", ">", 0), then=[put(b"w")], otherwise=[read(b"r", b"s"), delete(b"w")])},
    {"lease_grant": rpc_pb2.LeaseGrantRequest(ID=9, TTL=9)},
    {"lease_revoke": rpc_pb2.LeaseRevokeRequest(ID=1)},
    {"alarm": rpc_pb2.AlarmRequest()},
]
DENIED: list[dict[str, Any]] = [
    {"put": Put(key=b"r")},
    {"put": Put(key=b"x")},
    {"put": Put(key=b"w", prev_kv=True)},
    {"put": Put(key=b"w", lease=2)},
    {"delete_range": Delete(key=b"w", range_end=b"x\0")},
    {"delete_range": Delete(key=b"w", range_end=b"\0")},
    {"delete_range": Delete(key=b"w", prev_kv=True)},
    {"txn": txn(when("version", b"w", ">", 0))},
    {"txn": txn(when("version", b"r", ">", 0, b"\0"))},
    {"txn": txn(then=[read(b"w")])},
    {"txn": txn(otherwise=[put(b"r")])},
    {"txn": txn(then=[nested(otherwise=[nested(when("value", b"x", "=", b""))])])},
    {"txn": txn(then=[put(b"w", lease=2)])},
    {"compaction": rpc_pb2.CompactionRequest(revision=1)},
    {"lease_revoke": rpc_pb2.LeaseRevokeRequest(ID=2)},
    {"alarm": rpc_pb2.AlarmRequest(action=rpc_pb2.AlarmRequest.ACTIVATE, alarm=rpc_pb2.NOSPACE)},
    {"auth": grant("role", READ, b"x")},
]


@pytest.mark.parametrize("command", ALLOWED, ids=str)
def test_what_the_role_allows(secured: Secured, command: dict[str, Any]) -> None:
    secured.do("eve", **command)


@pytest.mark.parametrize("command", DENIED, ids=str)
def test_what_the_role_does_not_allow(secured: Secured, command: dict[str, Any]) -> None:
    tables = ("revisions", "current", "history", "leases", "alarms", "role_permissions")
    before = secured.lab.content(tables)
    with pytest.raises(errors.PermissionDenied):
        secured.do("eve", **command)
    assert secured.lab.content(tables) == before
    secured.do("root", **command)


@pytest.mark.parametrize("command", [*ALLOWED, *DENIED], ids=str)
def test_without_a_user_nothing_is_allowed(secured: Secured, command: dict[str, Any]) -> None:
    with pytest.raises(errors.UserNameEmpty):
        secured.lab.do(**command)
    with pytest.raises(errors.PermissionDenied):
        secured.do("nix", **command)
    secured.lab.do(**command, by_member=True)


def test_a_revocation_earlier_in_the_same_entry_takes_effect(secured: Secured) -> None:
    lab, revision = secured.lab, secured.lab.machine.auth.revision

    def command(user: str, **fields: Any) -> command_pb2.Command:
        return command_pb2.Command(user=user, auth_revision=revision, **fields)

    revocation = command_pb2.AuthCommand(user_revoke_role={"name": "eve", "role": "role"})
    outcomes = lab.apply(
        command("eve", put=Put(key=b"w1")),
        command("eve", put=Put(key=b"w2")),
        command("root", auth=revocation),
        command("eve", put=Put(key=b"w3")),
        command("root", put=Put(key=b"w4")),
    )
    assert [isinstance(outcome, errors.PermissionDenied) for outcome in outcomes] == [0, 0, 0, 1, 0]
    assert lab.keys() == [b"w", b"w1", b"w2", b"w4", b"x"]


def test_enabling_and_disabling_inside_an_entry(secured: Secured) -> None:
    lab, revision = secured.lab, secured.lab.machine.auth.revision
    root = {"user": "root", "auth_revision": revision + 1}
    commands = [command_pb2.Command(put=Put(key=b"%d" % number)) for number in range(3)]
    outcomes = lab.apply(
        commands[0],
        command_pb2.Command(auth=disable(), **root),
        commands[1],
        command_pb2.Command(auth=enable()),
        commands[2],
    )
    assert [isinstance(outcome, errors.UserNameEmpty) for outcome in outcomes] == [1, 0, 0, 0, 1]
    assert lab.keys() == [b"1", b"w", b"x"]


def test_a_lease_that_gets_a_foreign_key_in_the_same_entry(secured: Secured) -> None:
    lab, revision = secured.lab, secured.lab.machine.auth.revision
    outcomes = lab.apply(
        command_pb2.Command(put=Put(key=b"x2", lease=1), user="root", auth_revision=revision),
        command_pb2.Command(put=Put(key=b"w2", lease=1), user="eve", auth_revision=revision),
    )
    assert isinstance(outcomes[1], errors.PermissionDenied)


@pytest.mark.parametrize("foreign", [b"a", b"x", b"xx"])
def test_one_key_of_a_lease_is_read_for_each_granted_range(secured: Secured, monkeypatch, foreign) -> None:
    secured.change(grant("role", WRITE, b"y", b"\0"))
    keys = [prefix + b"%d" % number for prefix in (b"w", b"y") for number in range(20)]
    secured.do("root", txn=txn(then=[put(key, lease=1) for key in keys]))
    leases = secured.lab.machine.leases
    monkeypatch.setattr(leases, "next_key", next_key := Mock(wraps=leases.next_key))
    secured.do("eve", put=Put(key=b"w", lease=1))
    assert next_key.call_count == 2
    secured.do("root", put=Put(key=foreign, lease=1))
    with pytest.raises(errors.PermissionDenied):
        secured.do("eve", put=Put(key=b"w", lease=1))


def test_a_user_that_was_created_again_is_another(secured: Secured) -> None:
    revision = secured.lab.machine.auth.revision
    secured.change(command_pb2.AuthCommand(user_delete={"name": "eve"}), *add_user("eve", "role"))
    with pytest.raises(errors.AuthRevisionOld):
        secured.lab.do(put=Put(key=b"w"), user="eve", auth_revision=revision)
    secured.do("eve", put=Put(key=b"w"))
