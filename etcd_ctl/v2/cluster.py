"""The commands of etcdctl's v2 mode on the cluster: `cluster-health`, `member`, `backup`, `import`.

Output and exit statuses are those of etcdctl 3.4 (etcdctl/ctlv2/command). `cluster-health` is also a command
without ETCDCTL_API=2, because many instructions for etcd have it.
"""

from __future__ import annotations

import json
import math
import shutil
import subprocess
import sys
import sysconfig
import threading
from collections.abc import Iterator
from datetime import UTC, datetime
from typing import Any

import click

from etcd_client.client import Client
from etcd_client.connection.pages import Page
from etcd_client.errors import EtcdError
from etcd_common.display.streams import echo, write_lines
from etcd_ctl.commandline import Failure
from etcd_ctl.settings import Settings, with_settings
from etcd_ctl.v2.session import REFUSED, UNHEALTHY, Session, end_with, expected, reason_of

MEMBERS = "/v2/members"
_PAUSE_S = 10.0
_FOREVER = click.option("--forever", "-f", is_flag=True, help="Every 10 seconds, until it is interrupted.")


# --- cluster-health -----------------------------------------------------------------------------------------


@click.command("cluster-health")
@_FOREVER
@click.pass_obj
def cluster_health(session: Session, forever: bool) -> None:
    """Check the health of all members."""
    _health(session.client, forever)


@click.command("cluster-health")
@_FOREVER
@with_settings
def cluster_health_v3(settings: Settings, *, forever: bool) -> None:
    """Check the health of all members, as etcdctl did before v3. `endpoint health` has more options.

    \b
    Example:
      etcd-pyctl cluster-health
    """
    with settings.client() as client:
        _health(client, forever)


def _health(client: Client, forever: bool) -> None:
    """Print the health of each member. Ends the program with etcdctl's status unless all are healthy."""
    pages = client.pages()
    try:
        members = _members(pages.fetch("GET", MEMBERS))
    except EtcdError as error:
        write_lines("cluster may be unhealthy: failed to list members")
        raise Failure(f" {error}", REFUSED) from None
    while True:
        healthy = [_is_healthy(client, member) for member in members]
        write_lines(
            f"cluster is {'healthy' if all(healthy) else 'degraded' if any(healthy) else 'unavailable'}"
        )
        if not any(healthy) and (diagnosis := pages.session.diagnosis(pages.session.preferred())):
            echo(diagnosis, err=True)
        if not forever:
            if not all(healthy):
                sys.exit(UNHEALTHY)
            return
        write_lines("", "next check after 10 second...", "")
        threading.Event().wait(_PAUSE_S)


def _is_healthy(client: Client, member: dict[str, Any]) -> bool:
    """Whether a member says that it is healthy, at its first URL that answers. Prints what it found."""
    name, urls = member["id"], member["clientURLs"]
    if not urls:
        write_lines(f"member {name} is unreachable: no available published client urls")
        return False
    for url in urls:
        try:
            said = client.pages().fetch("GET", "/health", endpoint=url).document()
        except EtcdError as error:
            write_lines(f"failed to check the health of member {name} on {url}: {error.text}")
            continue
        if not isinstance(said, dict):
            write_lines(f"failed to check the health of member {name} on {url}: expected JSON")
            continue
        healthy = said.get("health") in ("true", True)
        word = "healthy" if healthy else "unhealthy"
        write_lines(f"member {name} is {word}: got {word} result from {url}")
        return healthy
    write_lines(f"member {name} is unreachable: [{' '.join(urls)}] are all unreachable")
    return False


# --- member -------------------------------------------------------------------------------------------------


@click.group()
def member() -> None:
    """Members of the cluster: list, add, remove, update."""


@member.command("list")
@click.pass_obj
def list_(session: Session) -> None:
    """List the members."""
    found = _members(expected(session.fetch("GET", MEMBERS), 200))
    leader = session.fetch("GET", f"{MEMBERS}/leader")
    if leader.status != 200:
        end_with(f"Failed to get leader:  {reason_of(leader)}")
    leads = leader.document()["id"]
    for each in found:
        peers = ",".join(each["peerURLs"])
        if not each["name"]:
            write_lines(f"{each['id']}[unstarted]: peerURLs={peers}")
            continue
        clients, is_leader = ",".join(each["clientURLs"]), str(each["id"] == leads).lower()
        write_lines(
            f"{each['id']}: name={each['name']} peerURLs={peers} clientURLs={clients} isLeader={is_leader}"
        )


@member.command()
@click.argument("name")
@click.argument("peer_url")
@click.pass_obj
def add(session: Session, name: str, peer_url: str) -> None:
    """Add a member: its NAME and PEER_URL. Prints the variables for its first start."""
    added = expected(session.fetch("POST", MEMBERS, {"peerURLs": [peer_url]}), 201).document()["id"]
    write_lines(f"Added member named {name} with ID {added} to cluster", "")
    cluster = ",".join(
        f"{name if each['id'] == added else each['name']}={url}"
        for each in _members(expected(session.fetch("GET", MEMBERS), 200))
        for url in each["peerURLs"]
    )
    write_lines(
        f'ETCD_NAME="{name}"', f'ETCD_INITIAL_CLUSTER="{cluster}"', 'ETCD_INITIAL_CLUSTER_STATE="existing"'
    )


