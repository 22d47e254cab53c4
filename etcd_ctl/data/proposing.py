"""The option `--propose`: a command's changes wait for approval instead of being made.

`put` and `del` load this module at each start, so it imports the library of proposals only when it is used.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING

import click

from etcd_client.client import Client
from etcd_common.display import printable
from etcd_common.display.streams import echo
from etcd_ctl.commandline import Failure
from etcd_ctl.fleet.options import Delivery
from etcd_ctl.output import write_json

if TYPE_CHECKING:
    from etcd_client.changeset import KeyChange

PROPOSE = click.option("--propose", is_flag=True, help="Only propose it: see `etcd-pyctl proposal`.")


def submit(
    delivery: Delivery,
    client: Client,
    changes: Sequence[KeyChange],
    note: str,
    *,
    dry_run: bool = False,
    on_proposed: Callable[[], object] = lambda: None,
) -> None:
    """Make the proposal and print its number. A dry run only checks its keys and its size."""
    from etcd_client import proposals

    settings = delivery.settings
    proposals.check(changes)
    delivery.before(client, changes)
    if dry_run:
        return
    number = proposals.Proposals(client, settings.user_name()).propose(changes, note=note, reuse=True)
    on_proposed()
    if settings.write_out == "json":
        write_json({"number": number, "state": "open"})
    else:
        echo(f"proposal {number} waits for approval")
    delivery.after(client, changes, number, is_proposal=True)


def propose_put(delivery: Delivery, key: bytes, value: bytes, note: str) -> None:
    from etcd_client.changeset import KeyChange

    with delivery.settings.client(lasting=True) as client:
        change = KeyChange.of(key, value, client.get(key))
        delivery.guard(client, [change])
        if delivery.wait and change.old_value == value:  # A pipeline that is run again after the approval.
            delivery.after(client, [change])
        else:
            submit(delivery.of_put(client, key), client, [change], note)


def propose_deletion(delivery: Delivery, key: bytes, range_end: bytes | None, note: str) -> None:
    """Propose the deletion of the keys that the range has now: a key that is added later was not reviewed,
    and stays.
    """
    from etcd_client._tools.proposal_format import MAX_KEYS
    from etcd_client.changeset import KeyChange

    with delivery.settings.client(lasting=True) as client:
        found = client.range(key, range_end, keys_only=True, limit=MAX_KEYS)
        if not found.kvs:
            raise Failure(f"{printable(key)}: there is no key to delete, so nothing was proposed")
        if found.more:
            raise Failure(f"{found.count} keys would be deleted: a proposal has at most {MAX_KEYS}")
        changes = [KeyChange.of(kv.key, None, kv) for kv in found.kvs]
        delivery.guard(client, changes)
        submit(delivery, client, changes, note)
