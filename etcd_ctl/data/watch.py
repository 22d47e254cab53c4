"""The command `watch`: events of one range, of several (`-i`), or a command for each event (`-- COMMAND`)."""

from __future__ import annotations

import os
import subprocess
import threading
from typing import Any

import click

from etcd_client.admin.gateway import Message, decode
from etcd_client.calls import DEFAULT_IDLE_TIMEOUT_S
from etcd_client.client import Client
from etcd_client.errors import Closed, Compacted, EtcdError
from etcd_client.types import KeyValue, WatchBatch
from etcd_client.watch import Watch
from etcd_common.display.streams import echo
from etcd_ctl.commandline import ARGUMENTS, ENDED, INPUT, Failure
from etcd_ctl.completion import complete_key
from etcd_ctl.data.keys import span
from etcd_ctl.formats import show, write
from etcd_ctl.formats.go import quoted
from etcd_ctl.protocols import Protocols
from etcd_ctl.settings import Settings, with_settings

_COMMAND = "etcd_ctl.data.watch.command"
_PROGRESS_LIMIT_S = 1500.0
"""etcd reports every ten minutes on a watch that had no event, and a new stream begins that time anew."""
_LOOK_S = 0.01


class WatchCommand(click.Command):
    """What follows `--` is the command to run, with its own options."""

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        if "--" in args:
            position = args.index("--")
            ctx.meta[_COMMAND], args = args[position + 1 :], args[:position]
            if not ctx.meta[_COMMAND]:
                raise Failure("expected a command after --", ARGUMENTS)
        return super().parse_args(ctx, args)


@click.command(cls=WatchCommand, short_help="Print changes as they happen.")
@click.argument("key", required=False, shell_complete=complete_key)
@click.argument("range_end", required=False, shell_complete=complete_key)
@click.option("--prefix", is_flag=True, help="All keys that begin with KEY.")
@click.option("--from-key", is_flag=True, help="All keys from KEY on.")
@click.option("--rev", "revision", type=int, default=0, help="Begin with this revision.")
@click.option("--prev-kv", is_flag=True, help="Show the value before each change.")
@click.option("--progress-notify", is_flag=True, help="Print a line when the server reports its progress.")
@click.option("-i", "--interactive", is_flag=True, help="Read lines `watch KEY` from standard input.")
@with_settings
@click.pass_context
def watch(context: click.Context, settings: Settings, /, *, interactive: bool, **options: Any) -> None:
    """Print each change of KEY, of a range or of a prefix, until interrupted. Continues at another server if
    one is lost.

    With `-- COMMAND` the command runs for each event, with the variables ETCD_WATCH_REVISION,
    ETCD_WATCH_EVENT_TYPE, ETCD_WATCH_KEY and ETCD_WATCH_VALUE. The last three are quoted. The variables
    ETCDCTL_WATCH_KEY and ETCDCTL_WATCH_RANGE_END can replace the arguments.

    \b
    Examples:
      etcd-pyctl watch /app/db
      etcd-pyctl watch --prefix /app/ --rev 1200 -w json
      etcd-pyctl watch /app/db -- sh -c 'echo "$ETCD_WATCH_VALUE"'
    """
    transport = settings.transport()
    with settings.client(transport=transport) as client:
        if interactive:
            _interactive(client, transport, settings)
        begun = _begun(client, options)
        try:
            _follow(begun, settings, context.meta.get(_COMMAND, ()), progress=options["progress_notify"])
        except Closed:
            return


def _begun(client: Client, options: dict[str, Any]) -> Watch:
    """The watch for the options of the command. Raises Failure if there is no key, or there are two."""
    key, end = os.environ.get("ETCDCTL_WATCH_KEY"), os.environ.get("ETCDCTL_WATCH_RANGE_END")
    if options["key"] is None:
        options = options | {"key": key or None, "range_end": end or None}
    elif key:
        raise Failure("expected either KEY or ETCDCTL_WATCH_KEY", ARGUMENTS)
    if options["key"] is None:
        raise Failure("expected a key, as an argument or in ETCDCTL_WATCH_KEY", ARGUMENTS)
    start, range_end = span(
        options["key"], options["range_end"], prefix=options["prefix"], from_key=options["from_key"]
    )
    return client.watch(
        start, range_end, start_revision=options["revision"], prev_kv=options["prev_kv"],
        idle_timeout_s=_PROGRESS_LIMIT_S if options["progress_notify"] else DEFAULT_IDLE_TIMEOUT_S,
    )  # fmt: skip


