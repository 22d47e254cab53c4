"""The protocol of etcd discovery: each member registers at a token, and the first `size` form the cluster.

It is the same for v2 and v3, which differ only in their `Registry`. It does no I/O and reads no clock, so
that tests can run it in virtual time. Each step begins with a new listing of the token; a member that was
interrupted at any point therefore continues where it was.

Sources: etcd 3.4 etcdserver/api/v2discovery, etcd 3.7 etcdserver/api/v3discovery.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import NamedTuple, Protocol

from etcd_client.connection.session import Backoff
from etcd_server.startup.bootstrap import BootstrapError, parse_initial_cluster

log = logging.getLogger("etcd_server")

_EXCERPT = 100
"""Characters of a value of the service in a message."""


class Registration(NamedTuple):
    """One member's entry at the discovery service.

    member_id: hexadecimal. peers: "name=URL,name=URL", the peer URLs of this one member.
    """

    member_id: str
    peers: str


@dataclass(frozen=True, slots=True)
class Listing:
    """A token at `index` of its store. size: as stored; None: missing. members: oldest first."""

    size: str | None
    members: Sequence[Registration] = ()
    index: int = 0


class Outage(Exception):
    """The service does not answer now; the same request may succeed later."""


class Refusal(BootstrapError):
    """This member cannot join by this token. The text is one line that begins with etcd's words."""


class ClusterIsFull(Refusal):
    """Other members have all places. peer_urls: theirs."""

    def __init__(self, members: Sequence[Registration]) -> None:
        super().__init__(
            f"cluster is full: the token already has its {len(members)} members; add this one with "
            "'etcd-pyctl member add', and start it with the settings that this prints"
        )
        self.peer_urls = [pair.partition("=")[2] for each in members for pair in each.peers.split(",")]


class Registry(Protocol):
    """One token of a discovery service. All methods raise Outage and Refusal."""

    def read(self) -> Listing:
        """The size and the members."""

    def register(self, own: Registration) -> None:
        """Add a member, unless its ID is there."""

    def wait(self, index: int) -> None:
        """Return when a member has registered after `index`, or earlier."""


class Receipt(Protocol):
    """Durable proof that this data directory has registered, which tells a restart from a second member."""

    def is_for(self, member_id: str) -> bool:
        """Whether it was written for this member."""

    def write(self, member_id: str) -> None:
        """Write it, before the registration is sent."""


@dataclass(frozen=True, slots=True)
class Rendezvous:
    """Registers this member, and waits for the other first members.

    tell: receives the state in one line. sleep: waits for seconds.
    """

    registry: Registry
    receipt: Receipt
    backoff: Backoff
    tell: Callable[[str], None]
    sleep: Callable[[float], None]

    def join(self, own: Registration) -> str:
        """Register and wait for the others, without a time limit. Returns the first members in the form of
        --initial-cluster. Raises Refusal."""
        while True:
            try:
                members = self._step(own)
            except Outage as outage:
                pause_s = self.backoff.next_s()
                fields = {"error": str(outage), "backoff": f"{pause_s:.1f}s"}
                log.warning("retry connecting to discovery service", extra=fields)
                self.tell(f"waiting for the discovery service: {outage}")
                self.sleep(pause_s)
                continue
            if members:
                return ",".join(member.peers for member in members)
            self.backoff.reset()

    def _step(self, own: Registration) -> Sequence[Registration]:
        """All members if the cluster is complete; otherwise none."""
        listing = self.registry.read()
        size = _size(listing.size)
        members = listing.members[:size]
        registered = next((member for member in members if member.member_id == own.member_id), None)
        if registered is None:
            if len(members) == size:
                _names(members)
                raise ClusterIsFull(members)
            _names([*members, own])  # Refused now, a member does not use up a place.
            self.receipt.write(own.member_id)
            self.registry.register(own)
            self.registry.wait(listing.index)  # If the registration is lost, the next one follows a pause.
            return ()
        if registered != own or not self.receipt.is_for(own.member_id):
            raise Refusal(
                f"found duplicate id: member {own.member_id} ({registered.peers[:_EXCERPT]!r}) has "
                "registered with these peer URLs and another data directory or name; check "
                "--initial-advertise-peer-urls, --data-dir and --name, or use a new token"
            )
        names = _names(members)
        if len(members) == size:
            return members
        self.tell(f"waiting for discovery {len(members)}/{size}: {', '.join(names)}")
        self.registry.wait(listing.index)
        return ()


def _size(text: str | None) -> int:
    if text is None:
        raise Refusal(
            "size key not found: the token is wrong or has expired; 'etcd-pyctl discovery new' creates one"
        )
    if not (text.isascii() and text.isdigit() and len(text) < 20 and int(text)):
        raise Refusal(f"size key is bad: expected a number from 1 on, found {text[:_EXCERPT]!r}")
    return int(text)


def _names(members: Sequence[Registration]) -> list[str]:
    """The name of each member. Raises Refusal if two have the same, or if a registration is invalid."""
    names: list[str] = []
    for member in members:
        try:
            found = list(parse_initial_cluster(member.peers)) if member.peers.isprintable() else []
        except BootstrapError:
            found = []
        if len(found) != 1:
            raise Refusal(
                f"invalid peer URL: expected NAME=URL of one member, found {member.peers[:_EXCERPT]!r}"
            )
        if found[0] in names:
            raise Refusal(f"found duplicate name: two members have the --name {found[0][:_EXCERPT]!r}")
        names += found
    return names
