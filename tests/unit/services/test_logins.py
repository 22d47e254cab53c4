"""Many logins from one address, as behind a proxy: right passwords succeed, and guessing stays slow."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator
from pathlib import Path

import pytest

from etcd_server.api import errors
from etcd_server.api.proto import rpc_pb2
from etcd_server.services.access import logins
from etcd_server.services.access.passwords import FREE_FAILURES, perform
from etcd_server.services.turn.caller import Caller, CallerKind
from etcd_server.services.turn.events import Batch, PasswordWork
from tests import member as member_module
from tests.unit.services.secured import AUTH, Secured

PROXY, ELSEWHERE = "192.0.2.1:9", "192.0.2.2:9"
RIGHT, WRONG, WAIT = bytes, errors.AuthenticationFailed, errors.TooManyRequests


@pytest.fixture
def secured(tmp_path: Path) -> Iterator[Secured]:
    secured = Secured(tmp_path)
    yield secured
    secured.member.close()


@pytest.fixture
def checked(secured: Secured, monkeypatch: pytest.MonkeyPatch) -> list[bytes]:
    """The passwords for which bcrypt has run."""
    passwords: list[bytes] = []

    def record(work: PasswordWork) -> str | bool:
        passwords.append(work.password)
        return perform(work)

    monkeypatch.setattr(member_module, "perform", record)
    return passwords


def together(secured: Secured, *pairs: tuple[str, str], remote: str = PROXY) -> list[type]:
    """The kinds of answers to logins that arrive in one turn."""
    requests = [rpc_pb2.AuthenticateRequest(name=name, password=password) for name, password in pairs]
    calls = secured.member.send(
        AUTH + "Authenticate", *requests, caller=Caller(CallerKind.CLIENT, remote=remote)
    )
    secured.member.settle()
    return [type(secured.member.answers.pop(call_id)) for call_id in calls]


def test_equal_logins_share_one_check(secured: Secured, checked: list[bytes]) -> None:
    answers = together(secured, *[("eve", "eve"), ("root", "root"), ("eve", "old")] * 500)
    assert answers == [RIGHT, RIGHT, WRONG] * 500
    assert checked == [b"eve", b"root", b"old"]


def test_many_users_of_one_address_all_log_in(secured: Secured) -> None:
    names = [f"user{number}" for number in range(80)]
    for name in names:
        secured.auth("UserAdd", rpc_pb2.AuthUserAddRequest(name=name, password=name))
    assert together(secured, *zip(names, names, strict=True)) == [RIGHT] * len(names)


def test_an_old_password_locks_no_client_out(secured: Secured, checked: list[bytes]) -> None:
    for _ in range(4 * FREE_FAILURES):
        assert together(secured, ("eve", "old"), ("unknown", "old")) == [WRONG, WRONG]
    assert together(secured, ("eve", "eve")) == [RIGHT]
    assert (len(checked), secured.member.engine.logins.failed_total) == (3, 8 * FREE_FAILURES)
    secured.auth("UserChangePassword", rpc_pb2.AuthUserChangePasswordRequest(name="eve", password="old"))
    assert together(secured, ("eve", "old"), ("eve", "eve")) == [RIGHT, WRONG]


def test_guesses_wait_for_one_user_at_one_address(secured: Secured) -> None:
    for number in range(FREE_FAILURES):
        assert together(secured, ("eve", f"guess {number}"), remote=f"192.0.2.1:{number}") == [WRONG]
    # While it waits, an address learns nothing: neither what is right, nor what others have tried.
    assert together(secured, ("eve", "next"), ("eve", "eve"), ("eve", "guess 0")) == [WAIT] * 3
    assert together(secured, ("root", "root"), ("root", "guess"), ("unknown", "guess")) == [
        RIGHT,
        WRONG,
        WRONG,
    ]
    assert together(secured, ("eve", "eve"), remote=ELSEWHERE) == [RIGHT]
    secured.member.pass_time(2)
    assert together(secured, ("eve", "eve")) == [RIGHT]


def test_guesses_that_arrive_together_are_no_faster(secured: Secured) -> None:
    answers = together(secured, *[("eve", f"guess {number}") for number in range(200)], ("root", "root"))
    most = FREE_FAILURES + logins.MOST_CHECKS - 1
    assert Counter(answers) == {WRONG: most, WAIT: 200 - most, RIGHT: 1}


def test_a_queue_is_bounded_delays_no_other_address_and_drops_cancelled_calls(
    secured: Secured, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(logins, "MOST_WAITING_BYTES", 10 * logins.LOGIN_BYTES)
    engine, now = secured.member.engine, secured.member.now
    calls = [
        (
            number,
            rpc_pb2.AuthenticateRequest(name=f"u{number}", password=str(number)),
            Caller(CallerKind.CLIENT, remote=remote),
        )
        for number, remote in enumerate([PROXY] * 11 + [ELSEWHERE], 1000)
    ]
    effects = engine.handle(Batch(calls={AUTH + "Authenticate": calls}), now)
    assert [work.password for work in effects.passwords] == [b"1000", b"1001", b"1011"]
    assert [(number, type(answer)) for number, answer in effects.answers] == [(1010, WAIT)]
    engine.handle(Batch(cancelled=list(range(1000, 1008))), now)
    effects = engine.handle(Batch(passwords=[(effects.passwords[0].number, False)]), now)
    assert ([work.password for work in effects.passwords], effects.answers) == ([b"1008"], [])
    stopped = {number: type(answer) for number, answer in engine.stop().answers}
    assert stopped == dict.fromkeys([1008, 1009, 1011], errors.Stopped)
