"""The rules of probes: which targets a change must prove, and whether it is applied or waits.

No I/O and no clock; ``prober.py`` does the trying.
"""

from __future__ import annotations

import hashlib
from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass, replace

from etcd_agent.apply.service import rights
from etcd_agent.model.probe import (
    FAILS_LABEL,
    LABELS,
    UNTRIED_LABEL,
    WARNS_LABEL,
    Probe,
    ProbeResult,
    SavedTarget,
    Target,
)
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
    is_no_worse: bool = False
    """The values in force fail as each obstacle does. Only a preview finds that out."""

    def warnings_for(self, resource: Resource) -> tuple[str, ...]:
        """Return the warnings. The report of a sensitive resource shows only warnings with a label."""
        label = WARNS_LABEL if resource.sensitive else ""
        return tuple(each if each.startswith(LABELS) else label + each for each in self.warnings)


@dataclass(frozen=True, slots=True)
class Case:
    """A target that a plan replaces, and what is known about the value in force."""

    new: Target
    old: SavedTarget
    old_now: Probe | None
    """How the value in force answers now, if ``depends_on_old`` has asked for that."""
    evidence: Probe | None
    """How the value in force has last worked while the change was waiting."""
    is_compared: bool
    """``probe.compare`` holds, so the loss of a right to a table stops the change."""

    @property
    def is_same_account(self) -> bool:
        return rights.is_same_account(self.old.target, self.new)

    @property
    def is_same_database(self) -> bool:
        return rights.is_same_database(self.old.target, self.new)

    @property
    def fresh(self) -> Probe | None:
        """A working probe of the value in force that is not older than the change."""
        return self.old_now if self.old_now and self.old_now.result is ProbeResult.WORKS else self.evidence


@dataclass(frozen=True, slots=True)
class Probed:
    """The result for ``decide``: the final probes, the proven targets, and the targets that must work."""

    found: Mapping[str, Probe]
    worked: frozenset[str]
    required: Collection[str]
    losses: Mapping[str, str]
    """For each replaced target, a warning about rights whose loss may be intended, or ""."""
    newly_routed: Collection[str] = ()
    """The targets that begin to get requests. They count as proven for this decision."""


def depends_on_old(old: Target, new: Target, probe: Probe, needs_reference: bool) -> bool:
    """Whether a changed target's probe needs the old target's answer. ``needs_reference``: each failure."""
    if probe.doubts or (probe.rights and not rights.is_same_account(old, new)):
        return True
    return probe.result is ProbeResult.FAILS and (needs_reference or probe.is_rejected)


def judged(case: Case, probe: Probe) -> tuple[Probe, str]:
    """Return a changed target's probe, as a failure if the value in force does better, and a warning."""
    verdict, warning = _verdict(case, probe), ""
    if probe.result is ProbeResult.WORKS and verdict.result is ProbeResult.FAILS and _only_warns(case, probe):
        verdict, warning = probe, f"unlike with the old login, {verdict.cause}"
    if verdict.result is not ProbeResult.WORKS:
        return _with_old_refusal(verdict, case.old_now), ""
    if lost := _lost_grant(case, probe):
        return _with_old_refusal(_failure(probe, case.new, lost), case.old_now), warning
    return verdict, _warning_of_rights(case, probe) or warning


def _only_warns(case: Case, probe: Probe) -> bool:
    """Without ``probe.compare``, minor doubts only warn. So do all doubts if the old login is refused."""
    assert case.old_now is not None
    if case.is_compared:
        return False
    is_outage = case.old_now.is_rejected and case.is_same_database
    return is_outage or _verdict(case, without_minor_doubts(probe)).result is ProbeResult.WORKS


def without_minor_doubts(probe: Probe) -> Probe:
    """Return the probe as it counts without ``probe.compare``."""
    return replace(probe, doubts=tuple(each for each in probe.doubts if each not in probe.minor_doubts))


def _verdict(case: Case, probe: Probe) -> Probe:
    """Return the probe, as a failure if it has a doubt that the value in force lacks or may lack."""
    if not probe.doubts or case.old_now is None:
        return probe
    if is_unsent(probe) or (probe.result is ProbeResult.CANNOT_BE_TRIED and is_unsent(case.old_now)):
        return replace(probe, result=ProbeResult.FAILS)
    return compared_with(_references(case, case.old_now, probe), probe, case.new)


