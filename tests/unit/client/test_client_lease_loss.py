"""When a lease that cannot be renewed is reported as lost, in virtual time."""

from __future__ import annotations

import pytest

from etcd_client import Lease
from etcd_client.connection.runtime import Flag, finish
from etcd_client.connection.transport import IdleTimeout, Request
from tests.unit.client.fakes import A, Clock, FakeResponse, FakeTransport, fake_client, fake_session, ok


@pytest.mark.parametrize("ttl_s", [2, 9, 60])
def test_the_loss_is_reported_when_the_ttl_is_over(ttl_s: int, monkeypatch: pytest.MonkeyPatch) -> None:
    """After that the server may give a lock to another program."""
    clock, lost_at_s = Clock(), []

    class Hanging(FakeTransport):
        def send(self, request: Request) -> FakeResponse:
            clock.wait(request.read_timeout_s)
            raise IdleTimeout("no answer")

    class Virtual:
        async def wait(self, flag: Flag, timeout_s: float) -> bool:
            clock.wait(timeout_s)
            return bool(lost_at_s)

    session = fake_session(Hanging(), A, clock=clock)
    ends_at_s = clock() + ttl_s
    lease = Lease(session, 7, ttl_s, ends_at_s)
    lease._on_lost = lambda: lost_at_s.append(clock())
    monkeypatch.setattr(session, "runtime", Virtual())
    finish(lease._keep_alive())
    assert lost_at_s == [pytest.approx(ends_at_s, abs=0.06)]


@pytest.mark.parametrize(
    ("is_new", "answer_s", "unused_s", "pause_s"),
    [(True, 0, 0, 20), (True, 4, 0, 16), (True, 0, 50, 0), (False, 0, 0, 0)],
)
def test_the_first_renewal_is_due_by_the_age_of_the_lease(
    is_new: bool, answer_s: float, unused_s: float, pause_s: float, monkeypatch: pytest.MonkeyPatch
) -> None:
    clock = Clock()

    class Slow(FakeTransport):
        def send(self, request: Request) -> FakeResponse:
            clock.wait(answer_s)
            return ok(ID="7", TTL="60" if is_new else "5", grantedTTL="60")

    class Stopped:
        async def wait(self, flag: Flag, timeout_s: float) -> bool:
            clock.wait(timeout_s)
            return True

    client = fake_client(Slow(), A)
    monkeypatch.setattr(client._session, "clock", clock)
    lease = client.lease(60) if is_new else client.existing_lease(7)
    clock.wait(unused_s)
    monkeypatch.setattr(client._session, "runtime", Stopped())
    finish(lease._keep_alive())
    assert clock.waits_s[-1] == pytest.approx(pause_s)
