"""The command `member replace`. It keeps no state: the list of members shows which step is next."""

from __future__ import annotations

import time
from collections.abc import Sequence
from dataclasses import replace as changed
from threading import Event
from typing import Any

import click

from etcd_client.admin.gateway import Message, call
from etcd_client.client import Client
from etcd_client.errors import EtcdError, NotFound, NotNow, OutcomeUnknown
from etcd_common.display.progress import waiting
from etcd_common.display.streams import echo
from etcd_ctl.cluster import metrics
from etcd_ctl.cluster.endpoints import member_list
from etcd_ctl.cluster.findings import SETUP_CERTIFICATE, replacement_by_invitation
from etcd_ctl.cluster.forced import warn_of_forced_members
from etcd_ctl.cluster.survey import Seen, quorum_of, survey
from etcd_ctl.commandline import ARGUMENTS, Failure, confirm
from etcd_ctl.formats.simple import start_variables
from etcd_ctl.hints import told
from etcd_ctl.settings import Duration, Settings, with_settings

_POLL_S = 0.5
_REFUSED_S = 20.0
"""A cluster refuses a change of its members until they have been connected for some seconds."""


@click.command()
@click.argument("name")
@click.option("--peer-urls", default="", help="Of the new host, comma-separated. [default: those of the old]")
@click.option(
    "--wait",
    "wait_s",
    type=Duration(can_be_zero=True),
    default="30m",
    show_default=True,
    help="How long to wait for it.",
)
@click.option("--yes", is_flag=True, help="Do not ask before the members are changed.")
@with_settings
def replace(settings: Settings, *, name: str, peer_urls: str, wait_s: float, yes: bool) -> None:
    """Replace the dead member NAME by a new one with the same name.

    Checks the quorum, removes the member, adds a learner, prints the settings of the new host, and promotes
    it when it has caught up. After an interruption, run it again.

    In a cluster from `etcd-py setup`, use `revoke member` and `invite member` instead.

    \b
    Example:
      etcd-pyctl member replace m3 --peer-urls https://10.0.0.9:2380
    """
    settings = settings.with_password()
    with settings.client() as client, waiting("asking the members"):
        members = survey(client, member_list(client)["members"])
    urls = [url.strip() for url in peer_urls.split(",") if url.strip()]
    old, learner = _roles(members, name, urls)
    if old is not None and old.status is not None:
        if urls and set(urls) != set(old.member["peerURLs"]):
            raise Failure(f"{name} is running: stop it first, or change its address with `member update`")
        if errors := [each for each in old.status["errors"] if "alarm:" not in each]:
            raise Failure(f"{name} is running: stop it first. It reports: {'; '.join(errors)}")
        echo(f"{name} is a voter and answers: there is nothing to replace")
        return
    running = _running_voters(members)
    if any(_is_from_setup(settings, voter) for voter in running):
        raise Failure(
            "a member of `etcd-py setup` needs certificates: as root on a member, run "
            f"`{replacement_by_invitation(name)}`; nothing was changed"
        )
    warn_of_forced_members(settings, [each.member for each in running])
    # A learner, also one at the old address, would refuse these calls.
    with changed(settings, discovery_srv=None).client(
        *(each.url for each in running), lasting=True
    ) as client:
        if learner is None:
            urls = urls or (old.member["peerURLs"] if old else [])
            _refuse_taken(urls, [each for each in members if each is not old])
            removal = f"Remove {name} ({old.member['ID']:x}), and add" if old else f"{name} is no member. Add"
            confirm(f"{removal} a learner at {','.join(urls)}?", yes=yes, otherwise="--yes")
            learner_id = _exchange(client, name, old, urls)
        else:
            learner_id = learner.member["ID"]
        listed = member_list(client)["members"]
        if not any(each["ID"] == learner_id and each["name"] for each in listed):
            echo("Start the new host with an empty data directory and these settings:", "")
            echo(*start_variables(listed, learner_id, name), "")
        _promote(client, name, learner_id, wait_s)
    echo(f"{name} ({learner_id:x}) has caught up, and is a voter")


def _is_from_setup(settings: Settings, member: Seen) -> bool:
    try:
        return SETUP_CERTIFICATE in metrics.read(settings, member.url, metrics.series)
    except Failure:  # Other clusters may serve no metrics at this port.
        return False


