"""Copies of keys between the v2 API and v3, kept up to date: `ToV3(source, destination).run()`, and `ToV2`.

A migration reads all keys, then follows their changes. It waits for a cluster that does not respond. If the
source no longer has the next change, it reads all keys again, and deletes the copies of those that are gone.

Neither API reports that the life of a key was extended (`refresh`, a keepalive). So the migration asks the
source when a key is due. A copy expires GRACE_S after its original, which leaves time to extend it. Usually
the deletion of the original arrives before.

A write whose outcome is unknown is repeated: no other program writes the copies.
"""

from __future__ import annotations

import heapq
import math
import queue
import threading
import time
from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import suppress
from functools import cached_property, partial
from typing import Any, Generic, TypeVar

from etcd_client import compare, ops
from etcd_client.client import Client
from etcd_client.copies.calls import until_answered
from etcd_client.copies.mirror import portions
from etcd_client.errors import EtcdError, NotFound, NotNow, PermissionDenied
from etcd_client.follow import Follow, Listing
from etcd_client.lease import Lease
from etcd_client.ops import Operation
from etcd_client.types import EventKind, KeyValue, WatchBatch
from etcd_client.v2.keys import NOT_FOUND, Event, Node, Refused
from etcd_client.v2.watch import FollowV2

T = TypeVar("T")
Item = TypeVar("Item")

GRACE_S = 5
_LONGEST_LEASE_S = 9_000_000_000
_MOST_OPERATIONS = 64
"""In one transaction. A server accepts 128, from which those of nested transactions are taken, too."""
_WAITING_ITEMS = 100
_LOOK_S = 0.5


class Deadlines:
    """When keys are due, in seconds of `time.monotonic`."""

    def __init__(self) -> None:
        self._due_s: dict[str, float] = {}
        self._heap: list[tuple[float, str]] = []
        """Also has earlier times of the keys."""

    def set(self, key: str, ttl_s: int) -> None:
        """Make a key due in `ttl_s`. ttl_s: 0: the key is never due."""
        if not ttl_s:
            self._due_s.pop(key, None)
            return
        self._due_s[key] = time.monotonic() + ttl_s
        heapq.heappush(self._heap, (self._due_s[key], key))
        if len(self._heap) > 2 * len(self._due_s):
            self._heap = sorted((due_s, each) for each, due_s in self._due_s.items())

    def clear_below(self, directory: str) -> None:
        """Remove the deadlines of the keys below a directory."""
        for key in [key for key in self._due_s if key.startswith(f"{directory}/")]:
            del self._due_s[key]

    def first_s(self, keys: Iterable[str]) -> float:
        """When the first of these keys is due; infinite if none is."""
        return min(self._due_s.get(key, math.inf) for key in keys)

    def take_due(self) -> Iterator[str]:
        """Remove the keys that are due now, and return them."""
        now_s = time.monotonic()
        while self._heap and self._heap[0][0] <= now_s:
            due_s, key = heapq.heappop(self._heap)
            if self._due_s.get(key) == due_s:
                del self._due_s[key]
                yield key


class Attachments:
    """The leases of the copies. Several copies can share one."""

    def __init__(self) -> None:
        self._leases: dict[str, Lease] = {}
        self._counts = Counter[Lease]()

    def set(self, key: str, lease: Lease | None) -> Lease | None:
        """Note the lease of a key. Returns its former lease if that has no key now."""
        former = self._leases.pop(key, None)
        if lease is not None:
            self._leases[key] = lease
            self._counts[lease] += 1
        if former is None:
            return None
        self._counts[former] -= 1
        if self._counts[former]:
            return None
        del self._counts[former]
        return former


