"""What a resource's files point to, and the answer to trying it: the values of the hooks for probes. Pure."""

from __future__ import annotations

import enum
import hashlib
import json
from collections.abc import Mapping
from dataclasses import dataclass, field, replace

FAILS_LABEL, UNTRIED_LABEL, WARNS_LABEL, LOGINS_LABEL = LABELS = (
    "the probe fails: ",
    "cannot be tried: ",
    "the probe warns: ",
    "logins: ",
)
"""A warning that begins with a label has no secret: it is a probe's, or tells who can log in to a pool."""
REHEARSAL = "rehearsal"
"""The name under which a rehearsal stops a change. The lines of its report begin with it too."""
NO_CONTAINER = "the container is not running"
"""The cause of a probe that can be tried after the container's start."""


@dataclass(frozen=True, slots=True)
class Target:
    """An upstream, a database or the like. The agent saves it, so ``plugin`` can try it again later.

    Its name and addresses are shown in messages and reports, also those of a sensitive resource.
    """

    plugin: str
    name: str
    """Such as "upstream app". It stays the same when the addresses change."""
    addresses: tuple[str, ...] = ()
    settings: Mapping[str, str] = field(default_factory=dict)
    """How the addresses are reached, such as the settings of TLS. The ``role`` "any" needs no primary."""
    login: Mapping[str, str] | None = field(default=None, repr=False)
    """The secrets to send. None: only test whether an address answers."""
    registrations: Mapping[str, str] = field(default_factory=dict)
    """The absolute key of each address that a program has registered."""
    drained: tuple[str, ...] = ()
    """Addresses that are left out because they are drained."""
    requests: Mapping[str, str] = field(default_factory=dict)
    """What to ask the addresses for ``probe.compare``, in the plugin's own form. Not part of ``digest``."""
    is_routed: bool = False
    """Whether a site in the resource's own files passes requests to it. Not part of ``digest``."""

    @property
    def sites(self) -> list[str]:
        """The web server's sites that pass requests to this target: the names in ``requests`` that begin with
        "site ".
        """
        return [name for name in self.requests if name.startswith("site ")]

    @property
    def digest(self) -> str:
        """Differs whenever a probe would reach something else, or in another way."""
        login = self.login and dict(self.login)
        parts = [self.plugin, self.name, self.addresses, dict(self.settings), login]
        return hashlib.sha256(json.dumps(parts, sort_keys=True).encode()).hexdigest()


class ProbeResult(enum.StrEnum):
    """Whether a target works from this host."""

    WORKS = "works"
    FAILS = "fails"
    CANNOT_BE_TRIED = "cannot be tried"


@dataclass(frozen=True, slots=True)
class Probe:
    """The answer about the target of the name ``target``.

    ``address`` and ``cause`` say what is wrong; for a target that works, they are a warning. Everyone who can
    read the hosts' reports sees them, so they must not quote a server, which may repeat the login.
    """

    target: str
    result: ProbeResult
    address: str = ""
    cause: str = ""
    is_rejected: bool = False
    """The server may count this attempt against the account or the host, so it is repeated rarely."""
    doubts: tuple[str, ...] = ()
    """What breaks most applications, but not all, such as a server that takes no writes.

    The probe fails for a doubt that the value in force does not have.
    """
    counts_against: str = field(default="", compare=False)
    """What MySQL may lock for this attempt: "account" for a wrong password, "host" for a broken handshake."""
    server_marks: tuple[str, ...] = field(default=(), compare=False)
    """Digests of what a server shows at all its addresses, such as its version. "" is an unknown mark."""
    is_locked: bool = field(default=False, compare=False)
    """The server refuses the account, whatever the password is."""
    rights: Mapping[str, str] = field(default_factory=dict, hash=False, repr=False)
    """The login's privileges by table or sequence, in PostgreSQL's letters "rawdU", and "o" for an owner.

    "s" marks a server that takes no writes. The name "" says that the list is incomplete.
    """
    ruled_out: tuple[str, ...] = field(default=(), compare=False)
    """The doubts that a failed probe is known to lack, because their steps need no server."""
    minor_doubts: tuple[str, ...] = field(default=(), compare=False)
    """Those of ``doubts`` that many applications work with. Without ``probe.compare`` they only warn."""
    tolerated: tuple[str, ...] = field(default=(), compare=False)
    """The beginnings of doubts that cost this value's users nothing, as a standby for a user who only reads.

    They do not count against the next value.
    """

    def __str__(self) -> str:
        return ": ".join(filter(None, (self.target, self.address, self.cause)))


@dataclass(frozen=True, slots=True)
class SavedTarget:
    """A target with its latest probe, if it has had one. ``digest`` covers a login that was not saved."""

    target: Target
    digest: str
    probe: Probe | None = None
    earlier: Probe | None = None
    """The last working probe under this name, also of an earlier value, while ``probe`` does not work."""

    @property
    def last_working(self) -> Probe | None:
        return self.probe if self.probe and self.probe.result is ProbeResult.WORKS else self.earlier

    def with_probe(self, probe: Probe | None) -> SavedTarget:
        """Return the target with a later probe."""
        works = probe is not None and probe.result is ProbeResult.WORKS
        return replace(self, probe=probe, earlier=None if works else self.last_working)
