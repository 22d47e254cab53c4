"""Completes the records that agents up to 0.2.0 have stored without some of today's fields. Pure."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import replace

from etcd_fleet.protocol.entries import Entries
from etcd_fleet.protocol.progress import Progress
from etcd_fleet.protocol.records import (
    Exposure,
    HostFailure,
    HostStatus,
    Version,
)
from etcd_fleet.protocol.subtrees import split_urgent, subtree_of


def tried_template(attempt: Exposure | HostFailure, status: HostStatus) -> str:
    """Return the templates that a host has tried. If the record names none, the present ones are assumed."""
    return attempt.template or status.template


def needs_takeover(progress: Progress) -> bool:
    """Whether the rollout is open, and was last written by a coordinator of 0.2.0."""
    return progress.is_open and progress.inherited is None


def take_over(progress: Progress, stage_size: int) -> Progress:
    """Fill in how many hosts are exposed in a rollout that counted only the living ones with the change.

    If hosts were missing, they may fill the whole stage. Each records its exposure when it returns.
    """
    were_hosts_missing = progress.hosts < progress.followers
    inherited = max(progress.done, stage_size) if were_hosts_missing else progress.done
    return replace(
        progress, inherited=inherited, stage_hosts=progress.followers, known_hosts=progress.followers
    )


def exposure_before_upgrade(host: str, running: Iterable[Version], progress: Progress) -> Exposure | None:
    """Return the exposure of a newly upgraded host, if its old agent has taken the open rollout."""
    if not progress.is_open or progress.inherited == 0:
        return None
    names = {version.name for version in running}
    if any(target.name in names for target in progress.targets.values()):
        return Exposure(host, rollout=progress.number, has_baked=True)
    return None


def with_unrecorded_urgent_keys(version: Version, entries: Entries, present: Entries) -> Entries:
    """Give the entries of a last good version the present urgent keys, if its record names none."""
    patterns = subtree_of(version.subtree).urgent
    if version.urgent or not patterns:
        return entries
    return {**split_urgent(entries, patterns).staged, **split_urgent(present, patterns).urgent}
