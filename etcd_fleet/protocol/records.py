"""The records of a rollout group, except ``Progress``. ``Paths`` has their keys. Pure.

They outlast an upgrade and the way back, so a stored field keeps its name and meaning. A new field
needs a default that is right for the records without it. Times are seconds since the epoch, for people.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, replace

from etcd_fleet.protocol.codec import SparseRecord, load, stored_as
from etcd_fleet.protocol.codes import GrantVerdict, HaltedBy, HostState, State, WaitNotice
from etcd_fleet.protocol.policy import Rollout

PROTOCOL = 7
"""Only agents of one protocol work together. ``Group.old_members`` has those of an earlier one."""
MAX_ERROR = 500
"""The most characters of an error in a record."""
MOST_NAMES = 10
"""The most hosts or keys in one list of a stored record. ``key_lists.py`` keeps the further keys."""
MOST_CHANGES = 50
"""So many of its newest changes a rollout lists even if later ones have overwritten their keys."""
REVERT_NOTE = "revert "
"""The beginning of the note with which ``revert`` and the console mark their writes, unless one is given."""
ON_FAILURE = "on_failure"
"""The sender of an undo that a rollback has caused."""
UNDO_DEPTH = 5
"""How many versions of a subtree are recorded before its last good one."""

TEMPLATES = "the templates"
"""Among the keys of a write, it stands for a deployment of templates or of a resource file."""

KeyAt = tuple[str, int]
"""A key, and a revision of the store."""


@dataclass(frozen=True, slots=True)
class Version:
    """Identifies the keys of one subtree at one time, without their values."""

    name: str = ""
    """The hash of its staged keys and their revisions; "" if the keys have not been read."""
    revision: int = 0
    """The revision of the store at which a host read it."""
    since: int = 0
    """The revision of the last write to the subtree that changed a file of that host."""
    after: int = field(default=0, kw_only=True)
    """That host still had other files at this revision; 0 if unknown. A host that reads several writes at
    once gives the last as ``since``, so the cause can be any write after this revision."""
    urgent: str = ""
    """The hash of its urgent keys; "" if the subtree has no urgent patterns."""
    unleased: str = field(default="", kw_only=True)
    """The hash of its urgent keys without a lease; "" as for ``urgent``, and from releases before 0.6.0."""
    held: int = field(default=0, kw_only=True)
    """The revision of the ``HeldParts`` by which the host has made the version."""
    in_store: str = field(default="", kw_only=True)
    """If held parts have their last good keys in it: the name of the keys as the store had them."""
    earlier_keys: Mapping[str, int] | None = field(default=None, kw_only=True, compare=False)
    """With ``in_store``: the revisions of the first of those last good keys; 0 for a key that it lacks."""
    subtree: str = ""
    """Only in the last good state: the id of the subtree."""
    rollout: int = 0
    """Only in the last good state: the number of the rollout that tested it."""

    @property
    def recency(self) -> tuple[int, int, int]:
        """Orders versions. A host can learn of newer keys before newer held parts, or after them."""
        return max(self.revision, self.held), self.held, self.revision

    def has_same_keys(self, other: Version) -> bool:
        """Whether both the staged and the urgent keys are those of the other version."""
        return self.name == other.name and self.urgent == other.urgent

    def has_same_lasting_keys(self, other: Version) -> bool:
        """Whether the two versions differ at most in urgent keys with a lease, which no undo needs."""
        if self.unleased and other.unleased:
            return (self.name, self.unleased) == (other.name, other.unleased)
        return self.has_same_keys(other)


@dataclass(frozen=True, slots=True)
class Change:
    """One write to the store, with the keys that it has changed for a resource."""

    revision: int = 0
    keys: tuple[str, ...] = ()
    author: str = ""
    """Empty, like ``note``, unless the store records it and the coordinator may read the keys."""
    note: str = ""


@dataclass(frozen=True, slots=True)
class PartPattern:
    """Assigns keys to a part of a resource, as in ``PartPattern("/nginx/upstreams/*", "upstream *")``."""

    pattern: str = ""
    """An absolute pattern. It also covers the keys below a match."""
    name: str = ""
    """A ``*`` in it stands for what the pattern's ``*`` has matched."""


