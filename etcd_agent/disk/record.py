"""The record of a resource's service: what it has loaded, what it is owed, and what has failed. Pure.

etcd_agent/apply/DESIGN.md lists the states, and ``record_file.py`` stores them. What is owed, and the hold,
change only in ``apply/rules/transitions.py``.
"""

from __future__ import annotations

import enum
from collections.abc import Mapping
from dataclasses import dataclass, field, replace

from etcd_agent.disk.manifest import Content
from etcd_agent.model.blame import MOST_ATTEMPTS, Baseline
from etcd_agent.model.results import Snapshot
from etcd_agent.model.service import Owed

# A host of a rollout group alternates between a few versions.
_MOST_FAILED_CONTENTS = 8
# After quick changes, a rollback returns to files that are on probation too.
_MOST_PROBATIONS = 20
RANGE = "range "
"""In the ``inputs`` of a hold, it stands before a subtree of keys."""


class HoldCause(enum.StrEnum):
    """Why keys are held. The values are stored."""

    FAILURE = "failure"
    OPERATOR = "operator"


@dataclass(frozen=True, slots=True)
class Hold:
    """Keys that were rolled back, and are not applied again. ``hash`` is that of their files."""

    data_revision: int
    hash: str
    error: str
    cause: HoldCause = HoldCause.FAILURE
    inputs: Mapping[str, str] | None = field(default_factory=dict)
    """Hashes of keys and templates; empty until a pass has rendered them, None from an earlier release."""

    @classmethod
    def by_hand(cls, content: Hold | Content, generation: int) -> Hold:
        """Return the hold of ``content`` after an operator has gone back from it to ``generation``."""
        error = f"rolled back to generation {generation} by hand"
        inputs = content.inputs if isinstance(content, Hold) else {}
        return cls(content.data_revision, content.hash, error, HoldCause.OPERATOR, inputs)

    @property
    def ranges(self) -> set[str]:
        """The subtrees of keys that the resource has read."""
        return {name.removeprefix(RANGE) for name in self.inputs or () if name.startswith(RANGE)}

    @property
    def is_by_hand(self) -> bool:
        """Whether an operator has asked for the rollback."""
        return self.cause is HoldCause.OPERATOR

    def is_of(self, content: Content) -> bool:
        """Whether exactly these files, from these keys, were rolled back."""
        return (self.data_revision, self.hash) == (content.data_revision, content.hash)


@dataclass(frozen=True, slots=True)
class FailedAttempts:
    """How often new files have failed, with the error and the time (seconds since the epoch) of the last."""

    count: int
    hash: str
    error: str
    at: float
    old_files_fail: bool = False
    """The service has failed after the rollback too, and has not been seen to work since."""


class ReloadFailureKind(enum.StrEnum):
    """What has gone wrong with the files on disk. The values are stored."""

    RELOAD = "reload"
    """A reload that restarts nothing. It disturbs nobody, so it is repeated until it works."""
    RESTART = "restart"
    """A reload that may have restarted the service. It counts towards the limit of restarts."""
    CRASH = "crash"
    """The unit has failed soon after the agent's restart, and there were no files to go back to."""


@dataclass(frozen=True, slots=True)
class FailedReload:
    """The service could not load the files on disk. ``count`` is the number of failures of this kind."""

    kind: ReloadFailureKind
    count: int
    error: str
    at: float
    was_down: bool = False
    """The service had no process afterwards, so any later start has read the files on disk."""


@dataclass(frozen=True, slots=True)
class Probation:
    """A failure of the service still counts against files that are applied."""

    generation: int | None
    """The one that a rollback restores; None if there is no way back."""
    until: float | None
    """In seconds since the epoch. None: the time begins when the service runs."""
    crashes: int = 0
    """How often the service has crashed with the files, and got another start."""


@dataclass(frozen=True, slots=True)
class Inherited:
    """A record of files on disk that another release of the agent has written.

    ``apply/new_rules.py`` keeps them as they are until the resource changes.
    """

    hash: str
    definition: str = ""
    """Names the administrator's templates and settings behind them; "" until a pass has confirmed those."""
    renderings: Mapping[str, str] = field(default_factory=dict)
    """The hash of the files that this release has first made of the same keys, by the name of the templates.

    A host of a group also renders the templates of the last good state, which has the plugins' former ones.
    """


