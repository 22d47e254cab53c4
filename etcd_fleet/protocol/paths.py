"""The names of the keys that agents write: those of reports, of a rollout group, and of its copies. Pure."""

from __future__ import annotations

from dataclasses import dataclass
from functools import lru_cache
from urllib.parse import quote


@lru_cache(maxsize=1 << 14)
def key_part(name: str) -> str:
    """Return a name as one part of a key: "/" and what is not printable is percent-encoded."""
    return quote(name, safe="@:+=,")


def host_key(prefix: str, host: str) -> str:
    """Return the key of a host's report about itself, which exists while its agent lives."""
    return f"{prefix}/{key_part(host)}"


def resource_key(prefix: str, host: str, resource: str) -> str:
    """Return the key of a host's report about one resource."""
    return f"{prefix}/{key_part(host)}/{key_part(resource)}"


PLAN_PARTS = 4
"""A request for plans that is too large for one key has this many parts. Its own key then only says so."""


def plan_part(request_key: bytes, number: int) -> bytes:
    """Return the key for piece ``number`` of a plan request that is split across several keys."""
    return b"%b.part%d" % (request_key, number)


def plan_requests(prefix: str, group: str = "") -> str:
    """Return the prefix of the requests for plans that go to one group, or else to all agents."""
    return f"{prefix}/group/{key_part(group)}/" if group else f"{prefix}/request/"


def copies_folder(prefix: str, group: str, resource: str, root: str) -> str:
    """Return the prefix of the copies of one subtree's values. ``prefix`` is ``last_good_prefix``."""
    return f"{prefix}/{key_part(group)}/{key_part(resource)}/{key_part(root)}/"


@dataclass(frozen=True, slots=True)
class Paths:
    """The keys of one rollout group. ``Group.take`` parses them."""

    prefix: str
    group: str

    @property
    def top(self) -> str:
        """The prefix of all keys of the group."""
        return f"{self.prefix}/{key_part(self.group)}/"

    @property
    def shared(self) -> tuple[str, str]:
        """The range of all keys but the assignments, which sort last."""
        return self.top, self.folder("work")

    def key(self, kind: str, *names: object) -> str:
        """Return the key ``KIND/NAME/...`` of the group, with the names escaped."""
        return "/".join([f"{self.top}{kind}", *map(key_part, map(str, names))])

    def folder(self, kind: str) -> str:
        """Return the prefix of all keys of one kind."""
        return f"{self.top}{kind}/"

    def of_resource(self, resource: str) -> list[str]:
        """Return the keys at or below which a resource has records without a lease."""
        kinds = (
            "log",
            "base",
            "good",
            "held",
            "state",
            "history",
            "keys",
            "exposed",
            "failed",
            "settings",
            "undo",
            "promote",
        )
        return [self.key(kind, resource) for kind in kinds]

    # --- written by hosts ---

    def member(self, member: str) -> str:
        """Return the key of a ``Member``."""
        return self.key("member", member)

    def status(self, resource: str, member: str) -> str:
        """Return the key of a ``HostStatus``."""
        return self.key("position", resource, member)

    def exposure(self, resource: str, member: str) -> str:
        """Return the key of an ``Exposure``."""
        return self.key("exposed", resource, member)

    def slot(self, index: int) -> str:
        """Return the key of a ``Slot``."""
        return f"{self.slots}{index}"

    @property
    def slots(self) -> str:
        """The prefix of all slots."""
        return self.folder("slot")

    def failure(self, resource: str, host: str) -> str:
        """Return the key of a ``Failure``."""
        return self.key("failed", resource, host)

    @property
    def failures(self) -> str:
        """The prefix of all failures."""
        return self.folder("failed")

    def key_list(self, resource: str, name: str) -> str:
        """Return the key of a ``KeyList``."""
        return self.key("keys", resource, name)

    # --- written by the coordinator ---

    @property
    def coordinator(self) -> str:
        """The key of the election. It holds the winner's ``Member``."""
        return f"{self.top}coordinator"

    def assignment(self, member: str) -> str:
        """Return the key of an ``Assignment``."""
        return self.key("work", member)

    def progress(self, resource: str) -> str:
        """Return the key of the ``Progress`` of the resource's latest rollout."""
        return self.key("state", resource)

    def history(self, resource: str, number: int) -> str:
        """Return the key of the ``Progress`` of an ended rollout."""
        return self.key("history", resource, f"{number:010}")

    def log(self, resource: str) -> str:
        """Return the key that stores the resource's log of writes, a ``GroupLog``."""
        return self.key("log", resource)

    def base(self, resource: str, root: str) -> str:
        """Return the name of the record that says which keys the subtree ``root`` had, before the oldest
        write that the coordinator's log of the resource still lists.
        """
        return self.key("base", resource, root)

    def settings(self, resource: str) -> str:
        """Return the key of the ``SettingsInForce``."""
        return self.key("settings", resource)

    # --- written by operators ---

    @property
    def policy(self) -> str:
        """The key of the ``GroupPolicy``. It is not below ``top``, because agents may write all of that."""
        return self.top.removesuffix("/")

    @property
    def refresh(self) -> str:
        """The key whose put asks all quiet members for their statuses."""
        return f"{self.top}refresh"

    @property
    def policy_copy(self) -> str:
        """The key of the policy's copy, which the coordinator keeps equal to it."""
        return f"{self.top}policy"

    @property
    def retry(self) -> str:
        """The key whose put makes each host try again what it has refused until then."""
        return f"{self.top}retry"

    @property
    def protocol(self) -> str:
        """The key that stores the version of the rollout protocol to which the group has upgraded.

        The group's coordinator writes it too.
        """
        return f"{self.top}protocol"

    # --- written by operators; after failures, the first two also by the coordinator ---

    @property
    def halt(self) -> str:
        """The key of the ``Halt``."""
        return f"{self.top}halt"

    def undo(self, resource: str) -> str:
        """Return the key of the ``Request`` for an undo. The undo is in force while it exists."""
        return self.key("undo", resource)

    def promotion(self, resource: str) -> str:
        """Return the key of the ``Request`` for a promotion."""
        return self.key("promote", resource)

    def force(self, resource: str) -> str:
        """Return the key of a ``Force``. It is in this folder because operators may write there."""
        return self.key("promote", resource, "force")

    def release(self, resource: str) -> str:
        """Return the key of the ``Request`` that sends out the held parts of a rollout; with 0, of all."""
        return self.key("promote", resource, "release")