@dataclass(frozen=True, slots=True)
class HeldPart:
    """Writes to one part of a resource that wait or are stopped. Hosts keep their keys' last good values."""

    name: str = ""
    state: str = State.ROLLED_BACK
    """WAITING_PROBE or FAILED: hosts refuse the writes, and test them again. WAITING_SLOT: the writes wait
    for the end of a halt. ROLLED_BACK: the writes are stopped, also by an undo."""
    cause: str = ""
    """Why the change was first stopped, as all readers of reports may see it."""
    changes: tuple[Change, ...] = ()
    """The writes that stay back. A transaction has its keys of other parts too."""
    deleted: tuple[str, ...] = ()
    """The keys that these writes have deleted."""
    revision: int = 0
    """The store had the stopped values at this revision. A write after this revision is a later write."""
    rollout: int = 0
    """The number of the rollout that was stopped; 0 outside of a group."""
    host: str = ""
    """The host that has stopped the change; "" for an undo by a person."""
    waits_for: tuple[str, ...] = ()
    """As in that host's status."""
    old_value_fails: bool = False
    """The part fails with its last good keys too, so putting those back is no cure."""
    suspects: tuple[int, ...] = ()
    """As in the ``Progress`` of its rollout: the revisions at fault, if it has other changes too."""
    is_old_target_dead: bool = False
    """The server or database of its last good keys accepts no connection at present."""
    patterns: tuple[PartPattern, ...] = ()
    """Outside of a group: the patterns of the resource's parts, by which ``put`` knows the part's keys."""
    is_among_others: bool = False
    """Independent writes were rolled back together, so any of them may be innocent."""
    is_urgent: bool = False
    """The writes have changed only urgent keys."""
    is_stopped_elsewhere: bool = False
    """On a host: it has not rolled the writes back itself, and runs all that its group lets it run."""
    templates: tuple[str, ...] = ()
    """In a group's hold of ``TEMPLATES``: the names of the stopped templates."""

    @property
    def is_stopped(self) -> bool:
        """Whether the writes were rolled back or undone. Otherwise they wait."""
        return self.state == State.ROLLED_BACK

    @property
    def lacks_verdict(self) -> bool:
        """Whether a service was unwell with and without the writes, which may be a repair that is starting.

        No dry run can tell. So such writes only let other changes pass, and are then tried again.
        """
        return self.is_stopped and self.old_value_fails

    @property
    def has_verdict(self) -> bool:
        """Whether the writes are stopped, and known to be at fault."""
        return self.is_stopped and not self.lacks_verdict

    @property
    def keys(self) -> list[str]:
        """The keys that stay back, sorted."""
        return sorted({key for change in self.changes for key in change.keys})

    @property
    def revisions(self) -> dict[str, int]:
        """The revision of each key that stays back; 0 for a deleted key."""
        written = {key: change.revision for change in self.changes for key in change.keys}
        return written | dict.fromkeys(self.deleted, 0)

    @property
    def authors(self) -> list[str]:
        """The users who have written these keys, as far as that is known."""
        return sorted({change.author for change in self.changes} - {""})

    @property
    def writes_text(self) -> str:
        """The first keys and their authors, for people."""
        keys = self.keys
        more = f" and {len(keys) - MOST_NAMES} more" if len(keys) > MOST_NAMES else ""
        by = f" by {', '.join(self.authors)}" if self.authors else ""
        return f"{', '.join(keys[:MOST_NAMES])}{more}{by}"

    def __str__(self) -> str:
        return f"{self.name} is held ({self.writes_text}): {self.cause}"


# --- written by hosts ---


@dataclass(frozen=True, slots=True)
class Member:
    """A living agent of the group. The record has the agent's lease."""

    host: str = "?"
    zone: str = ""
    """The host's value of the label that ``spread`` names."""
    session: int = 0
    """A random number that differs with each start of the agent."""
    protocol: int = 0


