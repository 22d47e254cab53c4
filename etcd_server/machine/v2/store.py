"""The store of the v2 API: a tree of directories and files, and its latest events.

It is separate from the keys of v3, as in etcd. Each change of the tree increases `index` by one and is one
event; that of a node that expires, too. An outcome is (index, the other fields of an etcdpy.V2Response). A
refused request is an outcome, too, and has changed nothing.

The times of requests are part of them: the store has no clock. A node is removed when the leader proposes
EXPIRE with a later time.

Sources: etcd 3.4 etcdserver/api/v2store/store.go, etcdserver/api/v2error/error.go, etcdserver/apply_v2.go.
"""

from __future__ import annotations

from collections import Counter, deque
from collections.abc import Callable, Iterable, Mapping
from functools import cached_property, partial
from typing import Final

from etcd_server.api.encoding import bytes_field, integer_field, varint
from etcd_server.api.proto.v2_pb2 import V2Request
from etcd_server.machine.v2 import errors, events
from etcd_server.machine.v2.errors import V2Refusal
from etcd_server.machine.v2.users import USERS_ROOT, V2Users
from etcd_server.storage.tables.v2 import KEPT_BYTES, KEPT_EVENTS, EventRow, NodeRow, V2Tables

FIRST_INDEX: Final = 3
"""The index of an empty store. It is that of a new etcd, which has stored three facts about itself."""
# etcd ignores the expiry of a new node before 2000 (minExpireTime in store.go).
_EARLIEST_EXPIRY_NS = 946_684_800 * events.SECOND_NS

_OK = integer_field(2, 200)

GROWING: Final = frozenset((V2Request.PUT, V2Request.POST, V2Request.PUT_ALL))
"""The methods that can make the store larger."""

Outcome = tuple[int, bytes]
Answer = tuple[int, bytes]
"""HTTP status and body."""


