"""The changes of `apply` and `revert` that do not fit into one transaction, and are made in several.

Each part is a change set of its own (`etcd_client.changeset`), and all are checked before the first is made.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextlib import suppress

from etcd_client import changeset
from etcd_client.admin import gateway
from etcd_client.changeset import MAX_CHANGES, KeyChange, KeysChanged, TooLarge, count_of
from etcd_client.client import Client
from etcd_client.compare import Compare
from etcd_client.copies.mirror import portions
from etcd_client.errors import EtcdError, InvalidArgument, OutcomeUnknown, PermissionDenied
from etcd_common.display import printable
from etcd_common.display.sizes import size
from etcd_ctl.commandline import Failure
from etcd_ctl.hints import told

FEWER_OR_IN_PARTS = f"Make fewer changes at a time (at most {MAX_CHANGES}), or give --in-parts"
_PORTION_KEYS = 100
_FIRST_PROBE_BYTES = 4 << 20


def require_one_transaction(client: Client, changes: Sequence[KeyChange], remedy: str) -> None:
    """Raise Failure if the changes do not fit into one transaction. ``remedy`` is advice for the
    error message.

    The store does not tell its size limit, so this sends test requests of growing size, which write nothing.
    That takes less memory than building the full transaction first. Call it before computing a diff of the
    changes.
    """
    if len(changes) > MAX_CHANGES:
        raise too_large(changes, remedy)
    total_bytes, probe_bytes = sum(len(each.value or b"") for each in changes), _FIRST_PROBE_BYTES
    with suppress(PermissionDenied):  # The store has checked the size first.
        try:
            while probe_bytes < total_bytes:
                with suppress(PermissionDenied):
                    changeset.check(client, [KeyChange(changes[0].key, bytes(probe_bytes))])
                probe_bytes *= 2
            changeset.check(client, changes)
        except TooLarge as error:
            largest = max(changes, key=lambda each: len(each.value or b""))
            if len(largest.value or b"") >= probe_bytes:
                raise _refused_alone(largest, error) from error
            _accepted(client, [largest], lambda: None)
            raise too_large(changes, remedy) from error


def fits_one_request(client: Client, key: bytes, size_bytes: int) -> bool:
    """Whether the store would accept a put of ``size_bytes`` bytes to this key. Nothing is written.

    The test requests double in size, so a size far above the limit is refused without using much memory.
    """
    probe_bytes = 0
    while probe_bytes < size_bytes:
        probe_bytes = min(2 * probe_bytes or _FIRST_PROBE_BYTES, size_bytes)
        try:
            with suppress(PermissionDenied):  # The store has checked the size first.
                changeset.check(client, [KeyChange(key, bytes(probe_bytes))])
        except TooLarge:
            return False
    return True


def too_large(changes: Sequence[KeyChange], remedy: str) -> Failure:
    """Return the error that says that the changes do not fit into one transaction. It ends with
    the advice ``remedy``.
    """
    return Failure(
        f"these {len(changes)} changes do not fit into one transaction, so hosts could get only some of "
        f"them; nothing was changed. {remedy}"
    )


def _refused_alone(change: KeyChange, error: EtcdError) -> Failure:
    value_bytes = len(change.value or b"")
    return Failure(f"{printable(change.key)} ({size(value_bytes)}): {told(error)}; nothing was changed")


def transactions(
    client: Client, changes: Sequence[KeyChange], on_denied: Callable[[], object] | None = None
) -> list[Sequence[KeyChange]]:
    """The changes in parts that the server accepts. Writes nothing. Raises Failure if one exceeds a limit.

    `on_denied` is called instead for a part that the user may not write; the server has checked its size.
    """
    checked: list[Sequence[KeyChange]] = []
    with suppress(EtcdError):  # the parts tell the cause
        changeset.check(client, changes)
        checked.append(changes)
    start = 0
    for portion in () if checked else portions([each.operation() for each in changes], _PORTION_KEYS):
        checked += _accepted(client, changes[start : start + len(portion)], on_denied)
        start += len(portion)
    if len(checked) > 1 or len(changes) > _PORTION_KEYS:
        _check_space(client, changes)
    return checked


def make(
    client: Client, parts: Sequence[Sequence[KeyChange]], note: str = "", conditions: Sequence[Compare] = ()
) -> int:
    """Make the `transactions`, and return the last revision. Raises Failure, which says what was made."""
    made, revision, total = 0, 0, sum(map(count_of, parts))
    for each in parts:
        so_far = f"{made} of {total} changes were made"
        try:
            revision = changeset.write(client, each, note=note, conditions=conditions)
        except KeysChanged as error:
            raise Failure(f"{error}; {so_far}; run the command again") from None
        except EtcdError as error:
            unknown = f", and perhaps {count_of(each)} more" if isinstance(error, OutcomeUnknown) else ""
            raise Failure(f"{told(error)}; {so_far}{unknown}") from error
        made += count_of(each)
    return revision


def _accepted(
    client: Client, changes: Sequence[KeyChange], on_denied: Callable[[], object] | None
) -> list[Sequence[KeyChange]]:
    """The changes in parts that the server accepts. Raises Failure with a key that it refuses even alone."""
    try:
        changeset.check(client, changes)
    except EtcdError as error:
        if on_denied is not None and isinstance(error, PermissionDenied):
            on_denied()
            return [changes]
        if not isinstance(error, InvalidArgument | PermissionDenied):
            raise Failure(f"{told(error)}; nothing was changed") from error
        if len(changes) == 1:
            raise _refused_alone(changes[0], error) from error
        middle = len(changes) // 2
        return _accepted(client, changes[:middle], on_denied) + _accepted(client, changes[middle:], on_denied)
    return [changes]


def _check_space(client: Client, changes: Sequence[KeyChange]) -> None:
    """Raises Failure if the values cannot fit into the quota. Old values stay until a compaction."""
    try:
        status = gateway.call(client, "Status")
    except EtcdError:  # a user who may write need not be allowed to ask
        return
    needed_bytes = sum(len(each.key) + len(each.value or b"") for each in changes)
    # etcd before 3.6 does not tell its quota.
    if 0 < status["dbSizeQuota"] < status["dbSizeInUse"] + needed_bytes:
        free = size(max(0, status["dbSizeQuota"] - status["dbSizeInUse"]))
        raise Failure(
            f"the changes need {size(needed_bytes)}, but {free} of the quota are free; nothing was changed; "
            "compact, or raise --quota-backend-bytes"
        )
