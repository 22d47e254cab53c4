"""A watch over the JSON gateway that survives what happens to long HTTP streams.

It goes on at the next endpoint, from the revision after the last one delivered, when the stream carries
an error frame, ends, stays silent for `idle_timeout_s`, or its connection is lost; or when its member
is silent (connection/silence.py). It asks the server
(`Grpc-Metadata-hasleader`) to end the stream when there is no leader, instead of leaving it silent (etcd
issue 10819). It also waits while a password is rotated.
What cannot be survived without the caller is raised: Compacted, StoreReplaced and ClusterChanged (list
again), and the caller's own faults.

Invariant: every event of the range with a revision from `start_revision` on is delivered exactly once, in
order, whole revisions at a time. Safe to cancel from any thread; iterated by one.
"""

from __future__ import annotations

import logging
from collections import deque
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from functools import partial

from etcd_client._fork import ForkAware, ProcessLock
from etcd_client.connection.auth import TOKEN_TEXTS
from etcd_client.connection.history import Position
from etcd_client.connection.runtime import Scope, With, finish
from etcd_client.connection.session import Backoff, BaseSession, decode, no_answer, parsed, result_of_frame
from etcd_client.connection.silence import HEARTBEAT
from etcd_client.connection.transport import AsyncResponse, IdleTimeout, TransportError
from etcd_client.errors import (
    BadAnswer,
    ClusterChanged,
    Compacted,
    EtcdError,
    InvalidArgument,
    NotNow,
    PermissionDenied,
    ServerError,
    StoreReplaced,
    Unauthenticated,
    Unavailable,
)
from etcd_client.types import Event, Header, Json, WatchBatch

logger = logging.getLogger(__name__)

# A stream that lived this long was a good one: what follows is a new trouble, met without a long wait.
_STEADY_S = 5.0


class Lines:
    """The lines of a stream as they are completed; empty ones and a last line without its end are dropped."""

    def __init__(self, response: AsyncResponse) -> None:
        self._response = response
        self._complete: deque[bytes] = deque()
        self._parts: list[bytes] = []

    async def next(self, on_heartbeat: Callable[[], None] = lambda: None) -> bytes:
        """The next line; empty at the end of the stream. Raises TransportError.

        on_heartbeat: is called when nothing but empty lines has arrived.
        """
        while not self._complete:
            chunk = await self._response.chunk()
            if not chunk:
                return b""
            *ends, rest = chunk.split(b"\n")
            for end in ends:
                if line := b"".join((*self._parts, end)).strip():
                    self._complete.append(line)
                self._parts.clear()
            self._parts.append(rest)
            if not (self._complete or rest):
                on_heartbeat()
        return self._complete.popleft()


@dataclass(frozen=True, slots=True)
class _Stream:
    """An open stream. `before`: what was known of the store when it was asked for."""

    response: AsyncResponse
    lines: Lines
    before: Position


