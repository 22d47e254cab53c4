"""The commands on the members of the cluster: `member` and `move-leader`."""

from __future__ import annotations

import click

from etcd_ctl.cluster.endpoints import ask
from etcd_ctl.commandline import ARGUMENTS, Failure
from etcd_ctl.formats import show
from etcd_ctl.output import show_answer
from etcd_ctl.settings import Settings, with_settings


class MemberId(click.ParamType[int]):
    """The ID of a member, in hexadecimal as `member list` prints it."""

    name = "MEMBER"

    def convert(self, value: object, param: click.Parameter | None, context: click.Context | None) -> int:
        if isinstance(value, int):
            return value
        try:
            return int(str(value), 16)
        except ValueError:
            text = f"bad member ID {value!r}: expected it in hexadecimal; `etcd-pyctl member list` shows it"
            raise Failure(text, ARGUMENTS) from None


_MEMBER = click.argument("member_id", type=MemberId(), metavar="MEMBER")
_URLS = click.option("--peer-urls", default="", help="URLs of the member for other members, comma-separated.")


@click.group()
def member() -> None:
    """Members of the cluster: list, add, remove, update, promote. A member is named by its ID.

    \b
    Examples:
      etcd-pyctl member list -w table
      etcd-pyctl member add m4 --peer-urls http://10.0.0.4:2380
    """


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


@member.command()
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
    show_answer(settings, "MemberAdd", request, name=name, peer_urls=peer_urls)


@member.command()
@_MEMBER
@with_settings
def remove(settings: Settings, *, member_id: int) -> None:
    """Remove a member. Its ID can never return to the cluster.

    \b
    Example:
      etcd-pyctl member remove 8e9e05c52164694d
    """
    show_answer(settings, "MemberRemove", {"ID": str(member_id)}, member_id=member_id)


@member.command()
@_MEMBER
@_URLS
@with_settings
def update(settings: Settings, *, member_id: int, peer_urls: str) -> None:
    """Change the URLs of a member for other members.

    \b
    Example:
      etcd-pyctl member update 8e9e05c52164694d --peer-urls http://10.0.0.9:2380
    """
    request = {"ID": str(member_id), "peerURLs": _listed(peer_urls)}
    show_answer(settings, "MemberUpdate", request, member_id=member_id)


@member.command()
@_MEMBER
@with_settings
def promote(settings: Settings, *, member_id: int) -> None:
    """Give a learner a vote, once it has caught up with the leader.

    \b
    Example:
      etcd-pyctl member promote 8e9e05c52164694d
    """
    show_answer(settings, "MemberPromote", {"ID": str(member_id)}, member_id=member_id)


@click.command("move-leader")
@click.argument("target", type=MemberId(), metavar="MEMBER")
@with_settings
def move_leader(settings: Settings, *, target: int) -> None:
    """Make another member the leader. The present leader must be among the endpoints.

    \b
    Example:
      etcd-pyctl --endpoints 10.0.0.1:2379,10.0.0.2:2379,10.0.0.3:2379 move-leader 8e9e05c52164694d
    """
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
