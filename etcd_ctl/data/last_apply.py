"""What `apply` does with its record: it spares other people's changes, and refuses a late job.

etcd records no authors, and a compaction removes its history, so the record is a key.
"""

from __future__ import annotations

import os
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from pathlib import Path

from etcd_client import changelog, compare
from etcd_client._tools.key_prefix import below
from etcd_client.calls import MAX_NOTE_BYTES
from etcd_client.changeset import KeyChange
from etcd_client.client import Client
from etcd_client.compare import Compare
from etcd_client.errors import EtcdError, PermissionDenied
from etcd_client.internal_keys import APPLIED
from etcd_client.ops import put
from etcd_client.types import KeyValue
from etcd_common.display import printable
from etcd_common.display.streams import echo, styled
from etcd_common.overrides import Override
from etcd_ctl.data.apply_record import Record, fingerprints, hash_of
from etcd_ctl.data.confirmation import show_plan
from etcd_ctl.data.git_commit import MOST_COMMITS, commit_of
from etcd_ctl.data.selection import Selection
from etcd_ctl.data.shifted_lists import Verdict
from etcd_ctl.fleet.options import Delivery
from etcd_ctl.output import write_json
from etcd_fleet.operator.guarding import Prefixes


class LastApply:
    """The record of a prefix, during one run of `apply`. A missing, forbidden or damaged one spares no key.

    A folder keeps the record, and so does a file of git unless a folder does. Any other file is a repair by
    hand: it overwrites what it finds, and counts as somebody else's change afterwards.
    """

    def __init__(self, client: Client, selection: Selection, path: Path, delivery: Delivery) -> None:
        self._client, self._selection, self._is_of_file = client, selection, not path.is_dir()
        self._key = record_key(selection.prefix)
        self._commit = commit_of(path)
        # With --include-internal, the next run could prune the record itself.
        may_keep = not selection.include_internal and bool(self._commit or not self._is_of_file)
        self.record, self._mod_revision, self._read_revision = Record(), 0, 0
        try:
            if selection.prefix:
                found = client.range(self._key)
                self._read_revision = found.revision
                for kv in found.kvs:
                    self.record, self._mod_revision = Record.parse(kv.value), kv.mod_revision
        except PermissionDenied:
            if may_keep:
                self._warn("this user may not read it")
        is_repair = self._is_of_file and bool(self.record.revision) and not self.record.is_of_file
        self._is_kept = may_keep and bool(self._read_revision) and not is_repair
        given = self._commit.overrides(self.record.commits) if self._commit else frozenset()
        for each in sorted(given - delivery.overrides):
            echo(f"A commit message gives {each}", err=True)
        self.delivery = replace(
            delivery, overrides=delivery.overrides | given, is_commit=self._is_kept and bool(self._commit)
        )
        """The command's, with the overrides of the commits."""
        self.staying: Sequence[KeyChange] = ()
        """The changes that are not made, because they would only take back somebody else's."""
        self._shifted: Mapping[bytes, bytes] = {}

    def spare_others(self, planned: Sequence[KeyChange], of_lists: Verdict | None = None) -> list[KeyChange]:
        """Return the planned changes without those that would only undo somebody else's write to the store.

        The omitted changes are saved in `self.staying`. Nothing is omitted if the user asks to overwrite, or
        if all keys of the prefix were deleted.

        `of_lists` is the result of `judge_lists`, which examines other people's changes to list items.
        Changes to the items that it finds harmless are not omitted. The conflicts that it finds are saved for
        `guard`.
        """
        if not self._is_kept or Override.OVERWRITE in self.delivery.overrides or self._is_emptied(planned):
            return list(planned)
        of_lists = of_lists or Verdict()
        self._shifted = of_lists.lost
        others = (each for each in planned if self.record.takes_back_others(each))
        self.staying = [each for each in others if each.key not in of_lists.settled]
        keys = {each.key for each in self.staying}
        return [each for each in planned if each.key not in keys]

    def _is_emptied(self, planned: Sequence[KeyChange]) -> bool:
        """Whether files were applied to this prefix before, but all its keys without a lease have
        since been deleted.

        `apply` then writes the keys again, although it normally leaves a key deleted if somebody
        else has deleted it.
        """
        is_new = bool(self.record.revision and planned) and not any(each.mod_revision for each in planned)
        with suppress(PermissionDenied):
            return is_new and not self._permanent_keys()
        return False

    def _permanent_keys(self) -> list[bytes]:
        return self._selection.permanent_keys(self._client)[self._selection.prefix]

    def guard(
        self,
        changes: Sequence[KeyChange],
        read_prefixes: Callable[[], Prefixes],
        unread: Mapping[bytes, str],
        *,
        dry_run: bool,
    ) -> None:
        """Run the safety checks for writes on the changes that `apply` plans, and raise Failure if one fails.

        ``read_prefixes`` returns the stored keys by prefix, for the check against mass deletion. ``unread``
        maps each key that would be deleted to a skipped file or directory that may still define it.

        One check refuses a git commit that is older than the last applied one. ``dry_run`` skips that check,
        so that any commit can be compared with the store.
        """
        known, is_order_unknown = self.record.commits, False
        if self._commit and self._commit.is_shallow:
            known = self.record.lineage_before(self._commit.lineage, self._commit.times)
            is_order_unknown = self.record.is_order_unknown(self._commit.lineage, self._commit.times)
        commits = {self._selection.prefix: known} if self._is_kept and not dry_run else {}
        commit = self._commit.id if self._commit else ""
        self.delivery.guard(
            self._client,
            changes,
            read_prefixes,
            commits,
            commit=commit,
            is_order_unknown=is_order_unknown,
            unread=unread,
            shifted=self._shifted,
            staying=[each.key for each in self.staying],
        )

    def show(self, changes: Sequence[KeyChange]) -> None:
        """Print the planned changes, and the keys that are left alone because somebody else has
        changed them.
        """
        for each in self.staying:
            text = f"! {printable(each.key)}  (changed by someone else since the last apply; it stays)"
            echo(styled(text, bold=True))
        show_plan(changes, {each.key for each in changes if self.record.is_changed_by_others(each)})
        if self.staying:
            echo(f"Commit what stays, or take it back with {Override.OVERWRITE}", err=True)
        if not changes:
            echo(f"the {'other ' * bool(self.staying)}keys are as in the files")

    def write_plan(
        self,
        changes: Sequence[KeyChange],
        diffs: Mapping[bytes, Sequence[str]],
        skipped: Iterable[Path],
        kept: Iterable[bytes],
    ) -> None:
        """Print the plan of a dry run as JSON."""
        entries = [
            {
                "key": printable(change.key),
                "action": {"+": "create", "~": "update", "-": "delete"}[change.sign],
                "changed_since_apply": self.record.is_changed_by_others(change),
                **({"diff": "\n".join(diffs[change.key])} if diffs else {}),
            }
            for change in changes
        ]
        write_json(
            {
                "changes": entries,
                "staying": [printable(each.key) for each in self.staying],
                "skipped": [printable(os.fsencode(path)) for path in skipped],
                "kept": sorted(map(printable, kept)),
            }
        )

    def in_force(self, wanted: Mapping[bytes, bytes]) -> list[KeyChange]:
        """Return the keys and values that `apply --wait` expects the hosts to run.

        These are the keys of the applied files, ``wanted``, except those that `apply` has not written because
        somebody else has changed them in the store.
        """
        staying = {each.key for each in self.staying}
        return [KeyChange(key, value) for key, value in wanted.items() if key not in staying]

    def note(self, given: str) -> str:
        """Return the comment to record with the write in the store's history.

        It is the user's comment ``given``, followed by the ID and subject of the git commit. The commit is
        left out if the store records no comments, or if the text would be too long.
        """
        if self._commit is None or not changelog.records_authors(self._client):
            return given
        note = f"{given} ({self._commit.title})" if given else self._commit.title
        return note if len(note.encode("utf-8", "replace")) <= MAX_NOTE_BYTES else given

    @property
    def conditions(self) -> list[Compare]:
        """The transaction conditions that make the write fail if another `apply` to this prefix
        has run meanwhile.

        They require that the store's record of the last apply is unchanged since it was read. The list is
        empty unless the files come from a git commit and this run keeps such a record.
        """
        return (
            [compare.mod_revision(self._key) == self._mod_revision] if self._is_kept and self._commit else []
        )

    def save(
        self,
        wanted: Mapping[bytes, bytes],
        present: Mapping[bytes, KeyValue],
        changes: Sequence[KeyChange],
        unread: Collection[str],
        revision: int = 0,
    ) -> None:
        """Record what the files say. revision: of the changes; 0 if they were proposed, or there are none.

        A failure is only a warning.
        """
        if not self._is_kept:
            return
        files: dict[bytes, bytes | None] = {each.key: None for each in self.staying} | dict(wanted)
        values = fingerprints(files, () if revision else changes)
        newest = max((kv.mod_revision for kv in present.values()), default=1)
        try:
            record = Record(
                max(revision, newest, self.record.revision),
                self._read_revision,
                self._values_of_other_files(values.keys() | {hash_of(each.key) for each in changes}) | values,
                self.record.lineage_after(self._commit.lineage if self._commit else (), MOST_COMMITS),
                frozenset(unread),
                self._is_of_file,
                self._commit.title if self._commit and revision else "",
                self._commit.times if self._commit else self.record.times,
            )
            if record != self.record:
                saving = [put(self._key, record.text())]
                if not self._client.txn(self.conditions, saving).succeeded:
                    self._warn("another job has written it meanwhile")
        except EtcdError as error:
            self._warn(error.text)

    def _values_of_other_files(self, own: Collection[str]) -> dict[str, str]:
        """Return the entries of the last apply's record that belong to other files than those
        being applied now.

        Several jobs may apply different files to one prefix, and each must carry over the entries of the
        others. ``own`` has the hashes of the keys in this run's files. Entries of keys that are no longer in
        the store are dropped.
        """
        others = {name: value for name, value in self.record.values.items() if name not in own}
        with suppress(PermissionDenied):
            remaining = set(map(hash_of, self._permanent_keys())) if others else set()
            return {name: value for name, value in others.items() if name in remaining}
        return {}

    def _warn(self, reason: str) -> None:
        text = (
            f"apply needs the key {printable(self._key)} to spare other people's changes and refuse late jobs"
        )
        echo(f"Warning: {text}: {reason}", err=True)


def commits_by_revision(client: Client, prefix: bytes) -> dict[int, str]:
    """Return a map from each revision that `apply` has written to a description of the git commit
    it came from.

    The source is the history of the record that `apply` keeps in the store for each prefix. If the user may
    not read all of these records, only that of ``prefix`` is used. If that is forbidden too, the map is
    empty.
    """
    for start in (record_key(b""), record_key(prefix)):
        with suppress(PermissionDenied):
            changes = changelog.log(client, start) if client.get_prefix(start, count_only=True).count else ()
            records = (Record.parse(event.kv.value) for change in changes for event in change.events)
            return {each.revision: each.note for each in records if each.note}
    return {}


def record_key(prefix: bytes) -> bytes:
    return f"{APPLIED}/".encode() + below(prefix).removeprefix(b"/")
