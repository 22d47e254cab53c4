"""What people do with a rollout group: read its history, halt, resume, promote, undo.

Every function with a client raises EtcdError.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Mapping
from contextlib import suppress
from functools import partial

from etcd_agent.errors import ConfigError, GuardError
from etcd_agent.fleet.acceptance import UNDO_DEPTH
from etcd_agent.fleet.group import Group
from etcd_agent.fleet.last_good import LastGoodStore, read_all
from etcd_agent.fleet.observed import ObservedState
from etcd_agent.fleet.records import (
    MOST_NAMES,
    Halt,
    Paths,
    Phase,
    Progress,
    Request,
    Result,
    Version,
    batches,
    dump,
    load,
)
from etcd_agent.fleet.subtrees import differing, subtree_of
from etcd_agent.fleet.undo import versions_after_undo
from etcd_agent.fleet.versions import Entries, KeysAt, is_leased, revisions_of, values_of, with_urgent
from etcd_agent.model.results import Entry
from etcd_client import Client, PermissionDenied, RangeResult, ops
from etcd_client.changeset import KeyChange
from etcd_client.types import to_bytes


def read_group(client: Client, paths: Paths) -> Group:
    return Group(paths, client.range(*paths.shared).kvs)


def history(client: Client, paths: Paths) -> list[Progress]:
    """The ended rollouts and the open ones, oldest first."""
    ended, latest = read_all(client, [ops.get_prefix(paths.key(kind, "")) for kind in ("history", "state")])
    found = {
        (each.resource, each.number): each for kv in (*ended, *latest) if (each := load(Progress, kv.value))
    }
    return sorted(found.values(), key=lambda each: (each.started, each.resource))


def halt_group(client: Client, paths: Paths, *, by: str, reason: str, now: float) -> None:
    """Prevent all hosts of the group from starting a change, until ``resume_group``."""
    client.put(paths.halt, dump(Halt(host=by, error=reason, at=round(now, 3))))


def resume_group(client: Client, paths: Paths) -> bool:
    """End a halt and each undo, and delete the recorded failures. Returns whether there was any of these."""
    forgotten = [ops.get(paths.halt), ops.delete(paths.halt), ops.delete_prefix(paths.failures)]
    halt, _, failures = client.txn(success=forgotten).responses
    undone = 0
    with suppress(PermissionDenied):  # a role from 0.1.0
        undone = client.delete_prefix(paths.key("undo", "")).deleted
    return bool((isinstance(halt, RangeResult) and halt.kvs) or getattr(failures, "deleted", 0) or undone)


def promote(client: Client, group: Group, *, by: str, to_all: bool) -> list[Progress]:
    """Let the paused and blocked rollouts go on; with ``to_all``, also those in progress. Returns them."""
    states = (Phase.PAUSED, Phase.BLOCKED, *([Phase.IN_PROGRESS] if to_all else []))
    latest = (each.progress for each in group.resources.values())
    found = [each for each in latest if each.is_open and each.state in states and not each.is_undone]
    for each in found:
        client.put(
            group.paths.key("promote", each.resource), dump(Request(each.number, each.stage, by, to_all))
        )
    return found


def plan_undo(
    client: Client, group: Group, to: int | None = None, resource: str | None = None
) -> dict[str, int]:
    """By resource, the rollout that an undo goes back to. Raises ConfigError if there is none.

    It covers the open rollouts, or else the latest completed one, or those after ``to``; and the rollouts of
    other resources that had one of their changes. Without ``to``, ``resource`` excludes those.
    """
    name, states = group.paths.group, {name: each for name, each in group.resources.items() if each.last_good}
    known = [each for each in history(client, group.paths) if each.resource in states]
    undoable = [
        each
        for each in known
        if each.is_open
        or any(
            each.number in (one.rollout for one in good[:-1])
            for good in states[each.resource].last_good.values()
        )
    ]
    own = [each for each in undoable if resource in (None, each.resource)]
    if to is not None:
        if resource is None and len(states) > 1:
            raise ConfigError(
                f"--to needs --resource, because each counts its own rollouts: {', '.join(states)}"
            )
        numbers = [
            each.number
            for each in known
            if resource in (None, each.resource)
            and each.result == Result.COMPLETED
            and _can_reach(group, each)
        ]
        if to not in numbers:
            possible = ", ".join(map(str, numbers)) or "(none)"
            raise ConfigError(f"--to {to}: expected one of the completed rollouts {possible}")
        chosen = [each for each in own if each.number > to]
    elif not (chosen := [each for each in own if each.is_open]):
        chosen = sorted(own, key=lambda each: each.revision)[-1:]
        undone = [
            each for each in known if resource in (None, each.resource) and each.result == Result.UNDONE
        ]
        if any(each.undo_revision > one.revision for each in undone for one in chosen):
            raise ConfigError(
                f"the latest rollout of group {name} is undone already; undo --to N goes further back"
            )
    if not chosen:
        raise ConfigError(
            f"group {name} has no rollout with a last good state before it, so there is nothing to undo; "
            f"see etcd-py-agent rollout history {name}"
        )
    targets: dict[str, int] = {}
    for each in own if to is None else undoable:
        if any(_is_same_change(each, one) for one in chosen):
            targets[each.resource] = min(each.number - 1, targets.get(each.resource, each.number))
    return targets


def _is_same_change(one: Progress, other: Progress) -> bool:
    """Of the same write to the store, or of templates that were deployed together."""
    if one.resource == other.resource:
        return one is other
    ends = min(math.inf if each.is_open else each.ended_revision for each in (one, other))
    is_deployment = one.templates and other.templates and max(one.revision, other.revision) <= ends
    return bool(is_deployment or {one.revision, *one.revisions} & {other.revision, *other.revisions})


def _can_reach(group: Group, rollout: Progress) -> bool:
    known = group.resources[rollout.resource].last_good.values()
    return all(len(each) <= UNDO_DEPTH or each[-1].rollout <= rollout.number for each in known)


def request_undo(client: Client, group: Group, targets: Mapping[str, int], *, by: str) -> None:
    """For all resources in one transaction."""
    writes = []
    for name, to in targets.items():
        keys = _keys_of(_after(client, group, name, to)) or ()
        request = Request(group.resources[name].progress.number, by=by, to=to, keys=keys)
        writes.append(ops.put(group.paths.key("undo", name), dump(request)))
    for batch in batches(writes):
        client.txn(success=batch)


def _after(client: Client, group: Group, resource: str, number: int) -> list[Progress]:
    found = (each for each in history(client, group.paths) if each.resource == resource)
    return sorted((each for each in found if each.number > number), key=lambda each: each.number)


def _keys_of(rollouts: list[Progress]) -> tuple[str, ...] | None:
    """None if their records do not have them all."""
    is_known = rollouts and all(each.has_all_keys for each in rollouts)
    return tuple(sorted({key for each in rollouts for key in each.keys})) if is_known else None


def undone_subtrees(group: Group, resource: str, to: int) -> dict[str, Version]:
    """By top, the versions after rollout ``to`` that are not the latest ones."""
    known, found = group.resources[resource].last_good, {}
    for key, each in ObservedState(group, resource).latest.items():
        if (top := subtree_of(key).top) in known:
            good = versions_after_undo(known[top], to)[0]
            if (good.name, good.urgent) != (each.name, each.urgent):
                found[top] = good
    return found


def keys_to_put_back(client: Client, group: Group, resource: str, to: int) -> list[KeyChange]:
    """What makes the keys those of rollout ``to``. Raises GuardError if the values are gone, or if one
    of the keys was written after the rollouts.

    Keys with a lease belong to their owners, and are left out. So are urgent keys that changed by themselves,
    and what was written after the rollouts without changing a file.
    """
    goods = undone_subtrees(group, resource, to)
    store = LastGoodStore(client, group.paths, resource, group.resources[resource].progress.copies)
    revision = client.range(group.paths.halt).revision
    present, old = store.history(goods, revision) or {}, dict[str, Entry]()
    for top in sorted(goods):
        if (found := store.values(goods[top], present)) is None:
            raise GuardError(f"{top}: the history is compacted, and this user finds no copy of the keys")
        old.update(found)
    subtrees = [subtree_of(each.subtree) for each in goods.values()]
    patterns = tuple(sorted(pattern for each in subtrees for pattern in each.urgent))
    first = KeysAt(min((each.revision for each in goods.values()), default=0), old)
    read = partial(store.history, goods)
    good = with_urgent(first, revisions_of(old), KeysAt(revision, present), patterns, read)
    keys = [
        key for key in differing(values_of(good), values_of(present)) if not is_leased(key, good, present)
    ]
    undone = _after(client, group, resource, to)
    if (listed := _keys_of(undone)) is not None:
        keys = [key for key in keys if key in listed]
    elif undone and not undone[-1].is_open and (tested := read(undone[-1].ended_revision or revision)):
        keys = sorted({*keys} & {*differing(values_of(good), values_of(tested))})
    # A rollout that has not ended is of what its hosts have seen.
    latest = ObservedState(group, resource).latest.items()
    seen = (each.revision for key, each in latest if subtree_of(key).top in goods)
    last = (undone[-1].ended_revision if undone else 0) or max(seen, default=revision)
    _refuse_newer(keys, present, last, read)
    # Without a put of its trigger the hosts would not follow.
    keys += {each.trigger for each in subtrees if keys and each.trigger in good} - {*keys}
    return [
        KeyChange(
            to_bytes(key),
            good[key].value if key in good else None,
            present[key].mod_revision if key in present else 0,
        )
        for key in keys
    ]


def _refuse_newer(
    keys: list[str], present: Entries, revision: int, read: Callable[[int], Entries | None]
) -> None:
    """A put of the same value does not count, as far as the history still shows that."""
    puts = [
        present[key].mod_revision for key in keys if key in present and present[key].mod_revision > revision
    ]
    then = read(revision) or (read(min(puts) - 1) if puts else None) or present
    newer = differing(values_of(then), values_of(present))
    newer += [key for key, each in then.items() if each.mod_revision > revision]
    if names := ", ".join(sorted({*keys} & {*newer})[:MOST_NAMES]):
        raise GuardError(f"{names}: written after the rollout. The hosts go back, but no key was put back")
