"""The records of a rollout group, except ``Progress`` and ``GroupLog``. ``Paths`` has their keys. Pure.

They outlast an upgrade and the way back, so a stored field keeps its name and meaning. A new field
needs a default that is right for the records without it. Times are seconds since the epoch, for people.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field

from etcd_fleet.protocol.changes import Change, HeldPart, PartPattern
from etcd_fleet.protocol.codec import SparseRecord, load, stored_as
from etcd_fleet.protocol.codes import GrantVerdict, HaltedBy, HostState, WaitNotice
from etcd_fleet.protocol.policy import Rollout

PROTOCOL = 7
"""Only agents of one protocol work together. ``Group.old_members`` has those of an earlier one."""
MAX_ERROR = 500
"""The most characters of an error in a record."""
MOST_CHANGES = 50
"""So many of its newest changes a rollout lists even if later ones have overwritten their keys."""
REVERT_NOTE = "revert "
"""The beginning of the note with which ``revert`` and the console mark their writes, unless one is given."""
ON_FAILURE = "on_failure"
"""The sender of an undo that a rollback has caused."""
UNDO_DEPTH = 5
"""How many completed rollouts an undo can take back."""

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
    urgent: str = ""
    """The hash of its urgent keys; "" if the subtree has no urgent patterns."""
    unleased: str = field(default="", kw_only=True)
    """The hash of its urgent keys without a lease; "" as for ``urgent``."""

    def has_same_keys(self, other: Version) -> bool:
        """Whether both the staged and the urgent keys are those of the other version."""
        return self.name == other.name and self.urgent == other.urgent

    def has_same_lasting_keys(self, other: Version) -> bool:
        """Whether the two versions differ at most in urgent keys with a lease."""
        if self.unleased and other.unleased:
            return (self.name, self.unleased) == (other.name, other.unleased)
        return self.has_same_keys(other)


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
class ServiceHealth:
    """What a member knows about its service. The names are those of parts, health checks and targets."""

    is_down: bool = False
    """The service did not run when the host last looked."""
    failing: tuple[str, ...] | None = None
    """What fails without the candidate; None if the host has not looked."""
    repaired: tuple[str, ...] = ()
    """What has begun to work with the candidate."""
    unrelated: tuple[str, ...] = ()
    """The parts that fail their health checks, but are no part of the change."""
    dead: tuple[str, ...] = ()
    """Those of the parts in ``Guidance.tests`` whose last good targets accept no connection."""
    error: str = ""
    """How the latest health checks after the bake time have failed."""
    promotion: int = 0
    """The revision of the latest request for a promotion for which the host has run its health checks."""


@dataclass(frozen=True, slots=True)
class Refusal:
    """Why a member does not run its bundle. The ``changes`` of its parts have only revisions."""

    parts: tuple[HeldPart, ...] = ()
    """The parts whose writes are at fault, if the host can tell."""
    waits_for: tuple[str, ...] = ()
    """It refuses only until the probes of these targets pass. The names are hashes."""
    is_login_rejected: bool = False
    """Such a target has refused the login, so tries by further hosts could lock the account."""


@dataclass(frozen=True, slots=True)
class HostStatus(SparseRecord):
    """What a member reads and what it runs, for one resource. The record has the agent's lease."""

    # Its request
    state: str = field(default=HostState.STARTING, metadata=stored_as("step"))
    ticket: int = 0
    """The number of its request. A grant is valid only for the ticket that it names."""
    request: str = ""
    """The ``ApplyKind`` that it waits to do, or has refused."""
    is_forced: bool = False
    """A person has asked for it with ``apply --force``."""

    # What it reads
    subtrees: Mapping[str, Version] = field(default_factory=dict, metadata=stored_as("parts"))
    """The store's keys as its latest pass has seen them, by subtree id. They have no name in the v2 API."""
    hidden: tuple[str, ...] = ()
    """The first keys of the candidate that a later layer overrides, so that this host cannot test them."""
    patterns: tuple[PartPattern, ...] = ()
    """The patterns of the resource's parts."""
    templates: tuple[str, ...] = ()
    """The name of its deployed templates, followed by that of the stable ones if those are others.

    The name of the deployment on all hosts comes third, unless only this host's labels have changed.
    """
    policy: Rollout = field(default_factory=Rollout)

    # What it runs
    bundle: int = 0
    """The number of the ``GroupLog`` that ``state`` is about; 0 until one has its subtrees and templates."""
    running: int | None = None
    """The number of the newest bundle whose files it has; 0 for other files, and None without files."""
    since: int = 0
    """The number of the latest bundle that gives it other files than the one before.

    It is 0 while the agent has seen only one bundle, and 1 if all that it has seen give the same files.
    """
    left_out: tuple[str, ...] = ()
    """The first keys that only this host holds, after a rollback by hand or of an urgent write."""
    is_quiet: bool = False
    """It may have read newer keys and bundles that need no rollout. It names those late, or on request."""

    # What has gone wrong
    error: str = ""
    """Why it refuses its bundle, or which service is down."""
    refusal: Refusal = Refusal()
    restore_error: str = field(default="", metadata=stored_as("stuck"))
    """Why it cannot return to the stable bundle."""
    released: tuple[str, ...] = ()
    """The parts whose waiting writes pass their tests now."""
    health: ServiceHealth = ServiceHealth()
    is_v2: bool = False
    """It reads its keys through the v2 API, which has no history. Such a resource has no bundles."""

    @property
    def template(self) -> str:
        """The name of the templates that are deployed on the host; see ``template_names.py``."""
        return self.templates[0] if self.templates else ""

    @property
    def is_ahead_of_store(self) -> bool:
        """Whether the store was restored, and the host still has the keys from before that."""
        return self.state == HostState.STARTING and bool(self.error)


