"""What the arguments of this library must be. A name means the same in every function, so one table has all.

A wrong type is a TypeError that names the argument, before anything is sent.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from os import PathLike
from random import Random
from typing import Any, Protocol, SupportsIndex, TypeVar, runtime_checkable

T = TypeVar("T")


@runtime_checkable
class _ClientLike(Protocol):
    """A Client, whose module imports this one."""

    def get_prefix(self, prefix: Any) -> Any: ...


@runtime_checkable
class _Writable(Protocol):
    """An open file."""

    def write(self, data: Any, /) -> Any: ...


# what is expected, its types, the arguments that are this
_ROWS: tuple[tuple[str, tuple[Any, ...], str], ...] = (
    ("bytes or str", (bytes, str, bytearray, memoryview), "key range_end value prefix"),
    ("an int", (int,), "revision start_revision limit ttl_s lease_id count"),
    ("an int", (int,), "min_mod_revision max_mod_revision min_create_revision max_create_revision"),
    ("a Lease or its id", (SupportsIndex,), "lease"),
    ("a number of seconds", (int, float), "timeout_s connect_timeout_s idle_timeout_s"),
    ("True or False", (bool,), "prev_kv ignore_value ignore_lease serializable linearizable physical keys"),
    ("True or False", (bool,), "keys_only count_only progress_notify puts deletes insecure_skip_tls_verify"),
    ("True or False", (bool,), "has_lease other_formats exact_prefix any_weight"),
    ("True or False", (bool,), "on_change_in_children lost_in_children"),
    ("a str", (str,), "sort_order sort_target endpoint user token server_name name address text note host"),
    ("a function", (Callable,), "on_change on_lost condition function"),
    ("a str or a function that returns it", (str, Callable), "password"),
    ("a path", (str, PathLike), "ca_file cache_file key_file"),
    ("an open binary file", (_Writable,), "file"),
    ("a pair of paths, (certificate, key)", (tuple,), "cert"),
    ("a mapping", (Mapping,), "metadata labels"),
    ("an etcd_client.Client", (_ClientLike,), "client"),
    ("a random.Random", (Random,), "random"),
)
_EXPECTED = {name: (text, kinds) for text, kinds, names in _ROWS for name in names.split()}


def check(**arguments: object) -> None:
    """Raises TypeError for the first argument that is not what its name says."""
    for name, value in arguments.items():
        expected, kinds = _EXPECTED[name]
        if not isinstance(value, kinds) or (isinstance(value, bool) and bool not in kinds):
            raise TypeError(f"{name}: expected {expected}, got {_shown(value)}")


def check_given(**arguments: object) -> None:
    """As `check`, for arguments that may also be None."""
    check(**{name: value for name, value in arguments.items() if value is not None})


def all_of(name: str, values: Iterable[T], kind: type[T], expected: str) -> tuple[T, ...]:
    """`values` as a tuple. Raises TypeError if one of them is not of `kind`, which is `expected` in words."""
    expected = f"{name}: expected a list of {expected}"
    if not isinstance(values, Iterable):
        raise TypeError(f"{expected}, got {_shown(values)}")
    items = tuple(values)
    for item in items:
        if not isinstance(item, kind):
            raise TypeError(f"{expected}, got one with {_shown(item)}")
    return items


def _shown(value: object) -> str:
    """The type alone: a value may be a secret."""
    return "None" if value is None else type(value).__name__
