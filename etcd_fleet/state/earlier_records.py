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
    """Return the name of the templates with which a host has tried a rollout.

    Records of old agents lack it. The name in the host's present status is then used.
    """
    return attempt.template or status.template


def needs_takeover(progress: Progress) -> bool:
    """Whether the rollout is open, and was last written by a coordinator of 0.2.0."""
    return progress.is_open and progress.inherited is None


def take_over(progress: Progress, stage_size: int) -> Progress:
    """Return a rollout record of release 0.2.0 with the host counts filled in that later releases need.

    That release counted only running hosts as having the change. If hosts were down, the whole stage is
    assumed to have it. Each of them records that itself when it returns.
    """
    were_hosts_missing = progress.hosts < progress.followers
    inherited = max(progress.done, stage_size) if were_hosts_missing else progress.done
    return replace(
        progress, inherited=inherited, stage_hosts=progress.followers, known_hosts=progress.followers
    )


def exposure_before_upgrade(host: str, running: Iterable[Version], progress: Progress) -> Exposure | None:
    """Return a record that ``host`` already runs the open rollout's change, if its agent took that before an
    upgrade.

    ``running`` has the versions of the keys that the host runs. Returns None if none is a target of the
    rollout.
    """
    if not progress.is_open or progress.inherited == 0:
        return None
    names = {version.name for version in running}
    if any(target.name in names for target in progress.targets.values()):
        return Exposure(host, rollout=progress.number, has_baked=True)
    return None


def with_unrecorded_urgent_keys(version: Version, entries: Entries, present: Entries) -> Entries:
    """Return the ``entries`` of a last good version, with its urgent keys taken from the store's ``present``
    keys.

    This is for old records that did not save their urgent keys. Other entries are returned unchanged.
    """
    patterns = subtree_of(version.subtree).urgent
    if version.urgent or not patterns:
        return entries
    return {**split_urgent(entries, patterns).staged, **split_urgent(present, patterns).urgent}
