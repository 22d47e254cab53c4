"""The rules of probes: which targets a change must prove, and whether it is applied or waits.

No I/O and no clock; ``prober.py`` does the trying.
"""

from __future__ import annotations

import hashlib
from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass, field, replace

from etcd_agent.apply.service import rights
from etcd_agent.model.probe import FAILS_LABEL, LABELS, UNTRIED_LABEL, WARNS_LABEL, Probe, ProbeResult, Target
from etcd_agent.model.results import Snapshot
from etcd_agent.model.settings import Resource
from etcd_client._discovery import drain
from etcd_fleet.protocol.entries import in_subtree
from etcd_fleet.protocol.logins import OLD_IS_REFUSED
from etcd_fleet.protocol.subtrees import is_urgent

LONGEST_PAUSE_S = 30.0
POSTPONED, WITHHELD = "the login is postponed", "the login is withheld"
"""The doubts about a login that was not sent: for a moment, or because it could lock the account."""
_SHORTEST_PAUSE_S = 2.0
_FIRST_LOGIN_PAUSE_S = 10.0
_LONGEST_LOGIN_PAUSE_S = 3600.0


@dataclass(frozen=True, slots=True)
class Decision:
    """The change waits for ``obstacles``. If there is none, it is applied with ``warnings``."""

    obstacles: tuple[Probe, ...]
    warnings: tuple[str, ...]

    def warnings_for(self, resource: Resource) -> tuple[str, ...]:
        """Return the warnings. The report of a sensitive resource shows only warnings with a label."""
        label = WARNS_LABEL if resource.sensitive else ""
        return tuple(each if each.startswith(LABELS) else label + each for each in self.warnings)


@dataclass(frozen=True, slots=True, kw_only=True)
class Case:
    """What is known about the targets of a plan before any is tried. All fields go by the targets' names."""

    new: Mapping[str, Target]
    due: Collection[str]
    """The new targets that need a probe, among them all that are ``changed``."""
    changed: Collection[str]
    old: Mapping[str, Probe | None]
    """The targets of the files on disk, each with its latest probe."""
    proven: Collection[str]
    old_were_working: Collection[str] = ()
    """The old targets that worked when their successors last failed."""
    is_accepted: bool = False
    """The rollout group has accepted the plan's values, and the host only catches up."""
    is_compared: bool = False
    """``probe.compare`` holds, so the loss of a right to a table stops the change."""
    old_targets: Mapping[str, Target]
    last_working: Mapping[str, Probe | None]
    """The saved probe of the last value that has worked."""
    evidence: Mapping[str, Probe | None]
    """How the value in force has last worked while the change was waiting."""


@dataclass(slots=True)
class Answers:
    """The probes so far. ``new`` begins with the earlier probes that are still valid."""

    new: dict[str, Probe] = field(default_factory=dict)
    old: dict[str, Probe] = field(default_factory=dict)
    repeated: set[str] = field(default_factory=set)


@dataclass(frozen=True, slots=True)
class TryNew:
    """Probe these targets of the plan."""

    names: Sequence[str]


@dataclass(frozen=True, slots=True)
class TryOld:
    """Probe these targets of the files on disk."""

    names: Sequence[str]


@dataclass(frozen=True, slots=True)
class TryAgain:
    """Probe these targets of the plan once more, even if their login was rejected lately."""

    names: Sequence[str]


@dataclass(frozen=True, slots=True)
class Probed:
    """The result for ``decide``: the final probes, the proven targets, and the targets that must work."""

    found: Mapping[str, Probe]
    worked: frozenset[str]
    required: Sequence[str]
    losses: Mapping[str, str]
    """For each replaced target, a warning about rights whose loss may be intended, or ""."""


