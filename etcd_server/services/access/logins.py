"""Passwords of one member that another thread hashes or checks, and the limits for failed logins.

Both stores of users need them: that of the RPCs (`rpc/auth.py`) and that of the v2 API (`rpc/v2/auth.py`).

Many clients can have one address, that of a proxy or of NAT. Its logins wait in a queue of their own, so that
other addresses need not wait for them, and equal ones share a check. The limit for failures applies when a
check begins, so guesses that are sent together are no faster than those sent one by one.

After a restart thousands of hosts log in at once. They have queues and threads of their own, so that people
and programs do not wait for them.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Sequence
from dataclasses import dataclass, field
from functools import partial
from typing import NamedTuple

from etcd_common.invited import HOST_PREFIX
from etcd_server.api import errors
from etcd_server.services.access.passwords import (
    MAX_PASSWORD_BYTES,
    Attempt,
    FailedLogins,
    attempt_of,
    unknown_user_hash,
)
from etcd_server.services.turn.caller import Caller
from etcd_server.services.turn.events import PasswordResult, PasswordWork
from etcd_server.services.turn.state import MemberState

MOST_CHECKS = 2
"""Passwords of one address that are checked at the same time: one for each thread."""
MOST_WAITING_BYTES = 8 * 1024 * 1024
"""For the logins of one address, each of which counts as its name and LOGIN_BYTES."""
LOGIN_BYTES = 512


class _Source(NamedTuple):
    """The logins that share a queue."""

    address: str
    are_hosts: bool


@dataclass(slots=True)
class _Check:
    """One password to be checked. calls: by ID, what follows if it is right. login_bytes: of each call."""

    attempt: Attempt
    source: _Source
    password: bytes = field(repr=False)
    password_hash: str = field(repr=False)
    login_bytes: int
    calls: dict[int, Callable[[], None]] = field(default_factory=dict)


@dataclass(slots=True)
class _Queue:
    """The checks of one source, oldest first."""

    waiting: dict[Attempt, _Check] = field(default_factory=dict)
    running: dict[Attempt, _Check] = field(default_factory=dict)
    size_bytes: int = 0


class Logins:
    """The passwords that are being hashed or checked."""

    def __init__(self, state: MemberState) -> None:
        self._state = state
        self._failures = FailedLogins()
        self._next_work = 0
        self._working: dict[int, Callable[[PasswordResult], None]] = {}
        self._hashing: set[int] = set()
        """The calls whose new password is being hashed."""
        self._queues: dict[_Source, _Queue] = {}
        self._check_of: dict[int, _Check] = {}
        """By call ID."""
        self.failed_total = 0

    def hash(self, call_id: int, password: bytes, then: Callable[[str], None], *, cost: int) -> None:
        """Hash a new password for a call; `then` gets the hash."""

        def hashed(result: PasswordResult) -> None:
            assert isinstance(result, str)
            self._hashing.discard(call_id)
            then(result)

        self._hashing.add(call_id)
        self._work(password, "", hashed, cost=cost)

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
        state, address = self._state, caller.remote.rpartition(":")[0]
        password_hash = password_hash or unknown_user_hash(state.settings.bcrypt_cost)
        attempt = attempt_of(account, address, password, password_hash)
        source = _Source(address, account.startswith(HOST_PREFIX))
        queue = self._queues.get(source) or _Queue()
        if queue.size_bytes >= MOST_WAITING_BYTES or self._failures.is_refused(attempt, state.turn.now):
            state.answer(call_id, errors.TooManyRequests())
            return
        if self._failures.is_repeated(attempt):
            self._fail(call_id)
            return
        check = queue.running.get(attempt) or queue.waiting.get(attempt)
        if check is None:
            size_bytes = LOGIN_BYTES + len(account)
            check = _Check(attempt, source, password[:MAX_PASSWORD_BYTES], password_hash, size_bytes)
            queue.waiting[attempt] = check
        check.calls[call_id] = then
        queue.size_bytes += check.login_bytes
        self._check_of[call_id] = check
        self._queues[source] = queue
        self._advance(source)

    def _advance(self, source: _Source) -> None:
        """Begin the next checks of a queue."""
        queue = self._queues[source]
        while queue.waiting and len(queue.running) < MOST_CHECKS:
            check = queue.waiting.pop(next(iter(queue.waiting)))
            if self._failures.is_refused(check.attempt, self._state.turn.now):
                for call_id in list(check.calls):
                    self._leave(call_id)
                    self._state.answer(call_id, errors.TooManyRequests())
            else:
                queue.running[check.attempt] = check
                self._work(
                    check.password,
                    check.password_hash,
                    partial(self._checked, check),
                    cost=self._state.settings.bcrypt_cost,
                    is_of_host=source.are_hosts,
                )
        if not queue.running:
            del self._queues[source]

    def _checked(self, check: _Check, result: PasswordResult) -> None:
        if result is True:
            self._failures.succeeded(check.attempt)
        else:
            self._failures.failed(check.attempt, self._state.turn.now)
        for call_id, then in list(check.calls.items()):
            self._leave(call_id)
            if result is True:
                then()
            else:
                self._fail(call_id)
        del self._queues[check.source].running[check.attempt]
        self._advance(check.source)

    def _fail(self, call_id: int) -> None:
        self.failed_total += 1
        self._state.answer(call_id, errors.AuthenticationFailed())

    def _leave(self, call_id: int) -> None:
        """Note that a call waits no longer. A check that has not begun is dropped with its last call."""
        check = self._check_of.pop(call_id)
        queue = self._queues[check.source]
        del check.calls[call_id]
        queue.size_bytes -= check.login_bytes
        if not check.calls:
            queue.waiting.pop(check.attempt, None)

    def cancelled(self, ids: Collection[int]) -> None:
        """Forget calls that have ended and need no answer."""
        for call_id in ids if self._check_of else ():
            if call_id in self._check_of:
                self._leave(call_id)

    def _work(
        self,
        password: bytes,
        password_hash: str,
        then: Callable[[PasswordResult], None],
        *,
        cost: int,
        is_of_host: bool = False,
    ) -> None:
        self._next_work += 1
        self._working[self._next_work] = then
        work = PasswordWork(self._next_work, password, password_hash, cost, is_of_host)
        self._state.turn.effects.passwords += (work,)

    def take_results(self, results: Sequence[tuple[int, PasswordResult]]) -> None:
        """Handle the results of `Effects.passwords`."""
        for number, result in results:
            found = self._working.pop(number, None)
            if found is not None:
                found(result)

    def stop(self) -> None:
        """Answer the calls that wait with Stopped."""
        for call_id in (*sorted(self._hashing), *self._check_of):
            self._state.answer(call_id, errors.Stopped())
        for each in (self._working, self._hashing, self._queues, self._check_of):
            each.clear()
