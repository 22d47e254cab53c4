"""The leases of a cluster that replaces another one. A thread renews them, because their owners renew them at
the source.

That goes on after the move: a source that refuses changes still confirms renewals, so a client that has not
moved yet believes that it has its lock. Invariant: a lease does not end at the destination before it has
ended at the source, or the source is gone.
"""

from __future__ import annotations

import threading
import time
from collections.abc import Collection, Iterable
from contextlib import suppress
from dataclasses import dataclass
from math import inf

from etcd_client.admin.gateway import call
from etcd_client.client import Client
from etcd_client.connection.transport import causes_of
from etcd_client.copies.calls import AT_ONCE, Trouble, call_each, until_answered
from etcd_client.errors import Closed, EtcdError, InputError, Unreachable
from etcd_client.types import LeaseInfo

GONE_S = 10.0
"""The source is gone if its members refuse connections for so long; a restart is shorter."""
SILENT_S = 300.0
"""The same if they do not answer: the hosts may be switched off, or only cut off from this one."""
_LOOK_S = 0.25
_PRESENCE_S = 2.0
_MARGIN_S = 3.0
_EXPIRED_S = 1.5
"""Servers round a TTL down, so a lease has ended if it is 0 for more than a second."""
_TTL_OF_ENDED_S = 3600
"""Of a lease that the source no longer has. It is revoked when the deletion of its keys has been copied."""


@dataclass(slots=True)
class _Kept:
    """Times are monotonic. spared_s: it needs no renewal until then. look_s: when the source is asked."""

    ttl_s: int
    renewed_s: float
    spared_s: float = -inf
    look_s: float = -inf
    zero_since_s: float = inf


