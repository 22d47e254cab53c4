"""Callers, their users and what these may do, through the whole engine."""

from __future__ import annotations

import base64
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest
from google.protobuf.message import Message

from etcd_server.api import errors
from etcd_server.api.methods import METHODS
from etcd_server.api.proto import auth_pb2, rpc_pb2
from etcd_server.services.access.requirements import REQUIREMENTS
from etcd_server.services.rpc.v2.auth import V2Auth
from etcd_server.services.rpc.v2.keys import V2Keys
from etcd_server.services.turn.caller import SELF, Caller, CallerKind
from etcd_server.services.turn.events import Batch
from tests.live import GRANT, LEASES, PUT, RANGE, REVOKE, STATUS, TXN, WATCH
from tests.unit.services.secured import AUTH, CHEAP, READ, Secured

ANONYMOUS = Caller(CallerKind.CLIENT)
KEEP_ALIVE = "/etcdserverpb.Lease/LeaseKeepAlive"
TIME_TO_LIVE = "/etcdserverpb.Lease/LeaseTimeToLive"
HASH_KV, DOWNGRADE = "/etcdserverpb.Maintenance/HashKV", "/etcdserverpb.Maintenance/Downgrade"


@pytest.fixture(scope="module")
def shared(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Secured]:
    """For tests that change no user."""
    secured = Secured(tmp_path_factory.mktemp("secured"))
    yield secured
    secured.member.close()


@pytest.fixture
def secured(tmp_path: Path) -> Iterator[Secured]:
    secured = Secured(tmp_path)
    yield secured
    secured.member.close()


def get(key: bytes, range_end: bytes = b"", **options: Any) -> rpc_pb2.RangeRequest:
    return rpc_pb2.RangeRequest(key=key, range_end=range_end, **options)


def put(key: bytes, **options: Any) -> rpc_pb2.PutRequest:
    return rpc_pb2.PutRequest(key=key, **options)


def create(key: bytes, range_end: bytes = b"", **options: Any) -> rpc_pb2.WatchRequest:
    request = rpc_pb2.WatchCreateRequest(key=key, range_end=range_end, **options)
    return rpc_pb2.WatchRequest(create_request=request)


def test_every_rpc_states_what_it_requires() -> None:
    assert set(REQUIREMENTS) == {*METHODS, *V2Keys.rpcs, *V2Keys.streams, *V2Auth.rpcs}


@pytest.mark.parametrize(
    ("caller", "error"),
    [
        (ANONYMOUS, errors.UserNameEmpty),
        (replace(ANONYMOUS, token="nix.1"), errors.InvalidAuthToken),
        (replace(ANONYMOUS, certificate_name="root"), errors.UserNameEmpty),
    ],
)
def test_callers_that_are_no_users(shared: Secured, caller: Caller, error: type[Exception]) -> None:
    for path, request in ((RANGE, get(b"r")), (PUT, put(b"w")), (STATUS, rpc_pb2.StatusRequest())):
        with pytest.raises(error):
            shared.call(path, request, caller)
        shared.call(path, request, SELF)
    with pytest.raises(errors.KeyNotProvided):
        shared.call(PUT, put(b""), caller)
    assert shared.call(
        "/grpc.health.v1.Health/Check", METHODS["/grpc.health.v1.Health/Check"].request(), caller
    )


def test_a_token_may_be_called_a_bearer_token(shared: Secured) -> None:
    caller = replace(shared.eve, token=f"Bearer {shared.eve.token}", kind=CallerKind.GATEWAY)
    assert shared.call(RANGE, get(b"r"), caller).count == 0
    with pytest.raises(errors.PermissionDenied):
        shared.call(RANGE, get(b"w"), caller)


def test_the_name_of_a_certificate_counts_over_grpc_only(tmp_path: Path) -> None:
    secured = Secured(tmp_path, client_cert_auth=True)
    caller = Caller(CallerKind.CLIENT, certificate_name="eve")
    assert secured.call(RANGE, get(b"r"), caller).count == 0
    with pytest.raises(errors.PermissionDenied):
        secured.call(RANGE, get(b"w"), caller)
    with pytest.raises(errors.UserNameEmpty):
        secured.call(RANGE, get(b"r"), replace(caller, kind=CallerKind.GATEWAY))
    with pytest.raises(errors.PermissionDenied):
        secured.call(RANGE, get(b"r"), replace(caller, certificate_name="nix"))
    with pytest.raises(errors.UserNotFound):
        secured.call(
            "/etcdserverpb.KV/Compact", rpc_pb2.CompactionRequest(), replace(caller, certificate_name="nix")
        )
    secured.member.close()