@dataclass(frozen=True, slots=True, kw_only=True)
class ServiceRecord:
    """What the agent remembers about a resource's service, also after a kill or between two ``once``."""

    owed: Owed = Owed.NOTHING
    baseline: Baseline = field(default_factory=Baseline)
    checked_by: str = ""
    """Identifies the checks that have accepted the files on disk; "" if that is not known."""
    loaded_by: frozenset[str] | None = None
    """The reloads and services that have had the files (``apply/rules/loaded.py``); None: not known."""
    probations: Mapping[str, Probation] = field(default_factory=dict)
    """By the hash of the files."""
    earlier_restarts: Mapping[str, int] = field(default_factory=dict)
    """How often each unit had crashed before it loaded the files. A reload does not reset systemd's count."""
    hold: Hold | None = None
    attempts: Mapping[str, FailedAttempts] = field(default_factory=dict)
    """The failures since the last successful apply, by the keys that were tried, oldest first."""
    failed_reload: FailedReload | None = None
    proven_targets: frozenset[str] = frozenset()
    """The names of the upstreams, databases and so on whose probe has worked on this host."""
    inherited: Inherited | None = None

    @property
    def is_reload_pending(self) -> bool:
        """Whether files were replaced, and their reload has no result yet."""
        return self.owed in (Owed.RELOAD, Owed.RESULT)

    @property
    def is_held_by_hand(self) -> bool:
        """Whether an operator has rolled the resource back."""
        return self.hold is not None and self.hold.is_by_hand

    @property
    def services_to_bring_back(self) -> tuple[str, ...]:
        """The services that ran before a change from which they have not recovered."""
        is_open = self.owed is not Owed.NOTHING or self.probations
        return self.baseline.running if is_open else ()

    def attempts_with_keys_of(self, content: Content) -> FailedAttempts | None:
        """Return the failures of files that were rendered from the same keys."""
        return self.attempts.get(_name_of(content))

    def was_cleared_of_blame(self, keys: Snapshot) -> bool:
        """Whether the latest failed apply had these keys, and the service then failed with the restored files
        too.

        That suggests that the keys were not the cause.
        """
        name = _name(len(keys.entries), keys.data_revision)
        return list(self.attempts)[-1:] == [name] and self.attempts[name].old_files_fail

    def do_old_files_fail(self, content: Content) -> bool:
        """Whether these files were rolled back before, and the service has not worked with the old ones."""
        attempts = self.attempts_with_keys_of(content)
        return attempts is not None and attempts.old_files_fail

    def stays_held_with(self, content: Content) -> bool:
        """Whether an operator has rolled back to these files, from other files."""
        return self.hold is not None and self.hold.is_by_hand and not self.hold.is_of(content)

    # What was observed.

    def with_baseline(self, baseline: Baseline) -> ServiceRecord:
        """Return the record with the state of the services before a change."""
        return replace(self, baseline=baseline)

    def after_check(self, checked_by: str) -> ServiceRecord:
        """Return the record after these checks have accepted the files on disk; "" stands for no check."""
        return replace(self, checked_by=checked_by or self.checked_by)

    def also_loaded_by(self, loaded_by: frozenset[str]) -> ServiceRecord:
        """Return the record after these were found to have the files, or to get them at their start."""
        return replace(self, loaded_by=loaded_by.union(self.loaded_by or ()))

    def with_proven_targets(self, names: frozenset[str]) -> ServiceRecord:
        """Return the record with the targets whose probe has worked on this host."""
        return replace(self, proven_targets=names)

    # Probation.

    def on_probation(self, content: Content, generation: int | None, until: float | None) -> ServiceRecord:
        """Return the record with these files on probation."""
        probations = {**self.probations, content.hash: Probation(generation, until)}
        return replace(self, probations=dict(list(probations.items())[-_MOST_PROBATIONS:]))

    def with_probation_until(self, content: Content, until: float | None) -> ServiceRecord:
        """Return the record with a new time for these files. They keep their way back, if they have one."""
        if content.hash not in self.probations:
            return self.on_probation(content, None, until)
        probation = replace(self.probations[content.hash], until=until)
        return replace(self, probations={**self.probations, content.hash: probation})

    def with_earlier_restarts(self, restarts: Mapping[str, int]) -> ServiceRecord:
        """Return the record with the crashes of each unit that do not count against the files."""
        return replace(self, earlier_restarts=restarts)

    def with_crash(self, content: Content) -> ServiceRecord:
        """Return the record after a crash with these files. Their probation begins anew at the next start."""
        before = self.probations[content.hash]
        probation = replace(before, until=None, crashes=before.crashes + 1)
        return replace(self, probations={**self.probations, content.hash: probation})

    def without_probations(self) -> ServiceRecord:
        """Return the record after the service has proved its files. Earlier ones no longer matter."""
        return replace(self, probations={})

    # Failures.

    def with_attempts(self, content: Content, attempts: FailedAttempts) -> ServiceRecord:
        """Return the record with these as the failures of the content's keys, and as the newest ones."""
        name = _name_of(content)
        others = [entry for entry in self.attempts.items() if entry[0] != name]
        latest = (name, attempts)
        return replace(self, attempts=dict([*others, latest][-_MOST_FAILED_CONTENTS:]))

    def after_failed_reload(self, failure: FailedReload) -> ServiceRecord:
        """Return the record after the files on disk could not be loaded. Restarts in a row add up."""
        earlier = self.failed_reload
        if earlier is None or ReloadFailureKind.RELOAD in (earlier.kind, failure.kind):
            return replace(self, failed_reload=failure)
        kind = ReloadFailureKind.CRASH if earlier.kind is ReloadFailureKind.CRASH else failure.kind
        count = max(failure.count, earlier.count + 1)
        return replace(self, failed_reload=replace(failure, kind=kind, count=count))

    def with_attempts_used_up(self) -> ServiceRecord:
        """Return the record before the last restart that a change may cost. No retry follows it."""
        attempts = {name: replace(each, count=MOST_ATTEMPTS) for name, each in self.attempts.items()}
        failed_reload = self.failed_reload and replace(self.failed_reload, count=MOST_ATTEMPTS)
        return replace(self, attempts=attempts, failed_reload=failed_reload)

    def without_failed_reload(self) -> ServiceRecord:
        """Return the record after the service has loaded the files on disk, or these were replaced."""
        return replace(self, failed_reload=None)

    def without_failures(self) -> ServiceRecord:
        """Return the record after new keys were accepted. A hold stays."""
        return replace(self, attempts={}, failed_reload=None)


def _name_of(content: Content) -> str:
    """Return a name for the content's keys: a put raises their revision, a deletion lowers their number."""
    return _name(len(content.keys), content.data_revision)


def _name(keys: int, revision: int) -> str:
    return f"{keys} keys at revision {revision}"
