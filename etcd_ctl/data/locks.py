"""The commands `lock` and `elect` (etcdctl: lock_command.go, elect_command.go)."""

from __future__ import annotations

import os
import signal
import socket
import subprocess
import sys
import threading
from collections.abc import Iterator, Sequence
from contextlib import suppress

import click

from etcd_client import ops
from etcd_client.admin.gateway import Message, call
from etcd_client.client import Client
from etcd_client.errors import EtcdError
from etcd_client.recipes.lock import Lock
from etcd_common.display import printable
from etcd_ctl.commandline import ARGUMENTS, Failure
from etcd_ctl.data import lock_guard
from etcd_ctl.data.watch import message_of
from etcd_ctl.formats import show
from etcd_ctl.interruption import Interrupted, handling, interrupted_by
from etcd_ctl.settings import Settings, with_settings

_ELECTION_TTL_S = 60
_LONGEST_PROBLEM_BYTES = 4096
_SIGNALS = (signal.SIGINT, signal.SIGTERM)


def _go_on(number: int, frame: object) -> None:
    """Ignore a signal for the time in which another command runs: the terminal sends it the signal, too."""


@click.command(short_help="Wait for a lock, and hold it.")
@click.argument("name")
@click.argument("command", nargs=-1)
@click.option("--ttl", "ttl_s", type=int, default=10, help="Seconds until a dead holder loses it.")
@with_settings
def lock(settings: Settings, *, name: str, command: tuple[str, ...], ttl_s: int) -> None:
    """Wait for a lock, and hold it until COMMAND ends, or without one until interrupted.

    COMMAND has the variables ETCD_LOCK_KEY and ETCD_LOCK_REV. Its exit status is that of this command.
    Without COMMAND, the key of the lock is printed when it is held. Put `--` before a command with options.

    If the lock is lost, COMMAND and all its child processes get SIGTERM, and SIGKILL after 2 s. The exit
    status is then 1.

    \b
    Examples:
      etcd-pyctl lock nightly-job -- rsync -a /data backup:/data
      etcd-pyctl lock deploy
    """
    with settings.client() as client, interrupted_by(_SIGNALS) as received:
        _refuse_other_keys(client, name)
        _hold(client, settings, Lock(client, name, ttl_s=ttl_s, timeout_s=None), received, command)


def _refuse_other_keys(client: Client, name: str) -> None:
    """Raise Failure if there is a key without a lease below ``name``, the key prefix of a lock.

    Such a key would be taken for a holder of the lock that never releases it.
    """
    for kv in client.get_prefix(f"{name}/", keys_only=True).kvs:
        if not kv.lease:
            cause = f"the lock would wait for ever for the key {printable(kv.key)}"
            raise Failure(f"{cause}; expected a name without keys below it, such as /locks/NAME")


def _hold(
    client: Client, settings: Settings, held: Lock, received: Sequence[int], command: tuple[str, ...] = ()
) -> None:
    """Wait for a lock, show its key, and keep it until a signal arrives; or run a command.

    received: the signals so far.
    """
    is_held = False
    try:
        with held:
            if received:  # Its exception was dropped, and would be repeated while the command runs.
                raise Interrupted
            is_held = True
            if command:
                _run(client, command, held)
                return
            show(settings, "Range", call(client, "Range", ops.range_body(held.key)))
            held.lost.wait()
            raise Failure("session expired")
    except Interrupted:
        if not is_held:
            raise Failure("context canceled") from None


def _run(client: Client, command: tuple[str, ...], held: Lock) -> None:
    """Run a command for as long as the lock is held. Raises Failure if it fails, or if the lock was lost."""
    variables = {"ETCD_LOCK_KEY": os.fsdecode(held.key), "ETCD_LOCK_REV": str(held.held_revision)}
    ours, theirs = socket.socketpair()

    def tell_of_loss() -> None:
        held.lost.wait()
        with suppress(OSError):  # The command has ended, and the socket is closed.
            ours.shutdown(socket.SHUT_WR)

    with ours, handling(_SIGNALS, _go_on):
        with theirs:
            guard = subprocess.Popen(
                [sys.executable, "-I", "-S", "-B", lock_guard.__file__, str(theirs.fileno()), *command],
                env=variables | os.environ,
                pass_fds=[theirs.fileno()],
            )
        threading.Thread(target=tell_of_loss, daemon=True).start()
        status = guard.wait()
        if problem := ours.recv(_LONGEST_PROBLEM_BYTES).decode():
            raise Failure(f"command {command[0]}: {problem}")
    if not _was_held_throughout(client, held):
        raise Failure(f"the lock was lost while the command {command[0]} ran; its work may be incomplete")
    if status:
        status = status if status > 0 else 255
        raise Failure(f"command {command[0]} ended with exit status {status}", status)


def _was_held_throughout(client: Client, held: Lock) -> bool:
    """Whether the lock has been held without interruption until now.

    It asks the store whether the lock's key is still there, because `held.lost` is set late if this process
    was suspended. If the store does not answer, `held.lost` decides.
    """
    with suppress(EtcdError):  # Then the time of the last renewal decides.
        return not held.lost.is_set() and client.txn([held.fence]).succeeded
    return not held.lost.is_set()


@click.command(short_help="Take part in an election, or observe it.")
@click.argument("name")
@click.argument("proposal", required=False)
@click.option("-l", "--listen", is_flag=True, help="Print the leaders instead of taking part.")
@with_settings
def elect(settings: Settings, *, name: str, proposal: str | None, listen: bool) -> None:
    """Take part in an election with the value PROPOSAL, and lead until interrupted; or print the leaders.

    \b
    Examples:
      etcd-pyctl elect scheduler host1
      etcd-pyctl elect --listen scheduler
    """
    if listen == (proposal is not None):
        text = "proposal given but -l is set" if listen else "no proposal argument but -l not set"
        raise Failure(text, ARGUMENTS)
    with settings.client() as client, interrupted_by(_SIGNALS) as received:
        if proposal is None:
            try:
                for leader in _leaders(client, name):
                    show(settings, "Range", leader)
            except Interrupted:
                return
        value = (proposal or "").encode(errors="surrogateescape")
        _hold(
            client, settings, Lock(client, name, ttl_s=_ELECTION_TTL_S, timeout_s=None, value=value), received
        )


def _leaders(client: Client, name: str) -> Iterator[Message]:
    """The leader's key, each change of it, and then the next leader's."""
    key, range_end = ops.prefix_of(f"{name}/")
    first = ops.range_body(key, range_end, limit=1, sort_order="ASCEND", sort_target="CREATE")
    while True:
        found = call(client, "Range", first)
        revision = found["header"]["revision"] + 1
        if not found["kvs"]:
            with client.watch(key, range_end, start_revision=revision, deletes=False) as candidates:
                next(batch for batch in candidates if batch.events)
            continue
        yield found | {"count": 0}
        with client.watch(found["kvs"][0]["key"], start_revision=revision) as changes:
            for message in map(message_of, changes):
                deleted = [event for event in message["events"] if event["type"] == "DELETE"]
                for event in message["events"]:
                    if not deleted:
                        yield {"header": message["header"], "kvs": [event["kv"]], "more": False, "count": 0}
                if deleted:
                    break
