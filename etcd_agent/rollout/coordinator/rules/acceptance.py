"""Ends a rollout whose hosts are done, and makes what they run the last good state."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import replace
from typing import NamedTuple

from etcd_agent.rollout.coordinator.rules.decision import Decision
from etcd_agent.rollout.coordinator.rules.tally import Tally
from etcd_fleet.protocol.codes import Reason, RolloutResult
from etcd_fleet.protocol.records import MOST_NAMES, Version
from etcd_fleet.protocol.subtrees import KeySubtree, root_of
from etcd_fleet.protocol.template_names import is_templates_root, templates_root

_KEPT_ABSENT_HOSTS = 100


class RunningVersions(NamedTuple):
    """What some members run."""

    by_root: dict[str, Version]
    """The newest version of each root that any of them follows."""
    unproven: set[str]
    """The changed roots that none has tested: a layer hides the change, or the service is down."""


def versions_run_by(decision: Decision, members: Iterable[str]) -> RunningVersions:
    """Return what these members run. They must be done with their present versions."""
    newest: dict[str, Version] = {}
    ranks: dict[str, tuple[int, ...]] = {}
    proven = set()
    for member in sorted(members):
        status = decision.observed.statuses[member]
        for subtree_id, version in status.subtrees.items():
            root = root_of(subtree_id)
            rank = (bool(version.urgent), *version.recency)  # One that names its urgent keys comes first.
            if root not in newest or rank > ranks[root]:
                newest[root], ranks[root] = replace(version, subtree=subtree_id), rank
            if root not in status.shadowed and not status.error:
                proven.add(root)
    changed = {root for root, version in newest.items() if version.name != decision.stored.good_name(root)}
    return RunningVersions(newest, unproven=changed - proven)


def can_finish(decision: Decision, tally: Tally) -> bool:
    """Whether the rollout can end without giving any host a part of the change that has run nowhere.

    Hosts that lack the change, dead ones too, later take the last good state without a stage.
    """
    observed, done = decision.observed, {*tally.tested, *tally.untouched}
    running = versions_run_by(decision, done)
    lacking = [
        member for member, status in observed.statuses.items() if status.is_change and member not in done
    ]
    run_by_nobody = set(map(root_of, observed.targets)) - running.by_root.keys()
    if (running.unproven | run_by_nobody) & observed.roots(lacking):
        return False
    if running.unproven and tally.dead:
        return False
    if tally.tested:
        return True
    has_never_passed = not decision.stored.last_good and not tally.has_passed
    if tally.dead and has_never_passed:
        return False
    return not lacking


def finish(decision: Decision, tally: Tally) -> None:
    """End the rollout, accept what the finished members run, and clear all exposures.

    It is completed if a host has the change, and withdrawn if no file differs any longer.
    """
    observed, done = decision.observed, {*tally.tested, *tally.untouched}
    running = versions_run_by(decision, done)
    is_completed = bool(tally.tested or tally.dead)
    if tally.tested or not running.unproven:
        accept_all(decision, running, done, rollout=decision.progress.number if is_completed else 0)
    decision.clear_exposures(observed.exposures)
    _forget_absent_hosts(decision)
    failed = (*decision.progress.failed, *observed.some_hosts(tally.unfinished))[:MOST_NAMES]
    decision.progress = replace(decision.progress, known_hosts=observed.living_count, failed=failed)

    left_out = len(tally.failed) + len(tally.refusing) + len(tally.unfinished)
    if not is_completed:
        decision.end_rollout(
            RolloutResult.WITHDRAWN, Reason.WITHDRAWN, "the files are the last good ones again"
        )
    elif left_out:
        text = f"{left_out} of {tally.affected} hosts did not apply it"
        decision.end_rollout(RolloutResult.COMPLETED, Reason.HOSTS_LEFT_OUT, text)
    else:
        decision.end_rollout(RolloutResult.COMPLETED)


def _forget_absent_hosts(decision: Decision) -> None:
    """Delete the last good templates of all absent members once they far outnumber the living ones.

    Hosts that come and go would leave records without end. One that returns keeps the templates that it runs.
    """
    living = set(map(templates_root, decision.observed.statuses))
    absent = [root for root in decision.stored.last_good if is_templates_root(root) and root not in living]
    if len(absent) > _KEPT_ABSENT_HOSTS + len(living):
        for root in absent:
            decision.delete(
                decision.paths.last_good(decision.resource, decision.stored.good_version(root).subtree)
            )


def accept_all(
    decision: Decision, running: RunningVersions, members: Iterable[str], rollout: int = 0
) -> None:
    """Make the running versions, and the deployed templates of these members, the last good ones."""
    for version in running.by_root.values():
        accept(decision, version, rollout)
    for member in members:
        template = decision.observed.statuses[member].template
        if template and template != decision.stored.good_template(member):
            accept_templates(decision, member, template, rollout)


def accept_templates(decision: Decision, member: str, template: str, rollout: int = 0) -> None:
    """Make the templates of this name the last good ones of a member."""
    accept(decision, Version(template, subtree=KeySubtree(templates_root(member)).id), rollout)


def accept(decision: Decision, version: Version, rollout: int = 0) -> None:
    """Make a version the last good one of its root, unless it is that already.

    The version of a new rollout is added to the earlier ones. Without a rollout it takes the place of the
    last good one, so that an undo still takes back the last real change.
    """
    root = root_of(version.subtree)
    good, recorded = decision.stored.good_version(root), decision.stored.last_good.get(root, ())
    is_same = version.has_same_lasting_keys(good) if version.urgent else version.name == good.name
    if version.subtree == good.subtree and is_same and version.in_store == good.in_store:
        return
    is_of_new_rollout = rollout not in (0, good.rollout) and not (is_same and version.subtree == good.subtree)
    earlier = recorded if is_of_new_rollout else recorded[1:]
    decision.put_last_good(
        (replace(version, rollout=rollout if is_of_new_rollout else good.rollout), *earlier)
    )
