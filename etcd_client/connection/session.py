"""Which endpoint a call goes to, when it may be sent again, and what its answer means.

The rule that everything here keeps: a call that may change something is sent a second time only if the
first was certainly not received, or was refused before anything was done by a server that lacked a leader.
Reads are sent again, to the next endpoint, until they succeed or the time allowed is over.

Clock, waiting and jitter are arguments, so that all of it can be tested without a network or a real second.
"""

from __future__ import annotations

import json
import logging
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import closing, contextmanager
from contextvars import ContextVar
from dataclasses import dataclass, replace
from functools import partial
from math import inf
from random import Random
from typing import Any, TypeVar
from urllib.parse import quote, urlencode

from etcd_client.connection.auth import CommonNameRefused, Tokens, header_of, is_about_the_token
from etcd_client.connection.endpoints import Endpoints, Find
from etcd_client.connection.history import History
from etcd_client.connection.runtime import THREADS, Runtime, blocking, finish
from etcd_client.connection.silence import SilenceCheck
from etcd_client.connection.transport import (
    AsyncResponse,
    AsyncTransport,
    BlockingTransport,
    ConnectFailed,
    Request,
    Response,
    Transport,
    TransportError,
)
from etcd_client.errors import (
    DISK_FULL,
    UNIMPLEMENTED,
    UNKNOWN,
    AtLearner,
    BadAnswer,
    Closed,
    EtcdError,
    NoSpace,
    OutcomeUnknown,
    ServerError,
    Unavailable,
    Unreachable,
    from_status,
)
from etcd_client.types import Json

T = TypeVar("T")
logger = logging.getLogger(__name__)

NOTE = "Grpc-Metadata-etcd-py-note"
"""The header with the note of a change, percent-encoded."""
# An answer larger than this in an error message would hide the message.
_EXCERPT_BYTES = 200
_MIN_ATTEMPT_S = 0.05
_MIN_ROUND_S = 0.5
"""No repetition begins with less time left than this, or than a fifth of the call's time: a write would be
sent, and its outcome be unknown."""
_FAIR_ATTEMPT_S = 1.0
"""A repetition that times out sooner than this says nothing about the endpoint."""
_SHORTEST_PROBE_S, _LONGEST_PROBE_S = 0.2, 1.0
"""The wait for a page that may explain a failure: a fifth of the time of a call, within these limits."""
_DIAGNOSIS_VALID_S = 2.0
_NO_SUCH_PATH = (404, "Not Found")
"""From 3.6 on, etcd's gateway gives an unknown path the code of a missing lease or member, with this text."""
# etcd's words for a client certificate with a common name (server/embed/serve.go).
REFUSED_NAME = "CommonName of client sending a request against gateway"
_operation_ends_at_s: ContextVar[float] = ContextVar("etcd_client.operation_ends_at_s", default=inf)


class Backoff:
    """Waits that double from `base_s` to `max_s`, each drawn between half of itself and all of it.

    Not thread-safe: one for each loop that retries.
    """

    def __init__(self, random: Random, *, base_s: float = 0.1, max_s: float = 5.0) -> None:
        self._random = random
        self._base_s = base_s
        self._max_s = max_s
        self._step = 0

    def next_s(self) -> float:
        """How long to wait before the next attempt, in seconds."""
        ceiling = min(self._max_s, self._base_s * 2.0 ** min(self._step, 30))
        self._step += 1
        return ceiling * (0.5 + 0.5 * self._random.random())

    def reset(self) -> None:
        """Begin again from `base_s`, after a success."""
        self._step = 0