class BaseWatch(Scope, ForkAware):
    """The logic of a watch, for threads and for asyncio.

    `next_revision`: where it would resume (0 until the first answer when it starts at "now").
    `connected`: a stream is open and the server has confirmed the watch. `last_error`: why the last stream
    ended, None while connected.
    """

    def __init__(
        self,
        session: BaseSession,
        create_request: Json,
        *,
        start_revision: int,
        idle_timeout_s: float,
    ) -> None:
        super().__init__()
        self.next_revision = start_revision
        self.cluster_id = 0
        self.connected = False
        self.last_error: EtcdError | None = None
        self._has_logged_diagnosis = False
        self._seen_revision = 0
        self._session = session
        self._replacements = session.history.position.replacements
        self._create_request = create_request
        self._idle_timeout_s = idle_timeout_s
        self._backoff = Backoff(session.random)
        self._lock = ProcessLock(reentrant=True)  # a signal handler can call `cancel`
        self._cancelled = session.runtime.flag()
        self._stream: _Stream | None = None
        self._endpoint = ""
        self._opened_at_s = 0.0
        self._answers_at_opening = 0
        self._is_reading = False
        self._has_failed = False
        self._refusal: EtcdError | None = None  # met by `with`, and raised by the first `next`
        self._token: str | None = None
        self._token_refused = False
        self._token_renewed = False
        self._awaits_password = False

    @property
    def cancelled(self) -> bool:
        return self._cancelled.is_set()

    def cancel(self) -> None:
        """Ends the watch, from any thread and any number of times. A blocked `next` stops iterating."""
        self._notice_fork()
        with self._lock:
            self._cancelled.set()
            if self._stream is not None:
                self._stream.response.abort()
            if not self._is_reading:
                self._close_stream()

    def _leave(self, endpoint: str) -> None:
        with self._lock:
            if self._stream is not None and self._endpoint == endpoint:
                self._stream.response.abort()

    def _reset_in_child(self) -> None:
        self._stream = None
        self.connected = self._is_reading = False

    async def _enter(self) -> None:
        """Connects a watch that starts "now", so that it delivers what happens inside the block."""
        if self.next_revision or self._is_reading:
            return
        session = self._session
        ends_at_s = session.clock() + session.timeout_s
        try:
            while not self.next_revision and not self.cancelled and not self._has_failed:
                left_s = ends_at_s - session.clock()
                if left_s <= 0:
                    logger.warning("watch: not connected; it misses changes until a read of it has connected")
                    return
                await self._try_to_connect(min(left_s, session.timeout_s / max(1, len(session.endpoints))))
        except EtcdError as error:
            self._refusal = error
        finally:
            with self._lock:
                if not self.connected or self.cancelled:
                    self._close_stream()

    async def _try_to_connect(self, limit_s: float) -> None:
        """Opens a stream or reads its confirmation, for which the idle timeout would be too long."""
        if self._stream is None:
            with self._session.limited(limit_s):
                await self._read_or_recover()
            return
        stop_timer = self._session.runtime.call_later(limit_s, self._abort_unconfirmed)
        try:
            await self._read_or_recover()
        finally:
            stop_timer()

    def _abort_unconfirmed(self) -> None:
        self._notice_fork()
        with self._lock:
            if self._stream is not None and not self.connected:
                self._stream.response.abort()

    async def _exit(self, error: BaseException | None) -> None:
        self.cancel()

    async def _next(self) -> WatchBatch | None:
        """The next batch; None after `cancel`, and after an error was raised.

        A call that is interrupted closes the stream, and the next call resumes.
        """
        self._notice_fork()
        with self._lock:
            if self._is_reading:
                raise ValueError("watch: another thread or task is waiting for its next batch")
            self._is_reading = True
        batch = None
        try:
            while batch is None and not self.cancelled and not self._has_failed:
                if self._refusal is not None:
                    raise self._refusal
                batch = await self._read_or_recover()
        except EtcdError:
            self._has_failed = True
            raise
        finally:
            with self._lock:
                self._is_reading = False
                if batch is None or self.cancelled:
                    self._close_stream()
        return batch

    async def _read_or_recover(self) -> WatchBatch | None:
        """The batch of the next message, if it has one. If the stream has ended, prepares the next one."""
        try:
            return await self._read()
        except (NotNow, ServerError) as error:
            trouble: EtcdError = error
        except (Unauthenticated, PermissionDenied) as error:
            if self._token_renewed and self._session.may_be_rotating(error):
                await self._wait_for_password(error)
                return None
            # etcd before 3.5.5 says "permission denied" for a token that has expired, too.
            if self._token_renewed or not self._session.has_user:
                raise
            self._token_refused = True
            trouble = error
        # A range without changes, and a token that is renewed at once, are no events for the log.
        is_quiet = self.connected and isinstance(trouble.__cause__, IdleTimeout)
        is_usual = is_quiet or not isinstance(trouble, NotNow | ServerError)
        with self._lock:
            self._close_stream()
        if self.cancelled:
            return None
        # The first failure is followed by the next endpoint at once.
        if self.last_error is not None and isinstance(trouble, NotNow):
            await self._session.explain(trouble)
        self._note(trouble, logging.DEBUG if is_usual else logging.INFO)
        if not isinstance(trouble, NotNow | ServerError):
            return None
        # A quiet stream may come from a member that is stuck. Linearizable reads would have left that member.
        if not is_quiet or self._session.linearizable_answers == self._answers_at_opening:
            await self._session.rotate_async(self._endpoint)
        if not isinstance(trouble.__cause__, IdleTimeout):
            if self._session.clock() - self._opened_at_s >= _STEADY_S:
                self._backoff.reset()
            await self._session.runtime.wait(self._cancelled, self._session.allowed_s(self._backoff.next_s()))
        return None

    async def _wait_for_password(self, refusal: EtcdError) -> None:
        """Pauses before the next login, for which the function may have the new password."""
        with self._lock:
            self._close_stream()
        if not self._awaits_password:
            logger.warning("the watch waits for a new password: %s", refusal)
        self._awaits_password = self._token_refused = True
        self.last_error = refusal
        await self._session.runtime.wait(self._cancelled, self._session.allowed_s(self._backoff.next_s()))

    def _close_stream(self) -> None:
        """Close the present stream. The caller holds the lock."""
        self._notice_fork()
        self._session.silence.remove(self)
        stream, self._stream = self._stream, None
        self.connected = False
        if stream is not None:
            stream.response.close()

    def _note(self, trouble: EtcdError, level: int) -> None:
        if trouble.diagnosis and not self._has_logged_diagnosis:
            self._has_logged_diagnosis = True
            logger.warning("the watch waits: %s", trouble.diagnosis)
        self.last_error = trouble
        logger.log(level, "watch: %s; resuming at revision %s", trouble, self.next_revision or "now")

    async def _open(self) -> None:
        self._endpoint, self._opened_at_s = "", self._session.clock()
        self._endpoint = await self._session.preferred_async()
        self._answers_at_opening = self._session.linearizable_answers
        self._session.silence.add(self, self._endpoint)
        headers = {"Grpc-Metadata-hasleader": "true"}
        if self._session.silence.claim_heartbeats(self, self._endpoint):
            headers[HEARTBEAT] = "true"
        request = dict(self._create_request)
        if self.next_revision:
            request["start_revision"] = str(self.next_revision)
        before = self._session.history.position
        response = await self._session.open_stream(
            self._endpoint,
            "/v3/watch",
            {"create_request": request},
            token=await self._current_token(self._endpoint),
            headers=headers,
            idle_timeout_s=self._idle_timeout_s,
        )
        with self._lock:
            self._stream = _Stream(response, Lines(response), before)

    async def _read(self) -> WatchBatch | None:
        """Opens a stream, or takes one message of the open one. Raises what has ended the stream."""
        stream, endpoint = self._stream, self._endpoint
        if stream is None:
            await self._open()
            return None
        try:
            line = await stream.lines.next(partial(self._take_heartbeat, self._session.clock()))
        except TransportError as error:
            raise no_answer(error, endpoint, repeatable=True) from error
        if not line:
            raise Unavailable("the watch stream ended", endpoint=endpoint)
        self._session.silence.heard(endpoint)
        result = result_of_frame(decode(line, endpoint), endpoint, repeatable=True)
        header = parsed(Header.from_json, result, endpoint)
        self._check_cluster(header, endpoint)
        if result.get("canceled"):
            raise parsed(lambda document: _cancellation(document, endpoint), result, endpoint)
        await self._check_history(stream.before, header, endpoint, created=bool(result.get("created")))
        return parsed(lambda document: self._take(document, header, endpoint), result, endpoint)

    def _take_heartbeat(self, waits_since_s: float) -> None:
        """A heartbeat shows that the member lives, but not that its watch does. Raises IdleTimeout."""
        self._session.silence.heard(self._endpoint)
        if self._session.clock() - waits_since_s >= self._idle_timeout_s:
            raise IdleTimeout("no answer within the time allowed")

    async def _current_token(self, endpoint: str) -> str:
        """The user's token; another one when the last stream was refused with it."""
        refused = self._token if self._token_refused else None
        self._token_renewed = self._token_refused  # Before the login, so that its refusal counts too.
        self._token = await self._session.token(endpoint, instead_of=refused)
        self._token_refused = False
        return self._token

    def _take(self, result: Json, header: Header, endpoint: str) -> WatchBatch | None:
        """Accounts for one WatchResponse; the batch for the caller, if there is one."""
        if result.get("created"):
            self.connected = True
            self.last_error = None
            self._token_renewed = self._awaits_password = self._has_logged_diagnosis = False
            # header.revision is the store's revision when the watch was made: what follows is newer.
            self.next_revision = self.next_revision or header.revision + 1
            self._seen_revision = header.revision
            return None
        events = tuple(Event.from_json(event) for event in result.get("events", ()))
        # While history is being caught up header.revision runs ahead of the events, so that only a
        # response without events (a progress notification) covers all changes up to it.
        revision = events[-1].kv.mod_revision if events else header.revision
        if events and events[0].kv.mod_revision < self.next_revision:
            raise BadAnswer(
                f"an event of revision {events[0].kv.mod_revision} in a watch from {self.next_revision}",
                endpoint=endpoint,
            )
        self.next_revision = max(self.next_revision, revision + 1)
        self._seen_revision = max(self._seen_revision, revision)
        self._backoff.reset()
        return WatchBatch(revision, events, header.cluster_id, header)

    def _check_cluster(self, header: Header, endpoint: str) -> None:
        if self.cluster_id and header.cluster_id != self.cluster_id:
            raise ClusterChanged(
                f"cluster {header.cluster_id:x} answers, the watch began in {self.cluster_id:x}",
                endpoint=endpoint,
            )
        self.cluster_id = header.cluster_id

    async def _check_history(self, before: Position, header: Header, endpoint: str, *, created: bool) -> None:
        """Raises StoreReplaced when the store was replaced since the watch began, Unavailable when the
        member lags.

        A member whose revision is below one already seen lags, or its store was restored from a backup. A
        linearizable read tells which. After a restore the same revisions come again with other changes.
        """
        history = self._session.history
        if created and header.revision < before.revision:
            read: Json = {"limit": "1", "keys_only": True}
            read |= {
                name: part for name, part in self._create_request.items() if name in ("key", "range_end")
            }
            answer = await self._session.call_async("/v3/kv/range", read, repeatable=True)
            history.record(before, parsed(Header.from_json, answer, endpoint), linearizable=True)
        if history.position.replacements != self._replacements:
            raise StoreReplaced(history.reason, endpoint=endpoint)
        if created and header.revision < self._seen_revision:
            raise Unavailable(
                f"the member is at revision {header.revision}, {self._seen_revision} was already seen",
                endpoint=endpoint,
            )
        history.record(before, header, linearizable=False)


class Watch(BaseWatch, With):
    """An iterator of WatchBatch. Made by `Client.watch`; ends after `cancel`."""

    def __iter__(self) -> Iterator[WatchBatch]:
        return self

    def __next__(self) -> WatchBatch:
        if (batch := finish(self._next())) is None:
            raise StopIteration
        return batch


def _cancellation(result: Json, endpoint: str) -> EtcdError:
    """Why the server cancelled the watch, as the error for it."""
    reason = str(result.get("cancel_reason", ""))
    compact_revision = int(result.get("compact_revision", 0))
    if compact_revision or "has been compacted" in reason:
        text = reason or "etcdserver: mvcc: required revision has been compacted"
        header = Header.from_json(result)
        return Compacted(text, endpoint=endpoint, compact_revision=compact_revision, header=header)
    if "permission denied" in reason:
        return PermissionDenied(reason, code=7, endpoint=endpoint)
    if any(text in reason for text in TOKEN_TEXTS):
        return Unauthenticated(reason, code=16, endpoint=endpoint)
    if result.get("created") and "leader" not in reason:
        return InvalidArgument(reason or "the server refused the watch", endpoint=endpoint)
    return Unavailable(reason or "the server cancelled the watch", endpoint=endpoint)
