"""Who sends a request: `Caller`, which the transport attaches to each call and stream.

All calls of a connection with the same metadata share one `Caller`, so that a call costs no more than one
item in its tuple.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from enum import Enum, auto
from operator import itemgetter
from typing import Any

from etcd_server.api.encoding import bytes_field


class CallerKind(Enum):
    """How a request has reached this member."""

    CLIENT = auto()
    """gRPC on a client port; also the console with a client certificate."""
    GATEWAY = auto()
    """JSON on a client port."""
    BASIC = auto()
    """HTTP Basic on a client port. `user` is known: its password was right."""
    V2 = auto()
    """The v2 API while it has users of its own. They permit the request. `user`: empty for a guest."""
    MEMBER = auto()
    """Another member has forwarded the request of its client."""
    SELF = auto()
    """The member's own request, for example of a health page."""


@dataclass(frozen=True, slots=True)
class Caller:
    """Identity of a client, and the metadata of its calls.

    certificate_name: common name of the client certificate, if there is one. remote: "ip:port", or "" for a
    Unix socket. requires_leader: the call is refused while the member knows no leader.
    user, auth_revision: the authenticated user, and the revision of the auth store at its authentication; set
    by `access/access.py` while authentication is enabled. signature: what a command of this caller has in
    addition to its request (`command.proto`). note: why it makes its changes.
    """

    kind: CallerKind
    certificate_name: str | None = None
    remote: str = ""
    token: str = field(default="", repr=False)
    requires_leader: bool = False
    user: str = ""
    auth_revision: int = 0
    signature: bytes = b""
    note: str = ""


def signed_note(note: str) -> bytes:
    """The field `note` of an etcdpy.Command."""
    return bytes_field(16, note.encode()) if note else b""


BY_MEMBER = b"\x78\x01"
"""The field `by_member` of an etcdpy.Command."""
SELF = Caller(CallerKind.SELF, signature=BY_MEMBER)

Call = tuple[int, Any, Caller]
"""(call id, parsed request, caller). A plain tuple, because a NamedTuple takes ten times as long to create:
0.4 µs, 3 % of a read."""
call_id_of: Callable[[Call], int] = itemgetter(0)


class CallGroup:
    """Calls of the method `path` that arrived together.

    To remember thousands of calls until they are answered, each id refers to its group: a value of its own
    for each would take longer than the check of a permission.
    """

    __slots__ = ("_by_id", "calls", "path")

    def __init__(self, path: str, calls: Sequence[Call]) -> None:
        self.path = path
        self.calls = calls
        self._by_id: dict[int, Call] | None = None

    def by_ids(self, calls: Sequence[Call] | None = None) -> dict[int, CallGroup]:
        """This group for the id of each call, or of some of them."""
        return dict.fromkeys(map(call_id_of, self.calls if calls is None else calls), self)

    def find(self, call_id: int) -> Call:
        """The call with this id."""
        if self._by_id is None:
            self._by_id = {call_id_of(call): call for call in self.calls}
        return self._by_id[call_id]
