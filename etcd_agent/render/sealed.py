"""Opens sealed values with the host's private keys. This is the only place where the agent opens a value.

Invariant: a snapshot that leaves here has no sealed text. Only templates, plugins and ``exec`` get such a
snapshot; whatever is stored or shared has the sealed text. ``Opener.comparable`` is only for telling
whether a held value has been put again.
"""

from __future__ import annotations

import os
from collections.abc import Callable
from contextlib import suppress
from dataclasses import replace
from functools import cached_property
from pathlib import Path
from typing import TYPE_CHECKING

from etcd_agent.errors import SealedValueError
from etcd_agent.model.results import Entry, Snapshot
from etcd_agent.model.settings import AgentConfig
from etcd_client._tools.sealed_text import has_sealed_text
from etcd_client.errors import SealError
from etcd_fleet.protocol.entries import Entries
from etcd_fleet.protocol.subtrees import is_urgent

if TYPE_CHECKING:
    from etcd_agent.render.host_keys import HostKeyring

_MOST_KEPT = 50_000
_RECENT = 2


def key_folder(config: AgentConfig) -> Path:
    """Return the folder of the host's private keys: ``agent.keys`` beside ``agent.toml``."""
    return Path(config.source or f"{config.confdir}/agent.toml").with_suffix(".keys")


def key_pairs(config: AgentConfig) -> dict[str, str]:
    """Return the ID of each key pair that the host has now, with that of the pair it replaces or ""."""
    if not os.path.isdir(folder := key_folder(config)):
        return {}
    from etcd_agent.render.host_keys import key_files  # `cryptography` takes 9 MiB.

    return dict(sorted((key.public.id, key.replaces) for keys in key_files(folder).values() for key in keys))


def sealed_keys(snapshot: Snapshot) -> list[str]:
    """Return the keys whose values have sealed text."""
    return [key for key, entry in snapshot.entries.items() if has_sealed_text(entry.value)]


class Opener:
    """Opens snapshots. It keeps each key's latest value, so a change costs one decryption. Thread-safe."""

    def __init__(self, config: AgentConfig) -> None:
        self._folder = key_folder(config)
        self._latest: dict[str, tuple[Entry, Entry]] = {}
        self._recent: list[tuple[Entries, Entries, frozenset[str]]] = []
        self._plain: set[bytes] = set()

    @cached_property
    def _keyring(self) -> HostKeyring:
        from etcd_agent.render.host_keys import HostKeyring  # `cryptography` takes 9 MiB.

        return HostKeyring(self._folder)

    def opened(self, snapshot: Snapshot) -> Snapshot:
        """Return the snapshot with secrets in place of its sealed values. Raises SealedValueError."""
        opened, errors = self._attempt(snapshot)
        if errors:
            raise errors[min(errors)]
        return opened

    def for_templates(
        self, snapshot: Snapshot, of_programs: Callable[[], tuple[str, ...]]
    ) -> tuple[Snapshot, list[str]]:
        """As ``opened``, but leave out the registrations with sealed text, and return their keys too.

        Any program can register, and must not be able to stop a resource, or to make its files private.
        ``of_programs`` returns the patterns of the keys that programs write.
        """
        opened, errors = self._attempt(snapshot)
        if not (opened.opened or errors):
            return opened, []
        # A lease alone makes no registration: a password may have one too.
        left_out = {key for key in errors if (it := snapshot.entries[key]).leased and b'"Addr"' in it.value}
        if patterns := of_programs():
            left_out.update(key for key in (*opened.opened, *errors) if is_urgent(key, patterns))
        if failed := errors.keys() - left_out:
            raise errors[min(failed)]
        if left_out:
            entries = {key: entry for key, entry in opened.entries.items() if key not in left_out}
            opened = replace(opened, entries=entries, opened=opened.opened - left_out)
        return opened, sorted(left_out)

    def has_secrets(self, snapshot: Snapshot) -> bool:
        """Whether the snapshot has opened values or sealed text. It opens nothing."""
        return bool(snapshot.opened) or self._has_sealed_text(snapshot)

    def _has_sealed_text(self, snapshot: Snapshot) -> bool:
        values = {entry.value for entry in snapshot.entries.values()}
        if any(map(has_sealed_text, values - self._plain)):  # Each search of whole files takes long.
            return True
        self._plain = values
        return False

    def partly_opened(self, snapshot: Snapshot) -> Snapshot:
        """As ``opened``, but leave out the keys that do not open."""
        return self._attempt(snapshot)[0]

    def comparable(self, key: str, entry: Entry) -> Entry:
        """Return the entry with its secret, because sealing a secret twice gives two different texts.

        An entry that is not sealed, or that this host cannot open, is returned as it is.
        """
        with suppress(SealError):
            if has_sealed_text(entry.value):
                return self._open(key, entry)
        return entry

    def can_open(self, key: str, entry: Entry) -> bool:
        """Whether the value is not sealed, or this host has the private key that opens it."""
        return not has_sealed_text(self.comparable(key, entry).value)

    def differs(self, key: str, old: Entry, new: Entry) -> bool:
        """Whether this host can read ``new``, and it is neither ``old`` nor its secret sealed again."""
        return self.can_open(key, new) and self.comparable(key, old).value != self.comparable(key, new).value

    def _attempt(self, snapshot: Snapshot) -> tuple[Snapshot, dict[str, SealedValueError]]:
        """Return the snapshot without sealed text, and the error of each key that is left out."""
        for stored, entries, keys in self._recent:  # A pass asks several times.
            if stored == snapshot.entries:
                return replace(snapshot, entries=entries, opened=snapshot.opened | keys), {}
        if not self._has_sealed_text(snapshot):
            return snapshot, {}
        secrets, errors = {}, {}
        for key, entry in snapshot.entries.items():
            if (known := self._latest.get(key)) and known[0] is entry:
                secrets[key] = known[1]
            elif has_sealed_text(entry.value):
                try:
                    secrets[key] = self._open(key, entry)
                except SealError as error:
                    errors[key] = SealedValueError(str(error))
        entries, keys = {**snapshot.entries, **secrets}, frozenset(secrets)
        for key in errors:
            del entries[key]
        if not errors:
            self._recent = [(dict(snapshot.entries), entries, keys), *self._recent[:_RECENT]]
        return replace(snapshot, entries=entries, opened=snapshot.opened | keys), errors

    def _open(self, key: str, entry: Entry) -> Entry:
        if (known := self._latest.get(key)) and known[0] == entry:
            return known[1]
        opened = replace(entry, value=self._keyring.open(key, entry.value))
        if len(self._latest) >= _MOST_KEPT:  # Keys that have come and gone.
            self._latest = {}
        self._latest[key] = entry, opened
        return opened
