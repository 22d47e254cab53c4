"""The commands on keys: get, put, del, compaction.

`range_request`, `put_request` and `delete_request` make the requests from the options of their command; `txn`
uses the same options and functions for its lines.
"""

from __future__ import annotations

import sys
from base64 import b64decode
from contextlib import suppress
from dataclasses import replace
from datetime import datetime
from threading import Event
from typing import Any

import click

from etcd_client import ops
from etcd_client.admin.gateway import call
from etcd_client.client import Client
from etcd_client.errors import PermissionDenied
from etcd_client.types import Json, to_bytes
from etcd_common.display.progress import waiting
from etcd_common.display.streams import echo, write_lines
from etcd_common.overrides import OF_VALUES, Override, override_options, take_overrides
from etcd_ctl.commandline import ARGUMENTS, FEATURE, Failure, standard_input
from etcd_ctl.completion import complete_key
from etcd_ctl.data.proposing import PROPOSE, propose_deletion, propose_put
from etcd_ctl.fleet.options import PUBLIC_KEY, Delivery, with_delivery
from etcd_ctl.formats import as_text, show, write
from etcd_ctl.notes import NOTE, warn_of_lost_note
from etcd_ctl.settings import Settings, with_settings
from etcd_ctl.times import AT, chosen

SORT_TARGETS = {"CREATE": "CREATE", "KEY": "KEY", "MODIFY": "MOD", "VALUE": "VALUE", "VERSION": "VERSION"}
_WARNING_S = 2.0
_KEY = click.argument("key", shell_complete=complete_key)
_END = click.argument("range_end", required=False, shell_complete=complete_key)


class HexLease(click.ParamType[int]):
    """A lease id, in hexadecimal as `etcdctl lease list` prints it."""

    name = "LEASE"

    def convert(self, value: object, param: click.Parameter | None, context: click.Context | None) -> int:
        try:
            return int(str(value), 16)
        except ValueError:
            text = f"bad lease ID {value!r}: expected it in hexadecimal, such as 694d7f3a2b1c0d05"
            raise Failure(text, ARGUMENTS) from None


def span(key: str, range_end: str | None, *, prefix: bool, from_key: bool) -> tuple[bytes, bytes | None]:
    """The keys that are meant, as (key, range_end). Raises Failure if the arguments exclude each other."""
    if [range_end is not None, prefix, from_key].count(True) > 1:
        raise Failure("RANGE_END, --prefix and --from-key exclude each other", ARGUMENTS)
    if prefix:
        return ops.prefix_of(key)
    if from_key:
        return to_bytes(key) or b"\0", b"\0"
    return to_bytes(key), None if range_end is None else to_bytes(range_end)


@click.command(short_help="Read a key, a range or a prefix.")
@_KEY
@_END
@click.option("--prefix", is_flag=True, help="All keys that begin with KEY.")
@click.option("--from-key", is_flag=True, help="All keys from KEY on.")
@click.option("--rev", "revision", type=int, default=0, help="As it was at this revision.")
@AT
@click.option("--limit", type=int, default=0, help="At most so many keys.")
@click.option(
    "--order", type=click.Choice(["ASCEND", "DESCEND"], case_sensitive=False), help="Order of the keys."
)
@click.option("--sort-by", type=click.Choice(list(SORT_TARGETS), case_sensitive=False), help="Sort by this.")
@click.option("--keys-only", is_flag=True, help="No values.")
@click.option("--count-only", is_flag=True, help="Only the number of keys.")
@click.option("--print-value-only", is_flag=True, help="Only the values (simple output).")
@click.option("--consistency", type=click.Choice(["l", "s"]), default="l", help="Linearizable, serializable.")
@click.option("--min-create-rev", type=int, default=0, help="Only keys created at this revision or later.")
@click.option("--max-create-rev", type=int, default=0, help="Only keys created at this revision or before.")
@click.option("--min-mod-rev", type=int, default=0, help="Only keys changed at this revision or later.")
@click.option("--max-mod-rev", type=int, default=0, help="Only keys changed at this revision or before.")
@click.option("--stream", is_flag=True, help="Receive the keys in parts (etcd 3.7, etcd-py).")
@with_settings
def get(settings: Settings, /, **options: Any) -> None:
    """Read KEY, the range from KEY to RANGE_END (exclusive), or a prefix.

    A key that does not exist is no error: nothing is printed.

    \b
    Examples:
      etcd-pyctl get /app/db
      etcd-pyctl get --prefix /app/ --keys-only
      etcd-pyctl get --prefix "" --count-only        (every key)
      etcd-pyctl get /app/db --rev 1200 --print-value-only
      etcd-pyctl get /app/db --at 10m-ago            (servers of etcd-py)
    """
    value_only, count_only = options["print_value_only"], options["count_only"]
    if value_only and settings.write_out != "simple":
        raise Failure("print-value-only is only for `--write-out=simple`", ARGUMENTS)
    moment = options.pop("moment")
    request = range_request(**options)
    with settings.client() as client, waiting("reading"):
        if moment is not None:
            from etcd_client.admin.permissions import Span  # A slow import for the most frequent command.

            span = Span(b64decode(request.get("key", "")), b64decode(request.get("range_end", "")))
            request["revision"] = str(chosen(client, options["revision"], moment, [span]))
        found = call(client, "RangeStream" if options["stream"] else "Range", request)
        is_read_by_person = sys.stdout.isatty() and not (request.get("revision") or options["keys_only"])
        notices = _stopped_among(settings, client, found) if is_read_by_person else []
    show(settings, "Range", found, value_only=value_only, count_only=count_only)
    for notice in notices:
        echo(notice, err=True)


