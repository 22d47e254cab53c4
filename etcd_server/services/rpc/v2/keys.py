"""The v2 API: reads and changes of its tree, watches, and the expiry of nodes at the leader.

The requests come from `transport/http/v2/keys.py`; they are not served over gRPC. Changes are proposed, and
answered with the outcome when their entry is applied. Reads are answered from the local state, as in etcd, or
linearizably with `quorum`.

A watch gets the events of the machine in order, each once. It reads those that it has missed from the kept
events: at its beginning, after its client has read too slowly, if a turn has sent much to others, and if the
state was replaced by that of another member.

The time of expiry of a node is replicated. The leader proposes to remove what has expired by its clock. If
that clock jumps ahead, the leader goes on by the time before the jump for a while: the jump may be a mistake,
and otherwise clients need time to refresh their nodes.

Sources: etcd 3.4 etcdserver/v2_server.go, etcdserver/api/v2http/client.go (handleKeyWatch),
etcdserver/api/v2store/watcher_hub.go.
"""

from __future__ import annotations

from bisect import bisect_left, insort
from dataclasses import dataclass
from math import inf

from etcd_server.api import errors
from etcd_server.api.encoding import bytes_field, integer_field
from etcd_server.api.proto.v2_pb2 import V2Request
from etcd_server.machine.mvcc import Outcome
from etcd_server.machine.v2.errors import RAFT_INTERNAL_ERROR, V2Refusal
from etcd_server.machine.v2.events import REMOVED_DIRECTORY, SECOND_NS, concerns
from etcd_server.machine.v2.store import FIRST_INDEX, GROWING
from etcd_server.machine.v2.users import V2Users
from etcd_server.services.access.requirements import REQUIREMENTS
from etcd_server.services.service import Calls, Handler, Parts, Service, StreamHandler
from etcd_server.services.turn.caller import Caller, CallerKind
from etcd_server.services.turn.proposals import V2
from etcd_server.storage.tables.limit import ReadTooLong
from etcd_server.storage.tables.v2 import EventRow

KEYS = "/etcdpy.V2/Keys"
WATCH = "/etcdpy.V2/Watch"

MAX_NODES = 1_000_000
MAX_WATCHERS = 10_000
MAX_DEPTH = 128
"""Each part of a path can be a new directory."""
MAX_SENT_BYTES = 8 << 20
"""Of the events that one turn sends; the next turns send the others."""
CHECK_INTERVAL_S = 0.5
LEAST_JUMP_S = 120.0
JUMP_GRACE_S = 60.0
MAX_EXPIRED = 500
"""Nodes removed by one proposal, without those below them."""

_READ_BYTES = 4096
"""Reading an event takes about as long as sending this number of bytes."""


@dataclass(slots=True, eq=False)
class Watcher:
    """A watch. seen_index: it has got all events up to this one. is_paused: its client reads too slowly."""

    stream_id: int
    request: V2Request
    caller: Caller
    seen_index: int = 0
    is_paused: bool = False
    is_ended: bool = False


