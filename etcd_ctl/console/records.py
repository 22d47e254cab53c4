"""Reads the reports and the groups as far as the user may, and gives rollouts their form for the page."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from dataclasses import asdict, replace

from etcd_client import KeyValue, ops
from etcd_client.types import to_bytes
from etcd_ctl.console.asking import Document, Question
from etcd_fleet.operator.groups import groups_in
from etcd_fleet.protocol.changes import Change
from etcd_fleet.protocol.parts import OTHER_KEYS, SINGLE_PART
from etcd_fleet.protocol.paths import Paths
from etcd_fleet.protocol.progress import Progress
from etcd_fleet.protocol.reports import HostReports, hosts_of
from etcd_fleet.protocol.wording import Wording
from etcd_fleet.state.authors import find_writes
from etcd_fleet.state.batches import read_all
from etcd_fleet.state.group import Group

_SUMMARY = (
    "coordinator",
    "failed",
    "halt",
    "keys",
    "log",
    "member",
    "policy",
    "protocol",
    "settings",
    "slot",
)
"""With `state`, the kinds of records that tell the state of a group."""


def read_hosts(question: Question) -> list[HostReports]:
    return hosts_of(question.report_prefix, question.read(f"{question.report_prefix}/"))


def read_records(question: Question, paths: Paths, kinds: Iterable[str]) -> list[KeyValue]:
    reads = [ops.get_prefix(f"{paths.top}{kind}") for kind in kinds]
    return [kv for kvs in read_all(question.client, reads) for kv in kvs]


def group_paths(question: Question) -> list[Paths]:
    """Find the rollout groups whose records the user may read. Returns for each the `Paths` that
    builds its keys.
    """
    prefix = question.rollout_prefix
    return groups_in(question.client, prefix, question.readable(f"{prefix}/"))


def read_groups(question: Question, *further_kinds: str) -> list[Group]:
    """Read the rollout groups that the user may see, with only the records that sum up each group's state.

    `further_kinds` names more kinds of records to read, such as "exposed". The large per-host records are
    left out by default, because reading them at each refresh of the web page would be too slow.
    """
    kinds = (*_SUMMARY, "state", *further_kinds)
    groups = [Group(paths, read_records(question, paths, kinds)) for paths in group_paths(question)]
    for group in groups:
        for resource, state in group.resources.items():  # The key names the resource, whatever a host writes.
            state.progress = replace(state.progress, resource=resource)
    return groups


def part_names(names: Iterable[str]) -> list[str]:
    """Return the names of a resource's parts, such as upstreams, as they appear in a heading,
    without duplicates.

    The name that stands for a whole, undivided resource is left out.
    """
    own = (name for name in dict.fromkeys(names) if name != SINGLE_PART)
    return [Wording.OTHER_KEYS() if name == OTHER_KEYS else name for name in own]


def with_authors(question: Question, changes: Sequence[Change]) -> list[Change]:
    """Return the writes `changes`, with the author and the author's note looked up in the store's history
    where both are missing.

    They are missing if the group's coordinator, which has recorded the writes, may not read that history. The
    console's user may have the permission.
    """
    wanted = [
        (each.keys[0], each.revision)
        for each in changes
        if each.keys and each.revision and not (each.author or each.note)
    ]
    permitted = [each for each in wanted if question.user and question.may_read(to_bytes(each[0]))]
    found = {revision: write for (_, revision), write in find_writes(question.client, permitted).items()}
    return [
        replace(each, author=write.author, note=write.note) if (write := found.get(each.revision)) else each
        for each in changes
    ]


def change_documents(question: Question, changes: Sequence[Change]) -> list[Document]:
    return list(map(asdict, with_authors(question, changes)))


def rollout_document(question: Question, rollout: Progress) -> Document:
    """Describe a rollout for the web page: its keys, templates and authors, its state and its result."""
    fields = ("resource", "number", "state", "result", "cause", "keys", "templates", "author", "note")
    return {name: getattr(rollout, name) for name in fields} | {
        "changes": change_documents(question, rollout.changes),
        "isUndone": rollout.is_undone,
        "endedS": rollout.ended,
        "rushedBy": rollout.rushed_by,
    }