class BaseSession:
    """The endpoints of one cluster and the calls to them, as coroutines (see runtime.py).

    find: finds the endpoints by DNS, if they are not given. diagnoses: after a failure, pages of the members
    are requested to find its cause, and during a watch to notice their silence.
    lost_in_children: as for a client.
    """

    def __init__(
        self,
        endpoints: tuple[str, ...],
        transport: AsyncTransport,
        runtime: Runtime,
        *,
        timeout_s: float,
        connect_timeout_s: float,
        random: Random,
        tokens: Tokens | None = None,
        find: Find | None = None,
        diagnoses: bool = False,
        lost_in_children: bool = False,
        clock: Callable[[], float] = time.monotonic,
        wait: Callable[[float], object] | None = None,
    ) -> None:
        self._endpoints = Endpoints(endpoints, find, clock)
        self._finds_endpoints = find is not None
        self._tokens = tokens
        self.runtime = runtime
        self.timeout_s = timeout_s
        self.random = random
        self.history = History()
        self.lost_in_children = lost_in_children
        self._transport = transport
        self._connect_timeout_s = connect_timeout_s
        self.clock = clock
        self._closing = runtime.flag()
        self._wait = wait
        self._diagnoses = diagnoses
        self._probe_s = max(_SHORTEST_PROBE_S, min(timeout_s / 5, _LONGEST_PROBE_S))
        self._diagnosed: dict[str, tuple[float, str]] = {}
        self.silence = SilenceCheck(self, is_enabled=diagnoses)
        self.linearizable_answers = 0

    @property
    def endpoints(self) -> tuple[str, ...]:
        """The known endpoints; none before the first call if DNS has them."""
        return self._endpoints.known

    def use_endpoints(self, endpoints: tuple[str, ...]) -> None:
        """Send further calls to these endpoints of the same cluster."""
        self._endpoints.known = endpoints
        self.silence.start()

    def endpoints_after(self, endpoint: str) -> list[str]:
        """The other endpoints, in the order in which they are tried after this endpoint."""
        known = self.endpoints
        at = known.index(endpoint) if endpoint in known else 0
        return [each for each in known[at:] + known[:at] if each != endpoint]

    def avoid(self, silent: str, other: str) -> None:
        """Send no call to a silent member for a while. The member `other` has just answered."""
        self._endpoints.avoid(silent, other)

    async def ping(self, endpoint: str, limit_s: float) -> bool:
        """Whether the member answers a request for a page, with any status."""
        if self.closed:
            return False
        request = Request(f"{endpoint}/version", b"", limit_s, limit_s, method="GET")
        try:
            with closing(await self._transport.send(request)) as response:
                await response.read()
        except TransportError:
            return False
        self.silence.heard(endpoint)
        return True

    def find_endpoints_with(self, find: Find) -> None:
        """Let `find` name the endpoints, as DNS would. Call it before the first request."""
        self._endpoints = Endpoints((), find, self.clock)
        self._finds_endpoints = True

    @property
    def has_user(self) -> bool:
        """Calls are made in the name of a user."""
        return self._tokens is not None

    def may_be_rotating(self, error: EtcdError) -> bool:
        """Whether the user may be refused only because the password is being rotated; see `Tokens`."""
        return self._tokens is not None and self._tokens.may_be_rotating(error)

    @property
    def closed(self) -> bool:
        return self._closing.is_set()

    async def close_async(self) -> None:
        """Close the session: no further calls; waits between attempts end now."""
        self._closing.set()
        await self._transport.close()

    async def preferred_async(self) -> str:
        """The endpoint that answered last. Raises Unreachable if DNS names none."""
        return (await self.in_order_async())[0]

    def prefer(self, endpoint: str) -> None:
        """Ask this one of the endpoints first, until it fails."""
        self._endpoints.prefer(endpoint)

    async def in_order_async(self) -> tuple[str, ...]:
        """All endpoints, the preferred one first. Raises Unreachable if DNS names none."""
        if self.endpoints:
            return self._endpoints.in_order(self._connect_timeout_s)
        return await self.runtime.offload(lambda: self._endpoints.in_order(self._connect_timeout_s))

    async def rotate_async(self, failed: str, limit_s: float = inf) -> None:
        """Prefer the endpoint after `failed`, unless another thread has done so already.

        limit_s: how long DNS may take, if it is asked.
        """
        limit_s = min(limit_s, self._connect_timeout_s)
        if self._finds_endpoints:
            await self.runtime.offload(lambda: self._endpoints.failed(failed, limit_s))
        else:
            self._endpoints.failed(failed, limit_s)

    async def pause(self, pause_s: float) -> None:
        """Waits between two attempts; `close` ends the wait."""
        if self._wait is None:
            await self.runtime.wait(self._closing, pause_s)
        else:
            self._wait(pause_s)

    @contextmanager
    def limited(self, limit_s: float) -> Iterator[None]:
        """Gives the calls of this thread or task inside the block `limit_s` in all.

        The block must start no task, which would inherit the limit.
        """
        outer = _operation_ends_at_s.set(min(self.clock() + limit_s, _operation_ends_at_s.get()))
        try:
            yield
        finally:
            _operation_ends_at_s.reset(outer)

    def allowed_s(self, timeout_s: float) -> float:
        """Shortens `timeout_s` to what is left of a `limited` block."""
        return min(timeout_s, max(_operation_ends_at_s.get() - self.clock(), _MIN_ATTEMPT_S))

    async def call_async(
        self,
        path: str,
        body: Json,
        *,
        repeatable: bool,
        endpoint: str | None = None,
        stream: bool = False,
        timeout_s: float | None = None,
        note: str = "",
    ) -> Json:
        """POSTs `body` to `path` and returns the answer; with `stream`, the first message of the stream.

        `endpoint` pins the call to one endpoint. Takes at most about `timeout_s`, by default the session's.
        Raises the errors of etcd_client.errors: an answer of one endpoint rather than that another one is not
        there. `note`: why the change is made.
        """
        limit_s = self.allowed_s(self.timeout_s if timeout_s is None else timeout_s)
        try:
            with self.limited(limit_s):  # An attempt can be several requests, if it has to log in.
                return await self._repeated(
                    path, body, repeatable, endpoint, stream, self.clock() + limit_s, note
                )
        except (Unreachable, Unavailable, OutcomeUnknown) as error:
            # A caller that sets a limit of its own, such as the rest of a lease, has no time beyond it.
            if timeout_s is None or timeout_s > self.timeout_s:
                await self.explain(error, only_there=bool(endpoint))
            raise

    async def explain(self, error: EtcdError, *, only_there: bool = False) -> None:
        """Sets the error's `diagnosis` if a member has no leader. only_there: ask no other endpoint."""
        there = [error.endpoint] if error.endpoint and not isinstance(error, Unreachable) else []
        others = [] if only_there else [each for each in self.endpoints if each != error.endpoint]
        end_s = min(self.clock() + 2 * self._probe_s, _operation_ends_at_s.get())
        for endpoint in (*there, *others):
            if error.diagnosis or self.clock() >= end_s:
                return
            error.diagnosis = await self.diagnosis_async(endpoint)

    async def diagnosis_async(self, endpoint: str) -> str:
        """Why this member has no leader, and what to do; empty if it has one, or does not say it."""
        if not self._diagnoses or self.closed:
            return ""
        found_s, text = self._diagnosed.get(endpoint, (-inf, ""))
        if self.clock() - found_s >= _DIAGNOSIS_VALID_S:
            from etcd_client.connection.quorum import diagnose

            text = await diagnose(partial(self._probe, endpoint))
            self._diagnosed[endpoint] = (self.clock(), text)
        return text

    async def _probe(self, endpoint: str, path: str, body: Json | None) -> bytes:
        """Fetch a page that may explain a failure; see `quorum.Fetch`."""
        request = Request(
            url=endpoint + path,
            body=b"" if body is None else _encoded(body),
            connect_timeout_s=self._probe_s,
            read_timeout_s=self._probe_s,
            headers=header_of(self._tokens.current if self._tokens else ""),
            method="GET" if body is None else "POST",
        )
        try:
            with closing(await self._transport.send(request)) as response:
                return await response.read() if response.status == 200 else b""
        except TransportError:
            return b""

    async def _repeated(
        self,
        path: str,
        body: Json,
        repeatable: bool,
        endpoint: str | None,
        stream: bool,
        deadline: float,
        note: str,
    ) -> Json:
        """The attempts of one call, until `deadline` on the session's clock."""
        backoff = Backoff(self.random, max_s=1.0)
        min_round_s = max(_MIN_ATTEMPT_S, min((deadline - self.clock()) / 5, _MIN_ROUND_S))
        last: EtcdError | None = None
        is_repetition = False
        while True:
            endpoints = (endpoint,) if endpoint else await self.in_order_async()
            full: NoSpace | None = None
            for turn, target in enumerate(endpoints):
                if self.closed:
                    raise Closed("the client is closed")
                remaining_s = deadline - self.clock()
                if last is not None and remaining_s <= _MIN_ATTEMPT_S:
                    raise last
                # A read leaves time for the endpoints that have not been asked; a write that has been
                # sent is not sent elsewhere, so it may wait for its answer until the end.
                share_s = remaining_s / (len(endpoints) - turn)
                share_end_s = self.clock() + share_s
                try:
                    answer = await self._attempt_as_user(
                        _Attempt(
                            target,
                            connect_timeout_s=min(share_s, self._connect_timeout_s),
                            read_timeout_s=share_s if repeatable else remaining_s,
                            repeatable=repeatable,
                            stream=stream,
                            note=note,
                        ),
                        path,
                        body,
                    )
                except (Unreachable, Unavailable) as error:
                    timed_out = error.code is None and self.clock() >= share_end_s
                    is_cut_short = is_repetition and timed_out and share_s < _FAIR_ATTEMPT_S
                    if last is None or (_weight(error) >= _weight(last) and not is_cut_short):
                        last = error
                    if endpoint and isinstance(error, Unreachable):
                        raise  # the question is about this member, and that is the answer
                    if len(endpoints) == 1 and isinstance(error, AtLearner):
                        raise  # only a person can promote it
                    if not endpoint:
                        await self.rotate_async(target, deadline - self.clock())
                except OutcomeUnknown:
                    # This write cannot be sent again, but the next call need not wait for the same member.
                    if not endpoint:
                        await self.rotate_async(target, deadline - self.clock())
                    raise
                except NoSpace as error:
                    # Unlike the quota, a disk is one member's. That member has refused before proposing.
                    if len(endpoints) == 1 or error.text != DISK_FULL:
                        raise
                    last = full = error
                    await self.rotate_async(target, deadline - self.clock())
                else:
                    self._endpoints.answered()
                    return answer
            if full is not None:
                raise full
            pause_s = backoff.next_s()
            if deadline - self.clock() <= pause_s + min_round_s:
                raise last or Unavailable("timed out")
            await self.pause(pause_s)
            is_repetition = True

    async def open_stream(
        self,
        endpoint: str,
        path: str,
        body: Json,
        *,
        token: str,
        headers: Mapping[str, str],
        idle_timeout_s: float,
        head_timeout_s: float | None = None,
    ) -> AsyncResponse:
        """POSTs `body` and returns the answer, which must be a stream. One attempt, to one endpoint.

        head_timeout_s: how long the first message may take; None: the client's timeout_s.
        Raises the errors of etcd_client.errors; TransportError becomes Unreachable or Unavailable.
        """
        if self.closed:
            raise Closed("the client is closed")
        request = Request(
            url=endpoint + path,
            body=_encoded(body),
            connect_timeout_s=self.allowed_s(self._connect_timeout_s),
            read_timeout_s=self.allowed_s(self.timeout_s if head_timeout_s is None else head_timeout_s),
            body_timeout_s=idle_timeout_s,
            headers={**headers, **header_of(token)},
        )
        try:
            response = await self._transport.send(request)
            self.silence.heard(endpoint)
            if response.status == 200:
                self._endpoints.answered()
                return response
            try:
                raise _error_answer(response.status, await response.read(), endpoint, repeatable=True)
            finally:
                response.close()
        except TransportError as error:
            raise no_answer(error, endpoint, repeatable=True) from error

    async def token(self, endpoint: str, *, instead_of: str | None = None) -> str:
        """The user's token, "" without a user; another one than `instead_of`, which was refused."""
        if self._tokens is None:
            return ""
        attempt = _Attempt(
            endpoint,
            connect_timeout_s=self._connect_timeout_s,
            read_timeout_s=self.timeout_s,
            repeatable=True,
        )
        return await self._token(self._tokens, attempt, instead_of)

    async def _token(self, tokens: Tokens, attempt: _Attempt, refused: str | None = None) -> str:
        async def ask(path: str, body: Json) -> Json:
            return await self._attempt(replace(attempt, repeatable=True, stream=False), path, body, "")

        if refused is None:
            return await tokens.get(ask, attempt.read_timeout_s)
        return await tokens.renew(refused, ask, attempt.read_timeout_s)

    async def _attempt_as_user(self, attempt: _Attempt, path: str, body: Json) -> Json:
        """One attempt with the user's token, and one more with a new token if it is refused for its token."""
        if self._tokens is None:
            return await self._attempt(attempt, path, body, "")
        token = await self._token(self._tokens, attempt)
        try:
            return await self._attempt(attempt, path, body, token)
        except EtcdError as error:
            if not is_about_the_token(error):
                raise
        return await self._attempt(attempt, path, body, await self._token(self._tokens, attempt, token))

    async def _attempt(self, attempt: _Attempt, path: str, body: Json, token: str) -> Json:
        endpoint, repeatable = attempt.endpoint, attempt.repeatable
        request = Request(
            url=endpoint + path,
            body=_encoded(body),
            connect_timeout_s=max(self.allowed_s(attempt.connect_timeout_s), _MIN_ATTEMPT_S),
            read_timeout_s=max(self.allowed_s(attempt.read_timeout_s), _MIN_ATTEMPT_S),
            headers=header_of(token)
            | ({NOTE: quote(attempt.note, errors="replace")} if attempt.note else {}),
        )
        began_s = self.clock()
        try:
            response = await self._transport.send(request)
            self.silence.heard(endpoint)
            logger.debug("%s: %s in %.1f ms", request.url, response.status, 1000 * (self.clock() - began_s))
            try:
                if response.status != 200:
                    raise _error_answer(
                        response.status, await response.read(), endpoint, repeatable=repeatable
                    )
                content = await response.read()
            finally:
                response.close()
        except TransportError as error:
            raise no_answer(error, endpoint, repeatable=repeatable) from error
        if not attempt.stream:
            return decode(content, endpoint)
        lines = content.split(b"\n", 1)
        return result_of_frame(decode(lines[0], endpoint), endpoint, repeatable=repeatable)


