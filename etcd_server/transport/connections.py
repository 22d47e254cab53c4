"""The connections of the wire, as far as requests need them: the listener, and the caller of each request."""

from __future__ import annotations

import re
from collections.abc import Mapping
from urllib.parse import unquote

from etcd_server.services.turn.caller import Caller, CallerKind, signed_note

REQUIRES_LEADER = "hasleader"
"""Metadata, with the value "true": a call that a member without a leader refuses (etcd: rpctypes)."""
TOKENS = ("token", "authorization")
"""Metadata with the token of a user; the first one that is present counts (etcd: server/auth/store.go)."""
VERSION = "client-api-version"
"""Metadata with the version of etcd's client library (etcd: rpctypes)."""
NOTE = "etcd-py-note"
"""Metadata with the note of a change, percent-encoded."""
METADATA_KEYS = (*TOKENS, REQUIRES_LEADER, VERSION, NOTE)

MAX_VERSIONS = 50
UNKNOWN_VERSION = "unknown"
_VERSION = re.compile(r"[0-9]+\.[0-9]+(\.[0-9]+)?")


class RequestCount:
    """The number of calls and streams of the clients with one version."""

    __slots__ = ("streams", "unary")

    def __init__(self) -> None:
        self.unary = self.streams = 0


class ClientVersions:
    """Requests by the version of the client library. A client can send any text as its version, so only
    MAX_VERSIONS different ones that look like versions are counted apart."""

    def __init__(self) -> None:
        self._unknown = RequestCount()
        self._counts = {UNKNOWN_VERSION: self._unknown}

    def count_of(self, version: str | None) -> RequestCount:
        """Where the requests of a client with this version are counted."""
        if version is None or version in self._counts:
            return self._counts[version or UNKNOWN_VERSION]
        if len(self._counts) > MAX_VERSIONS or not _VERSION.fullmatch(version):
            return self._unknown
        return self._counts.setdefault(version, RequestCount())

    def totals(self) -> dict[tuple[str, ...], float]:
        """The numbers of client requests, by kind ("unary" or "stream") and version."""
        totals = {}
        for version, count in self._counts.items():
            totals["unary", version] = float(count.unary)
            totals["stream", version] = float(count.streams)
        return {labels: total for labels, total in totals.items() if total}


class Connection:
    """One client connection. The wire creates it with the first request, and passes it with each.

    listener: name of the listener; is_tls: whether it uses TLS. caller: of gRPC calls without metadata.
    latest, latest_metadata: the result of the latest `caller_with`, and the metadata for which it was made.
    requests: counts the gRPC calls, with those of other clients of the same version.
    """

    __slots__ = (
        "_versions",
        "caller",
        "is_tls",
        "latest",
        "latest_metadata",
        "listener",
        "requests",
    )

    def __init__(
        self,
        listener: str,
        remote: str = "",
        certificate_name: str | None = None,
        is_tls: bool = False,
        versions: ClientVersions | None = None,
    ) -> None:
        self.listener = listener
        self.is_tls = is_tls
        self.caller = Caller(CallerKind.CLIENT, certificate_name, remote)
        self.latest_metadata: Mapping[str, str] | None = None
        self.latest = self.caller
        self._versions = versions or ClientVersions()
        self.requests = self._versions.count_of(None)

    def caller_with(self, kind: CallerKind, metadata: Mapping[str, str]) -> Caller:
        """The caller of a request with this metadata. Only the latest one is kept: a client rarely changes
        its metadata, and a hostile one must not fill the memory."""
        if self.latest_metadata != metadata or self.latest.kind is not kind:
            token = next((metadata[name] for name in TOKENS if metadata.get(name)), "")
            requires_leader = metadata.get(REQUIRES_LEADER) == "true"
            certificate_name, remote = self.caller.certificate_name, self.caller.remote
            note = unquote(metadata.get(NOTE, ""))
            self.latest = Caller(
                kind, certificate_name, remote, token, requires_leader, signature=signed_note(note), note=note
            )
            self.latest_metadata = metadata
            self.requests = self._versions.count_of(metadata.get(VERSION))
        return self.latest
