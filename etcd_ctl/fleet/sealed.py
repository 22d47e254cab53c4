"""Refuses to write a sealed value that a host could not open."""

from __future__ import annotations

import time
from collections.abc import Mapping

from etcd_client._tools.sealed_writes import CURE, key_pairs_of, lacks
from etcd_client.client import Client
from etcd_client.errors import PermissionDenied, SealError
from etcd_common.display.streams import echo
from etcd_ctl.commandline import REJECTED, Failure
from etcd_fleet.operator.queries import read_hosts

_REPORT_S = 1.0
"""An agent that has just got its key needs a moment to report that."""


def check_sealed(client: Client, agents_prefix: str, values: Mapping[str, bytes], *, is_forced: bool) -> None:
    """Raise Failure, or warn if it is forced, unless all known readers can open these sealed values."""
    try:
        fault = _fault(client, f"{agents_prefix}/status", key_pairs_of(values))
    except SealError as error:
        fault = str(error)
    except PermissionDenied:
        text = (
            f"whether the hosts can open sealed values is not checked: that needs `read` on {agents_prefix}"
        )
        echo(f"Warning: {text}/status/", err=True)
        return
    if fault and not is_forced:
        raise Failure(f"{fault}; nothing was written", REJECTED)
    if fault:
        echo(f"Warning: {fault}", err=True)


def _fault(client: Client, prefix: str, key_pairs: Mapping[str, str]) -> str:
    """Return which hosts lack a key pair, and the cure; "" if no host does."""
    if not lacks(key_pairs, read_hosts(client, prefix)):
        return ""
    time.sleep(_REPORT_S)
    hosts = read_hosts(client, prefix)
    if not (found := lacks(key_pairs, hosts)):
        return ""
    stopped = [host.name for host in hosts if not host.is_alive and host.name in found[0].hosts]
    gone = f"; {stopped[0]} is stopped: start it, or `etcd-pyctl fleet --forget` it" if stopped else ""
    return f"{'; '.join(map(str, found))}: {CURE}{gone}"
