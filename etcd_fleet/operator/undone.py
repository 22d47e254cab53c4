"""Warns of undone or failed values, when an action touches them or sends them out again.

The warnings are advice: without the permission or an answer there are none, and nothing is raised.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection, Iterable, Iterator, Mapping
from contextlib import suppress
from dataclasses import replace
from shlex import quote
from typing import TYPE_CHECKING

from etcd_client.admin.permissions import Span
from etcd_client.admin.users import Users
from etcd_client.client import Client
from etcd_client.errors import EtcdError, FailedPrecondition, NotFound, OutOfRange
from etcd_client.ops import prefix_of
from etcd_client.types import Event, KeyValue, to_bytes
from etcd_fleet.operator.groups import groups_in
from etcd_fleet.protocol.paths import Paths

if TYPE_CHECKING:
    from etcd_fleet.operator.problems import Problem
    from etcd_fleet.protocol.changes import HeldPart, PartPattern
    from etcd_fleet.protocol.progress import Progress

_MOST_REPORTS = 1000
"""Each put reads the reports, so a large fleet gives only a sample."""


def undos_in_force(client: Client, paths: Paths) -> list[Progress]:
    """Return the undone rollouts that a retry begins again, as far as the user may read them."""
    with suppress(EtcdError):
        return [each for each in _stopped_rollouts(client, paths) if each.is_undo_in_force]
    return []


def resume_warning(paths: Paths, undone: Progress) -> str:
    """Return the line that says what a retry sends out."""
    names = [*undone.keys, *["perhaps further keys"] * (not undone.has_all_keys)]
    names += ["the templates"] * bool(undone.templates)
    return (
        f"Warning: rollout {undone.resource} #{undone.number} was undone, and this sends its values out "
        f"again: {', '.join(names)}. "
        f"`rollout undo {quote(paths.group)} --resource {quote(undone.resource)} --keys` "
        "restores the old ones"
    )


def value_warnings(
    client: Client, prefix: str, user: str | None, values: Mapping[str, bytes | None]
) -> Iterator[str]:
    """Yield a line for each of these values that has failed or was undone in a key of the same name.

    That key can be below another prefix, as when a value goes from staging to production.
    """
    wanted = {(_last_part(key), value) for key, value in values.items() if value is not None}
    names = {name for name, _ in wanted}
    with suppress(EtcdError):
        for paths in _groups(client, prefix, user):
            warned = set()
            for rollout, kv in _failed_values(client, user, paths, names):
                key = kv.key.decode("utf-8", "surrogateescape")
                if (_last_part(key), kv.value) in wanted and key not in warned:
                    warned.add(key)
                    fate = "was undone" if rollout.is_undone else "has failed"
                    command = "status" if rollout.is_open_or_completed else "history"
                    yield (
                        f"Warning: the same value {fate} in group {paths.group}, as {key}; "
                        f"see `rollout {command} {quote(paths.group)}`"
                    )


def stopped_values(
    client: Client, prefix: str, report_prefix: str, user: str | None, writes: Iterable[Event]
) -> Iterator[str]:
    """Yield the keys for which reverting ``writes`` would bring back a value that was rolled back or undone.

    Overwriting a stopped value ends the stop, so this reads the rollout records (below ``prefix``) and the
    hosts' status reports (below ``report_prefix``) as they were just before each write.
    """
    by_revision: defaultdict[int, dict[str, Event]] = defaultdict(dict)
    for write in writes:
        by_revision[write.kv.mod_revision][write.kv.key.decode("utf-8", "surrogateescape")] = write
    for revision, of_key in by_revision.items():
        for _, problem in held_beside(client, prefix, report_prefix, user, of_key, revision - 1):
            # The records can lag behind an earlier correction, so the key's name is not enough.
            for key in of_key.keys() & problem.part.keys if problem.part.is_stopped else ():
                if _replaces_value_of(client, of_key[key], problem.part.revision):
                    yield key


def _replaces_value_of(client: Client, write: Event, revision: int) -> bool:
    """Whether the value that ``write`` has overwritten is the same that its key had at ``revision``.

    The result is also true if that revision is compacted.
    """
    with suppress(OutOfRange):  # A stop that has outlasted the history has seen no other value.
        stopped = client.range(write.kv.key, revision=revision).kvs
        return [kv.value for kv in stopped] == ([write.prev_kv.value] if write.prev_kv else [])
    return True


def _failed_values(
    client: Client, user: str | None, paths: Paths, names: Collection[str]
) -> Iterator[tuple[Progress, KeyValue]]:
    """Yield the puts of a group's stopped rollouts; of earlier failed ones, those to keys of these names.

    An earlier value is left out if its key has it now: it was not to blame, or its rollout is still stopped.
    """
    from etcd_fleet.operator.queries import read_history  # Slow to import, and seldom needed.

    stopped = _stopped_rollouts(client, paths)
    ended = (each for each in read_history(client, paths) if not each.is_open_or_completed)
    for rollout in (*stopped, *(each for each in ended if each.has_failed or each.is_undone)):
        for change in rollout.changes:
            at_fault = set(change.keys).intersection(rollout.overtaken or change.keys)
            keys = sorted(to_bytes(key) for key in at_fault if _last_part(key) in names)
            for span in _permitted(client, user, Span(keys[0], keys[-1] + b"\0")) if keys else ():
                puts = _puts(client, span, change.revision, is_stored=rollout in stopped)
                yield from ((rollout, kv) for kv in puts)


def _puts(client: Client, span: Span, revision: int, *, is_stored: bool) -> list[KeyValue]:
    """Return the keys in the range ``span`` that were written at ``revision``, with the values written then.

    With ``is_stored``, it returns only the keys that have not been written again since. Without it, it
    returns only those that now have another value or are deleted, and none if the revision is compacted.
    """
    end = span.range_end or None
    present = client.range(span.key, end).kvs
    if is_stored:
        return [kv for kv in present if kv.mod_revision == revision]
    with suppress(OutOfRange):
        values = {kv.key: kv.value for kv in present}
        written = client.range(span.key, end, revision=revision, min_mod_revision=revision).kvs
        return [kv for kv in written if values.get(kv.key) != kv.value]
    return []


def _last_part(key: str) -> str:
    """Return a key's name without its folder."""
    return key.rpartition("/")[2]


