"""What hosts have to do with some keys: which value of a key each runs, and what a write sends out."""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from etcd_ctl.console.asking import Document, Question, bytes_of
from etcd_ctl.console.records import read_groups, read_hosts
from etcd_fleet.operator.status import all_held
from etcd_fleet.protocol.codes import State
from etcd_fleet.protocol.entries import in_subtree, key_text
from etcd_fleet.protocol.holds import keys_of
from etcd_fleet.protocol.parts import keys_by_part
from etcd_fleet.protocol.records import HostStatus
from etcd_fleet.protocol.reports import ResourceReport, held_of, keys_read, roots_read
from etcd_fleet.protocol.subtrees import overlap, root_of, subtree_of
from etcd_fleet.state.group import Group

ReadAt = int | str
"""The revision at which a host has read the value that it runs; or "changing", "held" or "unknown"."""


def answer_readers(question: Question) -> list[Document]:
    """Return each resource on each host that reads the request's `key`, with its state and which value it
    runs.
    """
    key = key_text(bytes_of(question["key"]))
    readers = [
        (host, name, report)
        for host in read_hosts(question)
        for name, report in host.resources.items()
        if keys_read(report, [key])
    ]
    groups = read_groups(question, "position", "good", "exposed") if readers else []
    recorded = {place: read_at for group in groups for place, read_at in _by_records(key, group)}
    return [
        {
            "host": host.name,
            "group": host.group,
            "isAlive": host.is_alive,
            "resource": name,
            "state": str(report.get("state") or State.UNKNOWN),
            "reloadPending": report.get("reload_pending") is True,
            "readAt": _read_at(key, report, recorded.get((host.name, name))),
        }
        for host, name, report in readers
    ]


def _read_at(key: str, report: ResourceReport, recorded: ReadAt | None) -> ReadAt:
    """Return the revision at which a host has read the value of `key` that it runs, or "changing", "held" or
    "unknown".

    `recorded` is the answer from the group's records. It is preferred, because after an undo or a rollback
    the host's report has the revision that failed.
    """
    state, revision = report.get("state"), report.get("revision")
    if state == State.APPLYING:
        return "changing"
    if recorded:
        return recorded
    if any(key in part.keys for part in held_of(report)):
        return "held"
    return (
        revision if isinstance(revision, int) and revision > 0 and state != State.ROLLED_BACK else "unknown"
    )


def _by_records(key: str, group: Group) -> Iterator[tuple[tuple[str, str], ReadAt]]:
    changing = {slot.host for slot in group.slots.values()}
    held = {resource for resource, part in all_held(group) if key in part.keys}
    for resource, state in group.resources.items():
        for member, status in group.living(resource).items():
            subtree_id = next((each for each in status.subtrees if in_subtree(key, root_of(each))), None)
            if subtree_id is None:
                continue
            host, exposure = group.members[member].host, state.exposures.get(member)
            if exposure and exposure.is_baking and host in changing:
                yield (host, resource), "changing"
            elif resource in held:
                yield (host, resource), "held"
            else:
                yield (host, resource), _by_version(key, group, resource, subtree_id, status) or "unknown"


def _by_version(key: str, group: Group, resource: str, subtree_id: str, status: HostStatus) -> ReadAt:
    """Return the revision whose value of `key` a host in a group runs, or "held"; 0 if it is not known.

    The host's status only names the version that it has applied, so this looks for a record that has both
    that name and a revision.
    """
    subtree, state = subtree_of(subtree_id), group.resources[resource]
    name, present, rollout = status.applied.get(subtree.root), status.subtrees[subtree_id], state.progress
    if not name or status.is_v2:
        return 0
    # With a trigger, the name stays while other keys change. So only the last good record has its revision.
    if name == present.name and (not subtree.trigger or subtree.urgent):
        return present.revision
    # Urgent keys are in no version. A key that the rollout does not carry is as the host has last read it.
    if subtree.urgent and key not in rollout.keys:
        return present.revision if rollout.has_all_keys and rollout.is_open else 0
    good = next((each for each in state.last_good.get(subtree.root, ()) if each.name == name), None)
    if good:
        # If the store did not have this version at its revision, the key may have been held until now.
        return "held" if good.in_store and key in rollout.keys else good.revision
    target = rollout.targets.get(subtree_id)
    return target.revision if target and target.name == name else status.applied_revision


def answer_effects(question: Question) -> Document:
    """Return what a write to the request's `keys` would affect: the groups that read them, and other stopped
    keys.

    The latter, in `returning`, are those whose stopped values would be sent out again with the write.
    """
    written = [key_text(bytes_of(key)) for key in question["keys"]]
    roots = {
        (host.group, root)
        for host in read_hosts(question)
        for report in host.resources.values()
        for root in roots_read(report)
    }
    groups = {group for group, root in roots if any(overlap(key.rstrip("/"), root) for key in written)}
    returning = {key for group in read_groups(question, "good") for key in _returning(group, written)}
    return {"groups": sorted(groups - {""}), "returning": sorted(returning.difference(written))}


def _returning(group: Group, written: Sequence[str]) -> Iterator[str]:
    held = list(all_held(group))
    for resource, state in group.resources.items():
        rollout = state.progress
        if rollout.is_undo_in_force and not rollout.blamed and rollout.is_touched_by(written):
            yield from rollout.keys  # The resource cannot leave a write out.
        roots = {*map(root_of, rollout.targets), *state.last_good}
        followed = [key for key in written if any(in_subtree(key, root) for root in roots)]
        own = [part for name, part in held if name == resource]
        for parts, patterns in ((rollout.blamed, rollout.patterns), (own, state.held.patterns)):
            touched = keys_by_part(followed, patterns)
            yield from keys_of(part for part in parts if not part.is_stopped and part.name in touched)
