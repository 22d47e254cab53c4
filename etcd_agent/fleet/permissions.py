"""The permissions that an agent needs in the store, derived from its configuration. Pure.

They are the least that etcd accepts for the requests of `store/`, `fleet/`, `rollout/` and the registry.
Leases need no permission of their own: revoking one needs write permission for its keys.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass

from etcd_agent.fleet.plans import answers_prefix, requests_prefix
from etcd_agent.model.definitions import subtrees_of
from etcd_agent.model.keys import subtree_range
from etcd_agent.model.settings import AgentConfig, minimal_ranges
from etcd_agent.store.keyspace import in_subtree
from etcd_client.admin.permissions import Permission, Span
from etcd_client.internal_keys import DELETIONS, RETRIES
from etcd_client.ops import prefix_of
from etcd_client.types import to_bytes
from etcd_fleet.protocol.logins import LOGINS
from etcd_fleet.protocol.paths import Paths, copies_folder, host_key


@dataclass(frozen=True, slots=True)
class Need:
    """A permission, and the part of the configuration that requires it."""

    permission: Permission
    reason: str


def needs(config: AgentConfig) -> Iterator[Need]:
    """Yield all permissions of the agent, each with its reason."""
    tops = minimal_ranges(top for resource in config.resources for top in resource.ranges)
    for top in tops:
        names = [
            resource.name
            for resource in config.resources
            if any(in_subtree(key, top) for key in resource.ranges)
        ]
        yield Need(Permission("read", _subtree(top)), f"keys of {', '.join(names)}")
    statements = {DELETIONS: "deletions that their writers have permitted", RETRIES: "requests for a retry"}
    for folder, purpose in statements.items():
        if tops and not any(in_subtree(folder, top) for top in tops):
            yield Need(Permission("read", _below(f"{folder}/")), purpose)
    if config.schema_prefix:
        yield Need(Permission("read", _subtree(config.schema_prefix)), "schemas of the values")
    for service in config.services:
        yield Need(Permission("readwrite", _key(service.key)), f"registration of {service.name}")
    if any(each.probe is not None and each.settings("database") is not None for each in config.resources):
        yield Need(Permission("readwrite", _below(LOGINS)), "count of failed logins to databases")
    if config.rollout.group:
        yield from _rollout_needs(config)
    if config.report.enabled:
        host = host_key(config.report.prefix, config.host_id)
        yield Need(Permission("write", _key(host)), "report of the host")
        yield Need(Permission("readwrite", _below(f"{host}/")), "reports of its resources")
    if config.plan.is_answering:
        yield Need(Permission("read", _below(requests_prefix(config))), "requests for plans")
        yield Need(Permission("write", _below(answers_prefix(config))), "plans of the host")


def needs_of_coordinator(config: AgentConfig) -> Iterator[Need]:
    """Yield the store permissions that a group's coordinator needs to roll out this host's resources.

    It must read their keys, and read and write the saved copies of their last good values. Every agent of the
    group needs these permissions, because any of them may be elected coordinator.
    """
    staged = (resource for resource in config.resources if resource.rollout.group)
    for top in minimal_ranges(top for resource in staged for top in resource.ranges):
        yield Need(Permission("read", _subtree(top)), f"keys of {config.host_id}")
    yield from _copies(config)


def _copies(config: AgentConfig) -> Iterator[Need]:
    """Yield read and write permissions for the prefixes where the group saves the last good
    values of this host's keys.
    """
    rollout = config.rollout
    for resource in config.resources:
        for subtree in subtrees_of(resource) if resource.rollout.group else ():
            folder = copies_folder(rollout.last_good_prefix, rollout.group, resource.name, subtree.root)
            yield Need(Permission("readwrite", _below(folder)), f"last good state of {subtree.root}")


def _rollout_needs(config: AgentConfig) -> Iterator[Need]:
    """Yield the permissions of a member of a group. Any member may become its coordinator."""
    paths = Paths(config.rollout.prefix, config.rollout.group)
    yield Need(Permission("readwrite", _below(paths.top)), f"rollout of group {paths.group}")
    yield Need(Permission("read", _key(paths.policy)), f"policy of group {paths.group}")
    yield from _copies(config)
    for canary in config.rollout.canary:
        if canary != config.host_id:
            key = host_key(config.report.prefix, canary)
            yield Need(Permission("read", _key(key)), f"whether the canary {canary} is alive")
            yield Need(Permission("read", _below(f"{key}/")), f"reports of the canary {canary}")


def _key(key: str) -> Span:
    """Return the span of exactly one key."""
    return Span(to_bytes(key))


def _below(prefix: str) -> Span:
    """Return the span of all keys with a prefix."""
    return Span(*prefix_of(prefix))


def _subtree(top: str) -> Span:
    """Return the span that the agent reads for a key and all below it."""
    return Span(*map(to_bytes, subtree_range(top)))
