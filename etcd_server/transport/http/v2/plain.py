"""Plain reads and sets of /v2/keys, which are nearly all its requests, handled together for each turn.

A request is plain if it names a file by a path without escapes, has no option that changes its meaning, and
does not come from a web page. Reads are answered from the store at once, and the wire repeats these answers
until the file changes. Sets become one command, PUT_ALL. The answers are those of `keys.py`, which takes all
other requests. While users are enabled or an audit log records requests, none is plain.

See docs/adr/0021-plain-requests-of-v2.md.
"""

from __future__ import annotations

import re
import time
from collections.abc import Sequence
from contextlib import suppress
from functools import partial
from itertools import accumulate, compress, repeat
from operator import itemgetter
from typing import TYPE_CHECKING, Any, NamedTuple

from etcd_server.api.errors import EtcdError
from etcd_server.api.proto.v2_pb2 import V2Request, V2Response
from etcd_server.machine.v2.errors import V2Refusal
from etcd_server.machine.v2.store import V2Store
from etcd_server.machine.v2.users import USERS_ROOT
from etcd_server.services.rpc.v2.keys import KEYS, MAX_DEPTH
from etcd_server.services.turn.caller import Caller, CallerKind
from etcd_server.services.turn.events import Batch
from etcd_server.transport.answers import Headers
from etcd_server.transport.connections import Connection
from etcd_server.transport.exchanges import Exchange
from etcd_server.transport.grpc import Transport
from etcd_server.transport.http.access import AccessRules
from etcd_server.transport.http.v2.guard import GuardV2
from etcd_server.transport.http.v2.keys import INDEX_HEADER, PATH, KeysV2, has_form, unescaped

if TYPE_CHECKING:
    from etcd_server.services.member.engine import Engine

Event = tuple[Any, ...]
"""An HTTP event of the wire."""

MOST_SETS = 128
"""Of one command. Its response has the former values, which can be large."""
_SET_BYTES = 8 * MAX_DEPTH + 32
"""What a command needs for a set at most, besides its value."""
_GUEST = Caller(CallerKind.GATEWAY)
"""The caller of the sets of several clients. Only users and the audit log would tell them apart."""
_VALUE = b"value="
_after_name = itemgetter(slice(len(_VALUE), None))
_UNESCAPED = bytes(range(128)).translate(None, b"&;%+")
# etcd's client adds these options to each read. Only "wait" and "quorum" change the read of a file.
_OPTION = "(?:(?:recursive|sorted)=(?:true|false)|quorum=false)"
# A path of this length cannot exceed MAX_DEPTH. Those with "//" or "/." are excluded before, which is faster.
_PATH = rf"(?!{re.escape(USERS_ROOT)})/[^%?]{{1,{2 * MAX_DEPTH - 1}}}(?<!/)"
_TARGET = re.compile(rf"{PATH}({_PATH})(?:\?{_OPTION}(?:&{_OPTION})*|)")


class _Kept(NamedTuple):
    """The state of which the wire has answers. The machine has a new store after a snapshot or a rollback."""

    store: V2Store
    store_index: int
    applied_index: int
    term: int