class V2Keys(Service):
    """/v2/keys of one member."""

    def __init__(self, parts: Parts) -> None:
        super().__init__(parts)
        self._access = parts.access
        self._callers: dict[int, Caller] = {}
        self.watches_total = 0
        self._watchers: dict[int, Watcher] = {}
        self._by_path: dict[str, dict[int, Watcher]] = {}
        self._paths: list[str] = []
        """Those of `_by_path`, sorted."""
        self._seen_index = 0
        """The watchers that are not behind have got the events up to this one."""
        self._behind: dict[int, Watcher] = {}
        """By stream: those that continue from the kept events now; paused ones do so later."""
        self._left_bytes = MAX_SENT_BYTES
        """Of the events that this turn may still send."""
        self._checked_stamp = -1
        self._checked_users: V2Users | None = None
        self._checked_s = 0.0
        self._offset_s = self._offset_before_jump_s = inf
        """Of the date from the monotonic clock, while this member is the leader."""
        self._jumped_s = -inf
        self._is_expiring = False

    # --- reads and changes --------------------------------------------------------------------------------

    def keys(self, calls: Calls) -> None:
        with self._state.machine.database.reading():
            self._take(calls)

    def _take(self, calls: Calls) -> None:
        state = self._state
        refused = state.refuses_growth()
        for call_id, request, caller in calls:
            method = request.method
            if method == V2Request.GET:
                if request.quorum:
                    self._reads.gathered.append((self._read, call_id, request))
                else:
                    self._read(call_id, request)
            elif refused is not None and method in GROWING:
                state.refuse_growth(call_id, refused)
            elif reason := self._excess(request):
                index, fields = V2Refusal(RAFT_INTERNAL_ERROR, reason).outcome(state.machine.v2.index)
                state.answer(call_id, (index, fields))
            else:
                state.propose(V2, request, call_id, caller)

    def _excess(self, request: V2Request) -> str:
        """Which limit a change exceeds, or ""."""
        if request.path.count("/") > MAX_DEPTH:
            return f"a path has at most {MAX_DEPTH} parts"
        if not self.has_room and self._state.machine.v2.would_grow(request):
            return f"the v2 API has at most {MAX_NODES} nodes"
        return ""

    @property
    def has_room(self) -> bool:
        """Whether the tree may get more nodes."""
        return self._state.machine.v2.nodes < MAX_NODES

    def _read(self, call_id: int, request: V2Request) -> None:
        state = self._state
        try:
            index, fields = state.machine.reader.read_v2(request)
        except ReadTooLong:
            state.machine.v2.counts["get"] += 1
            state.offload_read(call_id, request)
        else:
            state.answer(call_id, (index, fields))

    # --- expiry -------------------------------------------------------------------------------------------

    def tick(self) -> None:
        """Propose the removal of expired nodes."""
        state = self._state
        store, turn = state.machine.v2, state.turn
        if self._watchers and store.index != self._seen_index:
            self._follow_auth()
            self._follow(store.take_events())  # A snapshot has replaced the state.
        ignored_s = self._ignored_jump_s()
        if not (state.is_leader and store.nodes) or turn.now - self._checked_s < CHECK_INTERVAL_S:
            return
        self._checked_s = turn.now
        now_ns = int((turn.unix_time_s - ignored_s) * SECOND_NS)
        if not self._is_expiring and 0 < store.next_expiry_ns <= now_ns:
            self._is_expiring = True
            request = V2Request(method=V2Request.EXPIRE, time_ns=now_ns, limit=MAX_EXPIRED)
            state.propose_as_leader(V2, request, self._expired)

    def _ignored_jump_s(self) -> float:
        """How far the leader's clock has jumped ahead within the last JUMP_GRACE_S."""
        turn = self._state.turn
        offset_s = turn.unix_time_s - turn.now if self._state.is_leader and turn.unix_time_s else inf
        is_in_grace = turn.now - self._jumped_s < JUMP_GRACE_S
        if self._offset_s + LEAST_JUMP_S < offset_s < inf and not is_in_grace:
            self._offset_before_jump_s, self._jumped_s, is_in_grace = self._offset_s, turn.now, True
        self._offset_s = offset_s
        if is_in_grace and self._offset_before_jump_s + LEAST_JUMP_S < offset_s < inf:
            return offset_s - self._offset_before_jump_s
        self._jumped_s = -inf
        return 0.0

    def _expired(self, outcome: Outcome) -> None:
        self._is_expiring = False
        if not isinstance(outcome, errors.EtcdError):
            self._checked_s = 0.0  # More may have expired than one proposal removes.

    # --- watches ------------------------------------------------------------------------------------------

    @property
    def watchers(self) -> int:
        """The number of open watches."""
        return len(self._watchers)

    def open(self, stream_id: int, caller: Caller) -> None:
        self._callers[stream_id] = caller

    def watch(self, stream_id: int, request: V2Request) -> None:
        """Begin a watch. Its first message has no body, or is an error."""
        state = self._state
        self.watches_total += 1
        watcher = Watcher(stream_id, request, self._callers[stream_id])
        store = state.machine.v2
        watcher.seen_index = request.wait_index - 1 if request.wait_index else store.index
        try:
            if state.machine.auth.enabled:
                watcher.caller = self._access.check(WATCH, request, watcher.caller)
            store.check_kept(watcher.seen_index + 1)
            if len(self._watchers) >= MAX_WATCHERS:
                raise V2Refusal(RAFT_INTERNAL_ERROR, f"a member has at most {MAX_WATCHERS} waiting watches")
        except V2Refusal as refusal:
            index, fields = refusal.outcome(store.index)
            self._send(watcher, state.header(index) + fields)
            self._end(watcher)
            return
        except errors.EtcdError as error:
            self._end(watcher, error)
            return
        self._send(watcher, state.header(store.index) + integer_field(2, 200))
        if not self._watchers:
            store.take_events()
            self._seen_index = store.index
        self._watchers[stream_id] = watcher
        if request.path not in self._by_path:
            self._by_path[request.path] = {}
            insort(self._paths, request.path)
        self._by_path[request.path][stream_id] = watcher
        self._fall_behind(watcher, FIRST_INDEX)

    def close(self, stream_id: int) -> None:
        self._callers.pop(stream_id, None)
        self._behind.pop(stream_id, None)
        watcher = self._watchers.pop(stream_id, None)
        if watcher is not None:
            watcher.is_ended = True
            same_path = self._by_path[watcher.request.path]
            del same_path[stream_id]
            if not same_path:
                del self._by_path[watcher.request.path]
                del self._paths[bisect_left(self._paths, watcher.request.path)]

    def applied(self) -> None:
        if self._watchers:
            self._follow_auth()
        if self._state.machine.v2.latest:
            events = self._state.machine.v2.take_events()
            if self._watchers:
                self._follow(events)

    def _follow(self, events: list[EventRow]) -> None:
        """Pass new events to the watchers that they concern."""
        store = self._state.machine.v2
        new = [event for event in events if event.event_index > self._seen_index]
        if len(new) == store.index - self._seen_index:
            for event in new:
                for watcher in self._concerned(event):
                    if watcher.is_paused or watcher.stream_id in self._behind:
                        continue
                    if self._left_bytes > 0:
                        self._offer(watcher, event)
                    else:
                        self._fall_behind(watcher, event.event_index - 1)
        else:
            # Some are missing: the state was replaced.
            for watcher in self._watchers.values():
                self._fall_behind(watcher, self._seen_index)
        self._seen_index = store.index

    def _fall_behind(self, watcher: Watcher, seen_index: int) -> None:
        """Let a watcher continue from the kept events. seen_index: it has got those up to this one."""
        if not (watcher.is_ended or watcher.is_paused or watcher.stream_id in self._behind):
            watcher.seen_index = max(watcher.seen_index, seen_index)
            self._behind[watcher.stream_id] = watcher

    def step(self) -> None:
        if self._behind:
            self._follow_auth()
            for watcher in list(self._behind.values()):
                if self._left_bytes <= 0:
                    break
                self._catch_up(watcher)
            self._state.turn.effects.more_work |= bool(self._behind)
        self._left_bytes = MAX_SENT_BYTES

    def _catch_up(self, watcher: Watcher) -> None:
        """Send what a watcher has missed, as far as this turn may."""
        store = self._state.machine.v2
        while watcher.seen_index < store.index and not watcher.is_ended:
            if self._left_bytes <= 0:
                return
            try:
                [event] = store.events_since(watcher.seen_index + 1, 1)
            except V2Refusal:
                self._end(watcher)
                return
            self._left_bytes -= _READ_BYTES
            self._offer(watcher, event)
        self._behind.pop(watcher.stream_id, None)

    def _concerned(self, event: EventRow) -> list[Watcher]:
        """The watchers of the path of an event, and of those above it; for a removed directory also of those
        below it."""
        found: list[Watcher] = []
        path = event.path
        while True:
            found += self._by_path.get(path, {}).values()
            if not path:
                break
            path = path.rpartition("/")[0]
        if event.kind == REMOVED_DIRECTORY:
            # "0" follows "/".
            first, end = (bisect_left(self._paths, event.path + sign) for sign in "/0")
            for path in self._paths[first:end]:
                found += self._by_path[path].values()
        return found

    def _offer(self, watcher: Watcher, event: EventRow) -> None:
        """Send an event if it concerns a watcher; without `stream` only the first one."""
        request = watcher.request
        if watcher.is_ended or event.event_index <= watcher.seen_index:
            return
        watcher.seen_index = event.event_index
        if concerns(event, request.path, is_recursive=request.recursive):
            self._left_bytes -= len(event.body)
            header = self._state.header(event.event_index)
            self._send(watcher, header + integer_field(2, 200) + bytes_field(3, event.body))
            if not request.stream:
                self._end(watcher)

    def _send(self, watcher: Watcher, message: bytes) -> None:
        self._state.turn.effects.deliveries.append((watcher.stream_id, message))

    def _end(self, watcher: Watcher, error: errors.EtcdError | None = None) -> None:
        if not watcher.is_ended:
            self.close(watcher.stream_id)
            watcher.is_ended = True
            self._state.turn.effects.ended.append((watcher.stream_id, error))

    def pause(self, stream_id: int) -> None:
        """Note that the client reads too slowly."""
        if (watcher := self._watchers.get(stream_id)) is not None:
            self._fall_behind(watcher, self._seen_index)
            self._behind.pop(stream_id, None)
            watcher.is_paused = True

    def resume(self, stream_id: int) -> None:
        if (watcher := self._watchers.get(stream_id)) is not None and watcher.is_paused:
            watcher.is_paused = False
            self._behind[stream_id] = watcher

    def _follow_auth(self) -> None:
        """End the watches that are no longer permitted after a change of users and roles. As for watches of
        v3, a token or a password that has become invalid meanwhile does not matter."""
        auth, users = self._state.machine.auth, self._state.machine.v2.users
        if self._checked_stamp == auth.stamp and self._checked_users is users:
            return
        self._checked_stamp, self._checked_users = auth.stamp, users
        for watcher in list(self._watchers.values()):
            try:
                if auth.enabled or users.enabled:
                    self._check_again(watcher)
                elif watcher.caller.kind is not CallerKind.V2:
                    watcher.caller = self._access.after_change(watcher.caller)
            except errors.EtcdError as error:
                self._end(watcher, error)

    def _check_again(self, watcher: Watcher) -> None:
        """Raises EtcdError if a watch is no longer permitted."""
        auth, users, caller = self._state.machine.auth, self._state.machine.v2.users, watcher.caller
        if caller.kind is CallerKind.SELF:
            return  # The watch of a token of discovery needs no user.
        is_of_v2 = caller.kind is CallerKind.V2
        if users.enabled:
            user = users.user(caller.user) if is_of_v2 and caller.user else None
            is_known = user is not None or not (is_of_v2 and caller.user)
            path, is_recursive = watcher.request.path or "/", watcher.request.recursive
            if not is_known or not users.permits(user, path, is_write=False, is_recursive=is_recursive):
                raise errors.PermissionDenied
            return
        if is_of_v2:
            raise errors.UserNameEmpty  # The v2 API no longer has users of its own.
        if not caller.user:  # Authentication was disabled when the watch began.
            watcher.caller = caller = self._access.check(WATCH, watcher.request, caller)
        auth.authorized(caller.user, auth.revision).check_root()

    rpcs = {KEYS: Handler(keys, for_learners=REQUIREMENTS[KEYS].is_local)}
    streams = {WATCH: StreamHandler(watch, close, open, pause=pause, resume=resume, for_learners=True)}
