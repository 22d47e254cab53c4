"""The groups of watchers, by how far each one has been served.

Every watcher has one of five states:

    SYNCED   has received every change up to the current revision; gets each new change at once
    LAGGING  is behind and needs events from history
    HELD     its stream reads too slowly, so it gets nothing for now
    FUTURE   starts at a revision that does not exist yet
    ENDED    gets nothing more

A watcher has received exactly the changes from its start to its `position`. It can therefore
return to history at any time without losing, repeating or reordering an event, and memory holds
positions, not undelivered events.

Knows ranges and revisions; makes no responses. After etcd server/storage/mvcc/watcher_group.go (synced and
unsynced groups), with the "victims" of that design replaced by positions.
"""

from __future__ import annotations

from collections import OrderedDict
from math import inf

from etcd_server.api.encoding import integer_field
from etcd_server.api.keys import Interval
from etcd_server.machine.watch.index import RangeIndex

UNASSIGNED, SYNCED, LAGGING, HELD, FUTURE, ENDED = range(6)


class Audience:
    """The SYNCED watchers of one range and one form of events: they share the bytes of each change."""

    __slots__ = ("count", "form", "last_event_revision", "members")

    def __init__(self, form: int) -> None:
        self.form = form
        self.count = 0
        self.last_event_revision = 0
        self.members: dict[bytes, dict[int, Watcher]] = {}
        """watch_id field -> stream id -> watcher. Clients number their watches from 0, so most watchers of
        the same range share whole responses."""


class Group:
    """A watched range and all its watchers, whatever their state."""

    __slots__ = ("audiences", "interval", "watchers")

    def __init__(self, interval: Interval) -> None:
        self.interval = interval
        self.watchers = 0
        self.audiences: dict[int, Audience] = {}


class Stream:
    """One Watch call."""

    __slots__ = (
        "future",
        "lagging",
        "next_watch_id",
        "paused",
        "progress_due_s",
        "progress_wanted",
        "progress_watchers",
        "stream_id",
        "watchers",
    )

    def __init__(self, stream_id: int) -> None:
        self.stream_id = stream_id
        self.watchers: dict[int, Watcher] = {}
        self.next_watch_id = 0
        self.paused = False
        self.lagging = 0
        self.future = 0
        self.progress_wanted = False
        """A progress request waits for an answer."""
        self.progress_watchers: dict[int, Watcher] = {}
        """The watchers that were created with `progress_notify`."""
        self.progress_due_s = inf

    def free_watch_id(self) -> int:
        """The next unused watch ID. Skips IDs that the client chose itself; never reuses an ID."""
        while self.next_watch_id in self.watchers:
            self.next_watch_id += 1
        self.next_watch_id += 1
        return self.next_watch_id - 1


class Watcher:
    """One watch. `position` is the first revision that it has not received (not updated while SYNCED)."""

    __slots__ = (
        "form",
        "group",
        "id_field",
        "position",
        "quiet_since",
        "state",
        "stream",
        "was_sent_events",
        "watch_id",
    )

    def __init__(self, stream: Stream, watch_id: int, group: Group, form: int, position: int) -> None:
        self.stream = stream
        self.watch_id = watch_id
        self.id_field = integer_field(2, watch_id)
        self.group = group
        self.form = form
        self.position = position
        self.state = UNASSIGNED
        self.was_sent_events = False
        """Events were sent to it in this progress interval, not counting those to its whole audience."""
        self.quiet_since = 0
        """The revision at which this progress interval began, or at which the watcher joined its audience."""

    def had_events(self) -> bool:
        """Whether events were sent to this watcher in the current progress interval."""
        if self.was_sent_events or self.state != SYNCED:
            return self.was_sent_events
        return self.group.audiences[self.form].last_event_revision > self.quiet_since


class WatcherGroups:
    """All watchers of a hub, grouped by state. `revision`: the store's revision that the hub has reached."""

    def __init__(self, revision: int) -> None:
        self.revision = revision
        self.index: RangeIndex[Group] = RangeIndex()
        self.lagging: OrderedDict[int, dict[Watcher, None]] = OrderedDict()
        """Position -> watchers. Served watchers move to the end, so that one that is far behind does not
        starve the others."""
        self.next_future: float = inf
        """The lowest revision that a watcher waits for."""
        self._future: dict[int, dict[Watcher, None]] = {}

    def group(self, interval: Interval) -> Group:
        """The group of a range; counts one more watcher in it."""
        group = self.index.get(interval)
        if group is None:
            group = Group(interval)
            self.index.add(interval, group)
        group.watchers += 1
        return group

    def settle(self, watcher: Watcher) -> None:
        """Give an UNASSIGNED watcher the state that follows from its position: HELD, LAGGING or SYNCED."""
        stream = watcher.stream
        if stream.paused:
            watcher.state = HELD
        elif watcher.position <= self.revision:
            watcher.state = LAGGING
            stream.lagging += 1
            self.lagging.setdefault(watcher.position, {})[watcher] = None
        else:
            watcher.state = SYNCED
            watcher.quiet_since = self.revision
            audience = watcher.group.audiences.get(watcher.form)
            if audience is None:
                audience = watcher.group.audiences[watcher.form] = Audience(watcher.form)
            audience.count += 1
            audience.members.setdefault(watcher.id_field, {})[stream.stream_id] = watcher

    def wait(self, watcher: Watcher) -> None:
        """Make an UNASSIGNED watcher wait until the store reaches its position: FUTURE."""
        watcher.state = FUTURE
        watcher.stream.future += 1
        self._future.setdefault(watcher.position, {})[watcher] = None
        self.next_future = min(self.next_future, watcher.position)

    def release_future(self, revision: int) -> None:
        """Assign new states to the FUTURE watchers that start at `revision` or before it."""
        for position in sorted(position for position in self._future if position <= revision):
            for watcher in list(self._future[position]):
                self.leave(watcher)
                self.settle(watcher)

    def leave(self, watcher: Watcher) -> None:
        """Remove a watcher from its group and update its position: UNASSIGNED."""
        if watcher.state == SYNCED:
            watcher.was_sent_events = watcher.had_events()
            watcher.position = self.revision + 1
            audience = watcher.group.audiences[watcher.form]
            audience.count -= 1
            members = audience.members[watcher.id_field]
            del members[watcher.stream.stream_id]
            if not members:
                del audience.members[watcher.id_field]
        elif watcher.state == LAGGING:
            watcher.stream.lagging -= 1
            _remove(self.lagging, watcher)
        elif watcher.state == FUTURE:
            watcher.stream.future -= 1
            _remove(self._future, watcher)
            if watcher.position not in self._future:
                self.next_future = min(self._future, default=inf)
        watcher.state = UNASSIGNED

    def end(self, watcher: Watcher) -> None:
        """End a watcher. Its stream may still list it, because the watch ID stays taken."""
        if watcher.state == ENDED:
            return
        self.leave(watcher)
        watcher.state = ENDED
        watcher.stream.progress_watchers.pop(watcher.watch_id, None)
        watcher.group.watchers -= 1
        if watcher.group.watchers == 0:
            self.index.remove(watcher.group.interval)


def _remove(waiting: dict[int, dict[Watcher, None]], watcher: Watcher) -> None:
    watchers = waiting[watcher.position]
    del watchers[watcher]
    if not watchers:
        del waiting[watcher.position]
