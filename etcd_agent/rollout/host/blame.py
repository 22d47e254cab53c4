"""Finds the parts that a failure speaks against. Pure."""

from __future__ import annotations

from collections.abc import Collection
from dataclasses import replace

from etcd_agent.errors import AgentError, ProbeError
from etcd_agent.model.gate import PassResult
from etcd_agent.model.version import HostVersion
from etcd_agent.rollout.host.outcomes import failure_text, is_refusal
from etcd_fleet.protocol.codes import State
from etcd_fleet.protocol.entries import keys_with_other_values
from etcd_fleet.protocol.holds import Holds
from etcd_fleet.protocol.parts import (
    OTHER_KEYS,
    holds_of,
    keys_by_part,
    part_checked_by,
    writes_of,
)
from etcd_fleet.protocol.records import Change, HeldPart


def changed_parts(good: HostVersion, version: HostVersion, running: HostVersion | None = None) -> Holds:
    """Return the writes that are not last good, by part; only those that ``running`` lacks, if any.

    There are none if only the templates are new. The coordinator dates the deletions.
    """
    keys, running = keys_with_other_values(good.entries, version.entries), running or good
    new = sorted({*keys} & {*keys_with_other_values(running.entries, version.entries)})
    keys = new if new or running.template != version.template else keys
    deleted = tuple(key for key in keys if key not in version.entries)
    changes = [*writes_of(version.entries, keys), *(Change(0, (key,)) for key in deleted)]
    return holds_of(changes, version.patterns, HeldPart(deleted=deleted, revision=version.revision))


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
    if is_refusal(result):
        return replace(part, state=State.FAILED, cause=cause)
    if not cause and not isinstance(result, AgentError):
        cause = result.findings.service
    return replace(part, cause=cause)


def rolled_back(changed: Holds, result: PassResult, version: HostVersion) -> Holds:
    """Return those of the changed parts whose health checks have failed; without such evidence, all."""
    named = [part for part in changed if part.name in names_in(result)]
    return tuple(stopped_by(result, part, version) for part in named or changed)
