"""When the certificates expire with which the agent reaches the store."""

from __future__ import annotations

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


def _expiries_in(path: str) -> list[int]:
    from etcd_client.certificates import fields  # A slow import, needed only for TLS.

    try:
        certificates = fields.readable(fields.blocks_of(Path(path).read_bytes()))
        return [int(certificate.not_after.timestamp()) for certificate in certificates]
    except (OSError, ValueError):
        return []  # The client reports a file that cannot be used.
