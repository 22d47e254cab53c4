"""What is left of a cluster, and whether this member may become a cluster of its own.

Without a quorum nobody can log in. So the members are asked at their peer ports, with this member's
certificate.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from functools import partial

from etcd_fleet.setup import SetupError
from etcd_server.api.proto import rpc_pb2
from etcd_server.config.settings import Config
from etcd_server.raft.quorum import majority
from etcd_server.startup.joining import FetchFailed, fetch_members, fetch_page

ASK_LIMIT_S = 5.0


@dataclass(frozen=True, slots=True)
class Seen:
    """One member. error: why it has not answered; empty if it has.

    log_end: the term and the index of its last entry; None if it has not told them.
    """

    name: str
    is_voter: bool = True
    error: str = ""
    has_leader: bool = False
    log_end: tuple[int, int] | None = None

    def __str__(self) -> str:
        if self.log_end is None:
            return f"{self.name} does not answer ({self.error or 'its metrics lack the end of its log'})"
        return f"{self.name} has the log up to entry {self.log_end[1]} of term {self.log_end[0]}"


@dataclass(frozen=True, slots=True)
class Survey:
    """This member, and the others that it knows."""

    own: Seen
    others: Sequence[Seen]

    @property
    def with_leader(self) -> list[str]:
        """The names of the members that follow a leader, or are it."""
        return [each.name for each in (self.own, *self.others) if each.has_leader]


def refuse_harm(found: Survey) -> None:
    """Raise SetupError if the cluster can still repair itself, or another survivor has newer data."""
    own = found.own
    if found.with_leader:
        raise SetupError(
            f"the quorum is not lost: {found.with_leader[0]} has a leader; see `etcd-pyctl doctor` there"
        )
    voters = [each for each in (own, *found.others) if each.is_voter]
    running = [each.name for each in voters if not each.error]
    if len(running) >= majority(len(voters)):
        raise SetupError(
            f"the quorum is not lost: {', '.join(running)} run, and are a majority; if they elect no leader, "
            "see `journalctl -u etcd-py` on each"
        )
    survivors = [each for each in (own, *found.others) if not each.error]
    if silent := [each.name for each in survivors if each.log_end is None]:
        raise SetupError(f"the data of {silent[0]} cannot be compared: upgrade and restart it")
    # The rule of raft's elections: this log has each committed entry that one of the others has.
    newest = max(survivors, key=lambda each: each.log_end or ())
    if newest is not own:
        raise SetupError(f"{newest.name} has newer data: run this command there, or stop it to give them up")


def survey(config: Config, own_id: int) -> Survey:
    """Ask the member with this configuration and ID, and all that it knows. Raises FetchFailed."""
    own_url, members = _members(config)
    own = next((member for member in members if own_id == member.ID), None)
    if own is None:
        raise FetchFailed("it is not among the members that it lists")
    seen = _ask(config, own, [own_url])
    if seen.error:
        raise FetchFailed(seen.error)
    others = sorted((member for member in members if member is not own), key=lambda member: member.name)
    with ThreadPoolExecutor() as threads:
        return Survey(seen, list(threads.map(partial(_ask, config), others)))


def _members(config: Config) -> tuple[str, Sequence[rpc_pb2.Member]]:
    """Return a URL at which this member answers, and its list of the members. Raises FetchFailed."""
    reasons = []
    for url in dict.fromkeys(config.own_peer_urls):
        try:
            remote = fetch_members(url, ASK_LIMIT_S, tls=config.peer_tls, own_urls=config.own_peer_urls)
        except FetchFailed as failure:
            reasons.append(f"{url}: {failure}")
        else:
            return url, remote.members
    raise FetchFailed("; ".join(reasons))


def _ask(config: Config, member: rpc_pb2.Member, urls: Iterable[str] = ()) -> Seen:
    """Read the metrics of a member, at these URLs or else at its peer URLs."""
    name, is_voter, error = member.name or f"{member.ID:x}", not member.isLearner, "it has no URL"
    for url in urls or member.peerURLs:
        try:
            _, page = fetch_page(
                f"{url}/metrics", ASK_LIMIT_S, tls=config.peer_tls, own_urls=config.own_peer_urls
            )
        except FetchFailed as failure:
            error = f"{url}: {failure}"
            continue
        if not _number(page, f'etcd_server_id{{server_id="{member.ID:x}"}}'):
            error = f"{url}: another member answers"
            continue
        term, index = _number(page, "etcdpy_raft_last_term"), _number(page, "etcdpy_raft_last_index")
        log_end = None if term is None or index is None else (term, index)
        return Seen(name, is_voter, "", bool(_number(page, "etcd_server_has_leader")), log_end)
    return Seen(name, is_voter, error)


def _number(page: bytes, series: str) -> int | None:
    """Return the value of one series of a page of metrics; None if it is missing."""
    found = re.search(rb"^%s (\d+(?:\.\d+)?(?:e\+\d\d)?)$" % re.escape(series.encode()), page, re.MULTILINE)
    return int(float(found[1])) if found else None
