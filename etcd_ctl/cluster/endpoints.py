"""The commands `endpoint`: health, status, hashkv. All endpoints are asked at once."""

from __future__ import annotations

import time
from collections.abc import Callable, Sequence
from typing import Any, TypeVar

import click

from etcd_client.admin.gateway import Message, call
from etcd_client.client import Client
from etcd_client.errors import EtcdError, PermissionDenied, Unavailable
from etcd_client.ops import range_body
from etcd_common.display.streams import echo
from etcd_common.durations import duration
from etcd_common.member_errors import RUNS_ALONE
from etcd_ctl.commandline import Failure
from etcd_ctl.formats import OWN_VERSION, show
from etcd_ctl.hints import reason, told
from etcd_ctl.settings import Settings, with_settings

T = TypeVar("T")

CLUSTER = click.option("--cluster", is_flag=True, help="All endpoints of the cluster's members.")


@click.group()
def endpoint() -> None:
    """Endpoints: health, status, hashkv.

    \b
    Examples:
      etcd-pyctl endpoint health --cluster
      etcd-pyctl endpoint status -w table
    """


def chosen(settings: Settings, cluster: bool) -> tuple[str, ...]:
    """The endpoints that were given, or those of all members."""
    if not cluster:
        return settings.listed()
    with settings.client() as client:
        try:
            found = member_list(client)
        except EtcdError as error:
            text = "failed to fetch endpoints from etcd cluster member list"
            raise Failure(f"{text}: {told(error)}") from None
    urls = tuple(url for member in found["members"] for url in member["clientURLs"])
    if not urls:
        raise Failure("the members have not published their client URLs yet; try again")
    return urls


def member_list(client: Client) -> Message:
    """List the members.

    Without a leader it is the list of one member: these commands are then needed to find the others.
    """
    try:
        return call(client, "MemberList", {"linearizable": True})
    except Unavailable as error:
        if not error.diagnosis:
            raise
    return call(client, "MemberList", {"linearizable": False})


def ask(settings: Settings, endpoint: str, method: str, body: dict[str, Any] | None = None) -> Message:
    """One call to one endpoint. Raises the errors of the library."""
    with settings.client(endpoint) as client:
        return call(client, method, body, endpoint=client.endpoints[0])


def all_at_once(function: Callable[[str], T], endpoints: Sequence[str]) -> list[T]:
    """The result for each endpoint, in their order."""
    if len(endpoints) == 1:
        return [function(endpoints[0])]
    from concurrent.futures import ThreadPoolExecutor  # most commands do without

    with ThreadPoolExecutor(len(endpoints)) as threads:
        return list(threads.map(function, endpoints))


def _asked(settings: Settings, endpoints: Sequence[str], method: str, what: str, body: dict[str, Any]) -> Any:
    """The responses of the endpoints that gave one, and whether all did; the others are told on stderr."""

    def answer(endpoint: str) -> Message | EtcdError:
        try:
            return ask(settings, endpoint, method, body)
        except EtcdError as error:
            return error

    rows, complete = [], True
    for endpoint, found in zip(endpoints, all_at_once(answer, endpoints), strict=True):
        if isinstance(found, EtcdError):
            echo(f"Failed to get the {what} of endpoint {endpoint} ({reason(found)})", err=True)
            complete = False
        else:
            rows.append((endpoint, found))
    return rows, complete


@endpoint.command(short_help="Show the state of each endpoint.")
@CLUSTER
@with_settings
def status(settings: Settings, *, cluster: bool) -> None:
    """Show the state of each endpoint: version, size, leader, raft's numbers, errors.

    \b
    Example:
      etcd-pyctl endpoint status --cluster -w table
    """
    rows, complete = _asked(settings, chosen(settings, cluster), "Status", "status", {})
    show(settings, "Statuses", {"rows": rows})
    if not complete:
        raise SystemExit(1)


@click.command("status", short_help="Show the state and version of each endpoint.")
@CLUSTER
@with_settings
def own_status(settings: Settings, *, cluster: bool) -> None:
    """As `endpoint status`, and each member's version of etcd-py.

    \b
    Example:
      etcd-pyctl status --cluster -w table
    """
    rows, complete = _asked(settings, chosen(settings, cluster), "Status", "status", {})
    if rows:
        versions = all_at_once(lambda endpoint: own_version(settings, endpoint), [row[0] for row in rows])
        if any(versions):
            for (_, found), version in zip(rows, versions, strict=True):
                found[OWN_VERSION] = version
    show(settings, "Statuses", {"rows": rows})
    if not complete:
        raise SystemExit(1)


def own_version(settings: Settings, endpoint: str) -> str:
    """The member's version of etcd-py, from /version, where every release has it; empty for etcd, and for a
    port without this page.
    """
    try:
        with settings.client(endpoint) as client:
            document = client.pages().fetch("GET", "/version").document()
    except EtcdError:
        return ""
    return str(document.get("etcdpy", "")) if isinstance(document, dict) else ""


@endpoint.command(short_help="Show the hash of the keys at each endpoint.")
@CLUSTER
@click.option("--rev", "revision", type=int, default=0, help="Hash the history up to this revision.")
@with_settings
def hashkv(settings: Settings, *, cluster: bool, revision: int) -> None:
    """Show the hash of the keys and their history; it must be the same at each endpoint.

    \b
    Example:
      etcd-pyctl endpoint hashkv --cluster
    """
    endpoints = chosen(settings, cluster)
    rows, complete = _asked(settings, endpoints, "HashKV", "hash", {"revision": str(revision)})
    show(settings, "Hashes", {"rows": rows})
    if not complete:
        raise SystemExit(1)


@endpoint.command()
@CLUSTER
@with_settings
def health(settings: Settings, *, cluster: bool) -> None:
    """Read a key at each endpoint, and ask for alarms.

    \b
    Example:
      etcd-pyctl endpoint health --cluster
    """
    rows = all_at_once(lambda endpoint: _health(settings, endpoint), chosen(settings, cluster))
    show(settings, "Health", {"rows": rows})
    if settings.write_out == "simple":
        for row in rows:
            if row["error"]:
                cause = "" if RUNS_ALONE in row["error"] else "failed to commit proposal: "
                echo(f"{row['endpoint']} is unhealthy: {cause}{row['error']}", err=True)
    if any(row["error"] for row in rows):
        raise Failure("unhealthy cluster; `etcd-pyctl endpoint status --cluster` shows the members")


def _health(settings: Settings, endpoint: str) -> dict[str, Any]:
    """The row of one endpoint. A refusal for lack of permission has passed the cluster, so it is healthy."""
    began_s = time.monotonic()
    error = ""
    try:
        ask(settings, endpoint, "Range", range_body("health"))
    except PermissionDenied:
        error = ""
    except EtcdError as problem:
        error = reason(problem)
    took = duration(time.monotonic() - began_s)
    if not error:
        try:
            alarms = ask(settings, endpoint, "Alarm", {"action": "GET"})["alarms"]
            error = f"Active Alarm(s): {' '.join(each['alarm'] for each in alarms)} " if alarms else ""
        except EtcdError:
            error = "Unable to fetch the alarm list"
    error = error or _alone_error(settings, endpoint)
    return {"endpoint": endpoint, "health": not error, "took": took, "error": error}


def _alone_error(settings: Settings, endpoint: str) -> str:
    """Return the error of a member that serves, but not in the cluster of its settings; or ""."""
    try:
        errors = ask(settings, endpoint, "Status")["errors"]
    except EtcdError:
        return ""  # etcd shows the status only to the role root.
    return next((error for error in errors if RUNS_ALONE in error), "")
