"""Previews of several resources with the keys that the store has now."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextlib import AbstractContextManager, suppress
from dataclasses import replace
from functools import partial

from etcd_agent.apply.preview import Change, Preview, preview_of
from etcd_agent.daemon.passes import applier_of
from etcd_agent.daemon.status import present_status
from etcd_agent.errors import (
    FilesError,
    ReplacedStoreError,
    StoreError,
)
from etcd_agent.model.results import Snapshot
from etcd_agent.model.settings import AgentConfig, Resource
from etcd_agent.operations.held_keys import without_held_parts
from etcd_agent.store.follower import Store, declared_secrets
from etcd_agent.store.layers import read_keys
from etcd_agent.store.permits import Permits
from etcd_client._tools.secrets import Secrets


def preview_all(
    config: AgentConfig,
    store: Store,
    resources: Sequence[Resource],
    change: Change,
    *,
    check: bool,
    probe: bool,
    show_secrets: bool,
    step: Callable[[str], AbstractContextManager[None]],
) -> list[Preview]:
    """Preview each resource. ``step`` is entered with a description of each part that may be slow.

    Raises ConfigError; all other errors are in the previews.
    """
    applier = applier_of(config, store=store)
    applier.honour(Permits(store.client, change.permitted))
    masks_secrets = not show_secrets and any(resource.ranges for resource in resources)
    try:
        declared = declared_secrets(store) if masks_secrets else None
    except StoreError as error:
        return [Preview(resource, error=error) for resource in resources]
    if not show_secrets:
        declared = (declared or Secrets()).with_undeclared()

    def read(resource: Resource) -> Snapshot:
        with step(f"reading the keys of {resource.name} from the store"):
            return read_keys(config, store, resource)

    holds = partial(without_held_parts, config.state_dir)
    previews = []
    for number, resource in enumerate(resources, start=1):
        with step(f"rendering and checking {resource.name} ({number} of {len(resources)})"):
            preview = preview_of(
                applier,
                resource,
                read,
                change,
                check=check,
                probe=probe,
                declared=declared,
                group_holds=holds,
            )
        previews.append(replace(preview, error=None) if _is_accepted(config, preview) else preview)
    return previews


def _is_accepted(config: AgentConfig, preview: Preview) -> bool:
    """Whether the preview refuses a replaced store that the running agent has accepted.

    The files can still be those of the former store then.
    """
    if not isinstance(preview.error, ReplacedStoreError) or preview.snapshot is None:
        return False
    with suppress(FilesError):
        status = present_status(config.state_dir)
        own = [each for each in status.resources if each.name == preview.resource.name and each.passes]
        is_refused = status.is_store_replaced or any(resource.is_store_replaced for resource in own)
        is_same = status.cluster_id == preview.snapshot.cluster_id
        return is_same and bool(own) and not is_refused
    return False