class V2Store:
    """The replicated tree. index: of the latest event. nodes: their number.

    latest: the events since the last `take_events`, without those that are no longer in the table.
    """

    def __init__(self, tables: V2Tables, counts: Counter[str] | None = None) -> None:
        """counts: by action, the requests that succeeded, and by "action failed", the others."""
        self._tables = tables
        self.counts = Counter[str]() if counts is None else counts
        self.index, self.nodes = tables.newest_event() or (FIRST_INDEX, 0)
        self.latest: deque[EventRow] = deque(maxlen=KEPT_EVENTS)
        self._unwritten: deque[EventRow] = deque(maxlen=KEPT_EVENTS)
        """The kept events that are not in the table yet. Under load, most are replaced before a commit."""
        self._known_directory = ""
        """One that exists: usually the next node is created in the directory of the last one."""

    def apply(self, request: V2Request) -> Outcome:
        """Change the tree; the method must not be GET."""
        return CHANGES[request.method](self, request)

    def write_events(self) -> None:
        """Complete the table of events; this must precede each commit."""
        if self._unwritten:
            self._tables.add_events(self._unwritten)
            self._unwritten.clear()

    def read(self, request: V2Request) -> Outcome:
        """Answer a GET: one node, or a directory with its content."""
        return self._outcome(request, V2Store._get)

    def read_file(self, request: V2Request) -> Outcome | None:
        """The same for a file; None for all others. It takes little time."""
        row = self._tables.node(request.path) if request.path else None
        if row is None or row.value is None:
            return None
        self.counts["get"] += 1
        return self.index, _OK + bytes_field(3, _got(request.path, row, request.time_ns))

    def _outcome(self, request: V2Request, method: Callable[[V2Store, V2Request], Answer]) -> Outcome:
        status, body = self._answer(request, method)
        return self.index, integer_field(2, status) + bytes_field(3, body)

    def _answer(self, request: V2Request, method: Callable[[V2Store, V2Request], Answer]) -> Answer:
        try:
            return method(self, request)
        except V2Refusal as refusal:
            self.counts[f"{_action(request)} failed"] += 1
            return refusal.error.status, refusal.body(self.index)

    def would_grow(self, request: V2Request) -> bool:
        """Whether a change would add a node if it succeeds."""
        if request.method == V2Request.PUT:
            return self._tables.node(request.path) is None
        return request.method in GROWING

    @cached_property
    def users(self) -> V2Users:
        """Users and roles; another object after each change of them."""
        return V2Users(self._tables)

    @property
    def next_expiry_ns(self) -> int:
        """When the next node expires; 0: no node has a time of expiry."""
        expiry = self._tables.next_expiry()
        return 0 if expiry is None else expiry.expires_ns

    # --- watches ------------------------------------------------------------------------------------------

    def take_events(self) -> list[EventRow]:
        """The events since the last call, in order; only the latest ones if there were too many."""
        taken = list(self.latest)
        self.latest.clear()
        return taken

    def check_kept(self, index: int) -> None:
        """Raises V2Refusal if some events from this index on are no longer kept."""
        oldest = self._oldest
        if oldest > FIRST_INDEX + 1 and index < oldest:
            cause = f"the requested history has been cleared [{oldest}/{index}]"
            raise V2Refusal(errors.EVENT_INDEX_CLEARED, cause)

    @cached_property
    def _sizes(self) -> deque[int]:
        """The bytes of each kept event, in order."""
        return deque(self._tables.event_sizes(), maxlen=KEPT_EVENTS)

    @cached_property
    def _kept_bytes(self) -> int:
        return sum(self._sizes)

    @property
    def _oldest(self) -> int:
        """The index of the oldest event that is kept."""
        return self.index - len(self._sizes) + 1

    def _keep(self, event: EventRow) -> None:
        """Add the newest event, and remove the oldest ones beyond the limits."""
        # Beyond KEPT_EVENTS, a new event replaces the oldest one.
        self._kept_bytes += len(event.body) - (self._sizes[0] if len(self._sizes) == KEPT_EVENTS else 0)
        self._sizes.append(len(event.body))
        self._unwritten.append(event)
        while self._kept_bytes > KEPT_BYTES and len(self._sizes) > 1:
            self._tables.delete_event(self._oldest)
            self._kept_bytes -= self._sizes.popleft()
        while len(self._unwritten) > len(self._sizes):
            self._unwritten.popleft()
        self.latest.append(event)

    def events_since(self, index: int, limit: int = KEPT_EVENTS) -> list[EventRow]:
        """The events from this index on, at most `limit`. Raises V2Refusal as `check_kept`."""
        self.check_kept(index)
        index = max(index, self._oldest)
        end, unwritten = min(self.index + 1, index + limit), self.index + 1 - len(self._unwritten)
        newest = [self._unwritten[each - unwritten] for each in range(max(index, unwritten), end)]
        return self._tables.events(range(index, min(end, unwritten))) + newest

    # --- reading ------------------------------------------------------------------------------------------

    def names(self, directory: str) -> list[str]:
        """The names of the nodes in a directory, with the hidden ones."""
        return self._tables.names(directory)

    def expiry_ns(self, path: str) -> int:
        """When a node expires; 0 if it does not, or is missing."""
        row = self._tables.node(path)
        return 0 if row is None else row.expires_ns

    def _get(self, request: V2Request) -> Answer:
        path, now_ns = request.path, request.time_ns
        row = self._existing(path) if path else NodeRow(None, 0, 0, 0)
        nodes = []
        if row.value is None:
            rows = self._tables.tree(path) if request.recursive else self._tables.children(path)
            nodes = events.tree(rows, path, now_ns)
        self.counts["get"] += 1
        return 200, _got(path, row, now_ns, nodes)

    def _existing(self, path: str) -> NodeRow:
        """The node at a path. Raises V2Refusal, with the first part of the path that is missing."""
        row = self._tables.node(path)
        if row is not None:
            return row
        missing = path
        while above := missing.rpartition("/")[0]:
            found = self._tables.node(above)
            if found is not None:
                if found.value is not None:
                    raise V2Refusal(errors.NOT_A_DIRECTORY, above)
                break
            missing = above
        raise V2Refusal(errors.KEY_NOT_FOUND, missing)

    def _changeable(self, path: str) -> NodeRow:
        """As `_existing`, and refuses the root."""
        if not path:
            raise V2Refusal(errors.ROOT_IS_READ_ONLY, "/")
        return self._existing(path)

    # --- changes ------------------------------------------------------------------------------------------

    def _put(self, request: V2Request) -> Answer:
        if request.HasField("prev_exist") and not request.prev_exist:
            return self._create(request, request.path)
        if request.prev_index or request.prev_value:
            return self._compare_and_swap(request)
        return self._update(request) if request.prev_exist else self._set(request)

    def _post(self, request: V2Request) -> Answer:
        """Create a node whose name is the next index."""
        return self._create(request, f"{request.path}/{self.index + 1:020}")

    def _create(self, request: V2Request, path: str) -> Answer:
        if not path:
            raise V2Refusal(errors.ROOT_IS_READ_ONLY, "/")
        if self._tables.node(path) is not None:
            raise V2Refusal(errors.KEY_ALREADY_EXISTS, path)
        self._make_directories(path)
        return 201, self._replace(request, "create", path, request.value)

    def _set(self, request: V2Request) -> Answer:
        """Create a node, or replace a file."""
        path, value = request.path, request.value
        if not path:
            raise V2Refusal(errors.ROOT_IS_READ_ONLY, "/")
        former = self._tables.node(path)
        if former is None:
            if request.refresh:
                self._existing(path)  # Raises the error for a missing node.
            self._make_directories(path)
            return 201, self._replace(request, "set", path, value)
        if former.value is None:
            raise V2Refusal(errors.NOT_A_FILE, path)
        if request.refresh:
            value = former.value
        return 200, self._replace(request, "set", path, value, former)

    def _put_all(self, request: V2Request) -> Outcome:
        """Set a file for each path and value. Only older versions propose this."""
        sets = (
            V2Request(method=V2Request.PUT, path=path, value=value, time_ns=request.time_ns)
            for path, value in zip(request.paths, request.values, strict=True)
        )
        answers = [self._answer(one, V2Store._set) for one in sets]
        statuses = b"".join(varint(status) for status, _ in answers)
        bodies = b"".join(body for _, body in answers)
        return self.index, _OK + bytes_field(3, bodies) + bytes_field(4, statuses)

    def _replace(
        self, request: V2Request, action: str, path: str, value: str, former: NodeRow | None = None
    ) -> bytes:
        """Write a new node, also over a former one."""
        index = self.index + 1
        expires_ns = request.expires_ns if request.expires_ns >= _EARLIEST_EXPIRY_NS else 0
        row = NodeRow(None if request.dir else value, index, index, expires_ns)
        self._tables.set_node(path, *row)
        changed = events.node(path, row, request.time_ns)
        if former is None:
            self.nodes += 1
            return self._finish(request, events.CHANGED, action, path, changed, "")
        previous = events.node(path, former, request.time_ns)
        return self._finish(request, _kind(request), action, path, changed, previous)

    def _make_directories(self, path: str) -> None:
        """Create the directories above a new node that do not exist. Raises V2Refusal."""
        directory = path.rpartition("/")[0]
        if directory == self._known_directory:
            return
        missing = []
        while path := path.rpartition("/")[0]:
            found = self._tables.node(path)
            if found is not None:
                if found.value is not None:
                    raise V2Refusal(errors.NOT_A_DIRECTORY, path)
                break
            missing.append(path)
        for each in missing:
            self._tables.set_node(each, None, self.index + 1, self.index + 1, 0)
        self.nodes += len(missing)
        self._known_directory = directory

    def _update(self, request: V2Request) -> Answer:
        """Change the value and the expiry of a file, or the expiry of a directory."""
        former = self._changeable(request.path)
        if former.value is None and request.value:
            raise V2Refusal(errors.NOT_A_FILE, request.path)
        return 200, self._overwrite(request, "update", former)

    def _compare_and_swap(self, request: V2Request) -> Answer:
        return 200, self._overwrite(request, "compareAndSwap", self._compared(request))

    def _compared(self, request: V2Request) -> NodeRow:
        """The file that a request names, after checking its conditions. Raises V2Refusal."""
        row = self._changeable(request.path)
        value, _, modified, _ = row
        if value is None:
            raise V2Refusal(errors.NOT_A_FILE, request.path)
        wanted_value, wanted_index = request.prev_value, request.prev_index
        causes = []
        if wanted_value and wanted_value != value:
            causes.append(f"[{wanted_value} != {value}]")
        if wanted_index and wanted_index != modified:
            causes.append(f"[{wanted_index} != {modified}]")
        if causes:
            raise V2Refusal(errors.COMPARE_FAILED, " ".join(causes))
        return row

    def _overwrite(self, request: V2Request, action: str, former: NodeRow) -> bytes:
        """Change a node, which keeps its created index; a directory also its modified index."""
        path, index, expires_ns = request.path, self.index + 1, request.expires_ns
        former_value, created, modified, _ = former
        value = former_value if former_value is None or request.refresh else request.value
        self._tables.set_node(path, value, created, modified if value is None else index, expires_ns)
        changed = events.node(path, NodeRow(value, created, index, expires_ns), request.time_ns)
        previous = events.node(path, former, request.time_ns)
        return self._finish(request, _kind(request), action, path, changed, previous)

    def _delete(self, request: V2Request) -> Answer:
        path = request.path
        if request.prev_index or request.prev_value:
            if not path:
                raise V2Refusal(errors.NOT_A_FILE, "")
            return 200, self._remove(request, "compareAndDelete", path, self._compared(request))
        former = self._changeable(path)
        if former.value is None and not request.recursive:
            if not request.dir:
                raise V2Refusal(errors.NOT_A_FILE, path)
            if self._tables.has_children(path):
                raise V2Refusal(errors.DIRECTORY_NOT_EMPTY, path)
        return 200, self._remove(request, "delete", path, former)

    def _expire(self, request: V2Request) -> Answer:
        for _ in range(request.limit):
            expiry = self._tables.next_expiry()
            if expiry is None or expiry.expires_ns > request.time_ns:
                break
            self._remove(request, "expire", expiry.path, self._existing(expiry.path))
        return 200, b""

    def _remove(self, request: V2Request, action: str, path: str, former: NodeRow) -> bytes:
        """Delete a node with all nodes below it."""
        value, created, _, _ = former
        self._tables.delete_node(path)
        self.nodes -= 1
        if value is None:
            self.nodes -= self._tables.delete_tree(path)
            self._known_directory = ""
        removed = events.node(path, NodeRow(value, created, self.index + 1, 0), 0, has_value=False)
        previous = events.node(path, former, request.time_ns)
        kind = events.REMOVED_DIRECTORY if value is None else events.CHANGED
        return self._finish(request, kind, action, path, removed, previous)

    def _finish(
        self, request: V2Request, kind: int, action: str, path: str, changed: str, previous: str
    ) -> bytes:
        """Add the event of a change. Returns the body of the response."""
        self.index += 1
        self.counts[action] += 1
        if path.startswith(USERS_ROOT):
            self.__dict__.pop("users", None)
        body = events.event(action, changed, previous)
        self._keep(EventRow(self.index, kind, path, self.nodes, body))
        return events.event(action, "") if request.no_value and request.method != V2Request.DELETE else body