@dataclass(frozen=True, slots=True)
class HostStatus(SparseRecord):
    """What a member wants and what it runs, for one resource. The record has the agent's lease."""

    # Its request
    state: str = field(default=HostState.STARTING, metadata=stored_as("step"))
    ticket: int = 0
    """The number of its request. A grant is valid only for the ticket that it names."""
    request: str = ""
    """The ``ApplyKind`` that it waits to do, or has refused."""

    is_forced: bool = field(default=False, kw_only=True)
    """A person has asked for it with ``apply --force``."""

    # Its present version: the newest keys that it has read, and the templates that are deployed there
    change: str = ""
    """The hash of the staged keys of all its subtrees."""
    subtrees: Mapping[str, Version] = field(default_factory=dict, metadata=stored_as("parts"))
    """The version of each subtree, by the subtree's id."""
    template: str = ""
    """The name of its templates; see ``template_names.py``."""

    # What it runs
    applied: Mapping[str, str] = field(default_factory=dict)
    """The names of the versions that its files come from, by root; empty if it has no files."""
    applied_revision: int = 0
    """The revision of the newest staged key that it runs."""

    # What it knows about the present version
    first_revision: int = 0
    """The revision of the agent's first rendering. It cannot tell which earlier writes changed a file."""
    is_change: bool = False
    """The present version is not one that it may run without a stage."""
    is_stale: bool = False
    """A key has changed that it has not looked at yet."""
    is_quiet: bool = field(default=False, kw_only=True)
    """It may have read newer keys that need no rollout. It names those late, or on request."""
    has_deferred: bool = field(default=False, kw_only=True)
    """The present version has writes that had to wait for the end of an earlier rollout."""
    steady_keys: tuple[str, ...] = field(default=(), kw_only=True)
    """The first keys of an unfinished rollout that a program is still writing."""
    is_down: bool = False
    """Its service did not run when it last looked."""
    keys: tuple[str, ...] = ()
    """The keys whose values differ from the last good state, without writes that its layers override."""
    changes: tuple[Change, ...] = field(default=(), kw_only=True)
    """The first and the latest put of each such value, without authors. A deleted key is in none."""
    key_list: str = field(default="", kw_only=True)
    """The name of the ``KeyList`` that completes the last two fields in the store."""
    shadowed: tuple[str, ...] = ()
    """The roots with a changed key that a later layer overrides, so that this host cannot test it."""
    error: str = ""
    """Why it refuses the present version, or which service is down."""
    is_refusal_old: bool = field(default=False, kw_only=True)
    """It refuses because of a rollback before the agent's start, so this record is newer than the refusal."""
    waits_for: tuple[str, ...] = field(default=(), kw_only=True)
    """It refuses only until the probes of these targets pass. The names are hashes."""
    is_login_rejected: bool = field(default=False, kw_only=True)
    """Such a target has refused the login, so tries by further hosts could lock the account."""
    restore_error: str = field(default="", metadata=stored_as("stuck"))
    """Why it cannot return to the last good state."""

    # What it knows about the files that it runs
    has_urgent_keys: bool = field(default=False, kw_only=True)
    """They have the urgent keys of ``subtrees``. It says so only of keys that come beside blamed writes."""
    failing: tuple[str, ...] | None = field(default=None, kw_only=True)
    """The health checks and targets that fail without the present version; None if it has not looked."""
    repaired: tuple[str, ...] = field(default=(), kw_only=True)
    """Those that have begun to work with the present version."""
    unhealthy_parts: tuple[str, ...] = field(default=(), kw_only=True)
    """The parts that fail their health checks, but are no part of the change."""
    crashed_with: tuple[Change, ...] = field(default=(), kw_only=True)
    """The first writes that it has last rolled back after their bake time. A deletion has the revision 0."""
    crash: str = field(default="", kw_only=True)
    """The error of that rollback."""
    promotion: int = field(default=0, kw_only=True)
    """The revision of the latest request for a promotion for which it has run its health checks."""
    health_error: str = field(default="", kw_only=True)
    """How its latest health checks after the bake time have failed."""
    refused_write: int = field(default=0, kw_only=True)
    """The revision without which the refused version passes a dry run; 0 if that is not known."""

    # Its parts
    patterns: tuple[PartPattern, ...] = field(default=(), kw_only=True)
    """Empty if the host cannot leave held writes out, as with the v2 API."""
    blamed: tuple[HeldPart, ...] = field(default=(), kw_only=True)
    """The parts that have caused ``error``."""
    corrected: tuple[Change, ...] = field(default=(), kw_only=True)
    """The first writes that have given held keys other values. An urgent write has the revision 0."""
    left_out: tuple[str, ...] = field(default=(), kw_only=True)
    """The first keys that only this host holds, after a rollback by hand or of an urgent write."""
    holds_templates: bool = field(default=False, kw_only=True)
    """Its deployed templates are stopped, so ``template`` names its last good ones."""
    released: tuple[str, ...] = field(default=(), kw_only=True)
    """The parts whose waiting writes pass their tests now."""
    dead_parts: tuple[str, ...] = field(default=(), kw_only=True)
    """Those of the parts in ``Guidance.tests`` whose last good targets accept no connection."""

    # Its settings
    is_v2: bool = False
    """It reads its keys through the v2 API, whose revisions are not those of the group's records."""
    policy: Rollout = field(default_factory=Rollout)

    # Set by the reader, and never stored
    is_ahead_of_store: bool = False
    """The store was restored, and the host still has the keys from before that."""

    @property
    def held_revision(self) -> int:
        """The revision of the ``HeldParts`` that the host has read."""
        return next(iter(self.subtrees.values()), Version()).held

    @property
    def last_effective_write(self) -> int:
        """The revision of the last write that has changed a file of the host."""
        return max((version.since for version in self.subtrees.values()), default=0)

    @property
    def has_all_keys(self) -> bool:
        """Whether ``keys`` is known to be complete, in a status that was read from the store."""
        return len(self.keys) < MOST_NAMES or bool(self.key_list)


