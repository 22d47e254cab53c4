"""Tokens of etcd discovery, at which the first members of a new cluster find each other.

Any etcd or etcd-py can be the service. The keys are those of etcd (etcdserver/api/v3discovery). A token
expires a day after its creation, or after the last registration of an etcd-py.
"""

from __future__ import annotations

import secrets

from etcd_client.client import Client
from etcd_client.errors import from_status
from etcd_client.internal_keys import DISCOVERY
from etcd_client.v2.keys import target

REGISTRY = DISCOVERY
TOKEN_TTL_S = 86_400
_CODE_OF_STATUS = {400: 3, 401: 7, 403: 7, 429: 8}
"""gRPC's codes for the refusals of the page /new."""


def size_key(token: str) -> str:
    """The key with the number of first members."""
    return f"{REGISTRY}/{token}/_config/size"


def members_prefix(token: str) -> str:
    """The prefix of the keys of the members that have registered, in v3."""
    return f"{REGISTRY}/{token}/members/"


def new_token(client: Client, size: int) -> str:
    """Create a token of v3 for `size` members; returns the value for --discovery-token."""
    token = secrets.token_hex(16)
    client.put(size_key(token), str(size), lease=client.lease(TOKEN_TTL_S))
    return token


def new_url(client: Client, size: int) -> str:
    """Create a token of v2 for `size` members; returns the value for --discovery."""
    page = client.pages().fetch("GET", f"/new?size={size}")
    text = page.content.decode(errors="replace").strip()
    if page.status == 200:
        return text
    if page.status != 404:
        code = _CODE_OF_STATUS.get(page.status, 14)
        raise from_status(code, text, endpoint=page.endpoint, repeatable=True)
    # A real etcd has no such page, but its v2 API can hold a token.
    token, keys = secrets.token_hex(16), client.keys_v2()
    keys.request("PUT", f"{REGISTRY}/{token}", dir=True, ttl=TOKEN_TTL_S)
    keys.request("PUT", size_key(token), value=size)
    return page.endpoint + target(f"{REGISTRY}/{token}")
