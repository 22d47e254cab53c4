"""Replaces a running cluster by another one, etcd or etcd-py: `Takeover(source, copy).run()`.

The copy must have been restored from a snapshot of the source, and have no other client yet. Each later
change becomes one request there, so that revisions, versions and leases of both stay equal. When the copy
has nearly caught up, the source is made to refuse changes, the last ones are copied, and clients can continue
at the copy. So no acknowledged write is missing there.

The source refuses changes by the alarm CORRUPT. It is the only one that stops puts, deletions and leases;
watches and renewals of leases continue. If the rest cannot be copied, the alarm is disarmed and the source
continues. A takeover that was interrupted, or has ended, can be run again.
"""

from __future__ import annotations

import threading
import time
from collections.abc import Callable
from math import inf
from typing import TypeVar

from etcd_client.client import Client
from etcd_client.copies.calls import Trouble, share_their_state, until_answered
from etcd_client.copies.changes import Changes
from etcd_client.copies.leases import Leases, refuses_changes
from etcd_client.copies.pace import Pace
from etcd_client.copies.replay import NEW_SNAPSHOT, Replay, changes_between, check_history, position
from etcd_client.copies.users import Access, changed_access, compare_access, read_access
from etcd_client.errors import Compacted, EtcdError, FailedPrecondition, InputError, PermissionDenied
from etcd_client.types import KeyValue

T = TypeVar("T")

REST_S = 1.0
"""The source refuses changes as soon as copying the rest takes less than this."""
LONGEST_REST_S = 3.0
"""The same, if the rest does not become shorter, because clients write as fast as changes are copied."""
LONGEST_PAUSE_S = 30.0
"""If the rest has not been copied by then, the source accepts changes again."""
COMPARED_REVISIONS = 100
"""Of source and copy, at the beginning."""
_STEP_S = 1.0
_DISARM = "`etcd-pyctl alarm disarm` at the source"


class HistoryLost(InputError, Compacted):
    """The source has compacted changes that the copy lacks."""

    def __init__(self, revision: int) -> None:
        text = (
            f"the source has compacted its changes after revision {revision}: expected all of them; "
            f"stop its compaction for the time of the move, and {NEW_SNAPSHOT}"
        )
        Compacted.__init__(self, text)


