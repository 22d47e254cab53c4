"""Works out the settings by which a resource is rolled out: from the group's policy, and the hosts' own.

Where the policy is silent, each host asks for the value in its files, or else for the default. The most
careful of those holds for all, however many hosts ask for another. So new hosts release no paused change.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from dataclasses import replace

from etcd_agent.rollout.coordinator.rules.waves import size_of, slots_of
from etcd_fleet.protocol.changes import MOST_NAMES
from etcd_fleet.protocol.codec import dump
from etcd_fleet.protocol.group_policy import DEFAULT_POLICY, SETTINGS, values_of
from etcd_fleet.protocol.policy import EVERY_HOST, Rollout, Wave
from etcd_fleet.protocol.records import SettingsInForce
from etcd_fleet.protocol.template_names import text_hash
from etcd_fleet.state.group import Group


def settings_in_force(group: Group, resource: str) -> SettingsInForce:
    """Return the settings for the next decision, and the hosts whose own ones are overruled by others'."""
    state, statuses = group.resources[resource], group.living(resource)
    policy = group.policy or DEFAULT_POLICY
    stated = sorted({status.policy for status in statuses.values()}, key=dump) or [Rollout()]
    wishes = {own: policy.applied_to(own) for own in stated}
    settings = _most_careful(list(wishes.values()), len(statuses))
    if state.progress.is_open and state.settings is not None:
        settings = _keeping_stages(settings, state.settings.settings, stated, len(statuses))
        settings = settings if policy.is_default else policy.applied_to(settings)
    if any(status.is_v2 for status in statuses.values()):  # Without a history, there are no bundles to stage.
        settings = replace(settings, max_concurrent=1, concurrent_percent=0, max_failures=0)

    in_force = _shared_values(settings)
    others = {own for own, wish in wishes.items() if _shared_values(wish) != in_force}
    overruled = (group.members[member].host for member, status in statuses.items() if status.policy in others)
    do_hosts_differ = len(set(map(_shared_values, wishes.values()))) > 1
    return SettingsInForce(
        settings,
        overruled=tuple(sorted(set(overruled))[:MOST_NAMES]) if do_hosts_differ else (),
        other_templates=_other_templates(group, resource),
    )


def _other_templates(group: Group, resource: str) -> tuple[str, ...]:
    """Return some hosts whose templates are not the most common ones. During a rollout that says nothing."""
    state = group.resources[resource]
    if state.progress.is_open:
        return state.settings.other_templates if state.settings else ()
    texts = {
        member: text_hash(status.template)
        for member, status in group.living(resource).items()
        if status.template
    }
    counts = Counter(texts.values())
    usual = max(sorted(counts), key=counts.__getitem__, default="")
    return tuple(
        sorted(group.members[member].host for member, text in texts.items() if text != usual)[:MOST_NAMES]
    )


def _shared_values(settings: Rollout) -> tuple[object, ...]:
    """Return the values that all hosts of a group should have in common."""
    return tuple(values_of(settings, setting) for setting in SETTINGS)


def _most_careful(candidates: Sequence[Rollout], hosts: int) -> Rollout:
    """Return the most careful value of each setting: the fewest hosts at risk, for the longest time."""
    with_canary = min(filter(_has_canary, candidates), key=lambda own: own.canaries, default=candidates[0])
    slowest = min(candidates, key=lambda own: slots_of(own, hosts))
    reload_bake_s = max(own.bake_s if own.reload_bake_s is None else own.reload_bake_s for own in candidates)
    return replace(
        slowest,
        max_failures=min(own.max_failures for own in candidates),
        on_failure="undo" if any(own.on_failure == "undo" for own in candidates) else "halt",
        canary=with_canary.canary,
        canaries=with_canary.canaries,
        waves=_merged([own.waves for own in candidates], hosts),
        bake_s=max(own.bake_s for own in candidates),
        reload_bake_s=None if all(own.reload_bake_s is None for own in candidates) else reload_bake_s,
        pause_templates=any(own.pause_templates for own in candidates),
        last_good_prefix=min(own.last_good_prefix for own in candidates),
        stated_defaults=(),
    )


def _keeping_stages(settings: Rollout, earlier: Rollout, stated: Sequence[Rollout], hosts: int) -> Rollout:
    """Add the canaries and pauses that an open rollout has had. The hosts that asked for them may be down."""
    if _has_canary(earlier) and not any(map(_has_canary, stated)):
        settings = replace(settings, canary=earlier.canary, canaries=earlier.canaries)
    if any(wave.pause for wave in earlier.waves):
        settings = replace(settings, waves=_merged([settings.waves, earlier.waves], hosts))
    return settings


def _has_canary(settings: Rollout) -> bool:
    """Whether the settings name canaries, or give their number."""
    return bool(settings.canary or settings.canaries)


def _merged(lists: Sequence[tuple[Wave, ...]], hosts: int) -> tuple[Wave, ...]:
    """Return the waves of all lists, ordered by their size. Of two of one size, it keeps either's pause."""
    distinct = list(dict.fromkeys(filter(None, lists)))
    if len(distinct) == 1:
        return distinct[0]
    by_amount: dict[tuple[int, bool], Wave] = {}
    for waves in distinct:
        for wave in waves:
            twin = by_amount.get((wave.hosts, wave.is_percent), wave)
            bakes_s = [each.bake_s for each in (wave, twin) if each.bake_s is not None]
            by_amount[wave.hosts, wave.is_percent] = replace(
                wave, pause=wave.pause or twin.pause, bake_s=max(bakes_s, default=None)
            )

    def rank(wave: Wave) -> tuple[bool, int, bool, int]:
        is_last = (wave.hosts, wave.is_percent) == (EVERY_HOST.hosts, EVERY_HOST.is_percent)
        return is_last, size_of(wave, hosts), wave.is_percent, wave.hosts

    return tuple(sorted(by_amount.values(), key=rank))
