"""Prepares and leaves a group in a store that has not invited the host, such as an existing etcd."""

from __future__ import annotations

import shlex
import time
from collections.abc import Iterator
from dataclasses import replace

from etcd_agent.fleet.permissions import needs
from etcd_agent.fleet.plans import requests_prefix
from etcd_agent.model.settings import AgentConfig
from etcd_agent.store.certificate_user import user_of
from etcd_client import Client, PermissionDenied, ops
from etcd_client.admin.permissions import Permission, Span
from etcd_fleet.operator.actions import forget_exposures
from etcd_fleet.operator.queries import has_records, read_group, read_hosts
from etcd_fleet.protocol.codec import dump
from etcd_fleet.protocol.group_policy import DEFAULT_POLICY, GroupPolicy
from etcd_fleet.protocol.logins import LOGINS
from etcd_fleet.protocol.paths import Paths, host_key, key_part
from etcd_fleet.state.policies import write_policy


def is_permitted(client: Client, config: AgentConfig) -> bool:
    """Whether the login may write the agent's records, and the policy of a new group. Raises EtcdError."""
    own = (need.permission for need in needs(config))
    # The agent has other ways to read the keys of its resources.
    if not all(_may(client, each) for each in own if not _is_of_values(config, each)):
        return False
    policy = Permission("readwrite", Span(_paths(config).policy.encode()))
    return not is_new_group(client, config) or _may(client, policy)


def may_register(client: Client, key: str) -> bool:
    """Whether the client's user may read and write ``key``, as it must to register a service there.

    Raises EtcdError.
    """
    return _may(client, Permission("readwrite", Span(key.encode())))


def is_new_group(client: Client, config: AgentConfig) -> bool:
    """Whether the host's group has neither a policy nor records. Raises EtcdError."""
    paths = _paths(config)
    return bool(paths.group) and client.get(paths.policy) is None and not has_records(client, paths)


def give_default_policy(client: Client, config: AgentConfig) -> bool:
    """Give a new group the policy that ``invite`` gives, and return whether it was new. Raises EtcdError."""
    return is_new_group(client, config) and write_policy(client, _paths(config), _policy(config), replaces=0)


def leave(client: Client, config: AgentConfig) -> None:
    """Delete a stopped agent's reports. The last host also deletes its resources' rollouts.

    Their last good state would become stale, and take a later host back in time. Raises EtcdError.
    """
    paths, names = _paths(config), {resource.name for resource in config.resources}
    client.delete_prefix(f"{host_key(config.report.prefix, config.host_id)}/")
    if not paths.group:
        return
    forget_exposures(client, read_group(client, paths), config.host_id)
    hosts = read_hosts(client, config.report.prefix)
    # The reports of a dead host do not name its group.
    has_dead_host = any(host.about is None and not names.isdisjoint(host.resources) for host in hosts)
    if has_dead_host or client.get_prefix(paths.folder("member"), count_only=True).count:
        return
    for name in names:
        keys = [*paths.of_resource(name), f"{_copies(config)}{key_part(name)}"]
        client.txn(success=[*map(ops.delete, keys), *(ops.delete_prefix(f"{key}/") for key in keys)])


def grant_commands(config: AgentConfig) -> Iterator[str]:
    """Yield the commands of etcdctl after which ``is_permitted`` holds for all hosts with this login."""
    paths, role = _paths(config), f"agents-{key_part(config.rollout.group)}"
    folders = {
        paths.top: "readwrite",
        _copies(config): "readwrite",
        f"{config.report.prefix}/": "readwrite",
        LOGINS: "readwrite",
        requests_prefix(config): "read",
        f"{config.plan.prefix}/answer/": "write",
    }
    yield f"{_etcdctl('role', 'get', role)} >/dev/null 2>&1 || {_etcdctl('role', 'add', role)}"
    for folder, kind in folders.items():
        yield _etcdctl("role", "grant-permission", role, kind, "--prefix", folder)
    yield _etcdctl("role", "grant-permission", role, "read", paths.policy)
    yield _etcdctl("user", "grant-role", user_of(config.credentials) or "USER", role)
    records = _etcdctl("get", "--prefix", "--keys-only", "--limit=1", paths.top)
    puts = "; ".join(f'{_etcdctl("put", key)} "$policy"' for key in (paths.policy, paths.policy_copy))
    yield f"policy={shlex.quote(dump(_policy(config)))}"
    yield f'records=$({records}) && if [ -z "$records" ]; then {puts}; fi'


def _may(client: Client, permission: Permission) -> bool:
    """Ask the store. It checks the permissions for both branches of a transaction, and runs the empty one."""
    key, end = permission.span.key, permission.span.range_end or None
    unused = [ops.get(key, range_end=end)] if permission.permits("read") else []
    unused += [ops.put(key, b"")] if permission.permits("write") else []
    try:
        client.txn(failure=unused)
    except PermissionDenied:
        return False
    return True


def _is_of_values(config: AgentConfig, permission: Permission) -> bool:
    own = (config.rollout.prefix, config.plan.prefix, config.report.prefix)
    return permission.kind == "read" and not permission.span.key.startswith(tuple(map(str.encode, own)))


def _paths(config: AgentConfig) -> Paths:
    return Paths(config.rollout.prefix, config.rollout.group)


def _copies(config: AgentConfig) -> str:
    return f"{config.rollout.last_good_prefix}/{key_part(config.rollout.group)}/"


def _policy(config: AgentConfig) -> GroupPolicy:
    return replace(DEFAULT_POLICY, by=user_of(config.credentials) or "", at=round(time.time(), 3))


def _etcdctl(*words: str) -> str:
    return shlex.join(["etcdctl", *words])