def next_probe(case: Case, answers: Answers) -> TryNew | TryOld | TryAgain | Probed:
    """Return what to try next, or the result. The first line that applies decides."""
    if untried := [name for name in case.new if name in case.due and name not in answers.new]:
        return TryNew(untried)
    replaced = [name for name in case.changed if name in case.old]
    doubtful = [name for name in replaced if _depends_on_old(case, name, answers.new[name])]
    if untried := [name for name in doubtful if name not in answers.old]:
        return TryOld(untried)
    # If the old password stops working, the rejected password may just have become right.
    stopped = answers.old.keys() - _with_result(answers.old, ProbeResult.WORKS)
    if due := sorted(stopped.intersection(case.old_were_working) - answers.repeated):
        return TryAgain(due)

    found, losses = dict(answers.new), {}
    for name in replaced:
        found[name], warning = _verdict_and_warning(case, name, found[name], answers.old.get(name))
        found[name], loss = _with_rights(case, name, found[name], answers.old.get(name))
        losses[name] = loss or warning
        found[name] = _with_old_refusal(found[name], answers.old.get(name))
    worked = {name for name in case.proven if name in case.new or name in case.old}
    worked |= _with_result(answers.old, ProbeResult.WORKS) | _with_result(found, ProbeResult.WORKS)
    # A host that is cut off from one backend must still get the group's changes of the other parts.
    excused = _with_result(answers.old, ProbeResult.FAILS) if case.is_accepted else set()
    return Probed(found, frozenset(worked), [name for name in case.changed if name not in excused], losses)


def _verdict_and_warning(case: Case, name: str, probe: Probe, old_now: Probe | None) -> tuple[Probe, str]:
    """As ``_verdict``. Without ``probe.compare``, minor doubts only warn.

    So do all doubts if the database refuses the old login, because waiting would make the outage longer.
    """
    verdict = _verdict(case, name, probe, old_now)
    if case.is_compared or probe.result is not ProbeResult.WORKS or verdict.result is ProbeResult.WORKS:
        return verdict, ""
    is_old_refused = (
        old_now is not None
        and old_now.is_rejected
        and rights.is_same_database(case.old_targets[name], case.new[name])
    )
    if (
        is_old_refused
        or _verdict(case, name, without_minor_doubts(probe), old_now).result is ProbeResult.WORKS
    ):
        return probe, f"unlike with the old login, {verdict.cause}"
    return verdict, ""


def without_minor_doubts(probe: Probe) -> Probe:
    """Return the probe as it counts without ``probe.compare``."""
    return replace(probe, doubts=tuple(each for each in probe.doubts if each not in probe.minor_doubts))


def _verdict(case: Case, name: str, probe: Probe, old_now: Probe | None) -> Probe:
    """Return the probe of a changed target, as a failure if the value in force does better.

    During an outage, what a server has said is compared with the last working probe. A step that cannot be
    tried counts only if the value in force passes that step now, or has passed while the change was waiting.
    """
    target, before = case.new[name], case.old[name]
    is_untried = probe.result is ProbeResult.CANNOT_BE_TRIED
    if is_unsent(probe) or (is_untried and probe.doubts and old_now is not None and is_unsent(old_now)):
        return replace(probe, result=ProbeResult.FAILS)
    if old_now is None or old_now.result is ProbeResult.WORKS:
        return compared_with((old_now,) if is_untried else (before, old_now), probe, target)
    if not is_untried and old_now.is_rejected and _has_same_rights(case, name):
        return probe  # The old password would have these doubts too.
    known = case.last_working[name]
    if is_untried and not old_now.is_rejected:  # A rejected login has passed the steps before the password.
        unreached = tuple(doubt for doubt in probe.doubts if doubt not in old_now.ruled_out)
        known = Probe(name, ProbeResult.WORKS, doubts=unreached)
    if known is not None and before is not None:
        known = replace(known, doubts=known.doubts + before.doubts)
    earlier = (each for each in (known, case.evidence[name]) if each is not None)
    return compared_with(
        [replace(each, doubts=each.doubts + old_now.doubts) for each in earlier], probe, target
    )


def _has_same_rights(case: Case, name: str) -> bool:
    old, new = case.old_targets[name], case.new[name]
    return rights.is_same_account(old, new) and rights.is_same_database(old, new)