class Leases:
    """`start`, then `grant` and `align` during the move, then `outlast_source` or `stop`."""

    def __init__(self, source: Client, copy: Client, on_trouble: Trouble) -> None:
        self._source = source
        self._copy = copy
        self._on_trouble = on_trouble
        self._kept: dict[int, _Kept] = {}
        self._ended = threading.Event()

    @property
    def ids(self) -> tuple[int, ...]:
        """The IDs of the leases that are kept alive."""
        return tuple(self._kept)

    def start(self, ids: Iterable[int]) -> None:
        """Renews these leases, if the destination has them, now and from then on."""
        self._renew(ids, is_first=True)
        threading.Thread(target=self._keep, name="leases", daemon=True).start()

    def stop(self) -> None:
        self._ended.set()

    def grant(self, ids: Collection[int]) -> None:
        """Grants those that the destination lacks, with the TTL that they have at the source."""
        new = self._look_up(self._source, [each for each in ids if each not in self._kept])
        ttls_s = {each: info.granted_ttl_s or _TTL_OF_ENDED_S for each, info in new.items()}
        bodies = [{"ID": str(each), "TTL": str(ttl_s)} for each, ttl_s in ttls_s.items()]
        sent_s = time.monotonic()
        call_each(self._copy, "LeaseGrant", bodies, self._on_trouble)
        self._kept |= {each: _Kept(ttl_s, sent_s) for each, ttl_s in ttls_s.items()}

    def forget(self, ids: Iterable[int]) -> None:
        for each in ids:
            self._kept.pop(each, None)

    def align(self, *, revokes: bool, compares_ttls: bool = False) -> None:
        """Gives the destination the leases of the source. revokes: also ends others that have no keys.

        compares_ttls: also finds those that were granted again with the same ID. Raises InputError if such a
        lease has keys, and would end earlier than its owner expects.
        """
        ids = set(until_answered(self._source.leases, self._source.random, self._on_trouble))
        kept = dict(self._kept)
        wrong = kept.keys() - ids
        ttls_s = {}
        if compares_ttls:
            found = self._look_up(self._source, kept.keys() & ids)
            ttls_s = {each: info.granted_ttl_s for each, info in found.items()}
            wrong |= {each for each, ttl_s in ttls_s.items() if ttl_s and ttl_s != kept[each].ttl_s}
        if revokes:
            own = self._look_up(self._copy, wrong, keys=True)
            unused = [each for each, info in own.items() if not info.keys]
            self.forget(unused)
            call_each(self._copy, "LeaseRevoke", [{"ID": str(each)} for each in unused], self._on_trouble)
            for each in wrong.difference(unused):
                if ttls_s.get(each, 0) > kept[each].ttl_s:
                    raise InputError(
                        f"lease {each:x} was granted again with a TTL of {ttls_s[each]} s, and has "
                        f"{kept[each].ttl_s} s at the destination: restore that from a new snapshot"
                    )
        self.grant(ids)

    def outlast_source(self) -> None:
        """Wait after the move until all leases have ended at the source, or it is gone or serves again."""
        urls = self._source.endpoints
        present_s = running_s = time.monotonic()
        asked_s, has_members = -inf, False
        try:
            while self._kept and not self._ended.wait(_LOOK_S):
                now_s = time.monotonic()
                if now_s - asked_s >= _PRESENCE_S:
                    asked_s, presence = now_s, self._presence(urls)
                    present_s = now_s if presence else present_s
                    running_s = now_s if presence is not False else running_s
                    if now_s - running_s >= GONE_S or now_s - present_s >= SILENT_S:
                        return
                if present_s == asked_s:
                    with suppress(EtcdError):  # Without news from the source, all leases are renewed.
                        if not has_members:
                            urls, has_members = self._urls_of_source(), True
                        self._compare_with_source()
        except Closed:
            return
        finally:
            self.stop()

    def _urls_of_source(self) -> tuple[str, ...]:
        """The URLs of all members of the source.

        Clients may use any member, also after the one that this program knows has stopped.
        """
        given = self._source.endpoints
        schemes = tuple({url.partition(":")[0] + "://" for url in given} | {"https://"})
        published = [url for member in self._source.member_list() for url in member.client_urls]
        return tuple(dict.fromkeys((*given, *(url for url in published if url.startswith(schemes)))))

    def _presence(self, urls: Iterable[str]) -> bool | None:
        """Whether the source, which refuses changes, answers at one of the URLs; None if that is unknown."""
        found: bool | None = False
        for url in urls:
            try:
                if refuses_changes(self._source, url):
                    return True
            except Closed:
                raise
            except EtcdError as error:
                is_down = any(isinstance(cause, ConnectionRefusedError) for cause in causes_of(error))
                if not (isinstance(error, Unreachable) and is_down):
                    found = None
        return found

    def _compare_with_source(self) -> None:
        """Spares the leases that end at the source first, and forgets those that have ended there."""
        asked_s = time.monotonic()
        due = {each: kept for each, kept in list(self._kept.items()) if kept.look_s <= asked_s}
        for each, info in self._look_up(self._source, due, on_trouble=_give_up).items():
            kept, now_s = due[each], time.monotonic()
            left_s = max(info.ttl_s, 0) + 1
            kept.zero_since_s = inf if info.ttl_s > 0 else min(kept.zero_since_s, now_s)
            kept.look_s = asked_s + left_s / 4
            if asked_s - kept.zero_since_s >= _EXPIRED_S:
                self.forget([each])
            elif now_s + left_s + _MARGIN_S < kept.renewed_s + kept.ttl_s:
                kept.spared_s = now_s + left_s / 2 + 1

    def _keep(self) -> None:
        while not self._ended.wait(_LOOK_S):
            now_s = time.monotonic()
            due = [
                each
                for each, kept in list(self._kept.items())
                if now_s >= max(kept.renewed_s + kept.ttl_s / 4, kept.spared_s)
            ]
            try:
                self._renew(due, is_first=False)
            except Closed:
                return
            except EtcdError as error:
                with suppress(InputError):  # The thread that copies meets the same error, and ends the move.
                    self._on_trouble(error)
                self._ended.wait(1.0)

    def _renew(self, ids: Iterable[int], *, is_first: bool) -> None:
        listed = list(ids)
        for start in range(0, len(listed), AT_ONCE):
            part, sent_s = listed[start : start + AT_ONCE], time.monotonic()
            before = [self._kept.get(each) for each in part]
            bodies = [{"ID": str(each)} for each in part]
            answers = call_each(
                self._copy, "LeaseKeepAlive", bodies, self._on_trouble if is_first else _give_up
            )
            for each, kept, answer in zip(part, before, answers, strict=True):
                ttl_s = LeaseInfo.from_json(answer).ttl_s
                if ttl_s > 0 and is_first:
                    self._kept[each] = _Kept(ttl_s, sent_s)
                elif ttl_s > 0 and kept is not None:
                    kept.renewed_s = sent_s
                elif self._kept.get(each) is kept:
                    self.forget([each])

    def _look_up(
        self, client: Client, ids: Collection[int], *, keys: bool = False, on_trouble: Trouble | None = None
    ) -> dict[int, LeaseInfo]:
        bodies = [{"ID": str(each), "keys": keys} for each in ids]
        answers = call_each(client, "LeaseTimeToLive", bodies, on_trouble or self._on_trouble)
        return dict(zip(ids, map(LeaseInfo.from_json, answers), strict=True))


def refuses_changes(client: Client, endpoint: str | None = None) -> bool:
    """Whether the cluster has the alarm of `Client.refuse_changes`."""
    alarms = call(client, "Alarm", {"action": "GET"}, endpoint=endpoint)["alarms"]
    return {"memberID": 1, "alarm": "CORRUPT"} in alarms


def _give_up(error: EtcdError) -> None:
    raise error