def _roles(members: Sequence[Seen], name: str, urls: Sequence[str]) -> tuple[Seen | None, Seen | None]:
    """The member to remove, or the learner that an earlier run has added. Raises Failure."""

    def is_at_urls(seen: Seen) -> bool:
        return not urls or set(urls) == set(seen.member["peerURLs"])

    named = [each for each in members if each.name == name]
    if len(named) > 1:
        raise Failure(f"{len(named)} members are named {name}; use `member remove` with an ID", ARGUMENTS)
    if named:
        (seen,) = named
        return (None, seen) if not seen.is_voter and is_at_urls(seen) else (seen, None)
    new = [each for each in members if not each.is_voter and not each.member["name"] and is_at_urls(each)]
    if len(new) != 1 and not urls:
        known = ", ".join(each.name for each in members)
        text = f"there is no member {name}, only {known}; if it was removed already, give --peer-urls"
        raise Failure(text, ARGUMENTS)
    return None, new[0] if new else None


def _running_voters(members: Sequence[Seen]) -> list[Seen]:
    """The voters that run. Raises Failure unless they are a quorum."""
    voters = [each for each in members if each.is_voter]
    running = [each for each in voters if each.status is not None and each.status["leader"]]
    if len(running) < quorum_of(len(voters)):
        raise Failure(
            f"{len(running)} of {len(voters)} voters have a leader, and a change of the members needs "
            f"{quorum_of(len(voters))}; nothing was changed; start another one, "
            "or see docs/how-to/backups.md"
        )
    return running


def _refuse_taken(urls: Sequence[str], others: Sequence[Seen]) -> None:
    """What the cluster would refuse only after the removal."""
    for url in urls:
        scheme, _, address = url.partition("://")
        if scheme not in ("http", "https") or not address.rpartition(":")[2].isdigit():
            raise Failure(f"--peer-urls {url}: expected a URL such as https://10.0.0.9:2380", ARGUMENTS)
        if owners := [each.name for each in others if url in each.member["peerURLs"]]:
            raise Failure(f"--peer-urls {url}: that is the address of {owners[0]}", ARGUMENTS)


def _exchange(client: Client, name: str, old: Seen | None, urls: Sequence[str]) -> int:
    """Returns the ID of the learner."""
    again = f"etcd-pyctl member replace {name} --peer-urls {','.join(urls)}"
    try:
        if old is not None:
            _patiently(client, "MemberRemove", {"ID": str(old.member["ID"])})
            echo(f"removed {name} ({old.member['ID']:x}); after an interruption: {again}")
        added = _patiently(client, "MemberAdd", {"peerURLs": list(urls), "isLearner": True})["member"]
    except EtcdError as error:
        # No member tells its --max-learners, so this cannot be checked before the removal.
        first = "promote or remove the other learner; then, " if "too many learner" in error.text else ""
        raise Failure(f"{error}; {first}to go on: {again}") from error
    echo(f"added the learner {added['ID']:x}")
    return int(added["ID"])


def _patiently(client: Client, method: str, body: dict[str, Any]) -> Message:
    end_s = time.monotonic() + _REFUSED_S
    while True:
        try:
            return call(client, method, body)
        except (NotNow, OutcomeUnknown) as error:
            if "unhealthy cluster" not in error.text or time.monotonic() > end_s:
                raise
        Event().wait(_POLL_S)


def _passes(error: EtcdError) -> bool:
    """Whether a refusal is temporary: the learner is still behind, or someone else has just promoted it."""
    return "can only promote a learner" in error.text


def _promote(client: Client, name: str, learner_id: int, wait_s: float) -> None:
    end_s, why = time.monotonic() + wait_s, "it has not started"
    with waiting(f"waiting for {name} to start and catch up"):
        while True:
            try:
                own = [each for each in member_list(client)["members"] if each["ID"] == learner_id]
                if not own:
                    raise NotFound(f"the learner {learner_id:x} was removed meanwhile")
                if own[0]["isLearner"] and own[0]["name"]:
                    call(client, "MemberPromote", {"ID": str(learner_id)})
                if own[0]["name"]:
                    return
            except EtcdError as error:
                if not isinstance(error, NotNow | OutcomeUnknown) and not _passes(error):
                    raise
                why = told(error)
            if time.monotonic() >= end_s:
                raise Failure(f"{name} is still a learner: {why}; to go on: etcd-pyctl member replace {name}")
            Event().wait(_POLL_S)