def _with_rights(case: Case, name: str, probe: Probe, old_now: Probe | None) -> tuple[Probe, str]:
    """Return a failure for a granted right that is lost in the same database; for other losses, a warning."""
    old, new = case.old_targets[name], case.new[name]
    fresh = old_now if old_now and old_now.result is ProbeResult.WORKS else case.evidence[name]
    known = fresh or case.last_working[name]
    if probe.result is not ProbeResult.WORKS or known is None:
        return probe, ""
    if _has_same_rights(case, name) and known == case.old[name]:
        return probe, ""
    cause = next(rights.losses(rights.granted(known.rights), probe.rights, new), "")
    is_other_user = rights.is_same_database(old, new) and not rights.is_same_account(old, new)
    if cause and fresh and is_other_user and case.is_compared:
        return replace(probe, result=ProbeResult.FAILS, address=", ".join(new.addresses), cause=cause), ""
    cause = next(rights.losses(known.rights, probe.rights, new), "")
    is_outdated = fresh is None and old.login is not None and bool(probe.rights)
    is_partial = is_outdated or any(map(rights.is_incomplete, (known.rights, probe.rights)))
    if is_partial and not rights.is_same_account(old, new):
        return probe, cause or "not all rights could be compared with those of the old login"
    return probe, cause


def _with_old_refusal(probe: Probe, old: Probe | None) -> Probe:
    """Add to a failure that the server refuses the login in force, because an undo is then no way out."""
    if old is None or not old.is_rejected or {probe.result, old.result} != {ProbeResult.FAILS}:
        return probe
    cause = f"{probe.cause}; {OLD_IS_REFUSED}"
    if old.is_locked and not probe.is_locked:
        cause += f": {old.cause}"
    elif old.counts_against == "account" and not probe.is_locked:
        cause += ", so the applications may have locked its account (ALTER USER NAME ACCOUNT UNLOCK)"
    return replace(probe, cause=cause)


def may_fail(probe: Probe) -> bool:
    """Whether a login has failed, or has stopped at a step that the value in force may pass."""
    return probe.result is ProbeResult.FAILS or (probe.result is not ProbeResult.WORKS and bool(probe.doubts))


def is_unsent(probe: Probe) -> bool:
    """Whether the login was kept back to protect its account."""
    return POSTPONED in probe.doubts or WITHHELD in probe.doubts


def _depends_on_old(case: Case, name: str, probe: Probe) -> bool:
    """Whether the meaning of a changed target's probe depends on how the old target answers now."""
    if probe.doubts or (probe.rights and not rights.is_same_account(case.old_targets[name], case.new[name])):
        return True
    return probe.result is ProbeResult.FAILS and (
        name not in case.proven or probe.is_rejected or case.is_accepted
    )


def _with_result(found: Mapping[str, Probe], result: ProbeResult) -> set[str]:
    return {name for name, probe in found.items() if probe.result is result}


def decide(
    probes: Sequence[Probe], *, changed: Collection[str], worked: Collection[str], is_forced: bool
) -> Decision:
    """Decide by the probes of the new files. ``changed`` and ``worked`` are names of targets.

    Only a target that has worked on this host can stop a change: any other failure may be the probe's own.
    One that the change leaves as it is cannot, or a dead upstream would freeze all others.
    """
    obstacles, warnings = [], []
    for probe in probes:
        is_broken_by_change = probe.target in changed and probe.target in worked
        if probe.result is ProbeResult.FAILS and is_broken_by_change and not is_forced:
            obstacles.append(probe)
        elif probe.result is ProbeResult.FAILS:
            warnings.append(f"{FAILS_LABEL}{probe}")
        elif probe.result is ProbeResult.CANNOT_BE_TRIED:
            warnings.append(f"{UNTRIED_LABEL}{probe}")
        elif probe.cause:
            warnings.append(str(probe))
    return Decision(tuple(obstacles), tuple(warnings))


def compared_with(earlier: Sequence[Probe | None], probe: Probe, target: Target) -> Probe:
    """Return the probe of the target; a failed one for a doubt that a working ``earlier`` one lacks."""
    if probe.result is ProbeResult.FAILS:
        return probe
    working = [each for each in earlier if each is not None and each.result is ProbeResult.WORKS]
    new = [doubt for doubt in probe.doubts if any(doubt not in each.doubts for each in working)]
    if not new:
        return probe
    return replace(probe, result=ProbeResult.FAILS, address=", ".join(target.addresses), cause=", ".join(new))


