"""What people do with a rollout group: read its state and history, halt, resume, promote, undo.

Every function raises EtcdError.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from contextlib import suppress
from dataclasses import replace

from etcd_agent.errors import GuardError
from etcd_agent.fleet.group import RESTORED, Book, Group
from etcd_agent.fleet.last_good import Versions, entries_of, read_all, reads_of, revisions_of
from etcd_agent.fleet.records import Halt, Paths, Phase, Progress, Request, Result, Version, dump, load
from etcd_agent.fleet.rules import undoable
from etcd_agent.fleet.subjects import Subject
from etcd_client import Client, PermissionDenied, RangeResult, compare, ops

UNREPORTED = "the keys have changed, and no host has reported that yet"
UNCOORDINATED = "no agent coordinates the group"
_NESTED = 60
"""etcd takes 128 operations in a transaction, and as many in each nested one as are left of these."""


def read_group(client: Client, paths: Paths) -> Group:
    return Group(paths, client.range(*paths.shared).kvs)


def rollouts_of(group: Group, unreported: Collection[str] = ()) -> list[Progress]:
    """The latest rollout of each resource, corrected by what its record cannot know. Pure.

    console/src/model/rollouts.ts makes the same corrections.
    """
    found = []
    for resource, book in sorted(group.books.items()):
        progress = book.progress
        if resource in unreported and (progress.state, progress.is_open) != (Phase.IN_PROGRESS, True):
            progress = Progress(resource, progress.number + 1, reason=UNREPORTED)
        if progress.is_open and progress.state == Phase.IN_PROGRESS and not group.has_coordinator:
            progress = replace(
                progress, state=Phase.BLOCKED, reason=UNCOORDINATED, next="etcd-py-agent fleet"
            )
        if progress.number:
            found.append(progress)
    return found


def has_stragglers(group: Group) -> bool:
    """Whether a living host lacks the keys. Unlike a rollout's record, this needs no coordinator. Pure."""
    positions = (each for book in group.books.values() for each in book.positions.values())
    return any(each.lacks_keys or each.error == RESTORED for each in positions)


def steps_behind(group: Group) -> set[str]:
    """The steps of the hosts that may get keys outside a rollout: they are new or were away, or the store was
    restored. Pure."""
    books = (book for book in group.books.values() if not book.progress.is_open and not book.failures)
    positions = (each for book in books for each in book.positions.values())
    return set() if group.halt else {each.step for each in positions if each.lacks_keys}


def unreported(client: Client, group: Group) -> set[str]:
    """The resources whose keys are newer than the group's records, as far as the user may read them.

    Without it, a status right after a put would be that of the rollout before.
    """
    found = set()
    for resource, book in group.books.items():
        names = _recorded_names(book)
        subjects = [Subject.of_id(each) for each in names]
        reads = [read for each in subjects for read in _naming_reads(each)]
        with suppress(PermissionDenied):
            parts = read_all(client, reads)
            for index, (subject, name) in enumerate(zip(subjects, names.values(), strict=True)):
                revisions = revisions_of(entries_of(parts[2 * index : 2 * index + 2]))
                if subject.name(revisions) != name and (not subject.trigger or subject.trigger in revisions):
                    found.add(resource)
    return found


def _naming_reads(subject: Subject) -> list[ops.Operation]:
    return reads_of(Subject(subject.trigger or subject.top), keys_only=True)


def _recorded_names(book: Book) -> dict[str, str]:
    """Of the subjects that living hosts follow in v3."""
    versions = {subject: good.version for subject, good in book.goods.items()}
    versions.update(book.progress.targets if book.progress.is_open else {})
    followed = {each for position in book.positions.values() if not position.is_v2 for each in position.parts}
    return {subject: version.name for subject, version in versions.items() if subject in followed}


