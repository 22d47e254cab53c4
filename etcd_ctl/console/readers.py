"""What hosts have to do with some keys: which value of a key each runs, and what a write sends out."""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from etcd_ctl.console.asking import Document, Question, bytes_of
from etcd_ctl.console.records import read_groups, read_hosts
from etcd_fleet.operator.status import all_held, revision_run_by, writes_run_by
from etcd_fleet.protocol.codes import State
from etcd_fleet.protocol.entries import in_subtree, key_text
from etcd_fleet.protocol.holds import keys_of
from etcd_fleet.protocol.parts import keys_by_part
from etcd_fleet.protocol.reports import ResourceReport, held_of, keys_read, roots_read
from etcd_fleet.protocol.subtrees import is_urgent, overlap, root_of, subtree_of
from etcd_fleet.state.group import Group, ResourceState

ReadAt = int | str
"""The revision at which a host has read the value that it runs; or "changing", "held" or "unknown"."""


def answer_readers(question: Question) -> list[Document]:
    """List the resources on all hosts that read the request's `key`.

    Each entry names the host and the resource, and gives the resource's state and the revision whose value of
    the key is in use there.
    """
    key = key_text(bytes_of(question["key"]))
    readers = [
        (host, name, report)
        for host in read_hosts(question)
        for name, report in host.resources.items()
        if keys_read(report, [key])
    ]
    groups = read_groups(question, "position", "base", "exposed") if readers else []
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
    """Tell which value of `key` a host is using, as a revision at which the store had that value.

    Returns "changing" instead while the host applies a change, "held" if a write to the key is held, and
    "unknown" if there is no way to tell. `report` is the host's status report for the resource. `recorded` is
    the same answer derived from the rollout group's records, if any. It is preferred, because after an undo
    or a rollback `report` names the revision that failed.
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
                yield (host, resource), _by_log(key, state, member, subtree_id) or "unknown"


def _by_log(key: str, state: ResourceState, member: str, subtree_id: str) -> int:
    """Tell from a rollout group's log of writes which value of `key` an agent is using.

    Returns a revision at which the store had that value, or 0 if none is known. `member` is the agent's ID in
    the group, and `subtree_id` identifies the key prefix through which the agent reads `key`.
    """
    status, subtree = state.statuses[member], subtree_of(subtree_id)
    if not status.running or status.is_v2:
        return 0
    run = writes_run_by(state, member)
    for write in state.log.writes:
        if key in write.keys and write not in run:
            return write.revision - 1
    if subtree.trigger and not is_urgent(key, subtree.urgent):  # The store may have later values already.
        return revision_run_by(state, member)
    return status.subtrees[subtree_id].revision


def answer_effects(question: Question) -> Document:
    """Tell the web page what a write to the request's `keys` would affect.

    In the result, `groups` names the rollout groups that read these keys. `returning` lists the other keys
    that have a waiting write in the same parts, such as the same upstream. Stopped writes are not listed.
    """
    written = [key_text(bytes_of(key)) for key in question["keys"]]
    roots = {
        (host.group, root)
        for host in read_hosts(question)
        for report in host.resources.values()
        for root in roots_read(report)
    }
    groups = {group for group, root in roots if any(overlap(key.rstrip("/"), root) for key in written)}
    returning = {key for group in read_groups(question, "base") for key in _returning(group, written)}
    return {"groups": sorted(groups - {""}), "returning": sorted(returning.difference(written))}


def _returning(group: Group, written: Sequence[str]) -> Iterator[str]:
    for state in group.resources.values():
        followed = [key for key in written if any(in_subtree(key, root) for root in state.bases)]
        touched = keys_by_part(followed, state.log.patterns)
        yield from keys_of(
            part for part in state.log.whole_holds if not part.is_stopped and part.name in touched
        )