@dataclass(frozen=True, slots=True)
class Exposure:
    """A member has run a version other than the last good one.

    The record has no lease, so a host that the change has killed still counts. ``ticket``, ``rollout``,
    ``change`` and ``template`` are those of its latest attempt, or later templates that give the same files.
    """

    host: str = "?"
    ticket: int = 0
    rollout: int = 0
    change: str = ""
    template: str = ""
    is_baking: bool = False
    """Its latest attempt has no result yet."""
    has_baked: bool = False
    """This attempt or an earlier one stayed healthy to the end, and the host has not gone back since."""

    @classmethod
    def begin_bake(cls, host: str, grant: Grant, status: HostStatus, *, has_baked: bool) -> Exposure:
        """Return the record of a host that is about to use the grant for its present version."""
        return cls(
            host=host,
            ticket=grant.ticket,
            rollout=grant.rollout,
            change=status.change,
            template=status.template,
            is_baking=True,
            has_baked=has_baked,
        )


@dataclass(frozen=True, slots=True)
class Slot:
    """A host is changing its files. The record has a lease of its own, which the host ends afterwards."""

    host: str = "?"
    resource: str = ""
    revision: int = 0
    since: float = 0.0
    session: int = 0
    """The session of the ``Member`` that holds the slot."""
    member: str = ""


@dataclass(frozen=True, slots=True)
class HostFailure:
    """A host has rolled back the version that ``change`` and ``template`` name."""

    host: str = "?"
    resource: str = ""
    revision: int = 0
    change: str = ""
    error: str = ""
    at: float = 0.0
    retries: bool = False
    """The host is not sure that the change is to blame, and will ask to try it again."""
    rollout: int = 0
    template: str = ""
    is_late: bool = field(default=False, kw_only=True)
    """The service had passed its bake time. The host may then no longer know ``rollout``."""
    old_files_fail: bool = field(default=False, kw_only=True)
    """The service fails with the old value too, so the cause may lie elsewhere."""
    blamed: tuple[HeldPart, ...] = field(default=(), kw_only=True)
    """The parts that have caused it, if the host can tell."""


# --- written by the coordinator, or by operators ---