def test_users_may_see_themselves(shared: Secured) -> None:
    own = shared.auth("UserGet", rpc_pb2.AuthUserGetRequest(name="eve"), shared.eve)
    assert own.roles == ["role"]
    assert len(shared.auth("RoleGet", rpc_pb2.AuthRoleGetRequest(role="role"), shared.eve).perm) == 2
    for method, request in (
        ("UserGet", rpc_pb2.AuthUserGetRequest(name="root")),
        ("RoleGet", rpc_pb2.AuthRoleGetRequest(role="root")),
        ("UserList", rpc_pb2.AuthUserListRequest()),
        ("RoleList", rpc_pb2.AuthRoleListRequest()),
        ("AuthDisable", rpc_pb2.AuthDisableRequest()),
        ("UserAdd", rpc_pb2.AuthUserAddRequest(name="x", password="x")),
    ):
        with pytest.raises(errors.PermissionDenied):
            shared.auth(method, request, shared.eve)
    assert shared.auth("UserList", rpc_pb2.AuthUserListRequest()).users == ["eve", "root"]
    status = shared.auth("AuthStatus", rpc_pb2.AuthStatusRequest(), ANONYMOUS)
    assert (status.enabled, status.authRevision) == (True, 8)


def test_leases_belong_to_those_who_may_write_their_keys(secured: Secured) -> None:
    for number, caller in ((1, secured.eve), (2, secured.root)):
        secured.call(GRANT, rpc_pb2.LeaseGrantRequest(ID=number, TTL=60), caller)
        secured.call(PUT, put(b"w%d" % number if number == 1 else b"x", lease=number), caller)
    with pytest.raises(errors.PermissionDenied):
        secured.call(PUT, put(b"w", lease=2), secured.eve)
    with pytest.raises(errors.PermissionDenied):
        secured.call(REVOKE, rpc_pb2.LeaseRevokeRequest(ID=2), secured.eve)
    with pytest.raises(errors.PermissionDenied):
        secured.call(LEASES, rpc_pb2.LeaseLeasesRequest(), secured.eve)
    with pytest.raises(errors.PermissionDenied):
        secured.call(TIME_TO_LIVE, rpc_pb2.LeaseTimeToLiveRequest(ID=2, keys=True), secured.eve)
    secured.call(TIME_TO_LIVE, rpc_pb2.LeaseTimeToLiveRequest(ID=2), secured.eve)
    stream = secured.member.open(
        KEEP_ALIVE, *(rpc_pb2.LeaseKeepAliveRequest(ID=number) for number in (1, 2)), caller=secured.eve
    )
    assert [answer.TTL for answer in secured.member.heard(stream, KEEP_ALIVE)] == [60]
    assert isinstance(secured.member.ended[stream], errors.PermissionDenied)
    requests = [rpc_pb2.LeaseKeepAliveRequest(ID=1)] * 3
    stream = secured.member.open(KEEP_ALIVE, *requests, caller=Caller(CallerKind.CLIENT))
    assert isinstance(secured.member.ended[stream], errors.UserNameEmpty)
    secured.call(REVOKE, rpc_pb2.LeaseRevokeRequest(ID=1), secured.eve)


def test_an_expired_lease_is_revoked_by_the_member(secured: Secured) -> None:
    secured.call(GRANT, rpc_pb2.LeaseGrantRequest(ID=1, TTL=2), secured.root)
    secured.call(PUT, put(b"x", lease=1), secured.root)
    secured.member.pass_time(4)
    assert secured.call(RANGE, get(b"x"), SELF).count == 0


def test_watches(secured: Secured) -> None:
    member, span = secured.member, (b"r", b"s")
    stream = member.open(
        WATCH, create(*span), create(b"r", b"\0"), create(b"x", start_revision=-1), caller=secured.eve
    )
    first, second, third = member.heard(stream, WATCH)
    assert first.created and not first.canceled
    denied = "rpc error: code = PermissionDenied desc = etcdserver: permission denied"
    assert (second.created, second.canceled, second.watch_id, second.cancel_reason) == (
        True,
        True,
        -1,
        denied,
    )
    assert "compacted" in third.cancel_reason
    secured.call(PUT, put(b"r1"), secured.root)
    assert [event.kv.key for event in member.heard(stream, WATCH)[0].events] == [b"r1"]
    secured.auth("UserAdd", rpc_pb2.AuthUserAddRequest(name="other", password="x"))
    assert member.heard(stream, WATCH) == []
    secured.revoke_role()
    secured.call(PUT, put(b"r2"), secured.root)
    (last,) = member.heard(stream, WATCH)
    assert (last.watch_id, last.canceled, last.cancel_reason, len(last.events)) == (0, True, denied, 0)