def held_warnings(
    client: Client,
    prefix: str,
    report_prefix: str,
    user: str | None,
    keys: Collection[str],
    revision: int = 0,
    *,
    program: str = "etcd-pyctl",
    told: str = "",
) -> Iterator[str]:
    """Yield a line for each held write that stays behind in the parts of these keys, and is not ``told``.

    The writes that a group has stopped together share one line.
    """
    lines: dict[object, tuple[str, Problem]] = {}
    for group, problem in held_beside(client, prefix, report_prefix, user, keys, revision):
        if set((part := problem.part).keys) <= set(keys):
            continue
        line = (group, problem.place, part.cause) if group and part.is_stopped else len(lines)
        earlier = lines[line][1].part.changes if line in lines else ()
        lines[line] = group, replace(problem, part=replace(part, changes=(*earlier, *part.changes)))
    for group, problem in lines.values():
        if f"({problem.part.writes_text})" not in told:
            yield problem.warning(group, program)


def held_beside(
    client: Client,
    prefix: str,
    report_prefix: str,
    user: str | None,
    keys: Collection[str],
    revision: int = 0,
) -> Iterator[tuple[str, Problem]]:
    """Yield the held writes that affect the same part of a resource, such as an upstream, as any of ``keys``.

    Each comes as (group name, description). The name is "" if hosts hold the write on their own, not through
    a group. The sources are the rollout records below ``prefix`` and the status reports below
    ``report_prefix``, as far as ``user`` may read them. They are read as of ``revision``; 0 means now.
    """
    yield from _held_in_groups(client, prefix, user, keys, revision)
    yield from _held_on_hosts(client, report_prefix, user, keys, revision)


