"""/v2/keys: HTTP requests as requests of the v2 service, and its responses as HTTP answers.

`parse` and the answers do no I/O. Statuses, headers and bodies are those of etcd 3.4
(etcdserver/api/v2http/client.go). A form is read as by Go's net/http: the body of PUT and POST, then the
query; the first value of a name counts.
"""

from __future__ import annotations

import codecs
import time
from collections.abc import Mapping, Sequence
from html import escape
from posixpath import normpath
from string import punctuation
from typing import TYPE_CHECKING
from urllib.parse import quote, unquote_to_bytes

from etcd_server.api.errors import (
    AuthRevisionOld,
    EtcdError,
    InvalidAuthToken,
    PermissionDenied,
    Stopped,
    UserNameEmpty,
    UserNotFound,
)
from etcd_server.api.proto.v2_pb2 import V2Request, V2Response
from etcd_server.machine.v2 import errors
from etcd_server.machine.v2.errors import V2Refusal
from etcd_server.machine.v2.events import SECOND_NS
from etcd_server.machine.v2.users import USERS_ROOT, User
from etcd_server.services.rpc.v2.keys import KEYS, WATCH
from etcd_server.services.turn.caller import Caller, CallerKind
from etcd_server.services.turn.events import Batch
from etcd_server.transport.answers import JSON, Headers, HttpAnswer, Request, header_of
from etcd_server.transport.exchanges import Exchange
from etcd_server.transport.http.v2.guard import Entrance, GuardV2
from etcd_server.transport.http.v2.members import CLUSTER_ID_HEADER

if TYPE_CHECKING:
    from etcd_server.services.member.engine import Engine

PATH = "/v2/keys"
METHODS = "HEAD,GET,PUT,POST,DELETE"
"""In the order of etcd's header Allow."""

INDEX_HEADER = "X-Etcd-Index"

_FORM = "application/x-www-form-urlencoded"
_WITH_BODY = frozenset(("PUT", "POST"))
_HEXADECIMAL = frozenset("0123456789abcdefABCDEF")
_LARGEST = 2**64 - 1
_TRUE = frozenset(("1", "t", "T", "TRUE", "true", "True"))
_FALSE = frozenset(("0", "f", "F", "FALSE", "false", "False"))
_NUMBERS = {
    "GET": V2Request.GET,
    "HEAD": V2Request.GET,
    "PUT": V2Request.PUT,
    "POST": V2Request.POST,
    "DELETE": V2Request.DELETE,
}
_REFUSED_USER = (AuthRevisionOld, InvalidAuthToken, PermissionDenied, UserNameEmpty, UserNotFound)

# Go replaces each invalid byte, Python each beginning of a character.
codecs.register_error("each byte", lambda error: ("\ufffd" * (error.end - error.start), error.end))


# --- requests -----------------------------------------------------------------------------------------------


def parse(request: Request, now_ns: int) -> tuple[V2Request, bool]:
    """The request for the service, and whether it is a watch. Raises V2Refusal."""
    form = _form(request) if request.query or request.body else {}
    path = request.path.removeprefix(PATH).removesuffix("/")  # Empty for the root.
    if path.startswith(USERS_ROOT):
        raise V2Refusal(errors.UNAUTHORIZED, f"{USERS_ROOT} is reserved for users and roles")
    parsed = V2Request(method=_NUMBERS[request.method], path=path, time_ns=now_ns)
    if "value" in form:
        parsed.value = form.pop("value")
    if not form:
        return parsed, False
    parsed.prev_index, parsed.wait_index = _index(form, "prevIndex"), _index(form, "waitIndex")
    parsed.recursive = _switch(form, "recursive")
    _switch(form, "sorted")  # Directories are always sorted.
    is_watch = _switch(form, "wait")
    parsed.dir, parsed.quorum, parsed.stream = (_switch(form, name) for name in ("dir", "quorum", "stream"))
    if is_watch and request.method != "GET":
        raise V2Refusal(errors.INVALID_FIELD, '"wait" can only be used with GET requests')
    if form.get("prevValue") == "":
        raise V2Refusal(errors.PREVIOUS_VALUE_REQUIRED, '"prevValue" cannot be empty')
    parsed.prev_value = form.get("prevValue", "")
    parsed.no_value = _switch(form, "noValueOnSuccess")
    if form.get("ttl"):
        parsed.expires_ns = _signed(now_ns + _signed(_ttl_s(form["ttl"]) * SECOND_NS))
    if "prevExist" in form:
        parsed.prev_exist = _switch(form, "prevExist", "prevExist")
    if _switch(form, "refresh", "refresh"):
        parsed.refresh = True
        if parsed.value:
            raise V2Refusal(errors.VALUE_ON_REFRESH, "A value was provided on a refresh")
        if not form.get("ttl"):
            raise V2Refusal(errors.TTL_REQUIRED_ON_REFRESH, "No TTL value set")
    return parsed, is_watch and not parsed.quorum