class Session(BaseSession):
    """A session whose calls block. Thread-safe. The options are those of `BaseSession`."""

    def __init__(self, endpoints: tuple[str, ...], transport: Transport, **options: Any) -> None:
        super().__init__(endpoints, BlockingTransport(transport), THREADS, **options)
        self._blocking_transport = transport

    call = blocking(BaseSession.call_async)
    close = blocking(BaseSession.close_async)
    diagnosis = blocking(BaseSession.diagnosis_async)
    in_order = blocking(BaseSession.in_order_async)
    preferred = blocking(BaseSession.preferred_async)
    rotate = blocking(BaseSession.rotate_async)

    def end_calls_at_silence(self) -> None:
        """Let no call wait for a member that was left, if the transport can `disconnect`.

        A write then ends as OutcomeUnknown, although a member that is only busy would have answered it.
        """
        self.silence.on_silence = getattr(self._blocking_transport, "disconnect", None)

    def try_all(self, path: str, bodies: Sequence[Json], gap_s: float = 0.0) -> list[Json | None]:
        """Sends calls to one endpoint without waiting for each answer, if the transport can: `send_all`.

        Returns the answers of the first calls, those that were sent; None for one that has failed or whose
        outcome is unknown. The caller makes these and the others by `call`. gap_s: between two calls.
        """
        send_all = getattr(self._blocking_transport, "send_all", None)
        if send_all is None or len(bodies) < 2 or self.closed:
            return []
        try:
            endpoint = self.preferred()
            headers = header_of(finish(self.token(endpoint)))
        except EtcdError:
            return []
        request = Request(endpoint + path, b"", self._connect_timeout_s, self.timeout_s, headers=headers)
        return list(send_all(request, bodies, gap_s))

    def open_page(
        self, endpoint: str, method: str, target: str, body: Json, *, idle_timeout_s: float | None = None
    ) -> Response:
        """Requests a page of the v2 API, or another one, from one endpoint; the answer has any status.

        body: JSON, or the parameters of a form if the target begins with /v2/keys. idle_timeout_s: how long
        the body may take after the head. Raises Closed, and the errors of a request without an answer.
        """
        if self.closed:
            raise Closed("the client is closed")
        is_form = target.startswith("/v2/keys")
        headers = {"Content-Type": "application/x-www-form-urlencoded"} if is_form else {}
        request = Request(
            url=endpoint + target,
            body=urlencode(body).encode() if is_form else _encoded(body),
            connect_timeout_s=self._connect_timeout_s,
            read_timeout_s=self.timeout_s,
            body_timeout_s=idle_timeout_s,
            method=method,
        )
        logins = self._tokens.basic_logins() if self._tokens else [{}]
        try:
            for login in logins:
                response = self._blocking_transport.send(replace(request, headers=headers | login))
                if response.status != 401 or login is logins[-1]:
                    break
                response.close()
        except TransportError as error:
            raise no_answer(error, endpoint, repeatable=method == "GET") from error
        self._endpoints.answered()
        self.silence.heard(endpoint)
        return response


