"""The past of a key: every change that the server still has. Which revision the store had at a time.

    for event in changes(client, "/app/db"): ...
    client.get("/app/db", revision=revision_at(client, datetime.now(UTC) - timedelta(minutes=10)))

The server keeps the history since its last compaction. Only etcd-py records the times of revisions, each
member for itself and accurate to about a second.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import replace
from datetime import UTC, datetime

from etcd_client import changelog
from etcd_client._tools import capabilities
from etcd_client._tools.capabilities import Capability
from etcd_client._tools.past_events import oldest_revision as oldest_revision
from etcd_client.admin.permissions import Span
from etcd_client.client import Client
from etcd_client.errors import NotFound, NotNow, Unsupported
from etcd_client.types import BytesLike, Event, EventKind, to_bytes


def changes(client: Client, key: BytesLike) -> Iterator[Event]:
    """The changes of a key from the oldest on. The first can be a put from before the last compaction."""
    name = to_bytes(key)
    found = [replace(each.events[0], prev_kv=None) for each in changelog.log(client, [Span(name)])]
    oldest = oldest_revision(client, name)
    before = client.get(name, revision=oldest)
    if before is not None and not (found and found[-1].kv.mod_revision <= oldest):
        yield Event(EventKind.PUT, before)
    yield from reversed(found)


_PORTION = 10_000


def revision_at(client: Client, moment: datetime) -> int:
    """The revision that the store had at this time. Asks the members one after the other.

    Raises NotFound if no member has recorded it, Unsupported if the server is an etcd.
    """
    body = {"at": round(moment.timestamp() * 1000)}
    failure: NotFound | NotNow | None = None
    for endpoint in client._session.in_order():
        try:
            return capabilities.call(
                client, Capability.REVISION_TIMES, body, lambda answer: int(answer["revision"]), endpoint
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
            times_ms = capabilities.call(
                client, Capability.REVISION_TIMES, body, lambda answer: list(answer["times"])
            )
            found += [None if each is None else datetime.fromtimestamp(each / 1000, UTC) for each in times_ms]
    except Unsupported:
        return [None] * len(revisions)
    return found
