"""Refuses a downgrade after which a service would get sealed text: no earlier release opens values."""

from __future__ import annotations

import contextlib
import os
from dataclasses import replace

from etcd_agent.disk.files import FileSystem
from etcd_agent.disk.record_file import read_manifest
from etcd_agent.disk.saved_versions import SavedVersions
from etcd_agent.errors import AgentError, FilesError, GuardError
from etcd_agent.masking.sealed_resources import SALT_FILE
from etcd_agent.model.results import Snapshot
from etcd_agent.model.settings import AgentConfig, Resource
from etcd_agent.model.version import HostVersion
from etcd_agent.render.sealed import key_pairs, sealed_keys
from etcd_agent.store.follower import Store
from etcd_agent.store.layers import read_keys
from etcd_client._tools.sealed_text import has_sealed_text
from etcd_fleet.protocol.entries import differing_keys

_LOOK_S = 2.0
"""How long a host without a private key waits for the store. Its downgrade does not need the store."""


def refuse_sealed_values(config: AgentConfig, release: str) -> None:
    """Raise GuardError if a resource reads a sealed value, or still runs one."""
    has_keys = bool(key_pairs(config))
    quick = replace(config, backend=replace(config.backend, request_timeout_s=_LOOK_S))
    try:
        with contextlib.closing(Store(config if has_keys else quick)) as store:
            stored = [(each, read_keys(config, store, each)) for each in config.resources if each.ranges]
    except AgentError as error:
        if has_keys:
            text = f"this host may read sealed values, which {release} cannot open: {error}"
            raise GuardError(
                f"{text}; repeat this command when the store answers. Nothing was changed"
            ) from None
        return
    for resource, snapshot in stored:
        if keys := sealed_keys(snapshot):
            raise GuardError(
                f"{resource.name} reads the sealed key {keys[0]}, and {release} would give its text to the "
                "service: write plain values, or remove the resource. Nothing was changed"
            )
        if _may_run_sealed_values(config, resource, snapshot):
            raise GuardError(
                f"{resource.name} may still run a sealed value, which {release} cannot open: let the agent "
                "apply the present keys, and repeat this command. Nothing was changed"
            )


def _may_run_sealed_values(config: AgentConfig, resource: Resource, stored: Snapshot) -> bool:
    """Whether the resource has had a sealed value, and its files come from other keys than the store's."""
    folder = f"{config.state_dir}/resources/{resource.name}"
    if not os.path.exists(f"{folder}/{SALT_FILE}"):
        return False
    with contextlib.suppress(FilesError, ValueError):
        if manifest := FileSystem().read(f"{folder}/manifest.json"):
            current = read_manifest(manifest.content)[0].current
            saved = SavedVersions(FileSystem(), f"{folder}/versions", resource, most=0, keeps_values=False)
            written = differing_keys(current.keys, stored.revisions())
            return not all(_is_plain_heartbeat(key, saved.of(current)) for key in written)
    return True


def _is_plain_heartbeat(key: str, running: HostVersion | None) -> bool:
    """Whether the files have a plain value of this key, with a lease. The manifest may lack its revision."""
    entry = running.entries.get(key) if running else None
    return entry is not None and entry.leased and not has_sealed_text(entry.value)