def _stopped_among(settings: Settings, client: Client, found: Json) -> list[str]:
    """Return warnings for those keys in the result of `get` whose stored value was rolled back or undone.

    ``found`` is the store's range response. Without the warning, the user would assume that the
    hosts run the printed value.
    """
    keys = {kv["key"].decode("utf-8", "surrogateescape") for kv in found["kvs"]}
    problems = Delivery(settings).held_beside(client, keys) if keys else []
    stopped = (each for each in problems if each.part.is_stopped and not keys.isdisjoint(each.part.keys))
    return [f"Warning: a value is stopped: {each}" for each in stopped]


def range_request(
    *, key: str, range_end: str | None, prefix: bool, from_key: bool, revision: int, limit: int,
    order: str | None, sort_by: str | None, keys_only: bool, count_only: bool, consistency: str,
    min_create_rev: int, max_create_rev: int, min_mod_rev: int, max_mod_rev: int,
    moment: datetime | None = None, **_: Any,
) -> Json:  # fmt: skip
    """RangeRequest for the options of `get`. Raises Failure."""
    if moment is not None:
        raise Failure("--at is not possible in a txn: expected --rev", ARGUMENTS)
    if keys_only and count_only:
        raise Failure("--keys-only and --count-only exclude each other", ARGUMENTS)
    for first, last, name in (
        (min_create_rev, max_create_rev, "create"),
        (min_mod_rev, max_mod_rev, "mod"),
    ):
        if 0 < last < first:
            raise Failure(f"--min-{name}-rev {first} is larger than --max-{name}-rev {last}", FEATURE)
    start, end = span(key, range_end, prefix=prefix, from_key=from_key)
    return ops.range_body(
        start,
        end,
        revision=max(revision, 0),
        limit=limit,
        sort_order=(order or "NONE").upper(),
        sort_target=SORT_TARGETS[(sort_by or "KEY").upper()],
        keys_only=keys_only,
        count_only=count_only,
        serializable=consistency == "s",
        min_create_revision=max(min_create_rev, 0),
        max_create_revision=max(max_create_rev, 0),
        min_mod_revision=max(min_mod_rev, 0),
        max_mod_revision=max(max_mod_rev, 0),
    )


@click.command()
@_KEY
@click.argument("value", required=False)
@click.option("--lease", type=HexLease(), default="0", help="Attach the key to this lease (hexadecimal id).")
@click.option("--prev-kv", is_flag=True, help="Show the former value.")
@click.option("--ignore-value", is_flag=True, help="Keep the stored value (only change the lease).")
@click.option("--ignore-lease", is_flag=True, help="Keep the lease that the key has.")
@click.option(
    "--seal", is_flag=True, help="Store it so that only the holders of the private key can open it."
)
@PUBLIC_KEY
@override_options(*OF_VALUES, Override.RETRY)
@NOTE
@PROPOSE
@with_settings
@with_delivery
def put(settings: Settings, /, *, delivery: Delivery, **options: Any) -> None:
    """Write KEY. Without VALUE the value is read from standard input.

    It refuses a value that would leak or destroy a secret, such as plain text in place of a sealed value.

    \b
    Examples:
      etcd-pyctl put /app/db postgres://db1/app
      etcd-pyctl put /app/tls.crt < server.crt
      etcd-pyctl put -- /app/offset -5
      etcd-pyctl put /shop/db/password --seal --check --wait
      etcd-pyctl put /app/port 5433 --retry          (with the rolled-back /app/host)
    """
    note = options.pop("note")
    if options["seal"]:
        delivery = replace(delivery, settings=settings.with_password())
        options["value"] = _sealed(delivery, **options)
    elif options["public_key"] is not None:
        raise Failure("--public-key needs --seal", ARGUMENTS)
    is_retry = Override.RETRY in delivery.overrides
    if options["propose"]:
        _refuse_in_proposal(options | {"retry": is_retry}, "lease", "prev_kv", "ignore_value", "retry")
        value = b64decode(put_request(**options).get("value", ""))
        propose_put(delivery, to_bytes(options["key"]), value, note)
    elif delivery.check or delivery.wait or is_retry:
        _put_for_hosts(delivery, put_request(**options), note)
    else:
        write_and_show(delivery, "Put", put_request(**options), note)