@dataclass(frozen=True, slots=True)
class Halt:
    """No host of the group may start a change.

    An operator's halt has the person in ``host`` and their reason in ``error``. The coordinator's halt
    repeats the fields of the latest ``HostFailure``.
    """

    by: str = HaltedBy.OPERATOR
    host: str = ""
    resource: str = ""
    revision: int = 0
    change: str = ""
    ranges: tuple[str, ...] = ()
    """The roots of the resource's subtrees."""
    error: str = ""
    at: float = 0.0

    @property
    def is_by_operator(self) -> bool:
        """Whether a person has halted the group, and not failures."""
        return self.by != HaltedBy.AGENT

    @property
    def reason(self) -> str:
        """The line that tells people why the group is halted."""
        if not self.is_by_operator:
            return describe_rollback(self)
        text = f"halted by {self.host or 'an operator'}"
        return f"{text}: {self.error}" if self.error else text


def describe_rollback(cause: Halt | HostFailure) -> str:
    """Return the line that tells people which rollback has halted a rollout."""
    return f"halted: {cause.resource} of revision {cause.revision} was rolled back on {cause.host}"


def load_halt(value: bytes) -> Halt:
    """Read a halt. Anything but the coordinator's record counts as an operator's, the safe assumption."""
    halt = load(Halt, value)
    if not halt.is_by_operator:
        return halt
    if halt == Halt() and HaltedBy.OPERATOR.encode() not in value:
        return Halt(error="the halt key holds no document")
    return Halt(host=halt.host, error=halt.error, at=halt.at)


@dataclass(frozen=True, slots=True)
class RolloutRequest:
    """Asks the coordinator to promote or to undo a rollout. Its key says which."""

    rollout: int = 0
    """The number of the latest rollout that the sender has seen."""
    stage: int = 0
    """For a promotion: the stage that is to end."""
    by: str = ""
    to_all: bool = False
    """For a promotion: go on with the last stage."""
    to: int | None = None
    """For an undo: take back all rollouts after this one. None: the changes of ``rollout``."""
    keys: tuple[str, ...] = ()
    """For an undo: all keys that those rollouts have changed, if they are known."""
    is_whole: bool = False
    """For an undo with ``to``: it extends to other resources, as one without ``to`` always does."""
    is_now: bool = field(default=False, kw_only=True)
    """For a promotion: all hosts change at once, without a bake time."""
    suspects: tuple[int, ...] = field(default=(), kw_only=True)
    """For an undo: the revisions at fault, if the later changes only go back with them."""
    cause: str = field(default="", kw_only=True)
    """With ``suspects``: their error."""
    is_forced: bool = field(default=False, kw_only=True)
    """For an undo: hosts go back although the old values fail their probes."""

    @property
    def is_by_person(self) -> bool:
        """Whether an operator has asked, and not the coordinator after a failure."""
        return self.by != ON_FAILURE


@dataclass(frozen=True, slots=True)
class SettingsInForce:
    """The settings by which the coordinator rolls a resource out."""

    settings: Rollout = field(default_factory=Rollout)
    other_templates: tuple[str, ...] = field(default=(), kw_only=True)
    """The hosts whose templates are not those of most, as of the last time that no rollout was open."""
    overruled: tuple[str, ...] = ()
    """If the hosts disagree on what the policy leaves to them: those whose own settings are not these."""


@dataclass(frozen=True, slots=True)
class Force:
    """Lets the hosts apply a change although its probes fail. It stays, for hosts that come later."""

    by: str = ""
    changes: tuple[str, ...] = ()
    """The ``change`` of each host's status at that time."""
    targets: tuple[str, ...] = ()
    """The ``waits_for`` of those that waited."""
    is_of_held_parts: bool = field(default=False, kw_only=True)
    """No host had named a version with those parts yet, so ``changes`` does not apply."""