def has_form(headers: Sequence[tuple[str, str]]) -> bool:
    """Whether the body of a request with these headers is a form."""
    kind = header_of(headers, "content-type")
    return kind == _FORM or kind.partition(";")[0].strip().lower() == _FORM


def _form(request: Request) -> dict[str, str]:
    form: dict[str, str] = {}
    if request.method in _WITH_BODY and request.body and has_form(request.headers):
        _read_pairs(request.body.decode("latin-1"), form)
    if request.query:
        _read_pairs(request.query.encode().decode("latin-1"), form)
    return form


def _read_pairs(text: str, form: dict[str, str]) -> None:
    """Add the pairs of a query. text: a character for each byte. Raises V2Refusal."""
    for pair in text.split("&"):
        if ";" in pair:
            raise V2Refusal(errors.INVALID_FORM, "invalid semicolon separator in query")
        if pair:
            name, _, value = pair.partition("=")
            form.setdefault(unescaped(name), unescaped(value))


def unescaped(text: str) -> str:
    """Decode a part of a query. text: a character for each byte. Raises V2Refusal."""
    if "+" in text:
        text = text.replace("+", " ")
    if "%" not in text:
        return text if text.isascii() else text.encode("latin-1").decode("utf-8", "each byte")
    for part in text.split("%")[1:]:
        if len(part) < 2 or not _HEXADECIMAL.issuperset(part[:2]):
            raise V2Refusal(errors.INVALID_FORM, f'invalid URL escape "%{part[:2]}"')
    return unquote_to_bytes(text.encode("latin-1")).decode("utf-8", "each byte")


def _number(text: str) -> int | None:
    """An unsigned number of 64 bits."""
    if text.isascii() and text.isdigit() and (number := int(text.lstrip("0")[:21] or "0")) <= _LARGEST:
        return number
    return None


def _index(form: Mapping[str, str], name: str) -> int:
    number = _number(form[name]) if name in form else 0
    if number is None:
        raise V2Refusal(errors.INDEX_NOT_A_NUMBER, f'invalid value for "{name}"')
    return number


def _ttl_s(text: str) -> int:
    number = _number(text)
    if number is None:
        raise V2Refusal(errors.TTL_NOT_A_NUMBER, 'invalid value for "ttl"')
    return number


def _switch(form: Mapping[str, str], name: str, shown: str = "") -> bool:
    """Read a boolean field of a form.

    shown: how etcd writes the name in the error; by default in quotation marks.
    """
    text = form.get(name)
    if text is None or text in _FALSE:
        return False
    if text not in _TRUE:
        shown = shown or f'"{name}"'
        raise V2Refusal(errors.INVALID_FIELD, f"invalid value for {shown}")
    return True


def _signed(number: int) -> int:
    """The number as Go keeps it in an int64: a huge TTL becomes a time in the past."""
    return (number + 2**63) % 2**64 - 2**63


# --- answers ------------------------------------------------------------------------------------------------


def redirect(request: Request) -> HttpAnswer | None:
    """The answer to a path with "//", "." or "..", as that of Go's net/http; None for other paths."""
    path = request.path
    if "//" not in path and "/." not in path:
        return None
    clean = normpath(path) + ("/" if path.endswith("/") else "")
    if clean == path:
        return None
    query = quote(request.query, safe=punctuation)  # A header can carry only ASCII.
    location = quote(clean, safe="/$&+,:;=@~") + (f"?{query}" if query else "")
    headers: Headers = [("Location", location)]
    if request.method not in ("GET", "HEAD"):
        return HttpAnswer(301, headers, b"")
    body = f'<a href="{escape(location)}">Moved Permanently</a>.\n\n'
    return HttpAnswer(301, [("Content-Type", "text/html; charset=utf-8"), *headers], body.encode())


def is_refused_user(error: EtcdError) -> bool:
    """Whether the users of the RPCs do not permit a request."""
    return isinstance(error, _REFUSED_USER)