def test_a_read_is_checked_again_when_it_is_answered(secured: Secured) -> None:
    """The permission is revoked between the arrival of the read and its answer."""
    member = secured.member
    secured.call(PUT, put(b"r1", value=b"secret"), secured.root)
    revocation = rpc_pb2.AuthUserRevokeRoleRequest(name="eve", role="role")
    read = rpc_pb2.TxnRequest(success=[{"request_range": get(b"r", b"s")}])
    calls = {
        RANGE: [(1001, get(b"r", b"s"), secured.eve)],
        TXN: [(1002, read, secured.eve)],
        "/etcdserverpb.Auth/UserRevokeRole": [(1003, revocation, secured.root)],
    }
    member.turn(Batch(calls=calls))
    for _ in range(3):
        member.turn()
    assert isinstance(member.answers[1003], bytes)
    for call_id in (1001, 1002):
        answer = member.answers[call_id]
        assert isinstance(answer, errors.PermissionDenied) or b"secret" in answer
    with pytest.raises(errors.PermissionDenied):
        secured.call(RANGE, get(b"r1"), secured.eve)


@pytest.mark.parametrize(
    ("path", "request_"),
    [
        (HASH_KV, rpc_pb2.HashKVRequest()),
        (DOWNGRADE, rpc_pb2.DowngradeRequest(action=rpc_pb2.DowngradeRequest.ENABLE, version="3.5")),
    ],
)
def test_the_role_root_is_needed_until_the_call_is_answered(
    secured: Secured, path: str, request_: Message
) -> None:
    """It is revoked while the hash is computed, or before the downgrade is applied."""
    secured.auth("UserAdd", rpc_pb2.AuthUserAddRequest(name="adam", password="adam"))
    secured.auth("UserGrantRole", rpc_pb2.AuthUserGrantRoleRequest(user="adam", role="root"))
    adam = secured.login("adam")
    secured.call(PUT, put(b"k"), secured.root)
    revocation = rpc_pb2.AuthUserRevokeRoleRequest(name="adam", role="root")
    calls = {path: [(1001, request_, adam)], AUTH + "UserRevokeRole": [(1002, revocation, secured.root)]}
    secured.member.turn(Batch(calls=calls))
    secured.member.settle()
    assert isinstance(secured.member.answers[1001], errors.PermissionDenied)
    assert not secured.member.engine.machine.downgrade_target


def test_a_change_of_the_password_ends_tokens(secured: Secured) -> None:
    change = rpc_pb2.AuthUserChangePasswordRequest(name="eve", password="new")
    secured.auth("UserChangePassword", change)
    with pytest.raises(errors.InvalidAuthToken):
        secured.call(RANGE, get(b"r"), secured.eve)
    with pytest.raises(errors.AuthenticationFailed):
        secured.login("eve")
    assert secured.call(RANGE, get(b"r"), secured.login("eve", "new")).count == 0


def test_a_token_expires_when_it_is_not_used(tmp_path: Path) -> None:
    secured = Secured(tmp_path, auth_token_ttl_s=10.0)
    for _ in range(3):
        secured.member.pass_time(6)
        secured.call(RANGE, get(b"r"), secured.eve)
    with pytest.raises(errors.InvalidAuthToken):
        secured.call(RANGE, get(b"r"), secured.root)
    secured.member.close()


def test_passwords_of_the_request(secured: Secured) -> None:
    def add(**fields: Any) -> None:
        secured.auth("UserAdd", rpc_pb2.AuthUserAddRequest(**fields))

    with pytest.raises(errors.InvalidRequest, match="longer than 72 bytes"):
        add(name="long", password="x" * 73)
    with pytest.raises(errors.InvalidRequest, match="not a hash of bcrypt"):
        add(name="hash", hashedPassword="eA==")
    known = secured.member.engine.machine.auth.password_hash("eve")
    add(name="copy", hashedPassword=base64.b64encode(known.encode()).decode())
    secured.login("copy", "eve")
    add(name="cert", options=auth_pb2.UserAddOptions(no_password=True), password="x")
    with pytest.raises(errors.AuthenticationFailed):
        secured.login("cert", "x")
    assert all(b"new-password" not in entry.data for entry in secured.member.log.entries(2, 5, 1 << 20))


def test_permissions_survive_a_restart_and_tokens_do_not(secured: Secured, tmp_path: Path) -> None:
    secured.grant("role", READ, b"z")
    secured.member.close()
    secured.member.log.close()
    secured.member = type(secured.member)(tmp_path, seed=3, **CHEAP)
    with pytest.raises(errors.InvalidAuthToken):
        secured.call(RANGE, get(b"z"), secured.eve)
    assert secured.call(RANGE, get(b"z"), secured.login("eve")).count == 0