def describe_wait(obstacles: Sequence[Probe]) -> str:
    """Return the line that tells people why a change waits."""
    return f"the change waits for its probe: {'; '.join(map(str, obstacles))}"


def is_change_of_registrations(old: Target, new: Target, resource: Resource, snapshot: Snapshot) -> bool:
    """Whether the addresses differ, and only because instances have registered, ended, or been drained."""
    lost, added = set(old.addresses) - set(new.addresses), set(new.addresses) - set(old.addresses)
    ended = {address for address, key in old.registrations.items() if _is_deleted(key, resource, snapshot)}
    return bool(lost or added) and lost <= ended.union(new.drained) and added <= new.registrations.keys()


def may_be_mistaken(target: Target, keys: Sequence[str], resource: Resource, snapshot: Snapshot) -> bool:
    """Whether a target that these urgent keys have changed is worth the delay of a probe.

    The folders that plugins name state facts. Only a registration without a lease may be a person's work.
    """
    unleased = {key for key in keys if key in snapshot.entries and not snapshot.entries[key].leased}
    are_facts = all(is_urgent(key, resource.urgent_keys) for key in keys)
    return not are_facts or not unleased.isdisjoint(target.registrations.values())


def have_only_leases_changed(
    resource: Resource, snapshot: Snapshot, applied: Mapping[str, int], leased: Collection[str]
) -> bool:
    """Whether the keys differ from the ``applied`` only by leased keys that came or went, or by drains."""
    written = [key for key, entry in snapshot.entries.items() if applied.get(key) != entry.mod_revision]
    gone = applied.keys() - snapshot.entries.keys()
    by_programs = {key for key in written if snapshot.entries[key].leased and key not in applied}
    by_programs |= {key for key in gone if key in leased and _is_deleted(key, resource, snapshot)}
    differing = gone.union(written)
    return bool(applied and differing) and all(map(drain.is_mark, differing - by_programs))


def loss_of_all_keys(
    resource: Resource, snapshot: Snapshot, applied: Iterable[str], registrations: Collection[str]
) -> Probe | None:
    """Return a failed probe if no key is left of the ``applied`` ones, unless all were ``registrations``."""
    if resource.allow_no_keys or not resource.ranges or not all(map(drain.is_mark, snapshot.entries)):
        return None
    for key in applied:
        has_ended = key in registrations and _is_deleted(key, resource, snapshot)
        if not has_ended and not drain.is_mark(key):
            tops = ", ".join(top or "/" for top in resource.ranges)
            return Probe("keys", ProbeResult.FAILS, cause=f"there is none below {tops}")
    return None


def _is_deleted(key: str, resource: Resource, snapshot: Snapshot) -> bool:
    """Whether the key is known to be gone. After a typo in the prefix it is only out of sight."""
    return key not in snapshot.entries and any(in_subtree(key, top) for top in resource.ranges)


def may_send_login(applied: Target | None, proposed: Target) -> bool:
    """Whether a plan that comes through the store may log in: only where and as the host does already."""
    return (
        applied is not None
        and set(proposed.addresses) <= set(applied.addresses)
        and proposed.settings == applied.settings
    )


def pause_s(waited_s: float) -> float:
    """Return the time until a waiting change is probed again: a tenth of the time that it has waited."""
    return min(LONGEST_PAUSE_S, max(_SHORTEST_PAUSE_S, waited_s / 10))


def login_pause_s(rejections: int) -> float:
    """Return the time until a rejected login is sent again. The first minute has three attempts."""
    return min(_LONGEST_LOGIN_PAUSE_S, _FIRST_LOGIN_PAUSE_S * 2.0 ** min(rejections - 1, 30))


def public_name(target: Target) -> str:
    """Return a name for the target with its fixed addresses, by which an operator forces it on a group."""
    fixed = sorted(set(target.addresses) - target.registrations.keys())
    return hashlib.sha256(repr((target.name, fixed)).encode()).hexdigest()[:12]
