"""Sends the logins for which a server can lock an account, by the rule of ``etcd_fleet/protocol/logins.py``.

Applies, plans and dry runs all come through here. All hosts share one record for each user in the store.
"""

from __future__ import annotations

import hashlib
import json
import logging
import random
import time
from collections.abc import Callable
from contextlib import AbstractContextManager, suppress
from dataclasses import dataclass, replace
from functools import lru_cache, partial

from etcd_agent.apply.service import probes
from etcd_agent.model.probe import Probe, ProbeResult, Target
from etcd_agent.process import workers
from etcd_client import Client, compare, ops
from etcd_client.errors import EtcdError, OutcomeUnknown, TooManyRequests, Unavailable, Unreachable
from etcd_fleet.protocol import logins
from etcd_fleet.protocol.logins import Login, Record, State, Step

logger = logging.getLogger(__name__)

_PATIENCE_S = 10.0
_LONGEST_QUEUE_S = 45.0
_GREETING_VALID_S = 600.0
_OUTAGES = (Unreachable, Unavailable, TooManyRequests, OutcomeUnknown)
_Send = Callable[[Target], Probe]


def can_lock(target: Target) -> bool:
    """Whether the target's server may count wrong passwords. PostgreSQL and Redis do not."""
    return target.settings.get("engine") == "mysql" and target.login is not None


@dataclass(frozen=True, slots=True, kw_only=True)
class Occasion:
    """Why a login is sent. ``command`` is how a person orders another attempt."""

    command: str
    is_proven: bool
    is_ordered: bool
    is_watching: bool
    """The host only asks whether the password is still valid, which another host may just have seen."""


class LockoutGuard:
    """``connect`` opens a client of the store. Without it or the permission, the host counts by itself."""

    def __init__(
        self, host: str = "", connect: Callable[[], AbstractContextManager[Client]] | None = None
    ) -> None:
        self._host = _name(host)
        self._connect = connect
        self._own: dict[str, Record] = {}
        self._greetings: dict[tuple[str, ...], tuple[float, Probe]] = {}

    def probe(self, target: Target, send: _Send, occasion: Occasion) -> Probe:
        """Return the answer of ``send``, or what is known instead if the login must not be sent."""
        user = (target.login or {}).get("user", "")
        key = logins.LOGINS + _name(user)
        # An account that requires TLS or a certificate rejects their lack like a wrong password.
        sent = [(target.login or {}).get("password"), *map(target.settings.get, ("tls", "certificate"))]
        login = Login(_name(*sorted(target.addresses)), _fingerprint(user, json.dumps(sent)), self._host, 0.0)
        try:
            step, login, record = self._take_turn(key, login, occasion)
            if step in (Step.WITHHOLD, Step.REFUSE) and logins.has_failures_elsewhere(record, login):
                since = time.time() if occasion.is_ordered else _latest_failure(record)
                greeting = self._greeting(target, send, since)
                if _is_down(greeting):
                    return greeting
                login = replace(login, marks=greeting.server_marks)
                step, login, record = self._take_turn(key, login, occasion)
        except _OUTAGES:
            return _unsent(target, probes.POSTPONED, "the store, which counts failed logins, does not answer")
        if step is Step.WAIT:
            return _unsent(target, probes.POSTPONED, "another host is trying this account")
        if step is Step.WITHHOLD:
            advice = self._advice(key, record, login, occasion)
            return _unsent(target, probes.WITHHELD, f"{advice}; or force the change, untried")
        if step is Step.TRUST:
            return Probe(target.name, ProbeResult.WORKS)
        if step is Step.REFUSE:
            return _denied(target, self._advice(key, record, login, occasion))
        return self._send(target, send, occasion, key, login, record)

    def _send(
        self, target: Target, send: _Send, occasion: Occasion, key: str, login: Login, record: Record
    ) -> Probe:
        """Send a login that has its turn, and store the answer for the other hosts."""
        probe = send(target)
        state = _state_of(probe, occasion)
        is_denied = state in (State.REJECTED, State.REJECTED_HERE)
        if is_denied:
            login = replace(login, marks=self._greeting(target, send, login.at).server_marks)
        with suppress(*_OUTAGES):  # The attempt stays counted.
            record = self._update(
                key, partial(logins.answered, login=login, state=state, is_locked=probe.is_locked)
            )
        if probe.is_locked:
            return replace(probe, cause=f"{probe.cause}, then `{occasion.command}`")
        return _denied(target, self._advice(key, record, login, occasion)) if is_denied else probe

    def _greeting(self, target: Target, send: _Send, since: float) -> Probe:
        """Return what the server has shown without the account after ``since``. It logs each such visit."""
        known = self._greetings.get(target.addresses)
        if known is not None and known[0] > max(since, time.time() - _GREETING_VALID_S):
            return known[1]
        probe = send(replace(target, login=None, settings={**target.settings, "tls": "prefer"}))
        if len(target.addresses) != 1:  # Any of the addresses may get a login.
            probe = replace(probe, server_marks=())
        if not _is_down(probe):
            self._greetings[target.addresses] = time.time(), probe
        return probe

    def _take_turn(self, key: str, login: Login, occasion: Occasion) -> tuple[Step, Login, Record]:
        """Wait for the answers that other hosts expect, and count the login if it may be sent."""
        step, began_at = Step.WAIT, time.monotonic()
        if occasion.is_ordered and key in self._own:
            self._own[key] = ()

        def counted(record: Record) -> Record:
            nonlocal step
            step = logins.next_step(
                record, login, is_ordered=occasion.is_ordered, is_watching=occasion.is_watching
            )
            return (*record, login) if step is Step.COUNT_AND_SEND else record

        while True:
            login = replace(login, at=time.time())
            record = self._update(key, counted)
            waited_s = time.monotonic() - began_at
            is_moving = any(login.at - each.at < _PATIENCE_S for each in record)
            if step is not Step.WAIT or waited_s > (_LONGEST_QUEUE_S if is_moving else _PATIENCE_S):
                return step, login, record
            with workers.idle():
                time.sleep(random.uniform(0.1, 0.5 + waited_s / 10))

    def _update(self, key: str, change: Callable[[Record], Record]) -> Record:
        """Change a record atomically, and return the result. Raises EtcdError if the store is down."""
        try:
            if self._connect is not None:
                with self._connect() as client:
                    record = _update_in_store(client, key, change)
                self._own.pop(key, None)
                return record
        except _OUTAGES:
            raise
        except (EtcdError, ValueError) as error:
            if key not in self._own:
                logger.warning(
                    "failed logins are counted only for this host, so several hosts can lock a database "
                    "account: %s: %s; run etcd-pyctl upgrade, or let the agent read and write that prefix",
                    logins.LOGINS,
                    error,
                )
        self._own[key] = change(self._own.get(key, ()))
        return self._own[key]

    def _advice(self, key: str, record: Record, login: Login, occasion: Occasion) -> str:
        steps = f"correct the key, or if it is right, run `{occasion.command}`"
        if logins.is_spent(record, login):
            command = occasion.command if key in self._own else f"etcd-pyctl del {key}"
            servers = {each.server for each in record if each.is_counted}
            where = "" if servers == {login.server} else " on each server"
            steps = f"correct the key, log in once with the right password{where}, then run `{command}`"
        return f"{logins.LOCK_RISK}; {steps}"


