"""The commands of `etcd-pyctl` with `ETCDCTL_API=2`, and those of them that work on keys.

Options, output and exit statuses are etcdctl's (etcdctl/ctlv2/command). As there, the common options stand
before the command.
"""

from __future__ import annotations

import os
import subprocess
import sys
from typing import Any

import click

from etcd_client.admin.discovery import new_url
from etcd_client.v2.keys import Event
from etcd_common.display.streams import echo, write_lines
from etcd_ctl.cluster.discovery import SIZE
from etcd_ctl.commandline import FAILED, Failure, standard_input
from etcd_ctl.settings import Duration, Settings
from etcd_ctl.v2.cluster import backup, cluster_health, import_, member
from etcd_ctl.v2.session import Session
from etcd_ctl.v2.users import auth, role, user


@click.group(context_settings={"help_option_names": ["-h", "--help"], "max_content_width": 100})
@click.option("--endpoints", "--endpoint", "-C", "--peers", envvar="ETCDCTL_ENDPOINTS",
              default="http://127.0.0.1:2379", help="Servers, comma-separated.")  # fmt: skip
@click.option("--output", "-o", type=click.Choice(["simple", "extended", "json"]), default="simple",
              help="Form of the output.")  # fmt: skip
@click.option("--timeout", type=Duration(), default="2s", help="Time limit of a connection and an answer.")
@click.option("--total-timeout", type=Duration(), default="5s", help="Accepted: --timeout is the limit.")
@click.option("--username", "-u", "user", envvar="ETCDCTL_USERNAME", help="NAME[:PASSWORD]")
@click.option("--ca-file", envvar="ETCDCTL_CA_FILE", help="CA certificates (PEM) for https.")
@click.option("--cert-file", envvar="ETCDCTL_CERT_FILE", help="Client certificate (PEM).")
@click.option("--key-file", envvar="ETCDCTL_KEY_FILE", help="Key of the client certificate (PEM).")
@click.option("--discovery-srv", "-D", "domain", envvar="ETCDCTL_DISCOVERY_SRV",
              help="Domain with SRV records of the servers.")  # fmt: skip
@click.option("--discovery-srv-name", "suffix", envvar="ETCDCTL_DISCOVERY_SRV_NAME",
              help="Suffix of the service in those records.")  # fmt: skip
@click.option("--insecure-discovery", envvar="ETCDCTL_INSECURE_DISCOVERY", is_flag=True,
              help="Use http endpoints of SRV records, too.")  # fmt: skip
@click.option("--no-sync", is_flag=True, help="Accepted: only the given endpoints are used.")
@click.pass_context
def commands(
    context: click.Context, *, endpoints: str, output: str, timeout: float, total_timeout: float,
    user: str | None, ca_file: str | None, cert_file: str | None, key_file: str | None, no_sync: bool,
    domain: str | None, suffix: str | None, insecure_discovery: bool,
) -> None:  # fmt: skip
    """Read, write and watch the keys of the v2 API. Without ETCDCTL_API=2 the commands are those of v3.

    \b
    Examples:
      etcd-pyctl set site www.example.com
      etcd-pyctl get site
      etcd-pyctl ls --recursive /
    """
    settings = Settings(
        endpoints=endpoints, command_timeout_s=timeout, dial_timeout_s=timeout, user=user,
        ca_file=ca_file, cert_file=cert_file, key_file=key_file,
        discovery_srv=domain, discovery_srv_name=suffix, insecure_discovery=insecure_discovery,
    )  # fmt: skip
    context.obj = Session(context.with_resource(settings.client(lasting=True)), output)


for command in (auth, backup, cluster_health, import_, member, role, user):
    commands.add_command(command)


def _value(value: str | None) -> str:
    """The argument, or standard input. Raises Failure if both are missing."""
    if value is None:
        value = "" if sys.stdin.isatty() else standard_input().decode("utf-8", "surrogateescape")
        if not value:
            raise Failure(" value required")
    return value


_KEY = click.argument("key")
_VALUE = click.argument("value", required=False)
_TTL = click.option("--ttl", type=int, default=0, help="Seconds until it expires; 0: never.")
_QUORUM = click.option("--quorum", "-q", is_flag=True, help="Read linearizably.")
_SORT = click.option("--sort", is_flag=True, help="Accepted: the order is always that of the names.")


@commands.command("set")
@_KEY
@_VALUE
@_TTL
@click.option("--swap-with-value", help="Only if this is the present value.")
@click.option("--swap-with-index", type=int, default=0, help="Only if this is the index of its last change.")
@click.pass_obj
def set_(
    session: Session, key: str, value: str | None, ttl: int, swap_with_value: str | None, swap_with_index: int
) -> None:
    """Set the value of KEY; without VALUE it is read from standard input."""
    fields = {"prevValue": swap_with_value or None, "prevIndex": swap_with_index or None}
    session.show(session.ask("PUT", key, value=_value(value), ttl=ttl or None, **fields))


@commands.command()
@_KEY
@_VALUE
@_TTL
@click.option("--in-order", is_flag=True, help="Create a key in the directory KEY, named in order.")
@click.pass_obj
def mk(session: Session, key: str, value: str | None, ttl: int, in_order: bool) -> None:
    """Create KEY, which must not exist."""
    fields: dict[str, Any] = {"value": _value(value), "ttl": ttl or None}
    if not in_order:
        fields["prevExist"] = "false"
    session.show(session.ask("POST" if in_order else "PUT", key, **fields))


