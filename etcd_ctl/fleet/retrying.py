"""`--retry` of `put` and `apply`: which stopped writes go out with the new write. Functions raise Failure."""

from __future__ import annotations

from collections.abc import Mapping, Sequence, Set
from dataclasses import replace
from typing import TYPE_CHECKING

from etcd_client._tools.sealed_text import has_sealed_text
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
    return _retrying(delivery, {each.keys: set() for each in own or stopped})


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
    if Override.RETRY in delivery.overrides:
        return _retrying(delivery, {each.keys: set() for each in stopped})

    def is_in_files(write: StoppedWrite) -> bool:
        keys = write.keys - changed - others - {TEMPLATES}
        return any(in_subtree(key, top) for key in keys for top in delivery.scope)

    # A new sealed text may have the same secret, which only the hosts can tell.
    sealed = {
        key_text(each.key)
        for each in changes
        if has_sealed_text(each.old_value or b"") and has_sealed_text(each.value or b"")
    }
    retried: dict[frozenset[str], Set[str]] = {}
    for write in stopped:
        fixes = changed & {key for it in stopped if it.failure == write.failure for key in it.rolled_back}
        if not fixes and is_in_files(write):
            raise Failure(
                f"the files still have a stopped value in a part that they change; nothing was written. "
                f"{write.problem}. Correct or revert it. To send it out again with this change, give "
                f"{Override.RETRY}, or commit with the line `{TRAILER}: {Override.RETRY}` in the message",
                REJECTED,
            )
        # Another value ends a key's own stop, so a request is needed only for the other keys.
        is_replaced = write.keys <= (changed - sealed if len(write.keys) > 1 else changed)
        if fixes and not is_replaced and (fixes & write.keys or is_in_files(write)):
            retried[write.keys] = fixes if fixes <= sealed else set()
    return _retrying(delivery, retried)


def _retrying(delivery: Delivery, retried: Mapping[frozenset[str], Set[str]]) -> Delivery:
    """Print the keys of the stopped writes in `retried`, and return the command's options with those writes
    marked for a retry.

    `--check` then tests those writes too, and `--wait` waits for them.
    """
    if not retried:
        return delivery
    keys = sorted({key for each in retried for key in each})
    more = f" and {len(keys) - MOST_NAMES} more" * (len(keys) > MOST_NAMES)
    condition = " if this commit has a new secret" * all(retried.values())
    echo(f"the stopped values of {', '.join(keys[:MOST_NAMES])}{more} go out again{condition}", err=True)
    return replace(delivery, retried=retried)
