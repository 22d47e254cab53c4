"""The commands on the members of the cluster: `member` and `move-leader`."""

from __future__ import annotations

import re

import click

from etcd_client.admin.gateway import call
from etcd_common.display.progress import waiting
from etcd_ctl.cluster.endpoints import ask, member_list
from etcd_ctl.cluster.forced import warn_of_forced_members
from etcd_ctl.cluster.replace import replace
from etcd_ctl.commandline import ARGUMENTS, Failure
from etcd_ctl.formats import show
from etcd_ctl.output import show_answer
from etcd_ctl.settings import Settings, with_settings

_HEXADECIMAL = re.compile(r"(0x)?[0-9a-f]+", re.IGNORECASE)
_LONG_ID = 12
"""So many hexadecimal digits are an ID. Fewer may be a name, such as db1."""


def id_of(settings: Settings, text: str) -> int:
    """The ID for a name, or for an ID in hexadecimal as `member list` prints it. Raises Failure."""
    is_number = _HEXADECIMAL.fullmatch(text) is not None
    if is_number and len(text) >= _LONG_ID:
        return int(text, 16)
    with settings.client() as client:
        members = member_list(client)["members"]
    named = [int(each["ID"]) for each in members if each["name"] == text != ""]
    if len(named) == 1 or (is_number and not named):
        return named[0] if named else int(text, 16)
    names = ", ".join(f"{each['name'] or '(not started)'} is {each['ID']:x}" for each in members)
    raise Failure(f"bad member ID {text!r}: expected the name or the ID of one member: {names}", ARGUMENTS)


_MEMBER = click.argument("name", metavar="MEMBER")
_URLS = click.option("--peer-urls", default="", help="URLs of the member for other members, comma-separated.")


@click.group(short_help="List and change the members of the cluster.")
def member() -> None:
    """Members of the cluster: list, add, remove, update, promote, replace. MEMBER is a name or an ID.

    \b
    Examples:
      etcd-pyctl member list -w table
      etcd-pyctl member add m4 --peer-urls http://10.0.0.4:2380
    """


member.add_command(replace)


@member.command("list")
@click.option("--consistency", type=click.Choice(["l", "s"]), default="l", help="Linearizable, serializable.")
@with_settings
def list_(settings: Settings, *, consistency: str) -> None:
    """List the members.

    \b
    Example:
      etcd-pyctl member list -w table
    """
    show_answer(settings, "MemberList", {"linearizable": consistency == "l"})


@member.command(short_help="Add a member.")
@click.argument("name")
@click.argument("more", nargs=-1, metavar="")
@_URLS
@click.option("--learner", is_flag=True, help="Add it without a vote, until `member promote`.")
@with_settings
def add(settings: Settings, *, name: str, more: tuple[str, ...], peer_urls: str, learner: bool) -> None:
    """Add a member, and print the variables that it must be started with.

    \b
    Example:
      etcd-pyctl member add m4 --peer-urls http://10.0.0.4:2380 --learner
    """
    if more:
        urls = [f", did you mean --peer-urls={word}" for word in more if word.lower().startswith("http")]
        raise Failure(f"too many arguments{''.join(urls)}", ARGUMENTS)
    request = {"peerURLs": _listed(peer_urls), "isLearner": learner}
    with settings.client() as client, waiting("waiting for the server"):
        added = call(client, "MemberAdd", request)
    show(settings, "MemberAdd", added, name=name, peer_urls=peer_urls)
    warn_of_forced_members(settings, added["members"])


@member.command()
@_MEMBER
@with_settings
def remove(settings: Settings, *, name: str) -> None:
    """Remove a member. Its ID can never return to the cluster.

    In a cluster from `etcd-py setup`, use `revoke member` instead, which also deletes the member's user.

    \b
    Example:
      etcd-pyctl member remove m3
    """
    member_id = id_of(settings, name)
    show_answer(settings, "MemberRemove", {"ID": str(member_id)}, member_id=member_id)


@member.command()
@_MEMBER
@_URLS
@with_settings
def update(settings: Settings, *, name: str, peer_urls: str) -> None:
    """Change the URLs of a member for other members.

    \b
    Example:
      etcd-pyctl member update 8e9e05c52164694d --peer-urls http://10.0.0.9:2380
    """
    member_id = id_of(settings, name)
    request = {"ID": str(member_id), "peerURLs": _listed(peer_urls)}
    show_answer(settings, "MemberUpdate", request, member_id=member_id)


@member.command()
@_MEMBER
@with_settings
def promote(settings: Settings, *, name: str) -> None:
    """Give a learner a vote, once it has caught up with the leader.

    \b
    Example:
      etcd-pyctl member promote 8e9e05c52164694d
    """
    member_id = id_of(settings, name)
    show_answer(settings, "MemberPromote", {"ID": str(member_id)}, member_id=member_id)


@click.command("move-leader")
@_MEMBER
@with_settings
def move_leader(settings: Settings, *, name: str) -> None:
    """Make another member the leader. The present leader must be among the endpoints.

    \b
    Example:
      etcd-pyctl --endpoints 10.0.0.1:2379,10.0.0.2:2379,10.0.0.3:2379 move-leader 8e9e05c52164694d
    """
    target = id_of(settings, name)
    endpoints = settings.listed()
    for endpoint in endpoints:
        status = ask(settings, endpoint, "Status")
        leader = status["leader"]
        if leader == status["header"]["member_id"]:
            done = ask(settings, endpoint, "MoveLeader", {"targetID": str(target)})
            show(settings, "MoveLeader", done, leader=leader, target=target)
            return
    with settings.client() as client:
        advice = client._session.diagnosis(client.endpoints[0]) or "give the endpoints of all members"
    raise Failure(f"no leader endpoint given at {', '.join(endpoints)}; {advice}", ARGUMENTS)


def _listed(urls: str) -> list[str]:
    if not urls:
        raise Failure("member peer urls not provided: expected --peer-urls", ARGUMENTS)
    return urls.split(",")