def history(client: Client, paths: Paths) -> list[Progress]:
    """The ended rollouts and the open ones, oldest first."""
    ended, latest = read_all(client, [ops.get_prefix(paths.key(kind, "")) for kind in ("history", "state")])
    found = {
        (each.resource, each.number): each for kv in (*ended, *latest) if (each := load(Progress, kv.value))
    }
    return sorted(found.values(), key=lambda each: (each.started, each.resource))


def halt_group(client: Client, paths: Paths, *, by: str, reason: str, now: float) -> None:
    """Prevent all hosts of the group from starting a change, until ``resume_group``."""
    client.put(paths.halt, dump(Halt(host=by, error=reason, at=round(now, 3))))


def resume_group(client: Client, paths: Paths) -> bool:
    """End a halt and each undo, and delete the recorded failures. Returns whether there was any of these."""
    forgotten = [ops.get(paths.halt), ops.delete(paths.halt), ops.delete_prefix(paths.failures)]
    halt, _, failures = client.txn(success=forgotten).responses
    undone = 0
    with suppress(PermissionDenied):  # a role from 0.1.0
        undone = client.delete_prefix(paths.key("undo", "")).deleted
    return bool((isinstance(halt, RangeResult) and halt.kvs) or getattr(failures, "deleted", 0) or undone)


def request(client: Client, paths: Paths, kind: str, progress: Progress, by: str) -> None:
    """``kind``: "promote" or "undo". It applies only to this rollout, at this stage."""
    client.put(paths.key(kind, progress.resource), dump(Request(progress.number, progress.stage, by)))


def good_versions(book: Book) -> dict[str, Version]:
    """What an undo of the latest rollout returns to, by subject. Pure."""
    progress = book.progress
    if progress.is_open:
        return {each: book.goods[each].version for each in progress.targets if each in book.goods}
    if progress.result != Result.COMPLETED:
        return {}
    return {subject: good.before for subject, good in undoable(book.goods, progress).items()}


def keys_to_put_back(
    client: Client, paths: Paths, progress: Progress, versions: Mapping[str, Version]
) -> dict[str, tuple[int, bytes | None]]:
    """The keys that differ from these versions: their present revisions, and their values there (None: none).

    Keys with a lease belong to their owners, and are left out. Raises GuardError if the values are gone.
    """
    found: dict[str, tuple[int, bytes | None]] = {}
    for name, version in versions.items():
        subject = Subject.of_id(name)
        good = Versions(client, paths, progress.resource, progress.copies).values(subject, version)
        if good is None:
            raise GuardError(
                f"{subject.top}: the history is compacted, and this user finds no copy of the keys"
            )
        present = subject.select(entries_of(read_all(client, reads_of(subject))))
        for key in sorted({*good, *present}):
            old, new = good.get(key), present.get(key)
            if not any(each.leased for each in (old, new) if each) and (old and old.value) != (
                new and new.value
            ):
                found[key] = (new.mod_revision if new else 0, old.value if old else None)
        if found and subject.trigger in good:  # without a put of it the hosts would not follow
            trigger = present.get(subject.trigger)
            found[subject.trigger] = (trigger.mod_revision if trigger else 0, good[subject.trigger].value)
    return found


def put_back(client: Client, keys: Mapping[str, tuple[int, bytes | None]]) -> int:
    """Write them at one revision, and return it. Raises GuardError if one has changed since it was read."""
    if len(keys) > _NESTED * _NESTED:
        raise GuardError(
            f"{len(keys)} keys differ: expected at most {_NESTED * _NESTED}; use etcd-pyctl apply"
        )
    items = [(key.encode(errors="surrogateescape"), *rest) for key, rest in keys.items()]
    checks = [compare.mod_revision(key) == revision for key, revision, _ in items]
    writes = [ops.delete(key) if value is None else ops.put(key, value) for key, _, value in items]
    nested = [ops.txn(success=writes[first : first + _NESTED]) for first in range(0, len(writes), _NESTED)]
    done = client.txn(checks[:_NESTED], nested)
    if not done.succeeded:
        raise GuardError("a key was written meanwhile; nothing was written now")
    return done.revision