class PlainRequests:
    """The plain requests of one member."""

    def __init__(
        self,
        engine: Engine,
        transport: Transport,
        keys: KeysV2,
        guard: GuardV2,
        access: AccessRules,
        listener: str,
    ) -> None:
        """listener: the name of those that serve /v2/keys."""
        self._engine = engine
        self._transport = transport
        self._keys = keys
        self._guard = guard
        self._access = access
        self._listener = listener
        self._added_headers = access.headers(())
        self._longest_form = engine.settings.max_request_bytes // MOST_SETS - _SET_BYTES
        self._kept: _Kept | None = None

    def take(self, events: Sequence[Event], batch: Batch) -> Sequence[Event]:
        """Handle the plain requests among the events of a turn; returns the others. An exception ends the
        requests of all these events."""
        try:
            return self._take(events, batch)
        except Exception as error:
            self._fail([event[1] for event in events], error)
            return ()

    def _fail(self, exchange_ids: Sequence[int], error: Exception) -> None:
        for exchange_id in exchange_ids:
            self._exchange(exchange_id).fail(error)

    def _exchange(self, exchange_id: int) -> Exchange:
        return Exchange(self._transport, exchange_id, self._added_headers)

    def _take(self, events: Sequence[Event], batch: Batch) -> Sequence[Event]:
        # Any of the events may ask for statistics.
        if repeated := self._transport.take_repeated():
            self._engine.machine.v2.counts["get"] += repeated
        if not (self._transport.is_serving and self._guard.is_open and self._engine.is_up_to_date):
            return events
        others: list[Event] = []
        reads: list[Event] = []
        sets: list[Event] = []
        read_paths: list[str] = []
        set_paths: list[str] = []
        for event in events:
            _, _, method, target, headers, body, connection = event
            match = None if "//" in target or "/." in target else _TARGET.fullmatch(target)
            if match is None or not (headers is connection.plain_headers or self._vet(headers, connection)):
                others.append(event)
            elif method == "GET":
                reads.append(event)
                read_paths.append(match[1])
            elif method == "PUT" and connection.sends_form and body[:6] == _VALUE:
                sets.append(event)
                set_paths.append(match[1])
            else:
                others.append(event)
        if reads:
            others += self._read(reads, read_paths)
        if sets:
            others += self._set(sets, set_paths, batch) if self._engine.v2_keys.has_room else sets
        return others

    def _vet(self, headers: Headers, connection: Connection) -> bool:
        """Whether requests with these headers can be plain. The wire passes the same list as long as a client
        sends the same headers, so this is decided once."""
        if connection.listener != self._listener or not self._access.is_plain(headers, connection.is_tls):
            return False
        connection.plain_headers, connection.sends_form = headers, has_form(headers)
        return True

    def _read(self, events: Sequence[Event], paths: Sequence[str]) -> list[Event]:
        """Answer the reads of small files, and let the wire repeat the answers; returns the other reads."""
        machine = self._engine.machine
        with machine.database.reading():
            files = machine.v2.read_files(paths, time.time_ns())
        exchange_ids, bodies, lasting, others = [], [], [], []
        for event, file in zip(events, files, strict=True):
            _, exchange_id, _, target, request_headers, _, connection = event
            if file is None:
                others.append(event)
                continue
            body, is_lasting = file
            exchange_ids.append(exchange_id)
            bodies.append(body)
            if is_lasting:
                lasting.append((connection.listener, connection.is_tls, target, request_headers, body))
        self._transport.respond_all(exchange_ids, repeat(200), repeat(self._headers()), bodies)
        if lasting:
            if self._kept is None:
                self._revise(None)
            self._transport.keep_answers(lasting)
        return others

    def _headers(self) -> Headers:
        """Of a successful answer, as of now."""
        engine = self._engine
        return self._keys.headers(200, engine.machine.v2.index, engine.core.header.term) + self._added_headers

    def follow(self) -> None:
        """Revise the answers that the wire repeats. This must precede the answers to changes, so that a
        client reads what it has written."""
        kept, machine = self._kept, self._engine.machine
        if kept is None:
            return
        if machine.v2 is not kept.store or not self._guard.is_open:
            self._transport.revise_answers(None, [])
            self._kept = None
        elif machine.applied_index != kept.applied_index or self._engine.core.header.term != kept.term:
            self._revise(kept.store.changed_since(kept.store_index))

    def _revise(self, changed: Sequence[str] | None) -> None:
        """changed: paths of files; None: any."""
        machine = self._engine.machine
        targets = None if changed is None else [PATH + path for path in changed]
        self._transport.revise_answers(targets, self._headers())
        self._kept = _Kept(machine.v2, machine.v2.index, machine.applied_index, self._engine.core.header.term)

    def _set(self, events: Sequence[Event], paths: Sequence[str], batch: Batch) -> list[Event]:
        """Add calls for the sets whose form has only a short value; returns the others."""
        _, exchange_ids, _, _, _, forms, _ = zip(*events, strict=True)
        values, others = _values(forms, self._longest_form), []
        if None in values:
            is_plain = [value is not None for value in values]
            others = [event for event, value in zip(events, values, strict=True) if value is None]
            exchange_ids, paths = tuple(compress(exchange_ids, is_plain)), list(compress(paths, is_plain))
            values = list(compress(values, is_plain))
        for start in range(0, len(paths), MOST_SETS):
            some = slice(start, start + MOST_SETS)
            request = V2Request(
                method=V2Request.PUT_ALL, paths=paths[some], values=values[some], time_ns=time.time_ns()
            )
            self._transport.call(batch, KEYS, request, partial(self._answer, exchange_ids[some]), _GUEST)
        return others

    def _answer(self, exchange_ids: Sequence[int], answer: bytes | EtcdError) -> None:
        """Answer each set of a call. An exception ends only these requests."""
        try:
            self._respond(exchange_ids, answer)
        except Exception as error:
            self._fail(exchange_ids, error)

    def _respond(self, exchange_ids: Sequence[int], answer: bytes | EtcdError) -> None:
        response = None if isinstance(answer, EtcdError) else V2Response.FromString(answer)
        if response is None or not response.statuses:
            for exchange_id in exchange_ids:
                self._exchange(exchange_id).respond(self._keys.answer(answer))
            return
        statuses, header = response.statuses[:], response.header
        # Each set that succeeds increases the index.
        index = header.revision - statuses.count(200) - statuses.count(201)
        [_, *indexes] = accumulate(map((300).__gt__, statuses), initial=index)
        kind, cluster, _, *rest = self._keys.headers(200, index, header.raft_term) + self._added_headers
        headers = [
            [kind, cluster, (INDEX_HEADER, f"{index}"), *(rest if status < 300 else self._added_headers)]
            for status, index in zip(statuses, indexes, strict=True)
        ]
        self._transport.respond_all(exchange_ids, statuses, headers, response.body.splitlines(keepends=True))


def _values(forms: Sequence[bytes], longest_bytes: int) -> list[Any]:
    """For each form that begins with a value: its text, as str or in UTF-8. None if the form has more, is not
    well formed, or is too long."""
    if max(map(len, forms)) <= longest_bytes and not b"".join(forms).translate(None, _UNESCAPED):
        return list(map(_after_name, forms))
    return [_value(form) if len(form) <= longest_bytes else None for form in forms]


def _value(form: bytes) -> str | None:
    text = _after_name(form).decode("latin-1")
    if form.isascii() and not ("&" in text or ";" in text):
        with suppress(V2Refusal):
            return unescaped(text)
    return None
