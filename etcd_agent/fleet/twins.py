"""Notices another running agent that reports under this host's name: a clone, or a second instance.

Each report is signed with its agent and that agent's lease. Methods with requests raise EtcdError.
"""

from __future__ import annotations

import zlib
from collections.abc import Collection, Iterable
from contextlib import suppress
from pathlib import Path

from etcd_agent.model.settings import AgentConfig
from etcd_client import Client, KeyValue, Lease, NotFound
from etcd_fleet.protocol.codec import parse_object

_BOOT_ID = Path("/proc/sys/kernel/random/boot_id")


def has_missed_renewal(lease: Lease) -> bool:
    """Whether the owner of a lease has missed a renewal, which shows in less than half of the TTL being left.

    A running agent renews its lease each time a third of the TTL has passed.
    """
    found = lease.time_to_live()
    return found.ttl_s < found.granted_ttl_s // 2


class Twins:
    """Detects other running agents that write reports under this host's name, such as that of a cloned
    machine.
    """

    def __init__(self, config: AgentConfig, client: Client) -> None:
        self._client = client
        boot_id = ""
        with suppress(OSError):  # a chroot without /proc
            boot_id = _BOOT_ID.read_text()
        # It outlasts a crash, so that the lease of the earlier process is not taken for a twin's.
        self._identity = f"{zlib.crc32(f'{boot_id}{config.state_dir}'.encode()):08x}"
        self._leases: set[int] = set()

    def signature(self, lease: Lease) -> dict[str, object]:
        """Return the field that this agent adds to its reports to identify itself: its ID and its lease."""
        return {"agent": {"id": self._identity, "lease": str(lease.lease_id)}}

    def notice(self, reports: Iterable[KeyValue], own_keys: Collection[bytes]) -> set[bytes]:
        """Find the status reports that another agent has written, and return their keys if that
        agent still runs.

        ``reports`` were read from the store, and ``own_keys`` are the keys to which this agent writes its
        reports. An agent that has written one of ``own_keys`` is remembered for ``is_any_running``.
        """
        leases: dict[bytes, int] = {}
        for kv in reports:
            match parse_object(kv.value).get("agent"):
                case {"id": writer, "lease": str(lease)} if writer != self._identity and lease.isdecimal():
                    leases[kv.key] = int(lease)
        running = set(filter(self._is_running, set(leases.values())))
        self._leases |= running.intersection(leases[key] for key in own_keys if key in leases)
        return {key for key, lease in leases.items() if lease in running}

    def is_any_running(self) -> bool:
        """Whether another agent that has overwritten one of this agent's reports is still running."""
        self._leases = set(filter(self._is_running, self._leases))
        return bool(self._leases)

    def _is_running(self, lease_id: int) -> bool:
        with suppress(NotFound):
            return not has_missed_renewal(self._client.existing_lease(lease_id))
        return False
