"""When a lease that cannot be renewed is reported as lost, in virtual time."""

from __future__ import annotations

import pytest

from etcd_client import Lease
from etcd_client.connection.runtime import Flag, finish
from etcd_client.connection.transport import IdleTimeout, Request
from tests.unit.client.fakes import A, Clock, FakeResponse, FakeTransport, fake_session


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
    lease = Lease(session, 7, ttl_s)
    lease._on_lost = lambda: lost_at_s.append(clock())
    monkeypatch.setattr(session, "runtime", Virtual())
    ends_at_s = clock() + ttl_s
    finish(lease._keep_alive())
    assert lost_at_s == [pytest.approx(ends_at_s, abs=0.06)]