def _got(path: str, row: NodeRow, now_ns: int, nodes: Iterable[str] = ()) -> bytes:
    """The body of the answer to a GET."""
    return events.event("get", events.node(path, row, now_ns, nodes))


def _action(request: V2Request) -> str:
    """What a request would have done."""
    is_compared = bool(request.prev_index or request.prev_value)
    if request.method == V2Request.GET:
        return "get"
    if request.method == V2Request.DELETE:
        return "compareAndDelete" if is_compared else "delete"
    if request.method == V2Request.POST or (request.HasField("prev_exist") and not request.prev_exist):
        return "create"
    if is_compared:
        return "compareAndSwap"
    return "update" if request.prev_exist else "set"


def _kind(request: V2Request) -> int:
    """The kind of the event of a changed node."""
    return events.REFRESHED if request.refresh else events.CHANGED


CHANGES: Mapping[int, Callable[[V2Store, V2Request], Outcome]] = {
    V2Request.PUT: partial(V2Store._outcome, method=V2Store._put),
    V2Request.POST: partial(V2Store._outcome, method=V2Store._post),
    V2Request.DELETE: partial(V2Store._outcome, method=V2Store._delete),
    V2Request.EXPIRE: partial(V2Store._outcome, method=V2Store._expire),
    V2Request.PUT_ALL: V2Store._put_all,
}
"""By method. A request with another one must not enter the log."""
