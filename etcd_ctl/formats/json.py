"""`-w json`: etcdctl's JSON, which is Go's encoding of clientv3's structures.

Most are etcd's messages with the names of their fields, without zero values. Leases, watches and lists of
endpoints have forms of their own.
"""

from __future__ import annotations

import json
from base64 import b64encode
from collections.abc import Callable
from typing import Any

from etcd_client.admin.gateway import Message, fields, methods
from etcd_ctl.formats import OWN_VERSION, Response

# Go writes these characters so that JSON can stand in HTML.
_ESCAPED = {"<": "\\u003c", ">": "\\u003e", "&": "\\u0026", "\u2028": "\\u2028", "\u2029": "\\u2029"}
_HEXADECIMAL = {"MemberAdd", "MemberRemove", "MemberUpdate", "MemberPromote", "MemberList"}


def text(response: Response, hexadecimal: bool) -> str:
    """One line. `hexadecimal`: the IDs in the responses about members, as text."""
    form = _FORMS.get(response.method)
    if form is not None:
        document = form(response.message, response.given)
    elif "rows" in response.message:
        document = response.message["rows"]
    else:
        document = plain(methods()[response.method].response, response.message)
        if hexadecimal and response.method in _HEXADECIMAL:
            document = _with_hexadecimal_ids(document)
    return f"{dumped(document)}\n"


def dumped(document: Any) -> str:
    """Compact JSON as Go writes it."""
    found = json.dumps(document, separators=(",", ":"), ensure_ascii=False)
    for character, escape in _ESCAPED.items():
        found = found.replace(character, escape)
    return found


def plain(kind: str, message: Message) -> dict[str, Any]:
    """A message of etcd without its zero values; a message in it remains even if it is empty."""
    found: dict[str, Any] = {}
    for field in fields(kind):
        value = message[field.name]
        if field.kind == "bytes":
            converted: Any = (
                [b64encode(each).decode() for each in value]
                if field.repeated
                else (b64encode(value).decode())
            )
        elif field.kind == "enum":
            converted = field.names.index(value)
        elif field.kind in ("int", "bool", "str"):
            converted = value
        elif field.repeated:
            converted = [plain(field.kind, each) for each in value]
        else:
            converted = None if value is None else plain(field.kind, value)
            if converted is not None:
                found[field.name] = converted
            continue
        if converted:
            found[field.name] = converted
    return {"Response": found} if kind == "ResponseOp" else found


def _header(message: Message) -> dict[str, Any]:
    return plain("ResponseHeader", message["header"]) if message["header"] else {}


def _with_hexadecimal_ids(document: dict[str, Any]) -> dict[str, Any]:
    header = document["header"]
    for name in ("cluster_id", "member_id"):
        header[name] = f"{header.get(name, 0):x}"
    for member in (*document.get("members", ()), *([document["member"]] if "member" in document else ())):
        member["ID"] = f"{member.get('ID', 0):x}"
    return document | {"members": document.get("members", [])}


def _watch(message: Message, given: dict[str, Any]) -> dict[str, Any]:
    return {
        "Header": _header(message),
        "Events": [plain("Event", each) for each in message["events"]] or None,
        "CompactRevision": message["compact_revision"],
        "Canceled": message["canceled"],
        "Created": message["created"],
        "CancelReason": message["cancel_reason"],
    }


def _time_to_live(message: Message, given: dict[str, Any]) -> dict[str, Any]:
    times = {"id": message["ID"], "ttl": message["TTL"], "granted-ttl": message["grantedTTL"]}
    keys = [b64encode(key).decode() for key in message["keys"]] or None
    return _header(message) | times | {"keys": keys}


_FORMS: dict[str, Callable[[Message, dict[str, Any]], Any]] = {
    "Watch": _watch,
    "LeaseGrant": lambda message, given: (
        _header(message) | {"ID": message["ID"], "TTL": message["TTL"], "Error": message["error"]}
    ),
    "LeaseKeepAlive": lambda message, given: _header(message) | {"ID": message["ID"], "TTL": message["TTL"]},
    "LeaseTimeToLive": _time_to_live,
    "LeaseLeases": lambda message, given: (
        _header(message) | {"leases": [{"id": each["ID"]} for each in message["leases"]]}
    ),
    "Health": lambda message, given: [
        {name: value for name, value in each.items() if name != "error" or value} for each in message["rows"]
    ],
    "Statuses": lambda message, given: (
        [
            {"Endpoint": endpoint, "Status": plain("StatusResponse", status)}
            | ({"EtcdPyVersion": status[OWN_VERSION]} if OWN_VERSION in status else {})
            for endpoint, status in message["rows"]
        ]
        or None
    ),
    "Hashes": lambda message, given: (
        [
            {"Endpoint": endpoint, "HashKV": plain("HashKVResponse", found)}
            for endpoint, found in message["rows"]
        ]
        or None
    ),
}
