"""Changes that one user proposes and another approves. The store's ordinary permissions enforce the roles.

    number = Proposals(developers_client, "dev").propose(changes, note="more connections")

    proposals = Proposals(operators_client, "ops")
    review = proposals.review(proposals.get(number))
    print(review.proposer, *review.changes)
    proposals.approve(review)

A proposal is one key (`proposal_format`), and its number is the revision of that key. An approval is a change
set that also deletes this key, so it writes what was reviewed or nothing.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from datetime import datetime
from functools import cache, partial
from operator import attrgetter
from secrets import token_hex

from etcd_client import changelog, changeset, compare
from etcd_client._tools.proposal_format import (
    MAX_OPEN,
    Caveat,
    Problem,
    Proposal,
    caveat_of,
    closing_note,
    decode,
    encode,
    folder_of,
    problem_of,
    size_bytes,
    stored_prefix,
)
from etcd_client.admin.permissions import Permission, Span
from etcd_client.admin.users import Users
from etcd_client.calls import check_note
from etcd_client.changeset import KeyChange, KeysChanged
from etcd_client.client import Client
from etcd_client.errors import Compacted, Conflict, FailedPrecondition, InputError, NotFound, PermissionDenied
from etcd_client.internal_keys import PREFIXES, SECRETS
from etcd_client.ops import prefix_of
from etcd_client.types import KeyValue
from etcd_common.display import printable

_NAMED_KEYS = 5


class NotOpen(NotFound):
    """No open proposal has this number. The text tells what became of it, if the log knows."""


class Outdated(FailedPrecondition):
    """Keys have changed since the proposal was made. The text tells who changed them."""


class OwnProposal(FailedPrecondition):
    """The approver is the proposer."""


class Unverified(FailedPrecondition):
    """The store has users, but it is not known whether the approver is the proposer."""


@dataclass(frozen=True, slots=True)
class Proposer:
    """Who wrote a proposal, as the store recorded it. doubt: why `user` is empty."""

    user: str = ""
    time: datetime | None = None
    doubt: str = ""

    def __str__(self) -> str:
        return printable(self.user) or f"cannot be verified: {self.doubt}"


@dataclass(frozen=True, slots=True)
class Review:
    """What an approver decides on.

    changes: with the present values as `old_value`. outdated: the keys that are no longer as the proposer saw
    them. leased: the keys that have a lease; they keep it.
    """

    proposal: Proposal
    proposer: Proposer
    changes: tuple[KeyChange, ...]
    outdated: tuple[bytes, ...]
    leased: tuple[bytes, ...]


def roles(prefix: bytes) -> dict[str, list[Permission]]:
    """The permissions of those who read, propose and approve below `prefix`. Raises InputError."""
    # Only whole folders keep the proposals of /shop/a apart from those of /shop/ab.
    if not (prefix.startswith(b"/") and prefix.endswith(b"/")) or prefix.startswith(PREFIXES):
        raise InputError(f"{printable(prefix)}: expected a directory of your own keys, such as /shop/")
    keys, proposals = Span(*prefix_of(prefix)), Span(*prefix_of(stored_prefix(prefix)))
    masks = Permission("read", Span(*prefix_of(f"{SECRETS}/")))  # etcd needs it for masking
    return {
        "reader": [Permission("read", keys), Permission("read", proposals), masks],
        "proposer": [Permission("read", keys), Permission("readwrite", proposals), masks],
        "approver": [Permission("readwrite", keys), Permission("readwrite", proposals), masks],
    }


class Proposals:
    """The proposals below `prefix` that a user may read.

    user: the name by which the store knows the client, from its login or its certificate. Without one, the
    client must be allowed to read all proposals below `prefix`.
    """

    def __init__(self, client: Client, user: str | None = None, prefix: bytes = b"/") -> None:
        self._client = client
        self._given_user = user
        self._span = Span(*prefix_of(stored_prefix(prefix)))
        self._user = cache(partial(_known_as, client, user))
        self._records_authors = cache(partial(changelog.records_authors, client))

    def _spans(self) -> list[Span]:
        try:
            return Users(self._client).readable(self._given_user, self._span)
        except PermissionDenied as error:
            text = f"this user may not read proposals below {printable(self._span.key)}"
            raise PermissionDenied(text, code=error.code) from error

    def propose(self, changes: Sequence[KeyChange], *, note: str = "", reuse: bool = False) -> int:
        """Returns the number. Raises InputError, PermissionDenied, and FailedPrecondition at MAX_OPEN.

        Keys keep their leases when they are approved, whatever `keeps_lease` says. reuse: if a proposal of
        the same changes is open, return its number instead.
        """
        check_note(note)
        folder = check(changes)
        prefix = stored_prefix(folder)
        record = KeyChange(prefix + token_hex(8).encode(), encode(changes, note))
        try:
            spans = self._spans() if self._given_user else [Span(*prefix_of(prefix))]
            for _ in range(MAX_OPEN):  # an attempt only fails if another proposal was made
                counts = [self._client.range(*_ends(each), count_only=True) for each in spans]
                if reuse and (number := self._same_as(changes, prefix)):
                    return number
                if sum(each.count for each in counts) >= MAX_OPEN:
                    raise FailedPrecondition(
                        f"{MAX_OPEN} proposals are open, which is the limit: approve, reject or withdraw some"
                    )
                none_added = [compare.mod_revision(*_ends(each)) < counts[0].revision + 1 for each in spans]
                with suppress(KeysChanged):
                    return changeset.write(self._client, [record], note=note, conditions=none_added)
        except PermissionDenied as error:
            raise PermissionDenied(
                f"this user may not propose for all of {printable(folder)}: "
                f"that needs the permission to read and write {printable(prefix)}",
                code=error.code,
            ) from error
        raise Conflict("other proposals keep being made")

    def _same_as(self, changes: Sequence[KeyChange], prefix: bytes) -> int:
        """The number of an open proposal with the same values for the same versions of the keys, or 0."""
        essence = attrgetter("key", "value", "mod_revision")
        wanted = set(map(essence, changes))
        for proposal in self._open_in([Span(*prefix_of(prefix))])[0]:
            if not proposal.problem and set(map(essence, proposal.changes)) == wanted:
                return proposal.number
        return 0

    def open(self) -> tuple[list[Proposal], int]:
        """The oldest MAX_OPEN proposals, and the number of all."""
        return self._open_in(self._spans())

    def _open_in(self, spans: Sequence[Span]) -> tuple[list[Proposal], int]:
        pages = (self._client.range(*_ends(span), keys_only=True) for span in spans)
        listed = sorted((kv for page in pages for kv in page.kvs), key=attrgetter("mod_revision"))
        uses = Counter(kv.mod_revision for kv in listed)
        # One at a time, because all values together can exceed the size of a response.
        found = filter(None, (self._client.get(kv.key) for kv in listed[:MAX_OPEN]))
        return [decode(kv, is_ambiguous=uses[kv.mod_revision] > 1) for kv in found], len(listed)

    def get(self, number: int) -> Proposal:
        """Read the open proposal with this number. Raises NotOpen."""
        spans = self._spans()
        found: list[KeyValue] = []
        for span in spans if number > 0 else ():
            found += self._client.range(
                *_ends(span), min_mod_revision=number, max_mod_revision=number, limit=2
            ).kvs
        if not found:
            raise self._not_open(number, spans)
        return decode(found[0], is_ambiguous=len(found) > 1)

    def proposer(self, proposal: Proposal) -> Proposer:
        if not self._records_authors():
            return Proposer(doubt="this server records no users")
        change = next(self._log([Span(proposal.key)], proposal.number, proposal.number), None)
        if change is None:
            return Proposer(doubt=f"revision {proposal.number} is compacted")
        return Proposer(change.user, change.time, "" if change.user else "the store recorded no user")

    def review(self, proposal: Proposal) -> Review:
        present = changeset.stored(self._client, (each.key for each in proposal.changes))
        now = [KeyChange.of(each.key, each.value, present.get(each.key)) for each in proposal.changes]
        pairs = list(zip(proposal.changes, now, strict=True))
        return Review(
            proposal,
            self.proposer(proposal),
            changes=tuple(replace(each, old_value=seen.old_value) for each, seen in pairs),
            outdated=tuple(each.key for each, seen in pairs if each.mod_revision != seen.mod_revision),
            leased=tuple(key for key, kv in present.items() if kv.lease),
        )

    def check_approval(self, review: Review, *, own: bool = False, unverified: bool = False) -> None:
        """Raises what `approve` would, as far as the review shows it."""
        number, proposer = review.proposal.number, review.proposer
        self.check_current(review)
        caveat = caveat_of(proposer.user, self._user()) if self._records_authors() else None
        if caveat is Caveat.OWN and not own:
            raise OwnProposal(f"proposal {number} is your own")
        if caveat is Caveat.UNVERIFIED and not unverified:
            if proposer.user:
                raise Unverified(f"proposal {number} is by {proposer}, and your own name is not known")
            raise Unverified(f"the proposer of proposal {number} {proposer}")

    def check_current(self, review: Review) -> None:
        """Raises FailedPrecondition if the proposal is invalid, and Outdated."""
        if problem := review.proposal.problem:
            raise FailedPrecondition(f"proposal {review.proposal.number} is invalid: {problem.value}")
        if review.outdated:
            raise self._outdated(review.proposal, review.outdated)

    def approve(
        self,
        review: Review,
        *,
        own: bool = False,
        unverified: bool = False,
        comment: str = "",
        beside: Sequence[KeyChange] = (),
    ) -> int:
        """Makes the changes and closes the proposal, in one transaction. Returns its revision.

        own: although the user is the proposer. unverified: although that is not known. beside: further
        changes for that transaction. Raises OwnProposal, Unverified, Outdated, NotOpen and PermissionDenied,
        and then nothing is written.
        """
        self.check_approval(review, own=own, unverified=unverified)
        proposal = review.proposal
        return self._close("approved", proposal, review.proposer, comment, [*proposal.changes, *beside])

    def reject(self, proposal: Proposal, *, comment: str = "") -> int:
        """Close a proposal without applying it; for those who could approve it.

        Raises NotOpen, PermissionDenied.
        """
        deletions = [replace(each, value=None) for each in proposal.changes]
        with suppress(changeset.TooLarge):  # nobody could approve it
            changeset.check(self._client, deletions)
        return self._close("rejected", proposal, self.proposer(proposal), comment)

    def withdraw(self, proposal: Proposal, *, comment: str = "") -> int:
        """Close one's own proposal without applying it.

        Raises NotOpen, and FailedPrecondition if it is known to be another's.
        """
        proposer = self.proposer(proposal)
        if proposer.user and self._user() and proposer.user != self._user():
            raise FailedPrecondition(
                f"proposal {proposal.number} is by {proposer}: only its proposer withdraws it; "
                "an approver can reject it"
            )
        return self._close("withdrew", proposal, proposer, comment)

    def _close(
        self,
        verb: str,
        proposal: Proposal,
        proposer: Proposer,
        comment: str,
        changes: Sequence[KeyChange] = (),
    ) -> int:
        note = closing_note(verb, proposal, proposer.user, self._user(), comment)
        removal = KeyChange(proposal.key, None, proposal.number)
        # The guards of a large change set do not notice a deletion, so the proposal has one of its own.
        is_open = compare.mod_revision(proposal.key) == proposal.number
        try:
            return changeset.write(self._client, [*changes, removal], note=note, conditions=[is_open])
        except KeysChanged as error:
            now = self._client.get(proposal.key)
            if now is None or now.mod_revision != proposal.number:
                raise self._not_open(proposal.number, [Span(proposal.key)]) from None
            raise self._outdated(proposal, error.keys) from None

    def _log(self, spans: Sequence[Span], first: int = 0, last: int = 0) -> Iterator[changelog.Change]:
        """The newest first. Nothing if `first` is compacted, or if the store would name no users anyway."""
        if self._records_authors():
            with suppress(Compacted):
                yield from changelog.log(
                    self._client, spans, min_revision=first, max_revision=last, keys_only=True
                )

    def _not_open(self, number: int, spans: Sequence[Span]) -> NotOpen:
        made = [each.kv for change in self._log(spans, number, number) for each in change.events]
        if made and made[0].version and (later := list(self._log([Span(made[0].key)], number + 1))):
            change = later[-1]
            if change.events[0].kv.version:
                return NotOpen(f"proposal {number} was replaced by proposal {change.revision}{_by(change)}")
            return NotOpen(f"proposal {number} was closed at revision {change.revision}{_by(change)}")
        return NotOpen(f"there is no open proposal {number} that this user may read")

    def _outdated(self, proposal: Proposal, keys: Sequence[bytes]) -> Outdated:
        parts = []
        for key in keys[:_NAMED_KEYS]:
            if change := next(self._log([Span(key)]), None):
                verb = "changed" if change.events[0].kv.version else "deleted"
                parts.append(f"{printable(key)} was {verb} at revision {change.revision}{_by(change)}")
            else:
                parts.append(f"{printable(key)} has changed")
        if len(keys) > _NAMED_KEYS:
            parts.append(f"{len(keys) - _NAMED_KEYS} more keys have changed")
        return Outdated(f"proposal {proposal.number} is outdated: {'; '.join(parts) or 'a key has changed'}")


def check(changes: Sequence[KeyChange]) -> bytes:
    """The folder of a proposal of these changes. Raises InputError if they cannot be proposed."""
    for key in (each.key for each in changes):
        if not key.startswith(b"/"):
            raise InputError(f"{printable(key)} cannot be proposed: expected a key that begins with a slash")
        if key.startswith(PREFIXES):
            raise InputError(f"{printable(key)} cannot be proposed: it is a key of etcd-py itself")
    folder = folder_of([each.key for each in changes])
    problem = problem_of(changes, folder)
    if problem is Problem.TOO_LARGE:
        raise InputError(f"{problem.value}; this one would have {len(changes)} and {size_bytes(changes)}")
    if problem:
        raise InputError("expected at least one change, each key once, and deletions only of existing keys")
    return folder


def _known_as(client: Client, user: str | None) -> str | None:
    """The name under which the store knows this user. Empty while authentication is off."""
    with suppress(PermissionDenied):  # etcd tells only root
        if Users(client).is_off():
            return ""
    return user


def _ends(span: Span) -> tuple[bytes, bytes | None]:
    return span.key, span.range_end or None


def _by(change: changelog.Change) -> str:
    user = f" by {printable(change.user)}" if change.user else ""
    return user + (f" ({printable(change.note)})" if change.note else "")