@dataclass(frozen=True, slots=True)
class Exposure:
    """A member has run a candidate.

    The record has no lease, so a host that the change has killed still counts. ``ticket``, ``rollout`` and
    ``bundle`` are those of its latest attempt.
    """

    host: str = "?"
    ticket: int = 0
    rollout: int = 0
    bundle: int = 0
    is_baking: bool = False
    """Its latest attempt has no result yet."""
    has_baked: bool = False
    """This attempt or an earlier one stayed healthy to the end, and the host has not gone back since."""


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
    """A host has rolled back the files of a bundle."""

    host: str = "?"
    resource: str = ""
    revision: int = 0
    bundle: int = 0
    error: str = ""
    at: float = 0.0
    retries: bool = False
    """The host is not sure that the change is to blame, and will ask to try it again."""
    rollout: int = 0
    writes: tuple[int, ...] = ()
    """The revisions of the writes that were new to the host."""
    template: str = ""
    """The name of the templates, if they were new to the host."""
    parts: tuple[str, ...] = ()
    """The parts whose health checks have failed."""
    is_late: bool = field(default=False, kw_only=True)
    """The service had passed its bake time. The host may then no longer know ``rollout``."""
    old_files_fail: bool = field(default=False, kw_only=True)
    """The service fails with the old value too, so the cause may lie elsewhere."""

    def names(self, write: Change) -> bool:
        """Whether this failure blames ``write``: the host had newly got that write or its templates when it
        rolled back.
        """
        templates = getattr(write, "templates", ())
        return self.template in templates if templates else write.revision in self.writes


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
    is_whole: bool = False
    """For an undo with ``to``: it extends to other resources, as one without ``to`` always does."""
    is_now: bool = field(default=False, kw_only=True)
    """For a promotion: all hosts change at once, without a bake time."""
    cause: str = field(default="", kw_only=True)
    """For an undo after a late failure: its error."""
    is_forced: bool = field(default=False, kw_only=True)
    """For an undo: hosts go back although the old values fail their probes."""
    revision: int = field(default=0, kw_only=True)
    """For an undo: the newest write that the sender saw in a rollout. No later one is undone. 0: all."""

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
    targets: tuple[str, ...] = ()
    """The ``waits_for`` of the hosts that waited. A write after this record ends it."""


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
    is_undo: bool = False
    """The host must return to the stable bundle even if it is exposed."""
    is_retry: bool = field(default=False, kw_only=True)
    """The host is to try the version that it refuses once more."""
    on_failure: str = field(default="", kw_only=True)
    """With a GO: that setting, as it is in force."""
    undo: RolloutRequest | None = field(default=None, kw_only=True)
    """With ``is_undo``: a person's request."""

    @property
    def has_slot(self) -> bool:
        """Whether it lets the host take a slot."""
        return self.verdict != GrantVerdict.WAIT

    def deferred(self, notice: WaitNotice | None) -> Grant:
        """Return a grant that tells the host to wait, and keeps the order to go back."""
        return Grant(
            ticket=self.ticket,
            reason=notice.text if notice else "",
            reason_code=notice.reason if notice else "",
            is_undo=self.is_undo,
            undo=self.undo,
        )


@dataclass(frozen=True, slots=True)
class Guidance:
    """What a member is to read, to test and to report about a resource."""

    bundle: int = 0
    """If not 0, the number of a ``GroupLog`` that the member has yet to read."""
    refresh: int = 0
    """If not 0, a quiet member is to write its status. Each request has a higher number."""
    tests: tuple[str, ...] = ()
    """The held parts that this member is to test from time to time."""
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
    takes_over: bool = field(default=False, kw_only=True)
    """The member is to replace the coordinator, which cannot open a sealed value that the member reads."""

    @property
    def members(self) -> int:
        """The size of the group, rounded up to a power of two; at most 4,096."""
        return 1 << min(self.size, 12)
