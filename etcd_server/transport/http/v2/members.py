"""The members in etcd's v2 API, and the list of members on the peer port, as pure functions.

    client ports   GET /v2/members, GET /v2/members/leader, POST /v2/members, PUT and DELETE /v2/members/ID,
                   GET /v2/machines
    peer ports     GET /members

A change is a call of `etcdserverpb.Cluster`: `change` converts the request to the call, and `answer` converts
the result of the call to the answer. Statuses, headers, bodies and texts are those of etcd
(server/etcdserver/api/v2http/client.go, v3.5, and api/etcdhttp/peer.go), with one exception: the text of an
internal error is the reason, not "Internal Server Error".
"""

from __future__ import annotations

import json
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any

from etcd_server.api import errors, urls
from etcd_server.api.errors import EtcdError
from etcd_server.api.proto import rpc_pb2
from etcd_server.transport.answers import JSON, TEXT, HttpAnswer, Request, error_text, header_of
from etcd_server.transport.http.protojson import curly_quotes, dump, is_unicode

MEMBERS = "/v2/members"
CLUSTER_ID_HEADER = "X-Etcd-Cluster-Id"

ADD = "/etcdserverpb.Cluster/MemberAdd"
REMOVE = "/etcdserverpb.Cluster/MemberRemove"
UPDATE = "/etcdserverpb.Cluster/MemberUpdate"

_LARGEST_ID = 2**64 - 1
_HEXADECIMAL = frozenset("0123456789abcdefABCDEF")


@dataclass(frozen=True, slots=True)
class Membership:
    """The cluster as this member knows it.

    leader_id: 0 if there is none. removed: IDs of former members, limited to the one that a request names.
    """

    cluster_id: int
    leader_id: int
    members: Sequence[rpc_pb2.Member]
    removed: frozenset[int] = frozenset()


@dataclass(frozen=True, slots=True)
class Call:
    """The RPC that carries out a request. member_id: the member to change, 0 for a new one."""

    path: str
    request: rpc_pb2.MemberAddRequest | rpc_pb2.MemberRemoveRequest | rpc_pb2.MemberUpdateRequest
    member_id: int = 0


def members(path: str, membership: Membership) -> HttpAnswer:
    """The endpoints /v2/members and /v2/members/leader."""
    name = _name(path)
    if not name:
        document: object = {"members": [_member(member) for member in membership.members]}
    elif name == "leader":
        leader = next((each for each in membership.members if membership.leader_id == each.ID), None)
        if leader is None:
            return _Refused(503, "During election").answer(membership)
        document = _member(leader)
    else:
        return _Refused(404, "Not found").answer(membership)
    return HttpAnswer(200, [JSON, _cluster(membership)], _line(document))


def change(request: Request, membership: Membership) -> Call | HttpAnswer:
    """The call that a POST, PUT or DELETE of /v2/members asks for, or an error."""
    try:
        if request.method == "POST":
            return Call(ADD, rpc_pb2.MemberAddRequest(peerURLs=_peer_urls(request)))
        number = _member_id(_name(request.path))
        if request.method == "DELETE":
            return Call(REMOVE, rpc_pb2.MemberRemoveRequest(ID=number), number)
        return Call(UPDATE, rpc_pb2.MemberUpdateRequest(ID=number, peerURLs=_peer_urls(request)), number)
    except _Refused as refused:
        return refused.answer(membership)


def answer(call: Call, result: bytes | EtcdError, membership: Membership) -> HttpAnswer:
    """The answer to a request from the result of its call. membership: the current one."""
    if isinstance(result, EtcdError):
        return _error(call, result, membership).answer(membership)
    if call.path == ADD:
        added = rpc_pb2.MemberAddResponse.FromString(result).member
        return HttpAnswer(201, [JSON, _cluster(membership)], _line(_member(added)))
    return HttpAnswer(204, [_cluster(membership)], b"")


def refused_user(reason: str) -> HttpAnswer:
    """The answer to a change for which a user lacks the role root."""
    return HttpAnswer(401, [JSON], dump({"message": reason}))


def _member(member: rpc_pb2.Member) -> dict[str, object]:
    return {
        "id": f"{member.ID:x}",
        "name": member.name,
        "peerURLs": list(member.peerURLs),
        "clientURLs": list(member.clientURLs),
    }


