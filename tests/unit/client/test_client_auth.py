"""Tokens without a network: when one is requested, when a call is repeated, and what messages never
contain."""

from __future__ import annotations

import asyncio
import hashlib
import io
from base64 import b64decode, b64encode
from random import Random
from typing import Any

import pytest

from etcd_client import (
    Client,
    EtcdError,
    OutcomeUnknown,
    PermissionDenied,
    Unauthenticated,
    Unavailable,
    aio,
    ops,
)
from etcd_client.connection.auth import AUTHENTICATE, Credentials, Tokens
from etcd_client.connection.runtime import finish
from etcd_client.connection.session import Backoff
from etcd_client.connection.transport import BlockingTransport, ConnectionLost
from etcd_client.recipes.waiting import Waiting
from tests.unit.client.fakes import (
    A,
    B,
    FakeTransport,
    Stream,
    cancelled,
    created,
    error_frame,
    ok,
    put_events,
    refused,
)

EXPIRED = refused(16, "etcdserver: invalid auth token", 401)
OLD = refused(3, "etcdserver: revision of auth store is old")
WRONG = refused(3, "etcdserver: authentication failed, invalid user ID or password")


def token(text: str) -> Any:
    return ok(token=text)


def client_of(transport: FakeTransport, *endpoints: str) -> Client:
    return Client(endpoints or (A,), transport=transport, random=Random(1), user="app", password="secret")


def carried(transport: FakeTransport) -> list[str]:
    return [request.headers.get("Authorization", "") for request in transport.raw]


def test_one_token_serves_many_calls() -> None:
    transport = FakeTransport(a=[token("t1"), ok(), ok()])
    client = client_of(transport)
    client.put("k", "1")
    client.put("k", "2")
    assert carried(transport) == ["", "t1", "t1"]
    assert transport.requests[0][1:] == (AUTHENTICATE, {"name": "app", "password": "secret"})


@pytest.mark.parametrize("saved", ["se cret \n", "se cret \r\n", "\ufeffse cret \n\n"])
def test_a_password_from_a_file_is_cleaned_and_then_tried_as_given(saved):
    wrong = refused(3, "etcdserver: authentication failed, invalid user ID or password")
    transport = FakeTransport(a=[wrong, token("t1"), ok(), refused(110, "no", 401), ok()])
    client = Client(A, transport=transport, user="app", password=lambda: saved)
    client.put("k")
    assert [body["password"] for _, _, body in transport.requests[:2]] == ["se cret ", saved]
    assert client.pages().open("GET", "/v2/members")[1].status == 200
    logins = [b64decode(header.removeprefix("Basic ")).decode() for header in carried(transport)[3:]]
    assert logins == ["app:se cret ", f"app:{saved}"]


def test_a_voter_issues_the_token_if_the_first_endpoint_is_a_learner(caplog: Any) -> None:
    learner = refused(9, "etcdserver: rpc not supported for learner")
    nobody = refused(3, "etcdserver: user name is empty")
    transport = FakeTransport(a=[learner, learner], b=[nobody, token("t1"), ok(9)])
    assert client_of(transport, A, B).put("k", "1").revision == 9
    assert carried(transport)[-1] == "t1" and not caplog.records


@pytest.mark.parametrize("refusal", [EXPIRED, OLD])
def test_a_write_refused_for_its_token_is_sent_once_more(refusal: Any) -> None:
    transport = FakeTransport(a=[token("t1"), refusal, token("t2"), ok(9)])
    assert client_of(transport).put("k", "1").revision == 9
    assert carried(transport) == ["", "t1", "", "t2"]


@pytest.mark.parametrize("in_frame", [False, True])
@pytest.mark.parametrize("text", ["user name is empty", "invalid auth token"])
def test_a_snapshot_refused_for_its_token_is_requested_once_more(text: str, in_frame: bool) -> None:
    parts = [b"data", hashlib.sha256(b"data").digest()]
    whole = Stream(*({"result": {"blob": b64encode(part).decode()}} for part in parts))
    refusal = Stream(error_frame(3, f"etcdserver: {text}")) if in_frame else refused(3, f"etcdserver: {text}")
    off = refused(9, "etcdserver: authentication is not enabled")
    transport = FakeTransport(a=[off, refusal, token("t1"), whole, refusal, token("t2"), refusal])
    client, file = client_of(transport), io.BytesIO()
    client.snapshot(file)
    assert file.getvalue() == b"".join(parts) and carried(transport) == ["", "", "", "t1"]
    with pytest.raises(EtcdError, match=text):
        client.snapshot(file)


def test_it_is_not_sent_a_third_time() -> None:
    transport = FakeTransport(a=[token("t1"), EXPIRED, token("t2"), EXPIRED])
    with pytest.raises(Unauthenticated, match="invalid auth token"):
        client_of(transport).put("k", "1")


def test_a_write_that_was_lost_is_not_sent_again_with_a_new_token() -> None:
    transport = FakeTransport(a=[token("t1"), EXPIRED, token("t2"), ConnectionLost("gone")])
    with pytest.raises(OutcomeUnknown):
        client_of(transport).put("k", "1")


