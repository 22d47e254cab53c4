"""The endpoint /revisions: which revision the store had at a time, and when revisions were made.

    {"at": 1782907200000}      {"revision": 1200}
    {"of": [1200, 1300]}       {"times": [1782907199500, null]}

Times are Unix times in milliseconds. An error has the form of the JSON gateway. etcd does not record times,
and has no such endpoint.
"""

from __future__ import annotations

import json
from collections.abc import Callable
from typing import Any

from etcd_server.api.errors import HTTP_STATUS, Code
from etcd_server.storage.errors import StorageError
from etcd_server.storage.revision_times import Records, TimeUnknown
from etcd_server.transport.answers import JSON, HttpAnswer
from etcd_server.transport.http.protojson import curly_quotes, dump

MOST_REVISIONS = 10_000
"""In one request."""
LARGEST = (1 << 63) - 1
_SHORT_BYTES = 1000
_EXPECTED = f'expected {{"at": UNIX-TIME-IN-MS}}, or {{"of": [REVISION, ...]}} with at most {MOST_REVISIONS}'


def asked_time_ms(body: bytes) -> int | None:
    """The time whose revision is asked for. Only a short body is parsed, because the loop calls this."""
    match _document(body) if len(body) <= _SHORT_BYTES else None:
        case {"at": int(time_ms)} if _is_number(time_ms):
            return time_ms
    return None


def answer(body: bytes, read: Callable[[], Records], replicated: range = range(0)) -> HttpAnswer:
    """Answer a request.

    read: reads the member's own record; raises StorageError. replicated: the revisions that the store had in
    the second that is asked for, if the replicated times tell.
    """
    try:
        match _document(body):
            case {"at": time_ms} if _is_number(time_ms):
                return HttpAnswer(200, [JSON], dump({"revision": _revision_at(time_ms, read, replicated)}))
            case {"of": [*revisions]} if len(revisions) <= MOST_REVISIONS and all(map(_is_number, revisions)):
                return HttpAnswer(200, [JSON], dump({"times": list(map(read().time_of, revisions))}))
    except TimeUnknown as error:
        return _error(Code.NOT_FOUND, str(error))
    except StorageError as error:
        return _error(Code.INTERNAL, str(error))
    return _error(Code.INVALID_ARGUMENT, _EXPECTED + curly_quotes(body))


def _revision_at(time_ms: int, read: Callable[[], Records], replicated: range) -> int:
    """The replicated times decide. They are whole seconds, so the member's record chooses within one."""
    if not replicated:
        return read().revision_at(time_ms)
    try:
        return min(max(read().revision_at(time_ms), replicated[0]), replicated[-1])
    except TimeUnknown:
        return replicated[-1]


def _document(body: bytes) -> Any:
    try:
        return json.loads(body)
    except (ValueError, RecursionError):
        return None


def _is_number(value: object) -> bool:
    return type(value) is int and 0 <= value <= LARGEST


def _error(code: Code, text: str) -> HttpAnswer:
    return HttpAnswer(HTTP_STATUS[code], [JSON], dump({"error": text, "code": int(code), "message": text}))