def refusal_of(error: EtcdError) -> V2Refusal:
    """An error of the member as one of the v2 API."""
    if is_refused_user(error):
        return V2Refusal(errors.UNAUTHORIZED, "Insufficient credentials")
    return V2Refusal(errors.RAFT_INTERNAL_ERROR, error.text)


class KeysV2:
    """The handler of /v2/keys of one member."""

    def __init__(self, engine: Engine, guard: GuardV2) -> None:
        self._engine = engine
        self._guard = guard
        self._cluster = (CLUSTER_ID_HEADER, f"{engine.settings.cluster_id:x}")

    def take(self, request: Request, exchange: Exchange, batch: Batch) -> None:
        """Pass a request to the service."""
        redirected = redirect(request)
        if redirected is not None:
            exchange.respond(redirected)
            return
        try:
            parsed, is_watch = parse(request, time.time_ns())
        except V2Refusal as refusal:
            exchange.respond(self.refused(refusal))
            return
        if self._guard.is_open:
            caller = request.connection.caller_with(CallerKind.GATEWAY, {})
            self.send(parsed, is_watch, exchange, batch, caller)
        else:
            self._guard.enter(self._entrance(request, parsed, is_watch, exchange), batch)

    def _entrance(self, request: Request, parsed: V2Request, is_watch: bool, exchange: Exchange) -> Entrance:
        """A request as the guard takes it."""

        def permits(user: User | None) -> bool:
            path, is_write = request.path.removeprefix(PATH), request.method not in ("GET", "HEAD")
            users = self._engine.machine.v2.users
            return users.permits(user, path, is_write=is_write, is_recursive=parsed.recursive)

        def proceed(batch: Batch, caller: Caller) -> None:
            self.send(parsed, is_watch, exchange, batch, caller)

        def refuse(reason: str) -> None:
            exchange.respond(self.refused(V2Refusal(errors.UNAUTHORIZED, reason)))

        return Entrance(request, exchange, permits, proceed, refuse)

    def send(
        self, parsed: V2Request, is_watch: bool, exchange: Exchange, batch: Batch, caller: Caller
    ) -> None:
        """Pass a permitted request to the service, and answer it."""
        if is_watch:
            watch = _Watch(self, exchange)
            exchange.transport.streams.open(batch, exchange.exchange_id, WATCH, (parsed,), watch, caller)
        else:
            exchange.relay(batch, KEYS, parsed, self.answer, caller)

    def answer(self, answer: bytes | EtcdError) -> HttpAnswer:
        """The HTTP answer for a response of the service."""
        if isinstance(answer, EtcdError):
            return self.refused(refusal_of(answer))
        response = V2Response.FromString(answer)
        return HttpAnswer(response.status, self.headers_of(response), response.body)

    def refused(self, refusal: V2Refusal) -> HttpAnswer:
        """The answer to a request that has not reached the store."""
        status = refusal.error.status
        return HttpAnswer(status, self.headers(status, 0, 0), refusal.body(0))

    def headers_of(self, response: V2Response) -> Headers:
        """The headers of the answer for a response of the service."""
        header = response.header
        return self.headers(response.status, header.revision, header.raft_term)

    def headers(self, status: int, index: int, term: int) -> Headers:
        """The headers of an answer. index: of the store. Errors have none about raft."""
        headers = [JSON, self._cluster, (INDEX_HEADER, str(index))]
        if status < 300:
            headers.append(("X-Raft-Index", str(self._engine.machine.applied_index)))
            headers.append(("X-Raft-Term", str(term)))
        return headers


class _Watch:
    """The answer to a watch: its headers are sent at once, and each event is a line."""

    def __init__(self, keys: KeysV2, exchange: Exchange) -> None:
        self._keys = keys
        self._exchange = exchange
        self._is_begun = self._is_complete = False

    def message(self, message: bytes) -> None:
        response = V2Response.FromString(message)
        if self._is_begun:
            self._exchange.chunk(response.body)
        elif response.status == 200:
            self._is_begun = True
            self._exchange.begin(200, self._keys.headers_of(response))
        else:
            self._is_complete = True
            self._exchange.respond(self._keys.answer(message))

    def end(self, error: EtcdError | None) -> None:
        if self._is_begun:
            self._exchange.finish()
        elif not self._is_complete:
            self._exchange.respond(self._keys.answer(error or Stopped()))
