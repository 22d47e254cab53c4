"""The settings of etcd discovery, and the checks of all flags that name the first members.

Sources: etcd 3.4 and 3.7 embed/config.go (Validate), etcdserver/config.go (VerifyJoinExisting).
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from dataclasses import dataclass, fields, replace
from typing import Any
from urllib.parse import urlsplit

_TOKEN = re.compile(r"[\w.:@=+-]+(/[\w.:@=+-]+)*")
_SOURCES = ("initial-cluster", "discovery", "discovery-endpoints", "discovery-srv")
"""Each of these flags names the first members."""


@dataclass(frozen=True, slots=True)
class Discovery:
    """A discovery service: of v2 with `url`, of v3 with `token` and `endpoints`. Empty: not given."""

    url: str = ""
    fallback: str = "exit"
    """ "exit" or "proxy". """
    proxy: str = ""
    token: str = ""
    endpoints: tuple[str, ...] = ()
    dial_timeout_s: float = 2.0
    request_timeout_s: float = 5.0
    keepalive_time_s: float = 2.0
    keepalive_timeout_s: float = 6.0
    insecure_transport: bool = True
    insecure_skip_tls_verify: bool = False
    cert: str = ""
    key: str = ""
    cacert: str = ""
    user: str = ""
    password: str = ""

    @property
    def cluster_token(self) -> str:
        """What replaces --initial-cluster-token in the IDs of the members; empty without a service."""
        return self.url or self.token

    def without_secrets(self) -> Discovery:
        """The settings as they may appear in the log."""
        return replace(self, password=self.password and "***", proxy=self.proxy.rpartition("@")[2])


FLAG_OF_FIELD = {
    each.name: f"discovery-{each.name.removesuffix('_s').replace('_', '-')}" for each in fields(Discovery)
} | {"url": "discovery"}


def group(values: Mapping[str, Any]) -> Discovery:
    """The settings from the values of all flags. Raises ValueError with one line."""
    given = [f"--{name}" for name in _SOURCES if values[name]]
    if len(given) > 1:
        raise ValueError(f"multiple discovery or bootstrap flags are set. Choose one of {' or '.join(given)}")
    found = Discovery(**{name: values[flag] for name, flag in FLAG_OF_FIELD.items()})
    if bool(found.token) != bool(found.endpoints):
        raise ValueError("both --discovery-token and --discovery-endpoints must be set")
    if bool(found.cert) != bool(found.key):
        raise ValueError("both --discovery-cert and --discovery-key must be set")
    if found.token and not _TOKEN.fullmatch(found.token):
        expected = "expected letters, digits and . _ - : @ = +, with single slashes between them"
        raise ValueError(f"invalid value {found.token!r} for --discovery-token: {expected}")
    for name, flag in FLAG_OF_FIELD.items():
        if name.endswith("_s") and values[flag] <= 0:
            raise ValueError(f"--{flag} must be >0 (set to {values[flag]:g}s)")
    if found.url and not _is_token_url(found.url):
        raise ValueError(
            "invalid value for --discovery: expected http://HOST/PATH or https://HOST/PATH of a token, "
            "without user or query"
        )
    if found.proxy:
        found = replace(found, proxy=found.proxy if "://" in found.proxy else f"http://{found.proxy}")
        if not _is_http(found.proxy):
            raise ValueError("invalid value for --discovery-proxy: expected http://HOST:PORT or HOST:PORT")
    if not found.password:
        user, _, password = found.user.partition(":")
        found = replace(found, user=user, password=password)
    if bool(found.user) != bool(found.password):
        raise ValueError("expected --discovery-user NAME:PASSWORD, or NAME and --discovery-password")
    return found


def _is_http(url: str) -> bool:
    try:
        parts = urlsplit(url)
        return parts.scheme in ("http", "https") and bool(parts.hostname) and parts.port != 0
    except ValueError:
        return False


def _is_token_url(url: str) -> bool:
    if not _is_http(url) or not url.isprintable() or set(url) & set("?# "):
        return False
    parts = urlsplit(url)
    return parts.username is None and bool(parts.path.strip("/"))
