"""When the certificates expire with which the agent reaches the store."""

from __future__ import annotations

from functools import lru_cache
from pathlib import Path

from etcd_agent.model.settings import Credentials


def expiries(credentials: Credentials) -> dict[str, int]:
    """Return the Unix time of expiry by file. Reads the files, because they are renewed without a reload."""
    found = {}
    if credentials.client_cert and (chain := _expiries_in(credentials.client_cert)):
        found[credentials.client_cert] = chain[0]
    if credentials.client_cakeys and (trusted := _expiries_in(credentials.client_cakeys)):
        found[credentials.client_cakeys] = max(trusted)  # A bundle often keeps CAs that are out of use.
    return found


def _expiries_in(path: str) -> tuple[int, ...]:
    try:
        return _expiries_of(Path(path).read_bytes())
    except (OSError, ValueError):
        return ()  # The client reports a file that cannot be used.


@lru_cache(maxsize=4)
def _expiries_of(content: bytes) -> tuple[int, ...]:
    """Return when each certificate of a PEM file expires. It is cached, because each report asks for it."""
    from etcd_client.certificates import fields  # A slow import, needed only for TLS.

    return tuple(int(each.not_after.timestamp()) for each in fields.readable(fields.blocks_of(content)))
