"""Compares the layers of resources with the store: which names may be read, and which look mistyped."""

from __future__ import annotations

import logging
from dataclasses import replace
from functools import cache

from etcd_agent.model.keys import exact_ranges, subtree_range
from etcd_agent.model.results import Snapshot
from etcd_agent.model.settings import AgentConfig, Resource
from etcd_agent.store.follower import Store, read_resource
from etcd_client import EtcdError
from etcd_client.connection.runtime import finish
from etcd_client.layers import readable_layers, spellings

logger = logging.getLogger(__name__)


def with_readable_layers(config: AgentConfig, store: Store) -> AgentConfig:
    """The configuration without those spellings of layers that the user may not read. Logs doubts."""
    try:
        return replace(config, resources=tuple(_settled(config, store, each) for each in config.resources))
    except (EtcdError, ValueError) as error:  # reading the keys reports it
        logger.debug("the layers were not compared with the store: %s", error)
        return config


def _settled(config: AgentConfig, store: Store, resource: Resource) -> Resource:
    if not resource.layers or config.backend.type == "etcd":  # v2 keys have other permissions
        return resource
    client = store.client
    layers = [spellings(each, config.host_id, config.labels) for each in resource.layer_patterns]
    top = resource.keys[0].rstrip("/")

    def range_of(name: str) -> tuple[str, str]:
        has_exact_grants = config.credentials.is_from_invitation
        return exact_ranges(name + top)[-1] if has_exact_grants else subtree_range(name + top)

    found = finish(readable_layers(client, layers, _warn_once, range_of))
    prefix, trigger = found[0][-1], resource.trigger
    if trigger and len(found[0]) > 1:
        prefix = next((each for each in reversed(found[0]) if client.get(each + trigger)), prefix)
    return replace(resource, layers=tuple(name for names in found for name in names), prefix=prefix)


@cache
def _warn_once(text: str) -> None:
    logger.warning("%s", text)


def read_keys(config: AgentConfig, store: Store, resource: Resource) -> Snapshot:
    """Read the keys of a resource, and the schemas of their values. Raises StoreError."""
    (resource,) = with_readable_layers(replace(config, resources=(resource,)), store).resources
    return read_resource(store, config.schema_prefix, resource)