@dataclass(frozen=True, slots=True)
class Grant:
    """The coordinator's message to a member about one resource: the answer to its ticket."""

    verdict: str = GrantVerdict.WAIT
    ticket: int = 0
    reason: str = ""
    """Why the host must wait, for people."""
    reason_code: str = field(default="", kw_only=True)
    """The same as a ``WaitReason``."""
    rollout: int = 0
    """The open rollout that the step belongs to; 0 for a repair, or for catching up."""
    bake_s: float = 0.0
    reload_bake_s: float | None = field(default=None, kw_only=True)
    """The bake time if no service is restarted."""
    halt: int = 0
    """The revision of a halt that the host may ignore."""
    last_good: int = 0
    """If not 0, the host does not run the last good state, and must read it again. The value is the revision
    of that state's latest change, so that each such change wakes the host."""
    is_undo: bool = False
    """The host must return to the last good state even if it is exposed."""
    is_retry: bool = field(default=False, kw_only=True)
    """The host is to try the version that it refuses once more."""
    on_failure: str = field(default="", kw_only=True)
    """With a GO: that setting, as it is in force."""
    undo: RolloutRequest | None = field(default=None, kw_only=True)
    """With ``is_undo``: a person's request, without its keys."""

    @property
    def has_slot(self) -> bool:
        """Whether it lets the host take a slot."""
        return self.verdict != GrantVerdict.WAIT

    def deferred(self, notice: WaitNotice | None) -> Grant:
        """Return a grant that tells the host to wait, with the same news of the last good state."""
        return Grant(
            ticket=self.ticket,
            reason=notice.text if notice else "",
            reason_code=notice.reason if notice else "",
            last_good=self.last_good,
            is_undo=self.is_undo,
            undo=self.undo,
        )


@dataclass(frozen=True, slots=True)
class Guidance:
    """Which keys of a resource a member is to take, to test and to report."""

    up_to: int = 0
    """If not 0, staged keys that were written after this revision wait for the next rollout."""
    phase: str = ""
    """With ``up_to``: the ``RolloutPhase`` of the open rollout. An undo counts as halted."""
    refresh: int = 0
    """If not 0, a quiet member is to write its status. Each request has a higher number."""
    held: int = 0
    """If not 0, the revision of ``HeldParts`` that the member has yet to read."""
    blamed: tuple[HeldPart, ...] = ()
    """The parts that have stopped the open rollout, with their first keys."""
    tests: tuple[str, ...] = ()
    """The held and blamed parts that this member is to test from time to time."""
    steady: tuple[str, ...] = ()
    """Keys that a program kept writing before the rollout stopped. A host that baked has not seen that."""
    promotion: int = 0
    """If not 0, the revision of a request for a promotion, which waits for this member's health checks."""
    watches_health: bool = False
    """The member has the change of an open rollout, and is to repeat its health checks meanwhile."""


@dataclass(frozen=True, slots=True)
class Assignment(SparseRecord):
    """All grants of a member. It is the only key that a host watches, and has the coordinator's lease."""

    slot: int = 0
    """The index of the slot that the host is to take for any of its grants."""
    size: int = 0
    """The group has fewer than 2 ** ``size`` members. The exact number would change too often."""
    grants: Mapping[str, Grant] = field(default_factory=dict, metadata=stored_as("turns"))
    """The grant for each resource that has one."""
    protocol: int = 0
    guidance: Mapping[str, Guidance] = field(default_factory=dict, kw_only=True)
    """The guidance for each resource that needs any."""


@dataclass(frozen=True, slots=True)
class LastGood:
    """The last good version of a subtree or of a host's templates, and the versions before it."""

    version: Version = Version()
    rollout: int = 0
    before: Version = Version()
    older: tuple[Version, ...] = ()

    @classmethod
    def of(cls, versions: Sequence[Version]) -> LastGood:
        """Return the record of these versions, newest first. Those beyond ``UNDO_DEPTH`` are dropped."""
        return cls(
            version=versions[0],
            rollout=versions[0].rollout,
            before=versions[1] if len(versions) > 1 else Version(),
            older=tuple(versions[2 : 1 + UNDO_DEPTH]),
        )

    def versions(self, subtree_id: str) -> tuple[Version, ...]:
        """Return the versions, newest first. Those that name no subtree get the one of the record's key."""
        versions = []
        for version in (replace(self.version, rollout=self.rollout), self.before, *self.older):
            if not version.name:
                break
            versions.append(replace(version, subtree=version.subtree or subtree_id))
        return tuple(versions)