def _update_in_store(client: Client, key: str, change: Callable[[Record], Record]) -> Record:
    rejections = logins.REJECTIONS + key.removeprefix(logins.LOGINS)
    while True:
        stored = client.get(key)
        source = stored or client.get(rejections)
        present = logins.parse(source.value) if source else ()
        wanted = change(present)
        unchanged = compare.mod_revision(key) == (stored.mod_revision if stored else 0)
        writes = [
            ops.put(name, logins.dump(record)) if record else ops.delete(name)
            for name, record in ((key, wanted), (rejections, logins.after_deletion(wanted)))
        ]
        if wanted == present or client.txn([unchanged], writes).succeeded:
            return wanted


def _state_of(probe: Probe, occasion: Occasion) -> State | None:
    if probe.result is ProbeResult.WORKS:
        return State.ACCEPTED
    if probe.counts_against != "account":
        return None
    if not probe.is_rejected:
        return State.UNANSWERED
    return State.REJECTED if occasion.is_proven else State.REJECTED_HERE


def _latest_failure(record: Record) -> float:
    return max(each.at for each in record if each.is_counted or each.is_deleted)


def _is_down(greeting: Probe) -> bool:
    return greeting.result is ProbeResult.FAILS and not greeting.counts_against


def _denied(target: Target, advice: str) -> Probe:
    """Return the probe of a rejected login. The server has the same error for all these causes."""
    cause, mode = "the user or the password is wrong", target.settings.get("tls", "prefer")
    if mode == "disable":
        cause += ", or the account requires TLS"
    elif mode != "prefer" and "certificate" not in target.settings:
        cause += ", or the account requires a certificate"
    address = ", ".join(target.addresses)
    return Probe(
        target.name, ProbeResult.FAILS, address, f"{cause}; {advice}", True, counts_against="account"
    )


def _unsent(target: Target, doubt: str, reason: str) -> Probe:
    cause = f"{logins.NOT_TRIED}: {reason}"
    return Probe(
        target.name, ProbeResult.CANNOT_BE_TRIED, ", ".join(target.addresses), cause, doubts=(doubt,)
    )


def _name(*parts: str) -> str:
    return hashlib.sha256(json.dumps(parts).encode()).hexdigest()[:12]


@lru_cache(maxsize=64)
def _fingerprint(user: str, secret: str) -> str:
    """Return 16 bits of a slow hash. Other groups read them, and must not be able to confirm a guess."""
    return hashlib.pbkdf2_hmac("sha256", secret.encode(), f"{logins.LOGINS}{user}".encode(), 50_000)[:2].hex()