class Takeover:
    """One takeover. revision: of the last copied change. pause_s: how long neither cluster took changes.

    After `run` a thread keeps the leases alive at the copy for as long as their owners can renew them at the
    source: keep both clients open until `wait` returns. kept_leases: their IDs.
    """

    def __init__(
        self,
        source: Client,
        copy: Client,
        *,
        on_trouble: Trouble = lambda error: None,
        on_notice: Callable[[str], object] = lambda text: None,
        most_operations: int = 128,
    ) -> None:
        """on_trouble: is called for each error that is waited for. on_notice: for progress and warnings.

        most_operations: the copy's limit for a transaction.
        """
        self.revision = 0
        self.copied = 0
        self.pause_s = 0.0
        self._source = source
        self._copy = copy
        self._on_trouble = on_trouble
        self._on_notice = on_notice
        self._most_operations = most_operations
        self._pace = Pace(on_notice)
        self._leases = Leases(source, copy, self._trouble)
        self._keeper = threading.Thread(target=self._leases.outlast_source, name="source", daemon=True)
        self._access: Access | None = None
        self._deadline_s = inf
        self._is_refusing = False

    @property
    def kept_leases(self) -> tuple[int, ...]:
        return self._leases.ids

    def run(self) -> None:
        """Copies all changes since the snapshot, and ends the source's service for changes.

        Raises InputError if the copy does not have the state of a snapshot of the source, if the source no
        longer has the changes since then or has other users, or if they cannot be copied fast enough.
        """
        try:
            self._move()
            self._keeper.start()
        except BaseException as error:
            self._leases.stop()
            if self._is_refusing:
                self._on_notice(
                    f"the source refuses changes: run this command again, or go back by {_DISARM} if no "
                    "client has written to the destination"
                )
            elif isinstance(error, KeyboardInterrupt):
                self._on_notice("nothing has moved: the source serves; the same command continues the copy")
            raise

    def wait(self) -> None:
        """Wait after `run` until the source has been stopped, or all of its leases have ended."""
        self._keeper.join()

    def _move(self) -> None:
        copied, present = (client.range(b"\0", count_only=True) for client in (self._copy, self._source))
        # An alarm from before is that of an earlier takeover, after which clients may use the copy.
        was_refusing = self._is_refusing = self._tried(lambda: refuses_changes(self._source))
        if refuses_changes(self._copy):
            raise InputError(
                "the destination refuses changes, as the source of a move does: expected another cluster, or "
                "`etcd-pyctl alarm disarm` there"
            )
        if copied.cluster_id == present.cluster_id and share_their_state(self._source, self._copy):
            raise InputError("source and destination are the same cluster: expected another one")
        self.revision = min(copied.revision, present.revision)
        has_moved = was_refusing and copied.revision > present.revision
        self._leases.start(self._tried((self._source if has_moved else self._copy).leases))
        try:
            if copied.revision < present.revision:
                check_history(self._source, self.revision, self._trouble)
            if (copied.revision > present.revision and not has_moved) or self._has_other_changes(has_moved):
                raise InputError(
                    f"the destination has changes of its own up to revision {copied.revision}: expected one "
                    "that was just restored from a snapshot of the source, without --bump-revision, other "
                    f"clients and expired leases; {NEW_SNAPSHOT}"
                )
            if not has_moved:
                self._check_users()
                self._copy_changes(was_refusing)
        except Compacted:
            raise HistoryLost(self.revision) from None

    def _has_other_changes(self, has_moved: bool) -> bool:
        """Whether the latest changes of the copy are not those of the source with the same revisions."""
        after = max(self.revision - COMPARED_REVISIONS, 1)
        both = (self._source, self._copy)
        try:
            for client in both:
                check_history(client, after, self._trouble)
            theirs, ours = (changes_between(client, after, self.revision, self._trouble) for client in both)
            return theirs != ours
        except Compacted:
            return not has_moved and self._changed_keys(both[0], after) != self._changed_keys(both[1], after)

    def _changed_keys(self, client: Client, after: int) -> tuple[KeyValue, ...]:
        """The keys at the revision of the copy that were changed after another one, without values."""
        return client.range(
            b"\0", b"\0", revision=self.revision, min_mod_revision=after + 1, keys_only=True
        ).kvs

    def _check_users(self) -> None:
        """Raises InputError if they differ. After the first call only changes of the source count."""
        before = self._access
        try:
            now = self._access = self._tried(lambda: read_access(self._source, before))
            if before is None:
                compare_access(now, self._tried(lambda: read_access(self._copy)), self._on_notice)
            elif now != before:
                raise changed_access("during this command")
        except FailedPrecondition:  # A listed user or role is gone.
            raise changed_access("during this command") from None
        except PermissionDenied:
            self._on_notice("users and roles are not compared: that needs the role root at both clusters")

    def _copy_changes(self, was_refusing: bool) -> None:
        replay = Replay(self._copy, self.revision, self._leases, self._most_operations, self._trouble)
        with Changes(self._source, self.revision) as changes:
            self._catch_up(changes, replay)
            # Most of the work on leases is done before the pause.
            self._leases.align(revokes=not was_refusing, compares_ttls=True)
            self._catch_up(changes, replay)
            begun_s = time.monotonic()
            self._deadline_s = begun_s + LONGEST_PAUSE_S
            try:
                self._is_refusing = True
                self._end(changes, replay, was_refusing)
            except BaseException:
                # The source may refuse changes although the answer was an error.
                if self._is_refusing and not was_refusing:
                    self._deadline_s = time.monotonic() + LONGEST_PAUSE_S
                    self._tried(self._source.accept_changes)
                    self._is_refusing = False
                raise
            self.pause_s, self._deadline_s = time.monotonic() - begun_s, inf

    def _catch_up(self, changes: Changes, replay: Replay) -> None:
        """Copies changes until the rest is short, or no longer becomes shorter. Raises InputError if it stays
        long."""
        former_s, revision_s = inf, inf
        while True:
            last = self._tried(lambda: position(self._source))
            left = last - self.revision
            if left <= 0 or left * revision_s < REST_S or former_s <= left * revision_s < LONGEST_REST_S:
                return
            begun_s, begun_at, former_s = time.monotonic(), self.revision, left * revision_s
            self._pace.note(begun_s, last, begun_at)
            self._follow(changes, replay, last, begun_s + _STEP_S)
            done = self.revision - begun_at
            revision_s = (time.monotonic() - begun_s) / done if done else inf

    def _end(self, changes: Changes, replay: Replay, was_refusing: bool) -> None:
        try:
            last = self._tried(self._source.refuse_changes)
        except PermissionDenied as error:
            self._is_refusing = was_refusing
            text = f"{error.text}: only a user with the role root can make the source refuse changes"
            raise PermissionDenied(text, code=error.code, endpoint=error.endpoint) from None
        self._follow(changes, replay, last, self._deadline_s)
        if self.revision < last:
            raise _too_long(f"{last - self.revision} revisions were left")
        self._leases.align(revokes=not was_refusing)
        if self._access is not None:
            self._check_users()
        theirs, ours = self._tried(lambda: _size(self._source)), self._tried(lambda: _size(self._copy))
        if theirs != ours:
            raise InputError(
                f"the source has {theirs[1]} keys at revision {theirs[0]}, the destination {ours[1]} at "
                f"{ours[0]}: expected the same; {NEW_SNAPSHOT}"
            )

    def _follow(self, changes: Changes, replay: Replay, last: int, end_s: float) -> None:
        """Copies the changes up to a revision, which exists, or until that time; perhaps later ones, too."""
        is_checked = False
        while self.revision < last and time.monotonic() < end_s:
            if not is_checked:  # A watch may wait without end for a deletion that was compacted.
                check_history(self._source, self.revision, self._trouble)
            revisions = changes.first(replay.count, last, _STEP_S)
            is_checked = bool(revisions)
            if not revisions:
                continue
            try:
                replay.write(revisions)
            finally:
                self.revision, self.copied = replay.revision, replay.copied
            changes.drop(self.revision)

    def _trouble(self, error: EtcdError) -> None:
        if time.monotonic() >= self._deadline_s:
            raise _too_long(str(error))
        self._pace.interrupt()
        self._on_trouble(error)

    def _tried(self, call: Callable[[], T]) -> T:
        return until_answered(call, self._source.random, self._trouble)


def _size(client: Client) -> tuple[int, int]:
    """The revision of a cluster, and the number of its keys."""
    found = client.range(b"\0", b"\0", count_only=True)
    return found.revision, found.count


def _too_long(cause: str) -> InputError:
    return InputError(
        f"the move was given up after a pause of {LONGEST_PAUSE_S:.0f} s: {cause}; run this command again"
    )
