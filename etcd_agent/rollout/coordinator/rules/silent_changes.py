"""Takes into the last good state what needs no rollout.

These are changes of urgent keys, writes that change no file, and the subtrees and templates of new hosts.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Set
from dataclasses import replace
from typing import NamedTuple

from etcd_agent.rollout.coordinator.rules.acceptance import (
    accept,
    accept_all,
    accept_templates,
    versions_run_by,
)
from etcd_agent.rollout.coordinator.rules.decision import Decision
from etcd_agent.rollout.coordinator.rules.observed import ObservedState
from etcd_fleet.protocol.records import Version
from etcd_fleet.protocol.subtrees import any_overlap, root_of
from etcd_fleet.protocol.template_names import is_template_name, templates_root, text_hash


def accept_without_rollout(decision: Decision) -> None:
    """Accept all that the members run if they agree; otherwise only what new or returning hosts bring."""
    observed = decision.observed
    if not decision.progress.is_open:
        done = {member for member in observed.up_to_date if observed.is_done(member)}
        if _do_members_agree(observed, done):
            running = versions_run_by(decision, done)
            if not running.unproven:
                accept_all(decision, running, done)
                return
    if observed.exposed_dead and not decision.stored.last_good:
        return  # Any subtree may be on trial on the dead host.
    unexposed = [
        member
        for member, status in observed.statuses.items()
        if status.applied and member not in observed.exposures
    ]
    if unexposed:
        _accept_new_subtrees(decision, unexposed)
        _accept_known_templates(decision, unexposed)


def _do_members_agree(observed: ObservedState, done: Set[str]) -> bool:
    """Whether all members have read the same keys, and none of them needs a stage for those."""
    for member in observed.statuses.keys() - done:
        if member not in observed.up_to_date or observed.statuses[member].is_change:
            return False
    # Hosts with different urgent patterns have different ids for one root, and each is up to date by its own.
    names = {
        (root_of(subtree_id), observed.latest[subtree_id].name) for subtree_id in observed.subtree_ids(done)
    }
    return len(names) == len(observed.roots(done))  # One name for each root.


def _accept_new_subtrees(decision: Decision, unexposed: Iterable[str]) -> None:
    """Accept what these members run of roots without a last good version, such as a new host's layer."""
    observed = decision.observed
    on_trial = observed.roots(observed.exposed_living)
    for member in unexposed:
        status = observed.statuses[member]
        for subtree_id, version in status.subtrees.items():
            root = root_of(subtree_id)
            is_new = root not in decision.stored.last_good and not any_overlap([root], on_trial)
            if is_new and status.applied.get(root) == version.name:
                accept(decision, replace(version, subtree=subtree_id))


class _UsualTemplates(NamedTuple):
    """The last good templates that are the most common among the living members."""

    text: str
    """Their text hash."""
    rollout: int
    """The latest rollout that tested them."""
    is_majority: bool


def _usual_templates(decision: Decision) -> _UsualTemplates:
    """Return the most common last good templates. At least one member must be alive."""
    versions = [decision.stored.good_version(templates_root(member)) for member in decision.observed.statuses]
    text, count = Counter(text_hash(version.name) for version in versions).most_common(1)[0]
    rollout = max(version.rollout for version in versions if text_hash(version.name) == text)
    return _UsualTemplates(text, rollout, is_majority=2 * count > len(versions))


def _accept_known_templates(decision: Decision, unexposed: Iterable[str]) -> None:
    """Accept the templates that a new host runs, and those that most hosts tested while a host was away."""
    usual = _usual_templates(decision)
    for member in unexposed:
        status, root = decision.observed.statuses[member], templates_root(member)
        good = decision.stored.good_version(root)
        if not good.name:
            running = status.applied.get(root, "")
            is_on_trial = decision.progress.carries_template(running) and text_hash(running) != usual.text
            if is_template_name(running) and not is_on_trial:
                accept_templates(decision, member, running)
        elif _has_missed_rollout(good, usual) and text_hash(status.template) == usual.text:
            accept(decision, replace(good, name=status.template), usual.rollout)


def _has_missed_rollout(good: Version, usual: _UsualTemplates) -> bool:
    """Whether most members have got other templates since these became a member's last good ones."""
    return usual.is_majority and usual.rollout > good.rollout and text_hash(good.name) != usual.text
