"""What the hosts' reports say about key pairs: who lacks one, and which were replaced. Pure.

An agent reports its key pairs with each resource. An older agent reports none, and would give the sealed text
to its service. The reports of a stopped agent count too, because it will start again.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from typing import Any, NamedTuple, Protocol

from etcd_common.display import printable

KEY_PAIRS = "key_pairs"
"""The field of a resource's report with the IDs of the host's key pairs."""
REPLACED_PAIRS = "replaced_pairs"
"""The field with the ID of the successor of each pair that one of the host's pairs has replaced."""
CURE = "run `etcd-py-agent secret add <KEY-FILE` there, after an upgrade if the agent lacks that command"
_NAMED_HOSTS = 5


class Reports(Protocol):
    """The reports of one host."""

    @property
    def name(self) -> str: ...

    @property
    def is_alive(self) -> bool: ...

    @property
    def resources(self) -> Mapping[str, Mapping[str, Any]]: ...


class Lack(NamedTuple):
    """Hosts that lack a key pair, and a key that needs it."""

    key_pair: str
    key: str
    hosts: list[str]

    def __str__(self) -> str:
        more = f" and {len(self.hosts) - _NAMED_HOSTS} more" if self.hosts[_NAMED_HOSTS:] else ""
        names = ", ".join(self.hosts[:_NAMED_HOSTS]) + more
        return printable(f"{self.key} cannot be opened without the key pair {self.key_pair} on {names}")


def replacements(hosts: Iterable[Reports]) -> dict[str, str]:
    """Return a map from the ID of each key pair that a host reports as replaced to the ID of its
    replacement.
    """
    fields = (report.get(REPLACED_PAIRS) for host in hosts for report in host.resources.values())
    return {
        old: printable(str(new)) for each in fields if isinstance(each, dict) for old, new in each.items()
    }


def lacks(key_pairs: Mapping[str, str], hosts: Iterable[Reports]) -> list[Lack]:
    """Return each key pair that a host lacks, although it reads a key with that pair."""
    by_root: dict[str, dict[str, str]] = {}
    for key, key_pair in sorted(key_pairs.items()):
        for root in _roots_of(key):
            by_root.setdefault(root, {}).setdefault(key_pair, key)
    found: dict[str, Lack] = {}
    for host in hosts:
        missing = {
            key_pair: key
            for report in host.resources.values()
            for root in _texts(report.get("keys"))
            for key_pair, key in by_root.get(root, {}).items()
            if key_pair not in _texts(report.get(KEY_PAIRS))
        }
        for key_pair, key in missing.items():
            found.setdefault(key_pair, Lack(key_pair, key, [])).hosts.append(host.name)
    return list(found.values())


def _roots_of(key: str) -> Iterator[str]:
    """Yield the roots of the subtrees that have the key; "" is the whole store."""
    while key:
        yield key
        key = key.rpartition("/")[0]
    yield ""


def _texts(field: object) -> list[str]:
    return list(map(str, field)) if isinstance(field, list) else []
