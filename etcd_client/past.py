"""The past of a key: every change that the server still has. Which revision the store had at a time.

    for event in changes(client, "/app/db"): ...
    client.get("/app/db", revision=revision_at(client, datetime.now(UTC) - timedelta(minutes=10)))

The server keeps the history since its last compaction. A watch from there delivers the changes. It ends at
the key's last one, which a read tells beforehand. A deleted key has no such read: the changes of all keys are
then followed up to the store's present revision, which belongs to one of them.

Only etcd-py records the times of revisions, each member for itself and accurate to about a second.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from datetime import UTC, datetime

from etcd_client.client import Client
from etcd_client.errors import Compacted, NotFound, NotNow, Unsupported
from etcd_client.types import BytesLike, Event, EventKind, to_bytes


def changes(client: Client, key: BytesLike) -> Iterator[Event]:
    """The changes of a key from the oldest on. The first can be a put from before the last compaction.

    Raises PermissionDenied if the key was deleted and the user may not read all keys.
    """
    name = to_bytes(key)
    now = client.range(name)
    last = now.kvs[0].mod_revision if now.kvs else now.revision
    if last <= 1:
        return  # a store without any change
    oldest = oldest_revision(client, name)
    if oldest > 1:
        before = client.get(name, revision=oldest)
        if before is not None and before.mod_revision < oldest:
            yield Event(EventKind.PUT, before)
            if before.mod_revision == last:
                return
    every = not now.kvs
    watch = client.watch(
        b"\0" if every else name,
        b"\0" if every else None,
        start_revision=max(oldest, 1),
        progress_notify=False,
    )
    with watch:
        for batch in watch:
            yield from (event for event in batch.events if event.kv.key == name)
            if batch.revision >= last:
                return


def oldest_revision(client: Client, key: bytes) -> int:
    """The oldest revision that can be read: that of the last compaction, or 1."""
    try:
        client.get(key, revision=1)
    except Compacted:
        # Only the refusal of a watch says which revision is the oldest.
        with client.watch(key, start_revision=1) as watch:
            try:
                next(watch)
            except Compacted as error:
                return error.compact_revision
            raise
    return 1


_PAGE = "/revisions"
_PORTION = 10_000


def revision_at(client: Client, moment: datetime) -> int:
    """The revision that the store had at this time. Asks the members one after the other.

    Raises NotFound if no member has recorded it, Unsupported if the server is an etcd.
    """
    body = {"at": round(moment.timestamp() * 1000)}
    failure: NotFound | NotNow | None = None
    for endpoint in client._session.in_order():
        try:
            return client._call(
                _PAGE, body, lambda answer: int(answer["revision"]), repeatable=True, endpoint=endpoint
            )
        except (NotFound, NotNow) as error:
            failure = error if failure is None or isinstance(error, NotFound) else failure
    assert failure is not None, "a client has an endpoint"
    raise failure


def times_of(client: Client, revisions: Sequence[int]) -> list[datetime | None]:
    """When each revision was made; None where it is unknown, as for all revisions of an etcd."""
    found: list[datetime | None] = []
    try:
        for start in range(0, len(revisions), _PORTION):
            body = {"of": list(revisions[start : start + _PORTION])}
            times_ms = client._call(_PAGE, body, lambda answer: list(answer["times"]), repeatable=True)
            found += [None if each is None else datetime.fromtimestamp(each / 1000, UTC) for each in times_ms]
    except Unsupported:
        return [None] * len(revisions)
    return found