def _sealed(
    delivery: Delivery, *, key: str, value: str | None, public_key: str | None, ignore_value: bool, **_: Any
) -> str:
    """Return the sealed line for `put --seal`. It asks for the value only if there is a public key."""
    from etcd_ctl.data.public_keys import pinned_key, public_key_for, published, read_secret

    if ignore_value:
        raise Failure("--seal needs a value: it excludes --ignore-value", ARGUMENTS)
    pinned = pinned_key(public_key)
    with delivery.settings.client() as client:
        public = public_key_for(to_bytes(key), published(client, is_pinned=pinned is not None), pinned)
    return public.seal(key, read_secret(key, value, delivery.overrides)).decode()


def _guard_put(delivery: Delivery, client: Client, request: Json) -> None:
    from etcd_client.changeset import KeyChange

    key, before = b64decode(request.get("key", "")), None
    if request.get("ignore_value") or not key:
        return
    with suppress(PermissionDenied):  # The permission to write is enough for a put.
        before = client.get(key)
    delivery.guard(client, [KeyChange.of(key, b64decode(request.get("value", "")), before)])


def _put_for_hosts(delivery: Delivery, request: Json, note: str) -> None:
    from etcd_client.changeset import KeyChange

    key, value = b64decode(request.get("key", "")), b64decode(request.get("value", ""))
    keeps_value, is_retry = request.get("ignore_value"), Override.RETRY in delivery.overrides
    with delivery.settings.client(lasting=True) as client:
        _guard_put(delivery, client, request)
        stored = client.get(key) if keeps_value or is_retry else None
        changes = [KeyChange(key, stored.value if stored and keeps_value else value)]
        if is_retry:
            from etcd_ctl.fleet import retrying

            is_same = keeps_value or (stored is not None and stored.value == value)
            delivery = retrying.for_put(delivery, client, key, is_new_value=not is_same)
        requests = [each.operation().body for each in delivery.permits(client, changes)]
        delivery.before(client, changes)
        delivery = delivery.of_put(client, key)
        if requests:
            answer = call(client, "Txn", {"success": [{"request_put": request}, *requests]}, note=note)
            response = {**answer["responses"][0]["response_put"], "header": answer["header"]}
        else:
            response = call(client, "Put", request, note=note)
        warn_of_lost_note(client, note)
        show(delivery.settings, "Put", response)
        delivery.after(client, changes, response["header"]["revision"])


def write_and_show(delivery: Delivery, method: str, request: Json, note: str) -> None:
    """Send a Put, DeleteRange or Txn, and print the response. Only a Put is guarded."""
    with delivery.settings.client() as client, waiting("waiting for the server"):
        if method == "Put":
            _guard_put(delivery, client, request)
        response = call(client, method, request, note=note)
        warn_of_lost_note(client, note)
        writes = [request]
        if method == "Txn":
            branch = request["success" if response["succeeded"] else "failure"]
            writes = [
                body for operation in branch for kind, body in operation.items() if kind != "request_range"
            ]
        keys = [b64decode(body.get("key", "")).decode("utf-8", "surrogateescape") for body in writes]
        if keys:
            delivery.warn_of_undone(client, keys, response["header"]["revision"] - 1)
    show(delivery.settings, method, response)


def _refuse_in_proposal(options: dict[str, Any], *names: str) -> None:
    for name in names:
        if options[name]:
            raise Failure(f"--propose and --{name.replace('_', '-')} exclude each other", ARGUMENTS)


def put_request(
    *,
    key: str,
    value: str | None,
    lease: int,
    prev_kv: bool,
    ignore_value: bool,
    ignore_lease: bool,
    **_: Any,
) -> Json:
    """PutRequest for the options of `put`; reads standard input if there is no value. Raises Failure."""
    if ignore_value and value is not None:
        raise Failure("with --ignore-value expected the key alone", ARGUMENTS)
    content = to_bytes(value or "")
    if value is None and not ignore_value:
        content = standard_input()
        if not content:
            raise Failure("expected a value, as an argument or on standard input", ARGUMENTS)
    return ops.put_body(
        key, content, lease=lease, prev_kv=prev_kv, ignore_value=ignore_value, ignore_lease=ignore_lease
    )


