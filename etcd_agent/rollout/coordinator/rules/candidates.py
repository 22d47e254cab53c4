"""Cuts the candidate from the log, and begins a rollout when a candidate changes the files of a host.

No change joins a rollout half way. So each meets every stage, and a number stands for the changes under it.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace

from etcd_agent.rollout.coordinator.rules.decision import Decision
from etcd_fleet.protocol.changes import MOST_NAMES
from etcd_fleet.protocol.codes import HostState, RolloutPhase, RolloutResult
from etcd_fleet.protocol.group_log import Write, as_change
from etcd_fleet.protocol.holds import keys_of, linked
from etcd_fleet.protocol.parts import keys_by_part
from etcd_fleet.protocol.progress import Progress
from etcd_fleet.protocol.subtrees import by_root
from etcd_fleet.protocol.template_names import text_hash

_MOST_REPLACEMENTS = 3
"""After so many replacements without an exposed host, writes come faster than a canary can get its grant."""
_REST_S = 30.0
"""A key that has kept a rollout from ending replaces a paused one only when the writes rest for this time."""


def log_deployments(decision: Decision) -> None:
    """Add the templates that were newly deployed on hosts to the log, as pending changes.

    Remove a pending deployment from the log when no host has its templates any more.
    """
    statuses, writes = decision.observed.statuses, list(decision.log.writes)
    for member, status in statuses.items():
        is_new = len(status.templates) > 1 and not status.bundle
        if is_new and not any(status.template in each.templates and not each.stable for each in writes):
            _add_deployment(decision, writes, member)
    deployed = {status.template for status in statuses.values()}
    have_all_told = bool(statuses) and all(status.templates for status in statuses.values())
    unused = [each for each in writes if have_all_told and each.templates and not each.stable]
    unused = [each for each in unused if deployed.isdisjoint(each.templates)]
    names = {name for each in unused for name in each.templates}
    decision.change_log(
        writes=tuple(each for each in writes if each not in unused),
        holds=tuple(part for part in decision.log.holds if names.isdisjoint(part.templates)),
        is_withdrawal=any(each.bundle for each in unused),
    )


def _add_deployment(decision: Decision, writes: list[Write], member: str) -> None:
    """Record the new templates of the agent ``member`` in the list ``writes``, which is changed in place.

    They join the entry of the same deployment on other hosts, if there is one. Otherwise they get a new
    entry, as does a correction on the host that has rolled the deployment back.
    """
    name, stable, *common = decision.observed.statuses[member].templates
    # No name is in two pending deployments, because the stop of one would hold the other too.
    taken = {name, *(known for each in writes if not each.stable for known in each.templates)}
    names = (name, *(each for each in common if each not in taken))
    same = (at for at, each in enumerate(writes) if text_hash(name) in map(text_hash, each.templates))
    if (index := max(same, default=None)) is not None:
        last = writes[index]
        failed = [part.host for part in decision.log.holds if set(part.templates) & set(last.templates)]
        is_new_text = text_hash(name) != text_hash(stable)
        if last.stable:  # The host was away while the others have tested this text.
            is_same = is_new_text and not any(each.templates for each in writes[index + 1 :])
        else:
            is_known = is_new_text or not set(common).isdisjoint(last.templates)
            is_same = not failed or (is_known and decision.observed.host_of(member) not in failed)
        if is_same:
            writes[index] = replace(last, templates=tuple(dict.fromkeys((*last.templates, *names))))
            return
    writes.append(Write(decision.group.revision, templates=names))


def wanted_writes(decision: Decision) -> list[Write]:
    """Return the pending writes that may be rolled out: those that are not held, and that a living host
    reads. Deployments of templates, writes already under test, and writes that share keys with any of these
    count too.
    """
    log, observed = decision.log, decision.observed
    roots = frozenset[str]().union(*observed.roots.values())
    read = [each for each in log.free if each.templates or each.bundle or each.is_read_with(roots)]
    together = set(map(id, (*read, *linked(log.free, (key for each in read for key in each.keys)))))
    return [write for write in log.free if id(write) in together]


def cut(decision: Decision) -> None:
    """Update the candidate, the set of pending writes that hosts are to test, to all that may be rolled out.

    New writes may have to wait for the running rollout. If all writes are held, the candidate stays as it is,
    so that hosts go on testing it.
    """
    log, wanted = decision.log, wanted_writes(decision)
    newer = [write for write in wanted if not write.bundle]
    own = set(map(id, wanted))
    is_withdrawal = bool(wanted) and any(id(write) not in own for write in log.carried)
    is_first = bool(log.revision) and not (log.stable or log.candidate)
    if not (is_withdrawal or is_first or (newer and _may_replace(decision, newer))):
        decision.change_log(candidate=log.candidate if log.carried or not log.stable else 0)
        return
    number = decision.next_number
    writes = tuple(
        each if each.stable else replace(each, bundle=(each.bundle or number) if id(each) in own else 0)
        for each in log.writes
    )
    decision.change_log(writes=writes, candidate=number, is_withdrawal=is_withdrawal)


def _may_replace(decision: Decision, newer: Sequence[Write]) -> bool:
    """Whether the ``newer`` writes may join the open rollout now. If so, this may be noted in the log.

    Usually they may. But once hosts have had to start over, only new templates, a fix for a failing part and
    the first correction of each key get in, so that constant writes cannot keep a rollout from ending.
    That key must be under test. If only a script's keys are, it may instead be one that was held.
    """
    log, progress, observed = decision.log, decision.progress, decision.observed
    keys = {key for write in newer for key in write.keys}
    if progress.is_open and progress.state == RolloutPhase.PAUSED:
        return not (keys and keys <= set(log.corrected)) or decision.context.rested_s >= _REST_S
    if not progress.is_running or not log.carried:
        return True
    changing = list(filter(observed.is_changing, observed.exposed_living))
    if any(observed.exposures[member].bundle < observed.due(member) for member in changing):
        return True  # Waiting costs nothing while a host still bakes a replaced candidate.
    if log.replacements < _MOST_REPLACEMENTS:
        is_repeated = any(each.rollout == progress.number for each in observed.exposures.values())
        decision.change_log(replacements=_MOST_REPLACEMENTS if is_repeated else log.replacements + 1)
        return True
    tested = {key for write in log.carried for key in write.keys}
    if tested and tested <= keys.intersection(log.corrected):
        # Only a script's keys are under test, so the correction of a held write need not wait.
        tested = {key for write in log.pending if write.revision < progress.revision for key in write.keys}
    corrected = keys.intersection(tested).difference(log.corrected)
    failing = {name for each in observed.statuses.values() for name in each.health.failing or ()}
    is_repair = not failing.isdisjoint(keys_by_part(keys.difference(log.corrected), log.patterns))
    if corrected or is_repair or any(write.templates for write in newer):
        decision.change_log(corrected=tuple(sorted(keys.union(log.corrected))))
        return True
    return False


def follow(decision: Decision) -> None:
    """Begin a rollout if pending writes change a host's files, replacing an open rollout that lacks them.

    Then update the keys and changes that the open rollout's record lists.
    """
    observed, previous = decision.observed, decision.progress
    if previous.is_undo_in_force:
        return  # The undo must end before another rollout begins.
    if previous.is_open:
        is_due = any(
            _has_newer_change(decision, each) for each in filter(observed.wants_change, observed.statuses)
        )
    else:
        was_renamed = bool(observed.exposures) and not previous.number
        is_due = (
            was_renamed or bool(observed.exposed_living) or any(map(observed.has_asked, observed.statuses))
        )
    if is_due:
        _begin(decision)
    if decision.progress.is_open and (own := writes_of_rollout(decision)):
        decision.progress = describing(decision, _without_hidden(decision, own), own)


def _without_hidden(decision: Decision, own: Sequence[Write]) -> Progress:
    """Return the rollout's record without the writes whose keys every host overrides with a later layer of
    keys. The keys of the writes in ``own`` are kept.
    """
    progress, hidden = decision.progress, filter(decision.observed.is_hidden, decision.log.carried)
    keys = {key for write in hidden for key in write.keys}.difference(*(write.keys for write in own))
    return replace(
        progress,
        keys=tuple(key for key in progress.keys if key not in keys),
        changes=tuple(each for each in progress.changes if not keys.issuperset(each.keys)),
    )


def _has_newer_change(decision: Decision, member: str) -> bool:
    """Whether writes since the start of the open rollout change the files of the agent ``member``."""
    observed, bundle = decision.observed, decision.progress.bundle
    if since := observed.statuses[member].since:
        return since > bundle
    # An agent that has just started cannot tell. Another host may, if it has the rollout or has seen both.
    if decision.log.withdrawn > bundle:
        return True
    for write in (each for each in observed.carried_for(member) if each.bundle > bundle):
        others = (each for each in observed.readers_of(write) if each != member)
        if not any(each in observed.exposures or observed.statuses[each].since for each in others):
            return True
        if member in observed.exposures and observed.statuses[member].state == HostState.READY:
            return True
    return False


def _begin(decision: Decision) -> None:
    """Begin the next rollout, and end an open one as replaced."""
    previous, group = decision.progress, decision.group
    held = keys_of(decision.log.whole_holds)
    if previous.is_open:
        decision.end_rollout(RolloutResult.REPLACED)
    # The file of a new resource may still be on its way to all of the group.
    expected = max(len(group.members), *(state.progress.known_hosts for state in group.resources.values()))
    progress = previous.successor(
        decision.resource,
        bundle=max(decision.log.candidate, decision.log.withdrawn),
        known_hosts=previous.known_hosts if previous.number else expected,
        copies=decision.policy.last_good_prefix,
        now=decision.context.now,
    )
    logged = {write.revision for write in decision.log.carried}
    earlier = (each for each in previous.changes if previous.is_running and each.revision in logged)
    newest = max(logged, default=decision.log.revision)
    readers = decision.observed.some_hosts(decision.observed.statuses)
    decision.progress = replace(progress, revision=newest, has_all_keys=True, readers=readers).with_changes(
        each for each in earlier if held.isdisjoint(each.keys)
    )
    if not decision.log.stable:
        keys = sorted(decision.log.staged(decision.base))
        decision.progress = replace(decision.progress, keys=tuple(keys))


def writes_of_rollout(decision: Decision) -> list[Write]:
    """Return the writes under test that belong to the open rollout.

    That leaves out writes which every host overrides with other keys, and later writes to unrelated keys.
    """
    progress = decision.progress
    carried = [write for write in decision.log.carried if not decision.observed.is_hidden(write)]
    own = [write for write in carried if write.bundle <= progress.bundle]
    together = set(map(id, (*own, *linked(carried, progress.keys))))
    return [write for write in carried if id(write) in together]


def describing(decision: Decision, progress: Progress, writes: Sequence[Write]) -> Progress:
    """Return the rollout record ``progress`` with the keys, authors and templates of ``writes`` added for
    display.
    """
    last = {key: write for write in writes for key in write.keys}
    written = {*progress.keys, *last}
    keys = dict.fromkeys(sorted((written - decision.log.transient) or written))
    roots = (root for root, own in sorted(by_root(keys, decision.bases).items()) if own)
    texts = {*progress.templates, *(text_hash(name) for write in writes for name in write.templates)}
    return replace(
        progress.with_changes(
            as_change(write) for write in {id(each): each for each in last.values()}.values()
        ),
        keys=tuple(keys),
        roots=tuple(roots)[:MOST_NAMES],
        templates=tuple(sorted(texts))[:MOST_NAMES],
    )