class Migration(Generic[Item]):
    """What both directions share. `written`, `deleted` and `skipped` count keys. The copy has all changes up
    to `position`, an index or a revision; it is 0 until the first copy is complete."""

    def __init__(
        self,
        source: Client,
        destination: Client,
        *,
        prefix: str = "",
        destination_prefix: str | None = None,
        prune: bool = False,
        on_trouble: Callable[[EtcdError], object] = lambda error: None,
        on_skip: Callable[[str, str], object] = lambda key, reason: None,
    ) -> None:
        """prefix, destination_prefix: directories; the second replaces the first, by default with the same.
        prune: also delete keys of the destination that are not copies. on_trouble: is called for each error
        that is waited for. on_skip: is called with a key that cannot be copied, and the reason.
        """
        self.written = self.deleted = self.skipped = self.position = 0
        self._source = source
        self._destination = destination
        self._top = _directory(prefix)
        self._new_top = self._top if destination_prefix is None else _directory(destination_prefix)
        self._prune = prune
        self._on_trouble = on_trouble
        self._on_skip = on_skip
        self._known: set[str] = set()
        """The keys of the copies."""
        self._deadlines = Deadlines()
        self._stopping = threading.Event()

    def run(self, *, once: bool = False) -> None:
        """Copies until `stop`; once: only the present keys. Raises errors that waiting does not cure."""
        if self._prune:
            self._known = set(self._tried(self._present))
        follow = self._follow()
        items: queue.Queue[Item | Exception] = queue.Queue(_WAITING_ITEMS)
        try:
            self._take(self._tried(partial(next, follow)))
            if once:
                return
            threading.Thread(target=self._listen, args=(follow, items), daemon=True).start()
            told = None
            while not self._stopping.is_set():
                with suppress(queue.Empty):
                    item = items.get(timeout=_LOOK_S)
                    if isinstance(item, Exception):
                        raise item
                    self._take(item)
                for key in self._deadlines.take_due():
                    self._extend(key)
                if (error := follow.last_error) is not None and error is not told:
                    self._on_trouble(told := error)
        finally:
            self._stopping.set()
            follow.cancel()
            with suppress(queue.Empty):
                items.get_nowait()  # The other thread may wait for space.

    def stop(self) -> None:
        """Lets `run` return; from any thread. To end a wait for a cluster, close its client."""
        self._stopping.set()

    def _listen(self, follow: Iterator[Item], items: queue.Queue[Item | Exception]) -> None:
        """Pass on the changes, so that `run` can wait for them and for deadlines."""
        try:
            while not self._stopping.is_set():
                items.put(self._tried(partial(next, follow)))
        except Exception as error:  # `run` raises it.
            if not self._stopping.is_set():
                items.put(error)

    def _tried(self, call: Callable[[], T]) -> T:
        return until_answered(call, self._source.random, self._on_trouble)

    def _follow(self) -> Any:
        """The Follow or FollowV2 of the source."""
        raise NotImplementedError

    def _present(self) -> list[str]:
        """The keys below the directory at the destination."""
        raise NotImplementedError

    def _take(self, item: Item) -> None:
        """Copy all keys, or a change."""
        raise NotImplementedError

    def _extend(self, key: str) -> None:
        """Extend the life of the copy of a key that is due, if the key still exists."""
        raise NotImplementedError


class ToV3(Migration[Event]):
    """Files become keys, with a lease if they or a directory above them have a TTL."""

    @cached_property
    def _attachments(self) -> Attachments:
        return Attachments()

    def _follow(self) -> FollowV2:
        return FollowV2(self._source.pages(), self._top)

    def _present(self) -> list[str]:
        found = self._destination.get_prefix(f"{self._new_top}/", keys_only=True)
        return [kv.key.decode("utf-8", "surrogateescape") for kv in found.kvs]

    def _take(self, event: Event) -> None:
        node = event.node
        if event.action == "get":
            self._deadlines = Deadlines()
            files = self._noted(node)
            self._write(files)
            self._delete(self._known - {self._new_key(file.key) for file in files})
            self.position = event.index
            return
        # A directory above the prefix may be removed, too.
        key = self._new_key(node.key) if len(node.key) > len(self._top) else self._new_top
        if event.removes_directory:
            self._delete({each for each in self._known if f"{each}/".startswith(f"{key}/")})
            self._deadlines.clear_below(node.key)
        elif event.removes or node.is_directory:  # A directory may have replaced a file.
            self._delete(self._known & {key})
        if event.removes:
            self._deadlines.set(node.key, 0)
        elif node.is_directory and event.action == "update":
            self._extend(node.key)
        else:
            self._write(self._noted(node))
        self.position = node.modified_index

    def _extend(self, key: str) -> None:
        try:
            tree = self._tried(partial(self._source.keys_v2().tree, key))
        except Refused as error:
            if isinstance(error, PermissionDenied):
                raise
            return  # A file has replaced a directory above it.
        self._write(self._noted(tree.node), keeps_values=True)

    def _noted(self, top: Node) -> list[Node]:
        """The files of a tree, after the deadlines of all its nodes have been set."""
        for node in top.walk():
            self._deadlines.set(node.key, max(node.ttl_s, 1) if node.expiration else 0)
        return list(top.files())

    def _new_key(self, key: str) -> str:
        return self._new_top + key.removeprefix(self._top)

    def _write(self, files: list[Node], *, keeps_values: bool = False) -> None:
        """Write files of v2 as keys of v3, in several transactions if needed.

        keeps_values: the files may be newer than `position`, so a copy that exists only gets a lease.
        """
        for first in range(0, len(files), _MOST_OPERATIONS):
            some = files[first : first + _MOST_OPERATIONS]
            while not self._put(some, keeps_values):
                self._on_trouble(NotNow("a lease has expired before its keys were written"))
            self._known.update(self._new_key(file.key) for file in some)
            self.written += 0 if keeps_values else len(some)

    def _put(self, files: list[Node], keeps_values: bool) -> bool:
        """Write the files in one transaction. False if it has to be repeated with new leases."""
        leases: dict[int, Lease | None] = {0: None}
        attached, puts, now_s = {}, [], time.monotonic()
        for file in files:
            left_s = self._deadlines.first_s(_with_parents(file.key)) - now_s
            ttl_s = 0 if left_s == math.inf else min(max(math.ceil(left_s), 0) + GRACE_S, _LONGEST_LEASE_S)
            if ttl_s not in leases:
                leases[ttl_s] = self._tried(partial(self._destination.lease, ttl_s))
            lease = attached[self._new_key(file.key)] = leases[ttl_s]
            key, lease_id = _encoded(self._new_key(file.key)), lease.lease_id if lease else 0
            put = ops.put(key, _encoded(file.value), lease=lease_id)
            if keeps_values:
                put = ops.txn([compare.exists(key)], [ops.put(key, lease=lease_id, ignore_value=True)], [put])
            puts.append(put)
        try:
            self._commit(puts)
        except NotFound:
            return False
        self._note_leases(attached)
        return True

    def _delete(self, keys: set[str]) -> None:
        self._commit([ops.delete(_encoded(key)) for key in sorted(keys)])
        self._known -= keys
        self.deleted += len(keys)
        self._note_leases(dict.fromkeys(keys))

    def _note_leases(self, leases: Mapping[str, Lease | None]) -> None:
        """Revoke the leases that these copies leave empty: otherwise each change would add one for a TTL."""
        for key, lease in leases.items():
            if unused := self._attachments.set(key, lease):
                with suppress(NotFound):  # It has expired.
                    self._tried(unused.revoke)

    def _commit(self, operations: list[Operation]) -> None:
        for portion in portions(operations, _MOST_OPERATIONS):
            self._tried(partial(self._destination.txn, success=portion))


