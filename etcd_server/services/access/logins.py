"""Passwords of one member that another thread hashes or checks, and the limits for failed logins.

Both stores of users need them: that of the RPCs (`rpc/auth.py`) and that of the v2 API (`rpc/v2/auth.py`).
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial

from etcd_server.api import errors
from etcd_server.services.access.passwords import FailedLogins, unknown_user_hash
from etcd_server.services.turn.caller import Caller
from etcd_server.services.turn.events import PasswordResult, PasswordWork
from etcd_server.services.turn.state import MemberState

MOST_CHECKS = 64
"""Limit for the logins of one address that are checked at the same time, so that others need not wait for
them."""


class Logins:
    """The passwords that are being hashed or checked."""

    def __init__(self, core: MemberState) -> None:
        self._core = core
        self._failures = FailedLogins()
        self._next_work = 0
        self._working: dict[int, tuple[int, Callable[[PasswordResult], None]]] = {}
        self._checks: dict[str, int] = {}
        self.failed_total = 0

    def hash(self, call_id: int, password: bytes, then: Callable[[str], None]) -> None:
        """Hash a new password for a call; `then` gets the hash."""

        def hashed(result: PasswordResult) -> None:
            assert isinstance(result, str)
            then(result)

        self._work(call_id, password, "", hashed)

    def check(
        self,
        call_id: int,
        account: str,
        password: bytes,
        password_hash: str,
        caller: Caller,
        then: Callable[[], None],
    ) -> None:
        """Check a password for a call. `then` is called if it is right; otherwise the call is answered.

        account: for which failures are counted. password_hash: empty if there is no such user.
        """
        core, address = self._core, caller.remote.rpartition(":")[0]
        if (
            self._failures.is_refused(account, address, core.turn.now)
            or self._checks.get(address, 0) >= MOST_CHECKS
        ):
            core.answer(call_id, errors.TooManyRequests())
            return
        self._checks[address] = self._checks.get(address, 0) + 1
        password_hash = password_hash or unknown_user_hash(core.settings.bcrypt_cost)
        self._work(call_id, password, password_hash, partial(self._checked, call_id, account, address, then))

    def _checked(
        self, call_id: int, account: str, address: str, then: Callable[[], None], result: PasswordResult
    ) -> None:
        left = self._checks.pop(address) - 1
        if left:
            self._checks[address] = left
        if result is True:
            self._failures.succeeded(account, address)
            then()
        else:
            self.failed_total += 1
            self._failures.failed(account, address, self._core.turn.now)
            self._core.answer(call_id, errors.AuthenticationFailed())

    def _work(
        self, call_id: int, password: bytes, password_hash: str, then: Callable[[PasswordResult], None]
    ) -> None:
        self._next_work += 1
        self._working[self._next_work] = (call_id, then)
        work = PasswordWork(self._next_work, password, password_hash, self._core.settings.bcrypt_cost)
        self._core.turn.effects.passwords += (work,)

    def take_results(self, results: Sequence[tuple[int, PasswordResult]]) -> None:
        """Handle the results of `Effects.passwords`."""
        for number, result in results:
            found = self._working.pop(number, None)
            if found is not None:
                found[1](result)

    def stop(self) -> None:
        """Answer the calls that wait with Stopped."""
        while self._working:
            self._core.answer(self._working.popitem()[1][0], errors.Stopped())
