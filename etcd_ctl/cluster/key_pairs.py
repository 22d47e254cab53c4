"""Finds the hosts that lack the key pair of a sealed value which they read, for `doctor`."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress

from etcd_client._tools.sealed_text import has_sealed_text, parse
from etcd_client._tools.sealed_writes import Lack, lacks
from etcd_client._tools.secrets import PUBLIC_KEYS, read_declarations
from etcd_client.client import Client
from etcd_client.errors import PermissionDenied, SealError
from etcd_client.types import KeyValue
from etcd_fleet.protocol.entries import key_text
from etcd_fleet.protocol.reports import HostReports


def missing_key_pairs(
    client: Client, hosts: Sequence[HostReports], below: Callable[[str], Iterable[KeyValue]]
) -> list[Lack]:
    """Look at the values of each prefix with a public key. below: reads the keys of a prefix."""
    records: Sequence[KeyValue] = ()
    with suppress(PermissionDenied):  # Only in etcd, where most users never seal.
        records = read_declarations(client) if hosts else ()
    prefixes = [key_text(kv.key[len(PUBLIC_KEYS) :]) for kv in records if kv.key.startswith(PUBLIC_KEYS)]
    key_pairs = {}
    for kv in (kv for prefix in prefixes for kv in below(prefix) if has_sealed_text(kv.value)):
        with suppress(SealError):  # The hosts report a damaged value themselves.
            key_pairs[key_text(kv.key)] = parse(kv.key, kv.value).key_pair
    return lacks(key_pairs, hosts)