def _follow(watch: Watch, settings: Settings, command: tuple[str, ...], *, progress: bool) -> None:
    """Show the batches until the watch ends. Raises Failure if the server ends it."""
    try:
        for batch in watch:
            if batch.events or progress:
                _show(settings, message_of(batch))
            revision = batch.header.revision if batch.header else batch.revision
            for event in message_of(batch)["events"] if command else ():
                _run(command, revision, event)
    except Compacted as error:
        echo(f"watch was canceled ({error.text})", err=True)
        last = message_of(WatchBatch(0, (), watch.cluster_id, error.header))
        show(settings, "Watch", last | {"canceled": True, "compact_revision": error.compact_revision})
        oldest = f"; the oldest revision is {error.compact_revision}" if error.compact_revision else ""
        raise Failure(f"watch is canceled by the server{oldest}", ENDED) from None


def _show(settings: Settings, response: Message) -> None:
    if not response["events"] and response["header"]:
        write(f"progress notify: {response['header']['revision']}\n")
    show(settings, "Watch", response)


def message_of(batch: WatchBatch) -> Message:
    """WatchResponse."""
    header = batch.header
    names = ("cluster_id", "member_id", "revision", "raft_term")
    events = [
        {"type": event.kind.value, "kv": _kv(event.kv), "prev_kv": _kv(event.prev_kv)}
        for event in batch.events
    ]
    return {
        "header": {name: getattr(header, name) for name in names} if header else None,
        "watch_id": 0,
        "created": False,
        "canceled": False,
        "compact_revision": 0,
        "cancel_reason": "",
        "fragment": False,
        "events": events,
    }


def _kv(kv: KeyValue | None) -> Message | None:
    names = ("key", "create_revision", "mod_revision", "version", "value", "lease")
    return None if kv is None else {name: getattr(kv, name) for name in names}


def _run(command: tuple[str, ...], revision: int, event: Message) -> None:
    """Run the command for one event. Raises Failure if it fails, which ends the watch."""
    variables = {
        "ETCD_WATCH_REVISION": str(revision),
        "ETCD_WATCH_EVENT_TYPE": quoted(event["type"]),
        "ETCD_WATCH_KEY": quoted(event["kv"]["key"]),
        "ETCD_WATCH_VALUE": quoted(event["kv"]["value"]),
    }
    try:
        done = subprocess.run(command, env=os.environ | variables, check=False)
    except OSError as error:
        raise Failure(f"command {command[0]}: {error.strerror}") from None
    if done.returncode:
        raise Failure(f"command {command[0]} ended with exit status {done.returncode}")


def _interactive(client: Client, transport: Protocols, settings: Settings) -> None:
    """Begin a watch for each line, in a thread. Raises Failure when the input ends, as etcdctl does."""
    from etcd_ctl.data.txn import input_line, words_of

    watches: list[Watch] = []
    while line := input_line():
        name, *arguments = words_of(line) or [""]
        if name == "progress":
            asked = transport.request_progress(lambda found: _show(settings, decode("WatchResponse", found)))
            if watches and not asked:
                echo("Error: no progress: no watch is connected to a server in gRPC", err=True)
        elif name == "watch":
            try:
                context = watch.make_context("watch", arguments)
                watches.append(_begun(client, context.params))
            except click.ClickException as error:
                echo(f"Invalid command {line.strip()} ({error.format_message()})", err=True)
                continue
            command = context.meta.get(_COMMAND, ())
            progress = context.params["progress_notify"]
            follower = threading.Thread(
                target=_follow_aside, args=(watches[-1], settings, command, progress), daemon=True
            )
            follower.start()
            # As in etcdctl, the next line is read when the server has this watch.
            while follower.is_alive() and not watches[-1].connected and watches[-1].last_error is None:
                follower.join(_LOOK_S)
        else:
            echo(f"Invalid command {line.strip()} (watch and progress supported)", err=True)
    raise Failure("error reading watch request line: EOF", INPUT)


def _follow_aside(watch: Watch, settings: Settings, command: tuple[str, ...], progress: bool) -> None:
    """One of several watches: its end does not end the others."""
    try:
        _follow(watch, settings, command, progress=progress)
    except (EtcdError, Failure) as error:
        echo(f"Error: {error}", err=True)
