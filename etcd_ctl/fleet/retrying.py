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
from etcd_fleet.protocol.changes import MOST_NAMES
from etcd_fleet.protocol.entries import in_subtree, key_text
from etcd_fleet.protocol.records import TEMPLATES

if TYPE_CHECKING:
    from etcd_ctl.fleet.options import Delivery


def for_put(delivery: Delivery, client: Client, key: bytes, *, is_new_value: bool) -> Delivery:
    """Choose the stopped writes that `put --retry` sends to the hosts again, and return
    `delivery` with them added.

    `delivery` has the command's options. All stopped writes in the same part as `key`, such as its upstream,
    are chosen. But if the put repeats the key's stopped value (`is_new_value` is false), only the write of
    that value is. Raises Failure if the part has no stopped write.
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
    """Choose the stopped writes that `apply` sends to the hosts again, and return `delivery` with them added.

    `delivery` has the command's options. With --retry, all stopped writes in the parts that `changes` touch
    are chosen. Without --retry, the choice is the stopped writes that `changes` correct, and those that were
    rolled back together with them. In that case Failure is raised if the applied files still contain any
    other stopped value in those parts.

    `staying` has the keys that `apply` does not write, because somebody else has changed them in the store.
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
            if not each.keys <= changed
            and (not changed.isdisjoint(each.keys) or (each.failure in failures and is_in_files(each)))
        ]
    return _retrying(delivery, stopped)


def _retrying(delivery: Delivery, stopped: Sequence[StoppedWrite]) -> Delivery:
    """Print the keys of the `stopped` writes, and return the command's options with those writes
    marked for a retry.

    `--check` then tests those writes too, and `--wait` waits for them.
    """
    if not stopped:
        return delivery
    keys = sorted({key for each in stopped for key in each.keys})
    more = f" and {len(keys) - MOST_NAMES} more" * (len(keys) > MOST_NAMES)
    echo(f"the stopped values of {', '.join(keys[:MOST_NAMES])}{more} go out again", err=True)
    return replace(delivery, retried=tuple(each.keys for each in stopped))
