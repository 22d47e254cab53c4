"""Watches while users change: they go on as long as their user may read their keys."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path

import pytest

from etcd_server.api import errors
from etcd_server.api.proto import rpc_pb2
from etcd_server.api.proto.v2_pb2 import V2Request
from etcd_server.services.access.tokens import JsonWebTokens
from etcd_server.services.rpc.v2 import keys as v2
from etcd_server.services.turn.caller import SELF, Caller, CallerKind
from tests.live import PUT, WATCH
from tests.unit.services.secured import Secured

ANONYMOUS = Caller(CallerKind.CLIENT)
DENIED = "rpc error: code = PermissionDenied desc = etcdserver: permission denied"


@pytest.fixture(params=["simple", "jwt"])
def secured(tmp_path: Path, request: pytest.FixtureRequest) -> Iterator[Secured]:
    tokens = JsonWebTokens("HS256", bytes(32), b"", 300) if request.param == "jwt" else None
    secured = Secured(tmp_path, signed_tokens=tokens, client_cert_auth=True)
    yield secured
    secured.member.close()


def watch(secured: Secured, caller: Caller, key: bytes = b"r") -> int:
    create = rpc_pb2.WatchRequest(create_request=rpc_pb2.WatchCreateRequest(key=key))
    stream = secured.member.open(WATCH, create, caller=caller)
    [created] = secured.member.heard(stream, WATCH)
    assert created.created and not created.canceled
    return stream


def after_a_put(secured: Secured, stream: int) -> list[str]:
    """What a stream receives: "event", or the reason of a cancellation."""
    secured.call(PUT, rpc_pb2.PutRequest(key=b"r"), SELF)
    return ["event" if each.events else each.cancel_reason for each in secured.member.heard(stream, WATCH)]


def set_password(secured: Secured, name: str) -> None:
    secured.auth("UserChangePassword", rpc_pb2.AuthUserChangePasswordRequest(name=name, password=name))
    secured.root = secured.login("root")


def disable(secured: Secured) -> None:
    secured.auth("AuthDisable", rpc_pb2.AuthDisableRequest())


def enable(secured: Secured) -> None:
    secured.auth("AuthEnable", rpc_pb2.AuthEnableRequest())
    secured.root = secured.login("root")


def test_a_watch_outlives_its_token_but_not_its_permission(secured: Secured) -> None:
    stream = watch(secured, secured.eve)
    set_password(secured, "eve")
    assert after_a_put(secured, stream) == ["event"]
    disable(secured)
    assert after_a_put(secured, stream) == ["event"]
    enable(secured)
    assert after_a_put(secured, stream) == ["event"]
    secured.revoke_role()
    assert after_a_put(secured, stream) == [DENIED]


def test_a_permission_that_was_revoked_while_disabled_is_gone(secured: Secured) -> None:
    stream = watch(secured, secured.eve)
    disable(secured)
    secured.revoke_role()
    enable(secured)
    assert after_a_put(secured, stream) == [DENIED]


@pytest.mark.parametrize("while_disabled", [False, True])
def test_a_new_user_of_the_same_name_does_not_revive_a_watch(secured: Secured, while_disabled: bool) -> None:
    stream = watch(secured, secured.eve)
    if while_disabled:
        disable(secured)
    secured.auth("UserDelete", rpc_pb2.AuthUserDeleteRequest(name="eve"))
    secured.auth("UserAdd", rpc_pb2.AuthUserAddRequest(name="eve", password="other"))
    secured.auth("UserGrantRole", rpc_pb2.AuthUserGrantRoleRequest(user="eve", role="role"))
    enable(secured)
    assert after_a_put(secured, stream) == ([] if while_disabled else [DENIED])
    assert (stream in secured.member.ended) == while_disabled


def test_enabling_makes_clients_without_a_user_resume(secured: Secured) -> None:
    disable(secured)
    certified = replace(ANONYMOUS, certificate_name="eve")
    anonymous, with_old_token = watch(secured, ANONYMOUS), watch(secured, secured.eve)
    permitted, denied = watch(secured, certified), watch(secured, certified, b"x")
    enable(secured)
    assert after_a_put(secured, permitted) == ["event"]
    assert after_a_put(secured, denied) == [DENIED]
    for stream in (anonymous, with_old_token):
        assert after_a_put(secured, stream) == []
        error = secured.member.ended.pop(stream)
        assert error is not None and error.code is errors.Code.UNAVAILABLE and "log in" in error.text
    assert not secured.member.ended


def test_a_watch_of_the_v2_api_outlives_the_token_of_root(secured: Secured) -> None:
    secured.auth("UserGrantRole", rpc_pb2.AuthUserGrantRoleRequest(user="eve", role="root"))
    stream = secured.member.open(v2.WATCH, V2Request(path="/a", stream=True), caller=secured.login("eve"))
    set_password(secured, "eve")
    disable(secured)
    enable(secured)
    assert not secured.member.ended
    secured.auth("UserRevokeRole", rpc_pb2.AuthUserRevokeRoleRequest(name="eve", role="root"))
    assert isinstance(secured.member.ended[stream], errors.PermissionDenied)
