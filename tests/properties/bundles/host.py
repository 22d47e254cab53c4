"""A host's rules: the values and the template that belong to its assignment (decision 55). Pure."""

from __future__ import annotations

from collections.abc import Sequence

from tests.properties.bundles.decide import take_failures, take_writes
from tests.properties.bundles.records import (
    ABSENT,
    Assignment,
    Bundle,
    Failure,
    Rollout,
    Store,
    Value,
    is_expired,
    is_same,
)


def caught_up(rollout: Rollout, store: Store, host: str, failures: Sequence[Failure]) -> Rollout:
    """Return the rollout with the writes and own failures that the coordinator has not seen yet.

    So neither an urgent key nor a rollback waits for the coordinator.
    """
    return take_failures(take_writes(rollout, store), store, host, failures)


def value_to_run(rollout: Rollout, store: Store, bundle: Bundle, key: str, running: Value) -> Value:
    """Return the bundle's value of a staged key, or the present value of an urgent one.

    An urgent key keeps the value that is `running` while its present value is stopped.
    """
    value = (
        bundle.values.get(key)
        or _usable(rollout, store, bundle, key, store.present().get(key, ABSENT))
        or _usable(rollout, store, bundle, key, running)
        or ABSENT
    )
    is_allowed = key in bundle.values or is_urgent(store, bundle, key, value)
    return value if is_allowed and not is_expired(store, key, value) else ABSENT


def is_urgent(store: Store, bundle: Bundle, key: str, value: Value) -> bool:
    return store.is_listed(key) or (value.is_leased and key not in bundle.values)


def _usable(rollout: Rollout, store: Store, bundle: Bundle, key: str, value: Value) -> Value | None:
    """Return the value, or the one before the transactions that the bundle lacks; None if that is stopped."""
    for write in reversed([write for write in rollout.log if key in write.values]):
        if is_same(store, key, value, write.values[key]):
            if write.revision in bundle.writes:
                break
            if key not in write.before:
                return None
            value = write.before[key]
    stop = rollout.stopped.get(key)
    return None if stop and is_same(store, key, stop.value, value) else value


def template_to_run(rollout: Rollout, assignment: Assignment, deployed: Sequence[str]) -> str:
    """Return the newest of a host's templates that is stable or assigned to it, or else its first one."""
    allowed = assignment.bundle.values.keys() & {*rollout.stable.values, *assignment.keys}
    return next((key for key in reversed(deployed) if key in allowed), deployed[0])
