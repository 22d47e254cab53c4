"""Finds the parts that a failure speaks against. Pure."""

from __future__ import annotations

from collections.abc import Collection, Iterable
from dataclasses import replace

from etcd_agent.errors import AgentError, ProbeError
from etcd_agent.model.gate import PassResult
from etcd_agent.model.version import HostVersion
from etcd_agent.rollout.host.outcomes import failure_text, is_refusal
from etcd_fleet.protocol.codes import State
from etcd_fleet.protocol.entries import keys_with_other_values
from etcd_fleet.protocol.parts import OTHER_KEYS, keys_by_part, part_checked_by, stopped_parts
from etcd_fleet.protocol.records import Change, HeldPart, PartPattern


def puts_of(version: HostVersion, changed_keys: Iterable[str]) -> tuple[Change, ...]:
    """Return the writes that gave these keys their values, oldest first."""
    by_revision: dict[int, list[str]] = {}
    for key in changed_keys:
        if key in version.entries:
            by_revision.setdefault(version.entries[key].mod_revision, []).append(key)
    return tuple(Change(revision, tuple(keys)) for revision, keys in sorted(by_revision.items()))


def changed_parts(
    good: HostVersion, version: HostVersion, patterns: tuple[PartPattern, ...]
) -> tuple[HeldPart, ...]:
    """Return each part that differs from the last good state. The coordinator dates the deletions."""
    keys = keys_with_other_values(good.entries, version.entries)
    deleted = tuple(key for key in keys if key not in version.entries)
    changes = [*puts_of(version, keys), *(Change(0, (key,)) for key in deleted)]
    return stopped_parts((), changes, patterns, HeldPart(deleted=deleted, revision=version.revision))


def untouched_parts(version: HostVersion, changed_keys: Collection[str]) -> set[str]:
    """Return the names of the parts that a change leaves alone. Keys outside of all parts may affect any."""
    patterns = version.resource.parts
    changed = keys_by_part(changed_keys, patterns)
    if not patterns or OTHER_KEYS in changed:
        return set()
    return keys_by_part(version.entries, patterns).keys() - changed


def names_in(result: PassResult) -> Collection[str]:
    """Return the names of the targets or health checks that have failed."""
    if isinstance(result, ProbeError):
        return [name for name, _, _ in result.failures]
    return () if isinstance(result, AgentError) else [*map(part_checked_by, result.findings.failing_checks)]


def stopped_by(result: PassResult, part: HeldPart, version: HostVersion) -> HeldPart:
    """Return the part with the state and the cause that follow from a failure."""
    cause = failure_text(result, version.resource)
    if isinstance(result, ProbeError):
        return replace(part, state=State.WAITING_PROBE, cause=cause, waits_for=result.targets)
    if not cause and not isinstance(result, AgentError):
        cause = result.findings.service
    return replace(part, state=State.FAILED if is_refusal(result) else State.ROLLED_BACK, cause=cause)
