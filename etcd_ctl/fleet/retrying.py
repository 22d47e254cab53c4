"""`--retry` of `put` and `apply`: which stopped writes go out with the new write. Functions raise Failure."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from typing import TYPE_CHECKING

from etcd_client.changeset import KeyChange
from etcd_client.client import Client
from etcd_common.display.streams import echo
from etcd_common.overrides import TRAILER, Override
from etcd_ctl.commandline import REJECTED, Failure
from etcd_fleet.operator.retries import StoppedWrite, stopped_writes
from etcd_fleet.protocol.entries import in_subtree, key_text
from etcd_fleet.protocol.records import MOST_NAMES, TEMPLATES

if TYPE_CHECKING:
    from etcd_ctl.fleet.options import Delivery


def for_put(delivery: Delivery, client: Client, key: bytes, *, is_new_value: bool) -> Delivery:
    """Return the options of `put --retry`, with the stopped writes that it will send out again.

    These are all stopped writes in the key's part, such as its upstream. If the put repeats a stopped value,
    it is only that value's write. Raises Failure if nothing is stopped there.
    """
    name = key_text(key)
    stopped = stopped_writes(delivery.held_beside(client, [name]))
    if not stopped:
        raise Failure(
            f"{Override.RETRY}: no report that this user may read names a stopped write in the part "
            f"of {name}; nothing was written",
            REJECTED,
        )
    own = [] if is_new_value else [each for each in stopped if name in each.keys]
    return _retrying(delivery, own or stopped)


def for_commit(
    delivery: Delivery, client: Client, changes: Sequence[KeyChange], staying: Sequence[KeyChange]
) -> Delivery:
    """Return the options of `apply`, with the stopped writes that it will send out again.

    With --retry, these are all stopped writes in the parts that `changes` touch. Without it, they are the
    writes that the changes correct, and those that failed together with them. It then raises Failure if the
    files still have any other stopped value in those parts.

    `staying` has the keys that `apply` leaves as somebody else has set them.
    """
    changed, others = ({key_text(each.key) for each in some} for some in (changes, staying))
    stopped = stopped_writes(delivery.held_beside(client, changed)) if changed else []

    def is_in_files(write: StoppedWrite) -> bool:
        keys = write.keys - others - {TEMPLATES}
        return any(in_subtree(key, top) for key in keys for top in delivery.scope)

    if Override.RETRY not in delivery.overrides:
        failures = {each.failure for each in stopped if not changed.isdisjoint(each.keys)}
        for each in (each for each in stopped if each.failure not in failures):
            if is_in_files(each):
                raise Failure(
                    f"the files still have a stopped value in a part that they change; nothing was written. "
                    f"{each.problem}. Correct or revert it. To send it out again with this change, give "
                    f"{Override.RETRY}, or commit with the line `{TRAILER}: {Override.RETRY}` in the message",
                    REJECTED,
                )
        stopped = [
            each
            for each in stopped
            if not changed.isdisjoint(each.keys) or (each.failure in failures and is_in_files(each))
        ]
    return _retrying(delivery, [each for each in stopped if not each.keys <= changed])


def _retrying(delivery: Delivery, stopped: Sequence[StoppedWrite]) -> Delivery:
    """Print which stopped keys will be retried, and return the options with those writes added.

    `--check` then tests them too, and `--wait` waits for them.
    """
    if not stopped:
        return delivery
    keys = sorted({key for each in stopped for key in each.keys})
    more = f" and {len(keys) - MOST_NAMES} more" * (len(keys) > MOST_NAMES)
    echo(f"the stopped values of {', '.join(keys[:MOST_NAMES])}{more} go out again", err=True)
    return replace(delivery, retried=tuple(each.keys for each in stopped))