def peer_members(membership: Membership) -> HttpAnswer:
    """The endpoint /members of the peer port: IDs are numbers, and empty fields are omitted."""
    members = []
    for member in membership.members:
        fields: dict[str, object] = {"id": member.ID, "peerURLs": list(member.peerURLs)}
        if member.isLearner:
            fields["isLearner"] = True
        if member.name:
            fields["name"] = member.name
        if member.clientURLs:
            fields["clientURLs"] = list(member.clientURLs)
        members.append(fields)
    return HttpAnswer(200, [JSON, _cluster(membership)], _line(members))


def machines(membership: Membership) -> HttpAnswer:
    """The endpoint /v2/machines: the client URLs of all members."""
    found = sorted(url for member in membership.members for url in member.clientURLs)
    return HttpAnswer(200, [TEXT], ", ".join(found).encode())


# --- requests -----------------------------------------------------------------------------------------------


def _name(path: str) -> str:
    """The part of the path after /v2/members/."""
    return path.removeprefix(MEMBERS).removeprefix("/")


def _member_id(name: str) -> int:
    if not name:
        raise _Refused(405, "")
    number = int(name, 16) if set(name) <= _HEXADECIMAL else _LARGEST_ID + 1
    if number > _LARGEST_ID:
        raise _Refused(404, f"No such member: {name}")
    return number


def _peer_urls(request: Request) -> tuple[str, ...]:
    given = header_of(request.headers, "content-type")
    kind = given.partition(";")[0].strip().lower() if ";" in given else given
    if kind != "application/json":
        raise _Refused(415, f"Bad Content-Type {kind}, accept application/json")
    try:
        return urls.of_member(_texts(_document(request.body)))
    except ValueError as error:
        raise _Refused(400, str(error)) from None


def _document(body: bytes) -> Any:
    """Parse a body of JSON. Raises ValueError."""
    try:
        return json.loads(body)
    except UnicodeDecodeError:
        raise ValueError(f"the body is not UTF-8{curly_quotes(body)}") from None
    except RecursionError:
        raise ValueError("exceeded max depth") from None
    except json.JSONDecodeError as error:
        if error.pos >= len(error.doc.rstrip()):
            raise ValueError(f"unexpected end of JSON input{curly_quotes(body)}") from None
        raise ValueError(f"invalid JSON: {error}{curly_quotes(body)}") from None


def _texts(document: Any) -> list[str]:
    """The peer URLs of {"peerURLs": [...]}, a name in any case, as in Go. Raises ValueError."""
    if document is None:
        return []
    if not isinstance(document, dict):
        raise ValueError(f"json: expected an object, got {_kind(document)}")
    found: Any = None
    for name, value in document.items():
        if name.lower() == "peerurls":
            found = value
    if found is None:
        return []
    if not isinstance(found, list):
        raise ValueError(f"json: peerURLs: expected an array of strings, got {_kind(found)}")
    for text in found:
        if text is not None and not isinstance(text, str):
            raise ValueError(f"json: peerURLs: expected strings, got {_kind(text)}")
        if text is not None and not is_unicode(text):
            raise ValueError("json: peerURLs: half of a surrogate pair stands alone")
    return [text or "" for text in found]


_KINDS = {dict: "object", list: "array", str: "string", bool: "bool", int: "number", float: "number"}


def _kind(value: object) -> str:
    return _KINDS.get(type(value), "null")


# --- errors -------------------------------------------------------------------------------------------------


class _Refused(Exception):
    """An error of a request. An empty text means "Method Not Allowed" as plain text."""

    def __init__(self, status: int, text: str) -> None:
        super().__init__(text)
        self._status = status
        self._text = text

    def answer(self, membership: Membership) -> HttpAnswer:
        cluster = _cluster(membership)
        if not self._text:
            return error_text(self._status, "Method Not Allowed", cluster)
        return HttpAnswer(self._status, [JSON, cluster], dump({"message": self._text}))


def _error(call: Call, error: EtcdError, membership: Membership) -> _Refused:
    name = f"{call.member_id:x}"
    match error:
        case errors.PeerURLExists():
            return _Refused(409, "membership: peerURL exists")
        case errors.MemberExists():
            return _Refused(409, "membership: ID exists")
        case errors.MemberNotFound() if call.member_id in membership.removed:
            return _Refused(410, f"Member permanently removed: {name}")
        case errors.MemberNotFound():
            return _Refused(404, f"No such member: {name}")
        case errors.PermissionDenied() | errors.UserNameEmpty() | errors.InvalidAuthToken():
            return _Refused(401, "Insufficient credentials")
        case _:
            return _Refused(500, error.text)


def _cluster(membership: Membership) -> tuple[str, str]:
    return (CLUSTER_ID_HEADER, f"{membership.cluster_id:x}")


def _line(document: object) -> bytes:
    return dump(document) + b"\n"