@dataclass(frozen=True, slots=True)
class _Attempt:
    """Where one request goes, and what it may take and mean. `stream`: only the first message counts."""

    endpoint: str
    connect_timeout_s: float
    read_timeout_s: float
    repeatable: bool
    stream: bool = False
    note: str = ""


def _weight(error: EtcdError) -> int:
    """How much an error tells: what a voter answered, that a server was reached, that none was."""
    if isinstance(error, Unreachable):
        return 0
    return 1 if error.code is None or isinstance(error, AtLearner) else 2


def decode(content: bytes, endpoint: str) -> Json:
    """The JSON object in `content`. Raises BadAnswer."""
    try:
        document = json.loads(content)
    except ValueError:
        document = None
    if not isinstance(document, dict):
        excerpt = content[:_EXCERPT_BYTES].decode("utf-8", "replace")
        raise BadAnswer(f"the answer is not a JSON object: {excerpt!r}", endpoint=endpoint)
    return document


def parsed(parse: Callable[[Json], T], document: Json, endpoint: str) -> T:
    """`parse(document)`. Raises BadAnswer when a field is missing or of the wrong shape."""
    try:
        return parse(document)
    except (AttributeError, KeyError, TypeError, ValueError) as error:
        excerpt = json.dumps(document)[:_EXCERPT_BYTES]
        raise BadAnswer(
            f"the answer has not the expected shape ({error}): {excerpt}", endpoint=endpoint
        ) from error