def _held_in_groups(
    client: Client, prefix: str, user: str | None, keys: Collection[str], revision: int
) -> Iterator[tuple[str, Problem]]:
    """Yield the problems of the parts that these keys belong to, each with its group."""
    with suppress(EtcdError):
        for paths in _groups(client, prefix, user):
            folders = map(paths.folder, ("log", "state"))
            found = [kv for folder in folders for kv in client.get_prefix(folder, revision=revision).kvs]
            if not any(b'"holds"' in kv.value or not kv.value.startswith(b"{") for kv in found):
                continue  # No log has a hold, and none is compressed.
            from etcd_fleet.operator.problems import problems_of  # Slow to import, and seldom needed.
            from etcd_fleet.state.group import Group

            group = Group(paths, found)
            for problem in problems_of(group, [state.progress for state in group.resources.values()]):
                state = group.resources[problem.resource]
                followed = [key for key in keys if state.progress.is_touched_by([key])]
                if _shares_part(problem.part, state.log.patterns, keys, followed):
                    yield paths.group, problem


def _held_on_hosts(
    client: Client, prefix: str, user: str | None, keys: Collection[str], revision: int
) -> Iterator[tuple[str, Problem]]:
    """As ``_held_in_groups``, for the writes that hosts hold by themselves. ``prefix`` is that of reports."""
    found: list[KeyValue] = []
    with suppress(EtcdError):
        for span in _permitted(client, user, Span(*prefix_of(f"{prefix}/"))):
            found += client.range(
                span.key, span.range_end or None, revision=revision, limit=_MOST_REPORTS
            ).kvs
    if not any(b'"pattern"' in kv.value for kv in found):
        return
    from etcd_fleet.operator.problems import problems_on  # Slow to import, and seldom needed.
    from etcd_fleet.protocol.reports import held_in, hosts_of, keys_read

    hosts, touched = {host.name: host for host in hosts_of(prefix, found)}, []
    for held in held_in(hosts.values()):
        followed = keys_read(
            hosts[held.hosts[0]].resources[held.resource], keys if held.part.patterns else ()
        )
        if _shares_part(held.part.as_part(), held.part.patterns, followed, followed):
            touched.append(held)
    yield from (("", problem) for problem in problems_on(touched))


def _shares_part(
    held: HeldPart, patterns: tuple[PartPattern, ...], keys: Collection[str], followed: Collection[str]
) -> bool:
    """Whether any of the keys is in a part of a held write. The resource reads the ``followed`` keys."""
    from etcd_fleet.protocol.parts import OTHER_KEYS, keys_by_part
    from etcd_fleet.protocol.records import TEMPLATES

    if followed and TEMPLATES in held.keys:
        return True
    written = keys_by_part(keys, patterns).keys() - {OTHER_KEYS} | keys_by_part(followed, patterns).keys()
    return not written.isdisjoint(keys_by_part(held.keys, patterns))


def _groups(client: Client, prefix: str, user: str | None) -> list[Paths]:
    """Return the groups that the user may read."""
    return groups_in(client, prefix, _permitted(client, user, Span(*prefix_of(f"{prefix}/"))))


def _permitted(client: Client, user: str | None, wanted: Span) -> list[Span]:
    """Return the readable parts of a span by the user's roles: a refused read would be in the audit log."""
    if user:
        with suppress(FailedPrecondition, NotFound):  # The name of a certificate, in a store without users.
            return Users(client)._granted(user, wanted)
    return [wanted]


def _stopped_rollouts(client: Client, paths: Paths) -> list[Progress]:
    """Read the rollouts of a group whose undo is in force, or whose change a host has rolled back."""
    folders = (paths.folder("undo"), paths.folder("failed"))
    if not any(client.get_prefix(folder, count_only=True).count for folder in folders):
        return []
    from etcd_fleet.operator.queries import read_folders  # Slow to import, and seldom needed.

    group = read_folders(client, paths, "keys", "log", "state")
    rollouts = (state.progress for state in group.resources.values())

    def has_failure(rollout: Progress) -> bool:  # ``failed`` also has hosts that refuse, or hold it by hand.
        prefix = paths.failure(rollout.resource, "")
        return bool(rollout.failed and client.get_prefix(prefix, count_only=True).count)

    return [
        each
        for each in rollouts
        if each.is_undo_in_force or (each.is_open_or_completed and has_failure(each))
    ]