@click.command(name="set")
@_KEY
@click.argument("value")
@override_options(*OF_VALUES)
@with_settings
def set_(settings: Settings, /, *, key: str, value: str, **options: Any) -> None:
    """Write KEY and print VALUE, as etcdctl did before v3. With ETCDCTL_API=2 it writes a key of the v2 API.

    \b
    Example:
      etcd-pyctl set site www.example.com
    """
    request = ops.put_body(key, to_bytes(value))
    with settings.client() as client:
        _guard_put(Delivery(settings, overrides=take_overrides(options)), client, request)
        call(client, "Put", request)
    write_lines(value)


@click.command(name="del", short_help="Delete a key, a range or a prefix.")
@_KEY
@_END
@click.option("--prefix", is_flag=True, help="All keys that begin with KEY.")
@click.option("--from-key", is_flag=True, help="All keys from KEY on.")
@click.option("--range", "at_once", is_flag=True, help="Delete the range to RANGE_END without a delay.")
@click.option("--prev-kv", is_flag=True, help="Show what was deleted.")
@NOTE
@PROPOSE
@override_options(Override.DELETIONS)
@with_settings
@with_delivery
def delete(settings: Settings, /, *, delivery: Delivery, **options: Any) -> None:
    """Delete KEY, the range from KEY to RANGE_END (exclusive), or a prefix; print the number of keys.

    It deletes any number of keys. If they are most of a prefix, hosts and proposals need --allow-deletions.

    \b
    Examples:
      etcd-pyctl del /app/db
      etcd-pyctl del --prefix /app/ --prev-kv
      etcd-pyctl del --range /app/a /app/c
    """
    note = options.pop("note")
    if options["propose"]:
        _refuse_in_proposal(options, "prev_kv")
        keys = span(
            options["key"], options["range_end"], prefix=options["prefix"], from_key=options["from_key"]
        )
        propose_deletion(delivery, *keys, note)
    elif delivery.check or delivery.wait or delivery.overrides:
        _delete_for_hosts(delivery, delete_request(**options), note)
    else:
        write_and_show(delivery, "DeleteRange", delete_request(**options), note)


def _delete_for_hosts(delivery: Delivery, request: Json, note: str) -> None:
    """Delete a range, unless it has got keys since the hosts were asked."""
    from etcd_client.changeset import KeyChange

    start, end = b64decode(request.get("key", "")), b64decode(request.get("range_end", ""))
    with delivery.settings.client(lasting=True) as client:
        found = client.range(start, end or None, keys_only=True)
        changes = [KeyChange(kv.key, None, kv.mod_revision) for kv in found.kvs]
        permits = [each.operation().body for each in delivery.permits(client, changes)]
        if changes:
            delivery.before(client, changes)
        has_no_new_key: Json = {name: request[name] for name in ("key", "range_end") if name in request}
        has_no_new_key |= {"target": "CREATE", "result": "LESS", "create_revision": str(found.revision + 1)}
        body = {"compare": [has_no_new_key], "success": [{"request_delete_range": request}, *permits]}
        response = call(client, "Txn", body, note=note)
        if not response["succeeded"]:
            raise Failure("a key has been created there meanwhile, so nothing was deleted; run it again")
        warn_of_lost_note(client, note)
        deletion = {**response["responses"][0]["response_delete_range"], "header": response["header"]}
        show(delivery.settings, "DeleteRange", deletion)
        # A repeated command finds nothing to delete, and still waits for the hosts.
        delivery.covering([start]).after(client, changes, response["header"]["revision"] if changes else 0)


def delete_request(
    *, key: str, range_end: str | None, prefix: bool, from_key: bool, at_once: bool, prev_kv: bool, **_: Any
) -> Json:
    """DeleteRangeRequest for the options of `del`; a range waits two seconds first. Raises Failure."""
    start, end = span(key, range_end, prefix=prefix, from_key=from_key)
    if range_end is not None and not at_once:
        echo(
            f"Warning: the keys from {as_text(start)!r} to {range_end!r} will be deleted in 2 seconds. "
            "Interrupt the command to cancel. With --range there is no delay.",
            err=True,
        )
        Event().wait(_WARNING_S)
    return ops.delete_body(start, end, prev_kv=prev_kv)


@click.command()
@click.argument("revision")
@click.option("--physical", is_flag=True, help="Wait until the old revisions are deleted from the disk.")
@with_settings
def compaction(settings: Settings, *, revision: str, physical: bool) -> None:
    """Delete the history before REVISION.

    \b
    Example:
      etcd-pyctl compaction 1200
    """
    if not revision.isdigit():
        raise Failure(f"revision {revision!r}: expected a number")
    with settings.client() as client, waiting("compacting"):
        call(client, "Compact", {"revision": revision, "physical": physical})
    write(f"compacted revision {revision}\n")
