"""The write of ``etcd-py-agent put``, and its guards."""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from dataclasses import replace

from etcd_agent.apply.applier import snapshot_with
from etcd_agent.apply.preview import Change, Preview, readers
from etcd_agent.errors import (
    ConfigError,
    GuardError,
    printable,
)
from etcd_agent.model.results import Snapshot
from etcd_agent.model.settings import AgentConfig, Resource
from etcd_agent.operations.client import error_of
from etcd_agent.store import schema
from etcd_agent.store.follower import Store
from etcd_client import Client, EtcdError, KeyValue, PermissionDenied, changeset, compare
from etcd_client._tools.guard import Write
from etcd_client._tools.sealed_text import has_sealed_text
from etcd_client.changeset import KeyChange
from etcd_client.compare import Compare
from etcd_client.errors import InputError
from etcd_client.types import prefix_range_end, to_bytes
from etcd_common.overrides import Override
from etcd_fleet.operator.guarding import NotPermitted, Refused, guard, permits


class Put:
    """A change of keys, from before its preview to its write.

    A ``guarded`` one is written only if the keys are still as they were when it was created, so that it
    overwrites nothing that the person has not seen. Raises GuardError, ConfigError and StoreError.
    """

    def __init__(self, store: Store, change: Change, *, guarded: bool) -> None:
        self._client = store.client
        self._is_guarded = guarded
        wanted: dict[bytes, bytes | None] = {to_bytes(key): None for key in change.deleted}
        wanted |= {to_bytes(key): value for key, value in change.values.items()}
        with _errors_of_the_agent():
            present = self._read(wanted)
        self.losing_leases = [key for key, kv in present.items() if kv.lease and wanted[key] is not None]
        """The keys that have a lease now, and become permanent."""
        self.changes = [
            KeyChange.of(key, value, present.get(key), keeps_lease=False) for key, value in wanted.items()
        ]
        """One for each key, even if its value stays: the put of a trigger is what makes the hosts apply."""
        self.permits: Sequence[KeyChange] = ()
        """They are written too, so that the hosts accept the deletions."""

    def write(self, note: str, previews: Sequence[Preview]) -> int:
        """Write all keys in one transaction, and return its revision. A guard also covers the previews."""
        conditions = _unchanged(previews) if self._is_guarded else []
        # A put that keeps its lease would fail if the key has been deleted meanwhile.
        changes = [replace(each, keeps_lease=each.keeps_lease and self._is_guarded) for each in self.changes]
        with _errors_of_the_agent():
            return changeset.write(
                self._client,
                [*changes, *self.permits],
                note=note,
                conditions=conditions,
                guarded=self._is_guarded,
            )

    def _read(self, keys: Mapping[bytes, object]) -> dict[bytes, KeyValue]:
        try:
            return changeset.stored(self._client, keys)
        except PermissionDenied:
            if self._is_guarded:
                raise
        found: dict[bytes, KeyValue] = {}
        for key in keys:
            with suppress(PermissionDenied):  # Without a guard, the permission to write is enough.
                found |= changeset.stored(self._client, [key])
        return found


def affected_resources(config: AgentConfig, change: Change) -> list[Resource]:
    """The resources that read a key of the change, in the order of the configuration."""
    names = {resource.name for key in change.keys for resource in readers(config, key)}
    return [resource for resource in config.resources if resource.name in names]


def check_unread_values(config: AgentConfig, store: Store, change: Change) -> None:
    """Check the values that only other hosts read against their schemas, which no preview does.

    Raises SchemaError and StoreError.
    """
    plain = {key: value for key, value in change.values.items() if not has_sealed_text(value)}
    values = {key: value for key, value in plain.items() if not readers(config, key)}
    if values and config.schema_prefix:
        schemas = schema.schemas_of(config.schema_prefix, store.read([config.schema_prefix]).entries)
        schema.check(snapshot_with(Snapshot(0, 0, {}, schemas), values))


def guard_write(
    config: AgentConfig, client: Client, changes: Sequence[KeyChange], overrides: Collection[Override]
) -> list[KeyChange]:
    """Run the safety checks on the changes, and return the permit keys to write together with them.

    A permit tells the hosts that a large deletion is intended. Raises GuardError for changes that would lose
    data or leak a secret, or StoreError.
    """
    write = Write(changes, overrides)
    with _errors_of_the_agent():
        try:
            guard(client, config.report.prefix, write)
            return permits(client, config.report.prefix, write)
        except (Refused, NotPermitted) as error:
            raise GuardError(str(error)) from None


def _unchanged(seen: Sequence[Preview]) -> list[Compare]:
    """Conditions: since the preview no key of the resources was put, and none of them was deleted."""
    none_put: list[Compare] = []
    none_deleted: list[Compare] = []
    for preview in seen:
        snapshot = preview.snapshot
        assert snapshot is not None
        for top in preview.resource.ranges:
            for start, end in ((top, None), (f"{top}/", prefix_range_end(f"{top}/"))):
                none_put.append(compare.mod_revision(start, end) < snapshot.revision + 1)
        none_deleted += [
            compare.mod_revision(key) == entry.mod_revision for key, entry in snapshot.entries.items()
        ]
    return none_put + none_deleted


@contextmanager
def _errors_of_the_agent() -> Iterator[None]:
    try:
        yield
    except changeset.KeysChanged as error:
        key = printable(error.keys[0].decode(errors="surrogateescape")) if error.keys else "a key"
        raise GuardError(f"{key} was written since the preview; nothing was written now") from None
    except changeset.TooLarge as error:
        raise GuardError(f"{error}; nothing was written; `etcd-pyctl apply` can use several") from None
    except InputError as error:
        raise ConfigError(str(error)) from None
    except EtcdError as error:
        raise error_of(error) from error
