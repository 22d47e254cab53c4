"""Finds the keys whose present values wait or are stopped, so that a command does not write them anew."""

from __future__ import annotations

from collections.abc import Iterable, Iterator

from etcd_client.client import Client
from etcd_client.types import KeyValue, to_bytes
from etcd_ctl.fleet.delivery_options import DeliveryOptions
from etcd_fleet.operator.groups import readable_groups
from etcd_fleet.operator.queries import read_group, read_hosts
from etcd_fleet.protocol.codes import State
from etcd_fleet.protocol.entries import key_text
from etcd_fleet.protocol.reports import HostReports, held_of, is_only_held, keys_read

_SETTLED = (State.APPLIED, State.NOT_RUNNING, State.UNKNOWN)
_STOPPED = (State.ROLLED_BACK, State.WAITING_PROBE)


def unsettled_keys(client: Client, options: DeliveryOptions, kvs: Iterable[KeyValue]) -> dict[bytes, str]:
    """Return where each such key waits or is stopped, such as "in group web". Raises PermissionDenied."""
    revisions = {key_text(kv.key): kv.mod_revision for kv in kvs}
    found = {
        key: f"on {host.name}"
        for host in read_hosts(client, f"{options.agents_prefix}/status")
        for key in _unsettled_on(host, revisions)
    }
    for paths in readable_groups(client, f"{options.agents_prefix}/rollout", options.settings.user_name()):
        for state in read_group(client, paths).resources.values():
            keys = [key for part in state.held.parts for key in part.keys]
            keys += state.progress.keys if state.progress.is_open else ()
            found |= dict.fromkeys(keys, f"in group {paths.group}")
    return {to_bytes(key): where for key, where in found.items()}


def _unsettled_on(host: HostReports, revisions: dict[str, int]) -> Iterator[str]:
    """Yield the keys that a host holds, and those that it has tried or is about to try, but does not run."""
    for report in host.resources.values():
        yield from (key for part in held_of(report) for key in part.keys)
        state, applied = report.get("state"), report.get("revision")
        is_open = state not in _SETTLED if host.is_alive else state in _STOPPED
        if is_open and not is_only_held(report) and isinstance(applied, int):
            yield from (key for key in keys_read(report, revisions) if revisions[key] > applied)
