"""Masks what ``etcd-pyctl secret add`` has declared in the result of a pass, which other people can read.

Private keys, the passwords of URLs and what is named like a secret count as declared.
For this, the declarations are read only for a result with an error or a warning, and not after a leased write
that leaves the files and the findings as they were.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import replace

from etcd_agent.errors import AgentError, ProbeError, SealedValueError, StoreError, public_part
from etcd_agent.masking import redact
from etcd_agent.model.results import APPLIED, UNCHANGED, Entry, Findings, Snapshot
from etcd_client._tools.sealed_text import has_sealed_text
from etcd_client._tools.secrets import Secrets
from etcd_client.types import to_bytes
from etcd_fleet.protocol.entries import differing_keys


class DeclaredSecrets:
    """``read`` returns the store's declarations, or raises StoreError."""

    def __init__(self, read: Callable[[], Secrets]) -> None:
        self.read = read
        self._declared = Secrets({"/**": ()})  # Until the store has answered, any value may be a secret.
        self._latest: dict[str, Mapping[str, Entry]] = {}
        self._applied: dict[str, Mapping[str, Entry]] = {}
        self._findings: dict[str, Findings | None] = {}
        """Those of each resource's latest result, if that was UNCHANGED or APPLIED."""

    def cleaned(self, name: str, snapshot: Snapshot | None, result: redact.Result) -> redact.Result:
        """Return the result without the secrets among the resource's newest keys and those of its files."""
        may_read = snapshot is not None and not self._is_after_heartbeat(name, snapshot, result)
        self._findings[name] = None
        if snapshot is not None:
            self._latest[name] = snapshot.entries
        tables = [self._latest.get(name, {}), self._applied.get(name, {})]
        secrets = redact.Secrets(
            lambda: self._parts(tables, may_read=may_read),
            lambda: (key for entries in tables for key in entries),
        )

        def masked(text: str) -> str:
            return text and secrets.masked(text)

        # These quote no file. After a StoreError, another request would fail too.
        if isinstance(result, StoreError | SealedValueError):
            return result
        if isinstance(result, ProbeError):
            failures = tuple(
                (name, masked(address), masked(cause)) for name, address, cause in result.failures
            )
            text, is_rejected = masked(str(result)), result.is_rejected
            return type(result)(text, result.targets, result.pause_s, failures, is_rejected=is_rejected)
        if isinstance(result, AgentError):
            text = masked(str(result))
            is_same = (text, public_part(text)) == (str(result), public_part(str(result)))
            return result if is_same else type(result)(text)
        if result.kind in (APPLIED, UNCHANGED):
            self._applied[name], self._findings[name] = tables[0], result.findings
        findings = result.findings
        findings = replace(
            findings,
            held=masked(findings.held),
            unhealthy=masked(findings.unhealthy),
            warnings=tuple(map(masked, findings.warnings)),
        )
        return replace(result, error=masked(result.error), findings=findings)

    def _is_after_heartbeat(self, name: str, snapshot: Snapshot, result: redact.Result) -> bool:
        """Whether only keys with a lease were written since the latest result, which said the same."""
        if isinstance(result, AgentError) or (result.kind, result.findings) != (
            UNCHANGED,
            self._findings.get(name),
        ):
            return False
        written = [
            snapshot.entries.get(key) for key in differing_keys(self._latest.get(name, {}), snapshot.entries)
        ]
        return bool(written) and all(entry is not None and entry.leased for entry in written)

    def _parts(self, tables: Sequence[Mapping[str, Entry]], *, may_read: bool) -> Iterator[bytes]:
        """Yield the secret parts of the values, by the newest declarations that can be had."""
        if may_read:
            with suppress(StoreError):
                self._declared = self.read().with_undeclared()
        for entries in tables:
            for key, entry in entries.items():
                if not has_sealed_text(entry.value):  # It is no secret, and it has the name of its key.
                    yield from self._declared.parts(to_bytes(key), entry.value)
