"""A client of the store for the duration of a command."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from contextlib import contextmanager, suppress

from etcd_agent.errors import AgentError, ConfigError, GuardError, StoreError
from etcd_agent.model.keys import exact_ranges
from etcd_agent.model.settings import (
    AgentConfig,
)
from etcd_agent.store.follower import connect
from etcd_client import Client, EtcdError, InvalidArgument, PermissionDenied, Unauthenticated, ops
from etcd_client.connection.plain import PlainTransport
from etcd_fleet.operator.errors import KeysNotRestored, NotApplicable

_OPERATIONS_AT_ONCE = 100


@contextmanager
def client_of(config: AgentConfig) -> Iterator[Client]:
    """A client whose errors become those of the agent."""
    try:
        client = connect(config, PlainTransport(keep=True) if _is_plain(config) else None)
    except ValueError as error:
        raise ConfigError(f"{config.source}: {error}" if config.source else str(error)) from error
    try:
        with client:
            yield client
    except EtcdError as error:
        raise error_of(error) from error
    except NotApplicable as error:
        raise ConfigError(str(error)) from error
    except KeysNotRestored as error:
        raise GuardError(str(error)) from error


def _is_plain(config: AgentConfig) -> bool:
    """Whether nothing needs TLS, so that a command can spare the import of ``requests``."""
    credentials = config.credentials
    if not config.nodes or config.follow_members or credentials.client_cakeys or credentials.client_cert:
        return False
    return all(node.startswith("http://") for node in config.nodes)


def error_of(error: EtcdError) -> AgentError:
    """Convert an error of the library. A store that refuses the user does not count as unreachable."""
    if isinstance(error, PermissionDenied | Unauthenticated):
        return ConfigError(f"store: {error}; give your own --user, or --cert and --key")
    return StoreError(f"store: {error}")


def check_permissions(config: AgentConfig, subtrees: Iterable[str], keys: Iterable[str]) -> None:
    """Raise ConfigError unless the user may read the subtrees and write the keys. Changes nothing."""
    reads = [ops.get(*span) for top in subtrees for span in exact_ranges(top)]
    operations = [*reads, *map(ops.delete, keys)]
    with client_of(config) as client, suppress(InvalidArgument):  # the write will report that
        for at in range(0, len(operations), _OPERATIONS_AT_ONCE):
            # The store checks the permissions of both branches; without a comparison it runs only the first.
            client.txn(failure=operations[at : at + _OPERATIONS_AT_ONCE])