def _references(case: Case, old_now: Probe, probe: Probe) -> list[Probe | None]:
    """Return the probes of the value in force that a probe with doubts is compared with, the newest last.

    During an outage, what a server has said is compared with the last working probe. A step that cannot be
    tried counts only if the value in force passes that step now, or has passed while the change was waiting.
    """
    is_untried, before = probe.result is ProbeResult.CANNOT_BE_TRIED, case.old.probe
    if old_now.result is ProbeResult.WORKS:
        return [None if is_untried else before, old_now]
    known = case.old.last_working
    if is_untried and not old_now.is_rejected:  # A rejected login has passed the steps before the password.
        unreached = tuple(set(probe.doubts).difference(old_now.ruled_out))
        known = Probe(probe.target, ProbeResult.WORKS, doubts=unreached)
    elif not is_untried and old_now.is_rejected and case.is_same_account and case.is_same_database:
        return []  # The old password would have these doubts too.
    if known and before:
        known = replace(known, doubts=known.doubts + before.doubts)
    return [replace(each, doubts=each.doubts + old_now.doubts) for each in (known, case.evidence) if each]


def _lost_grant(case: Case, probe: Probe) -> str:
    """With ``probe.compare``, return a granted right that another user lacks in the same database, or ""."""
    if not (case.is_compared and case.fresh and case.is_same_database) or case.is_same_account:
        return ""
    return next(rights.losses(rights.granted(case.fresh.rights), probe.rights, case.new), "")


def _warning_of_rights(case: Case, probe: Probe) -> str:
    """Return a warning about rights whose loss may be intended, or that could not be compared; or ""."""
    known = case.fresh or case.old.last_working
    if known is None or (case.is_same_account and case.is_same_database and known == case.old.probe):
        return ""
    is_outdated = case.fresh is None and case.old.target.login is not None and bool(probe.rights)
    is_partial = is_outdated or any(map(rights.is_incomplete, (known.rights, probe.rights)))
    doubt = "not all rights could be compared with those of the old login"
    return next(
        rights.losses(known.rights, probe.rights, case.new),
        doubt if is_partial and not case.is_same_account else "",
    )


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


def with_result(found: Mapping[str, Probe], result: ProbeResult) -> set[str]:
    """Return the names of the probes with this result."""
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


def newly_routed(old: Mapping[str, Target], new: Mapping[str, Target], proven: Collection[str]) -> set[str]:
    """Return the names of the probe targets, such as upstreams, to which the change sends requests for the
    first time.

    Such a target must pass its probe even if it has never worked. It has either gained a route in the
    resource's files, or a site that a working target served.

    ``proven`` names the targets that have worked on this host. If no old target has, the result is empty,
    because the probe itself may be at fault.
    """
    working = [old[name] for name in old.keys() & proven]
    served = {site for target in working for site in target.sites}

    def gains_requests(before: Target, after: Target) -> bool:
        gains_site = not served.isdisjoint(set(after.sites).difference(before.sites))
        return gains_site or (after.is_routed and not before.is_routed)

    absent = Target("", "")
    return {name for name in new if working and gains_requests(old.get(name, absent), new[name])}


def compared_with(earlier: Sequence[Probe | None], probe: Probe, target: Target) -> Probe:
    """Return the probe of the target; a failed one for a doubt that a working ``earlier`` one lacks."""
    if probe.result is ProbeResult.FAILS:
        return probe
    working = [each for each in earlier if each is not None and each.result is ProbeResult.WORKS]
    new = [doubt for doubt in probe.doubts if any(doubt not in each.doubts for each in working)]
    lost = [doubt for doubt in new if not doubt.startswith(working[-1].tolerated)]
    return _failure(probe, target, ", ".join(lost)) if lost else probe


def _failure(probe: Probe, target: Target, cause: str) -> Probe:
    return replace(probe, result=ProbeResult.FAILS, address=", ".join(target.addresses), cause=cause)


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
