"""Reads ranges in pages when their answer is too large for one message. It does no I/O itself.

Up to 3.4.16, the JSON gateway of etcd passes no answer above 4 MiB. Only the server knows the sizes of the
values, so each refusal halves the page.

Invariant: the result is the answer that the request would have had, at one revision.
"""

from __future__ import annotations

from base64 import b64decode
from collections.abc import Awaitable, Callable
from contextlib import suppress

from etcd_client.errors import MessageTooLarge, OutOfRange
from etcd_client.types import Json, base64_text

RANGE, TXN = "/v3/kv/range", "/v3/kv/txn"
_ATTEMPTS = 3
_SORT_FIELDS = {"VERSION": "version", "CREATE": "create_revision", "MOD": "mod_revision"}

AskRange = Callable[[Json], Awaitable[Json]]


def ranges_of(path: str, body: Json) -> list[Json]:
    """Return the range requests in a read-only request: a single range, or a transaction of nothing but
    ranges.

    Returns an empty list for any other request. ``path`` is the API endpoint, and ``body`` the request's
    JSON.
    """
    if path == RANGE:
        return [body]
    operations = body.get("success", ()) if path == TXN and not body.get("compare") else ()
    ranges = [each.get("request_range") for each in operations]
    return ranges if all(ranges) else []


async def answer_in_pages(ask: AskRange, path: str, ranges: list[Json]) -> Json:
    """Read ``ranges`` in several smaller requests, and return the answer that the original request would have
    had.

    ``ranges`` is the result of `ranges_of`, and ``ask`` sends one range request. Raises EtcdError.
    """
    for _ in range(_ATTEMPTS - 1):
        with suppress(OutOfRange):  # The revision was compacted meanwhile, or another member lacks it yet.
            return await _answer(ask, path, ranges)
    return await _answer(ask, path, ranges)


async def _answer(ask: AskRange, path: str, ranges: list[Json]) -> Json:
    first: Json = {
        name: ranges[0][name] for name in ("key", "range_end", "serializable") if name in ranges[0]
    }
    header = (await ask({**first, "count_only": True}))["header"]
    answers = [
        {"header": header, **await _range(ask, {**each, "revision": _revision(each, header)})}
        for each in ranges
    ]
    if path == RANGE:
        return answers[0]
    return {"header": header, "succeeded": True, "responses": [{"response_range": each} for each in answers]}


def _revision(request: Json, header: Json) -> str:
    return str(int(request.get("revision", 0)) or header["revision"])


async def _range(ask: AskRange, request: Json) -> Json:
    """Read one range of keys page by page, halving the page size whenever an answer is too large.

    Pages come in the order of the keys, so any other requested order is sorted here.
    """
    plain = {name: value for name, value in request.items() if name not in ("sort_order", "sort_target")}
    count = int((await ask({**plain, "limit": "0", "count_only": True})).get("count", 0))
    target, is_descending = request.get("sort_target", "KEY"), request.get("sort_order") == "DESCEND"
    limit, is_sorted = max(0, int(request.get("limit", 0))), target != "KEY" or is_descending
    if target == "VALUE":
        plain.pop("keys_only", None)
    wanted = 0 if request.get("count_only") else count if is_sorted or not limit else limit
    kvs: list[Json] = []
    page_keys, has_more = wanted, False
    while len(kvs) < wanted:
        try:
            page = await ask({**plain, "limit": str(min(page_keys, wanted - len(kvs)))})
        except MessageTooLarge:
            if page_keys == 1:
                raise
            page_keys //= 2
            continue
        kvs += page.get("kvs", ())
        if not (has_more := bool(page.get("more"))):
            break
        plain["key"] = base64_text(b64decode(kvs[-1]["key"]) + b"\0")
    if is_sorted:
        kvs.sort(key=lambda kv: _sort_value(kv, target), reverse=is_descending)
        has_more, kvs = 0 < limit < len(kvs), kvs[: limit or None]
    if request.get("keys_only"):
        kvs = [{**kv, "value": ""} for kv in kvs]
    return {"kvs": kvs, "more": has_more, "count": str(count)}


def _sort_value(kv: Json, target: str) -> int | bytes:
    if target in _SORT_FIELDS:
        return int(kv.get(_SORT_FIELDS[target], 0))
    return b64decode(kv.get(target.lower(), ""))