class ToV2(Migration[Listing | WatchBatch]):
    """Keys become files, with a TTL if they have a lease. Those that a tree cannot have are skipped."""

    def _follow(self) -> Follow:
        return Follow(self._source, f"{self._top}/")

    def _present(self) -> list[str]:
        return [file.key for file in self._destination.keys_v2().tree(self._new_top).node.files()]

    def _take(self, item: Listing | WatchBatch) -> None:
        if isinstance(item, Listing):
            # First, because a former file may be in the way of a directory.
            for path in sorted(self._known - {self._path(kv) for kv in item.kvs}):
                self._delete(path)
            for kv in item.kvs:
                self._write(kv)
        else:
            for event in item.events:
                if event.kind is EventKind.PUT:
                    self._write(event.kv)
                elif self._path(event.kv) in self._known:
                    self._delete(self._path(event.kv))
        self.position = item.revision

    def _extend(self, key: str) -> None:
        original = _encoded(self._top + key.removeprefix(self._new_top))
        kv = self._tried(partial(self._source.get, original))
        if kv is not None and kv.lease:
            try:
                self._ask("PUT", key, refresh=True, prevExist=True, ttl=self._ttl_s(kv))
            except Refused:
                self._write(kv)  # The copy has expired while a cluster was away.

    def _path(self, kv: KeyValue) -> str:
        return self._new_top + kv.key.decode("utf-8", "surrogateescape").removeprefix(self._top)

    def _ttl_s(self, kv: KeyValue) -> int | None:
        """The TTL for the copy of a key, after its deadline has been set."""
        left_s = 0
        if kv.lease:
            try:
                left_s = max(
                    self._tried(lambda: self._source.existing_lease(kv.lease).time_to_live()).ttl_s, 1
                )
            except NotFound:
                left_s = 1
        self._deadlines.set(self._path(kv), left_s)
        return left_s + GRACE_S if left_s else None

    def _write(self, kv: KeyValue) -> None:
        path = self._path(kv)
        try:
            kv.key.decode()
            if {"", ".", ".."} & set(path.split("/")[1:]):
                raise ValueError('expected a path without parts that are empty, "." or ".."')
            self._ask("PUT", path, value=kv.value.decode(), ttl=self._ttl_s(kv))
        except PermissionDenied:
            raise
        except (ValueError, Refused) as error:
            reason = "expected a key and a value in UTF-8" if isinstance(error, UnicodeError) else str(error)
            self.skipped += 1
            self._on_skip(kv.key.decode("utf-8", "backslashreplace"), reason)
            self._deadlines.set(path, 0)
            if path in self._known:
                self._delete(path)  # It has an earlier value.
        else:
            self._known.add(path)
            self.written += 1

    def _delete(self, path: str) -> None:
        """Delete a copy, and the directories that become empty: a key may get their name."""
        for each in _with_parents(path):
            if len(each) <= len(self._new_top):
                break
            try:
                self._ask("DELETE", each, dir=True)
            except Refused as error:
                if isinstance(error, PermissionDenied):
                    raise
                if error.code != NOT_FOUND:
                    break
        self._known.discard(path)
        self._deadlines.set(path, 0)
        self.deleted += 1

    def _ask(self, method: str, path: str, **fields: Any) -> None:
        self._tried(partial(self._destination.keys_v2().request, method, path, **fields))


def _directory(prefix: str) -> str:
    """A directory as "/a/b"; empty for the root."""
    return "".join(f"/{name}" for name in prefix.split("/") if name)


def _with_parents(path: str) -> Iterator[str]:
    """A path, and the directories above it without the root."""
    while path:
        yield path
        path = path.rpartition("/")[0]


def _encoded(text: str) -> bytes:
    return text.encode("utf-8", "surrogateescape")