@commands.command()
@_KEY
@_VALUE
@_TTL
@click.pass_obj
def update(session: Session, key: str, value: str | None, ttl: int) -> None:
    """Change the value of KEY, which must exist."""
    session.show(session.ask("PUT", key, value=_value(value), ttl=ttl or None, prevExist=True))


@commands.command()
@_KEY
@_TTL
@click.pass_obj
def mkdir(session: Session, key: str, ttl: int) -> None:
    """Create the directory KEY, which must not exist."""
    session.ask("PUT", key, dir=True, ttl=ttl or None, prevExist="false")


@commands.command()
@_KEY
@_TTL
@click.pass_obj
def setdir(session: Session, key: str, ttl: int) -> None:
    """Create the directory KEY, or replace a key by it."""
    session.ask("PUT", key, dir=True, ttl=ttl or None)


@commands.command()
@_KEY
@_TTL
@click.pass_obj
def updatedir(session: Session, key: str, ttl: int) -> None:
    """Change when the directory KEY expires."""
    session.ask("PUT", key, dir=True, ttl=ttl or None, prevExist=True)


@commands.command()
@_KEY
@_SORT
@_QUORUM
@click.pass_obj
def get(session: Session, key: str, sort: bool, quorum: bool) -> None:
    """Print the value of KEY."""
    event = session.ask("GET", key, quorum=quorum)
    if event.node.is_directory:
        echo(f"{event.node.key}: is a directory", err=True)
        sys.exit(FAILED)
    session.show(event)


@commands.command()
@click.argument("key", default="/")
@_SORT
@click.option("--recursive", "-r", is_flag=True, help="Also what is below.")
@click.option("-p", "marks_directories", is_flag=True, help="Print a slash after directories.")
@_QUORUM
@click.pass_obj
def ls(
    session: Session, key: str, sort: bool, recursive: bool, marks_directories: bool, quorum: bool
) -> None:
    """List the directory KEY."""
    event = session.ask("GET", key, sorted=True, recursive=recursive, quorum=quorum)
    if session.output != "simple":
        session.show(event)
        return
    if not event.node.is_directory:
        write_lines(event.node.key)
    for node in list(event.node.walk())[1:]:
        write_lines(node.key + ("/" if node.is_directory and marks_directories else ""))


@commands.command()
@_KEY
@click.option("--dir", "directory", is_flag=True, help="Also an empty directory.")
@click.option("--recursive", "-r", is_flag=True, help="A directory with all that is below it.")
@click.option("--with-value", help="Only if this is the present value.")
@click.option("--with-index", type=int, default=0, help="Only if this is the index of its last change.")
@click.pass_obj
def rm(
    session: Session, key: str, directory: bool, recursive: bool, with_value: str | None, with_index: int
) -> None:
    """Delete KEY."""
    conditions = {"prevValue": with_value or None, "prevIndex": with_index or None}
    _show_removed(session, session.ask("DELETE", key, dir=directory, recursive=recursive, **conditions))


@commands.command()
@_KEY
@click.pass_obj
def rmdir(session: Session, key: str) -> None:
    """Delete KEY if it is an empty directory or a file."""
    _show_removed(session, session.ask("DELETE", key, dir=True))


def _show_removed(session: Session, event: Event) -> None:
    if not event.node.is_directory:
        session.show(event)


_AFTER = click.option("--after-index", type=int, default=0, help="Begin after the change with this index.")
_BELOW = click.option("--recursive", "-r", is_flag=True, help="Also what is below KEY.")


def _next(session: Session, key: str, *, after_index: int, recursive: bool) -> Event:
    wanted = after_index + 1 if after_index else None
    return session.ask("GET", key, waits=True, wait=True, waitIndex=wanted, recursive=recursive)


@commands.command()
@_KEY
@click.option("--forever", "-f", is_flag=True, help="Until it is interrupted.")
@_AFTER
@_BELOW
@click.pass_obj
def watch(session: Session, key: str, forever: bool, after_index: int, recursive: bool) -> None:
    """Wait for the next change of KEY, and print it."""
    while True:
        event = _next(session, key, after_index=after_index, recursive=recursive)
        if recursive:
            write_lines(f"[{event.action}] {event.node.key}")
        session.show(event)
        if not forever:
            return
        after_index = event.node.modified_index


@commands.command("exec-watch", context_settings={"allow_interspersed_args": False})
@_AFTER
@_BELOW
@_KEY
@click.argument("command", nargs=-1, required=True, type=click.UNPROCESSED)
@click.pass_obj
def exec_watch(
    session: Session, key: str, command: tuple[str, ...], after_index: int, recursive: bool
) -> None:
    """Run COMMAND after each change of KEY.

    It gets ETCD_WATCH_ACTION, ETCD_WATCH_KEY, ETCD_WATCH_VALUE and ETCD_WATCH_MODIFIED_INDEX.
    """
    while True:
        event = _next(session, key, after_index=after_index, recursive=recursive)
        node = event.node
        after_index = node.modified_index
        if node.is_directory:
            echo(f"Ignored dir {node.key} change", err=True)
            continue
        variables = {"ACTION": event.action, "KEY": node.key, "VALUE": node.value}
        variables["MODIFIED_INDEX"] = str(after_index)
        told = {f"ETCD_WATCH_{name}": value for name, value in variables.items()}
        subprocess.run(command[command[0] == "--" :], env={**os.environ, **told}, check=False)


@commands.group()
def discovery() -> None:
    """Tokens at which the first members of a new cluster find each other: new."""


@discovery.command()
@SIZE
@click.pass_obj
def new(session: Session, size: int) -> None:
    """Create a token and print its URL, for --discovery. It is removed after a day without use."""
    write_lines(new_url(session.client, size))
