"""The keys of the v2 API for the agent (`backend = "etcd"`): the same snapshots and batches as from v3.

The v2 API reads one directory at a time, so several subtrees are read twice: if nothing differs, none of them
changed in between, and together they are the keys at one index. A deleted directory is reported without the
keys that it had; they are read again.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from etcd_agent.model.results import Entry, Snapshot
from etcd_agent.store.apis import V2_MARK
from etcd_client import Client, Compacted, EtcdError, Event, EventKind, KeyValue, Unavailable, WatchBatch
from etcd_client.v2.keys import Event as Change
from etcd_client.v2.keys import Node
from etcd_client.v2.watch import WatchV2

_ATTEMPTS = 10


class TreeV2:
    """The v2 keys of a store."""

    def __init__(self, client: Client, *, quorum: bool, idle_s: float) -> None:
        """quorum: read linearizably. idle_s: how long one request may wait for a change."""
        self._client = client
        self._keys = client.keys_v2()
        self._quorum = quorum
        self._idle_s = idle_s

    def read(self, tops: Sequence[str]) -> Snapshot:
        """All keys of the subtrees ``tops`` at one index. Raises EtcdError, ValueError."""
        before: Snapshot | None = None
        for _ in range(_ATTEMPTS):
            found = self._read(tops)
            if len(tops) == 1 or (before is not None and found.entries == before.entries):
                return before or found
            before = found
        raise Unavailable("the keys change too fast to be read at one index of the v2 API")

    def _read(self, tops: Sequence[str]) -> Snapshot:
        entries: dict[str, Entry] = {}
        cluster_id = index = 0
        for top in tops:
            tree = self._keys.tree(top, quorum=self._quorum)
            entries.update((node.key, _entry(node)) for node in tree.node.files())
            cluster_id, index = tree.cluster_id, tree.index
        return Snapshot(cluster_id | V2_MARK, index, entries)

    def watch(self, above: str, start_index: int) -> Batches:
        """Changes of keys below ``above``, from this index on."""
        pages = self._client.pages()
        return Batches(WatchV2(pages, above, start_index=start_index, idle_timeout_s=self._idle_s))


class Batches:
    """The changes of a v2 watch as batches of v3."""

    def __init__(self, watch: WatchV2) -> None:
        self._watch = watch

    @property
    def last_error(self) -> EtcdError | None:
        return self._watch.last_error

    def cancel(self) -> None:
        self._watch.cancel()

    def __iter__(self) -> Iterator[WatchBatch]:
        for change in self._watch:
            yield WatchBatch(change.node.modified_index, tuple(_events(change)), change.cluster_id | V2_MARK)


def _events(change: Change) -> Iterator[Event]:
    """A change as events of keys with values. Raises Compacted if it does not tell which keys are gone."""
    node = change.node
    if change.removes_directory:
        raise Compacted(f"the directory {node.key} was deleted")
    entry = _entry(node)
    kind = EventKind.DELETE if change.removes or node.is_directory else EventKind.PUT
    key = node.key.encode("utf-8", "surrogateescape")
    yield Event(
        kind, KeyValue(key, entry.value, node.created_index, entry.mod_revision, 1, int(entry.leased))
    )


def _entry(node: Node) -> Entry:
    return Entry(node.value.encode("utf-8", "surrogateescape"), node.modified_index, bool(node.expiration))