def result_of_frame(frame: Json, endpoint: str, *, repeatable: bool) -> Json:
    """The `result` of one message of a stream. Raises the error that an `error` frame stands for."""
    error = frame.get("error")
    if error is not None:
        details = error if isinstance(error, dict) else {"message": str(error)}
        # grpc-gateway v1 says grpc_code, v2 says code.
        code = int(details.get("grpc_code") or details.get("code") or UNKNOWN)
        text = str(details.get("message", "error without a message"))
        raise from_status(code, text, endpoint=endpoint, repeatable=repeatable)
    result = frame.get("result")
    if not isinstance(result, dict):
        raise BadAnswer(f"a stream message without result or error: {frame!r}", endpoint=endpoint)
    return result


def _encoded(body: Json) -> bytes:
    return json.dumps(body, separators=(",", ":")).encode("ascii")


def _error_answer(status: int, content: bytes, endpoint: str, *, repeatable: bool) -> EtcdError:
    """The error for an answer whose HTTP status is not 200."""
    try:
        document = json.loads(content)
    except ValueError:
        document = None
    if isinstance(document, dict) and "code" in document:
        text = str(document.get("message") or document.get("error") or f"HTTP status {status}")
        code = UNIMPLEMENTED if (status, text) == _NO_SUCH_PATH else int(document["code"])
        return from_status(code, text, endpoint=endpoint, repeatable=repeatable)
    words = content[:_EXCERPT_BYTES].decode("utf-8", "replace").strip() or "no text"
    if isinstance(document, dict):  # a limit of the server, or the only message of a stream
        inner = document.get("error")
        words = str((inner if isinstance(inner, dict) else document).get("message", words))
    if REFUSED_NAME in words:
        text = (
            "with authentication on, the JSON gateway refuses client certificates that have a common name: "
            "use one without, such as `etcd-pyctl cert client` creates"
        )
        return CommonNameRefused(text, code=16, endpoint=endpoint)
    text = f"HTTP status {status}: {words}"
    if status in (404, 405):
        return from_status(UNIMPLEMENTED, text, endpoint=endpoint, repeatable=repeatable)
    if 400 <= status < 500:
        return from_status(3, text, endpoint=endpoint, repeatable=repeatable)
    # A 502, 503 or 504 without etcd's body comes from a proxy, which may have passed the request on.
    if status in (502, 503, 504):
        return from_status(14, text, endpoint=endpoint, repeatable=repeatable)
    return ServerError(text, endpoint=endpoint) if repeatable else OutcomeUnknown(text, endpoint=endpoint)


def no_answer(error: TransportError, endpoint: str, *, repeatable: bool) -> EtcdError:
    """The error for a request that got no complete answer."""
    if isinstance(error, ConnectFailed):
        return Unreachable(f"cannot connect: {error}", endpoint=endpoint)
    if repeatable:
        return Unavailable(f"no answer: {error}", endpoint=endpoint)
    return OutcomeUnknown(f"no answer, so it may have been done or not: {error}", endpoint=endpoint)