def test_the_next_endpoint_authenticates_if_one_cannot() -> None:
    transport = FakeTransport(a=[ConnectionLost("gone")], b=[token("t1"), ok(9)])
    assert client_of(transport, A, B).put("k", "1").revision == 9
    assert transport.asked == "abb"


def test_a_token_is_used_only_after_authentication_was_enabled() -> None:
    off = refused(9, "etcdserver: authentication is not enabled")
    empty = refused(3, "etcdserver: user name is empty")
    transport = FakeTransport(a=[off, ok(), ok(), empty, token("t1"), ok(9)])
    client = client_of(transport)
    client.put("k", "1")
    client.put("k", "2")
    assert client.put("k", "3").revision == 9
    assert carried(transport) == ["", "", "", "", "", "t1"]


def test_a_watch_gets_a_new_token_after_any_refusal_of_its_own() -> None:
    for words in ("etcdserver: invalid auth token", "etcdserver: permission denied"):
        refusing = Stream(cancelled(f"rpc error: desc = {words}", with_created=True))
        serving = Stream(created(4), put_events(("k", "1", 5)), end=Stream.hold)
        transport = FakeTransport(a=[token("t1"), refusing, token("t2"), serving])
        watch = client_of(transport).watch("k")
        assert next(watch).revision == 5
        assert carried(transport) == ["", "t1", "", "t2"]
        watch.cancel()


def test_a_watch_without_permission_fails_after_one_new_token() -> None:
    denied = [Stream(cancelled("etcdserver: permission denied", with_created=True)) for _ in range(2)]
    transport = FakeTransport(a=[token("t1"), denied[0], token("t2"), denied[1]])
    with pytest.raises(Exception, match="permission denied"):
        next(client_of(transport).watch("k"))


@pytest.fixture
def pauses(monkeypatch):
    """Counts the pauses between attempts, and makes them short."""
    made = []
    monkeypatch.setattr(Backoff, "next_s", lambda self: made.append(1) or 0.0)
    return made


def until_rotation():
    """The answers to a watch until the store has a new password."""
    return [token("t1"), Stream(created(4), error_frame(16, "etcdserver: invalid auth token"))]


@pytest.mark.parametrize("is_async", [False, True])
def test_a_watch_outlives_the_rotation_of_a_password_that_is_a_function(is_async, pauses, caplog):
    passwords = ["first", "first", FileNotFoundError(), "first", "second"]

    def password():
        if isinstance(given := passwords.pop(0), OSError):
            raise given
        return given

    async def read():
        carrier = BlockingTransport(transport)
        async with aio.Client(A, transport=carrier, user="app", password=password) as client:
            return await anext(client.watch("k"))

    serving = Stream(created(4), put_events(("k", "1", 5)))
    transport = FakeTransport(a=[*until_rotation(), WRONG, WRONG, token("t2"), serving])
    if is_async:
        batch = asyncio.run(read())
    else:
        batch = next(Client(A, transport=transport, user="app", password=password).watch("k"))
    assert batch.revision == 5 and carried(transport)[-1] == "t2" and len(pauses) == 3
    assert [record.levelname for record in caplog.records] == ["WARNING"]


DENIED = refused(7, "etcdserver: permission denied", 403)


@pytest.mark.parametrize(
    ("password", "script", "error"),
    [
        ("fixed", [*until_rotation(), WRONG], Unauthenticated),
        (lambda: "never right", [WRONG, WRONG], Unauthenticated),
        (lambda: "right", [*until_rotation(), WRONG, token("t2"), DENIED], PermissionDenied),
    ],
)
def test_a_watch_ends_at_a_refusal_that_no_rotation_explains(password, script, error, pauses):
    with pytest.raises(error):
        next(Client(A, transport=FakeTransport(a=script), user="app", password=password).watch("k"))


def test_a_recipe_outlives_a_rotation_once_it_waits(pauses):
    change = Stream(created(5), put_events(("k", "1", 6)))
    script = [token("t1"), EXPIRED, WRONG, change, EXPIRED, WRONG, EXPIRED, token("t2"), ok(6)]
    client = Client(A, transport=FakeTransport(a=script), user="app", password=lambda: "secret")
    waiting = Waiting(client, "empty", None)
    with pytest.raises(Unauthenticated):
        finish(waiting.read(ops.get("k")))
    finish(waiting.change(5, b"k", puts=True, deletes=True))
    assert finish(waiting.read(ops.get("k")))[0] == 6


def test_waiting_for_the_token_of_another_thread_has_a_limit() -> None:
    tokens = Tokens(Credentials("app", "secret"))
    with tokens._lock, pytest.raises(Unavailable, match="another thread"):
        finish(tokens.get(None, 0.01))  # type: ignore[arg-type]


def test_no_text_contains_the_password() -> None:
    transport = FakeTransport(
        a=[refused(3, "etcdserver: authentication failed, invalid user ID or password")]
    )
    with pytest.raises(Unauthenticated) as caught:
        client_of(transport).put("k", "1")
    assert "secret" not in str(caught.value) + repr(Credentials("app", "secret"))