@member.command()
@click.argument("member_id")
@click.pass_obj
def remove(session: Session, member_id: str) -> None:
    """Remove the member with this ID."""
    known = _members(expected(session.fetch("GET", MEMBERS), 200))
    for each in known:
        if each["name"] == member_id:
            echo(f"{member_id} is the name of a member: expected its ID, {each['id']}", err=True)
    if all(each["id"] != member_id for each in known):
        end_with(f"Couldn't find a member in the cluster with an ID of {member_id}.")
    expected(session.fetch("DELETE", f"{MEMBERS}/{member_id}"), 204, 410)
    write_lines(f"Removed member {member_id} from cluster")


@member.command()
@click.argument("member_id")
@click.argument("peer_urls")
@click.pass_obj
def update(session: Session, member_id: str, peer_urls: str) -> None:
    """Change the PEER_URLS of a member, comma-separated."""
    expected(session.fetch("PUT", f"{MEMBERS}/{member_id}", {"peerURLs": peer_urls.split(",")}), 204)
    write_lines(f"Updated member with ID {member_id} in cluster")


def _members(page: Page) -> list[dict[str, Any]]:
    """The members in an answer. Raises Failure."""
    try:
        return list(page.document()["members"])
    except (KeyError, TypeError):
        text = f" {page.endpoint}: expected the list of members, got status {page.status}"
        raise Failure(text, REFUSED) from None


# --- backup -------------------------------------------------------------------------------------------------

_UTILITY = "etcd-pyutl"


@click.command()
@click.option("--data-dir", required=True, help="The data directory of a member of etcd-py.")
@click.option("--wal-dir", help="Accepted: the data directory has a link to the log.")
@click.option("--backup-dir", required=True, help="The directory to make.")
@click.option("--backup-wal-dir", default="", help="The directory for its log, if it is another one.")
@click.option("--with-v3", is_flag=True, help="Accepted: the keys of v3 are always included.")
def backup(data_dir: str, wal_dir: str | None, backup_dir: str, backup_wal_dir: str, with_v3: bool) -> None:
    """Copy the data of a member to a directory from which a new cluster can start.

    It runs `etcd-pyutl backup copy`, which is part of the server.
    """
    program = shutil.which(_UTILITY, path=sysconfig.get_path("scripts")) or shutil.which(_UTILITY)
    if program is None:
        raise Failure(f"{_UTILITY} is not installed: expected the machine of a member")
    target = [f"--data-dir={backup_dir}", f"--wal-dir={backup_wal_dir}"]
    command = [program, "backup", "copy", *target, "--", data_dir]
    # As in etcdctl, what has been done is told on standard error.
    sys.exit(subprocess.run(command, stdout=sys.stderr, check=False).returncode)


# --- import -------------------------------------------------------------------------------------------------

_SHORTEST_TTL_S = 300


@click.command("import")
@click.option("--snap", default="", help="A snapshot of etcd 0.4: the store as JSON.")
@click.option("--hidden", multiple=True, help="Also this hidden directory; can be repeated.")
@click.option("-c", "clients", type=int, default=10, help="Accepted: the keys are written one by one.")
@click.pass_obj
def import_(session: Session, snap: str, hidden: tuple[str, ...], clients: int) -> None:
    """Write the keys of a snapshot of etcd 0.4. A TTL below 300 seconds becomes 300."""
    if not snap:
        raise Failure("no snapshot file provided (use --snap)")
    try:
        with open(snap, encoding="utf-8") as file:
            root = json.load(file)["Root"]
        files = [each for top in ("/", *hidden) for each in _files(root, top)]
    except OSError as error:
        raise Failure(f"cannot read snapshot file {snap}: {error.strerror}") from None
    except (ValueError, KeyError, TypeError, AttributeError):
        raise Failure(f"{snap}: expected the store of etcd 0.4 as JSON") from None
    write_lines(f"starting to import snapshot {snap} with {clients} clients")
    for key, value, ttl_s in files:
        session.ask("PUT", key, value=value, ttl=max(ttl_s, _SHORTEST_TTL_S) if ttl_s else None)
    write_lines(f"finished importing {len(files)} keys")


def _files(root: dict[str, Any], top: str) -> Iterator[tuple[str, str, int]]:
    """(key, value, TTL in seconds) of all files at and below `top`. Raises KeyError if it does not exist."""
    names = [name for name in top.split("/") if name]
    node = root
    for name in names:
        node = node["Children"][name]
    left = [("/" + "/".join(names), node, 0)]
    while left:
        key, node, ttl_s = left.pop()
        ttl_s = _ttl_s(str(node.get("ExpireTime", ""))) or ttl_s
        children = node.get("Children")
        if children is None:
            yield key, str(node["Value"]), ttl_s
            continue
        shown = [name for name in sorted(children, reverse=True) if not name.startswith("_")]
        left += [(f"{key.rstrip('/')}/{name}", children[name], ttl_s) for name in shown]


def _ttl_s(expires: str) -> int:
    """The time left until then, at least a second; 0 for Go's zero time, which means never."""
    if not expires or expires.startswith("0001-"):
        return 0
    whole = expires[:19] + "+00:00"  # of the fraction and the zone, which etcd writes as UTC, nothing counts
    left_s = (datetime.fromisoformat(whole) - datetime.now(UTC)).total_seconds()
    return max(1, math.ceil(left_s))
