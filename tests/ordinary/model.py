"""What the tables in `changes/` are made of. It is only data; `host.py` carries it out.

In each text, `<name>` stands for the fixture of that name in `fixtures.py`, or for a place on the host:
`<files>` is the folder whose files are compared, `<host>` the folder above it, and `<group>` its group.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import KW_ONLY, dataclass, field
from typing import Any

Keys = Mapping[str, Any]
"""Values by key, relative to the prefix of the setup. What is neither text nor bytes is written as JSON."""

DELETED = object()
"""As a value: deletes the key, or all keys below one that ends with a slash."""
EXPIRED = object()
"""As a value: ends the lease of the key."""


@dataclass(frozen=True)
class Leased:
    """A value with a lease of its own."""

    value: Any


@dataclass(frozen=True)
class Service:
    """A program that runs in the foreground on the host, and is ready when it has created these paths."""

    command: str
    creates: Sequence[str]


@dataclass(frozen=True)
class Setup:
    """A host as an administrator has set it up with the older release."""

    prefix: str
    keys: Keys
    _: KW_ONLY
    command: str = ""
    """The command of the agent that writes the resource file, such as `init --plugin files`."""
    settings: Mapping[str, Any] = field(default_factory=dict)
    """Edits of that file, by dotted name. They keep the agent away from the services of the machine."""
    resource: str = ""
    """Instead of `command`: the text of a resource file."""
    files: Mapping[str, str] = field(default_factory=dict)
    """Further files, relative to `<host>`."""
    agent: str = ""
    """Further tables of agent.toml."""
    service: Service | None = None
    grants: str = ""
    """Options of `invite agent`. With them, the store has TLS and users, and the agent its group's role."""


@dataclass(frozen=True)
class Change:
    """One change on a host that has applied the keys of its setup."""

    setup: Setup
    name: str
    writes: Keys
    _: KW_ONLY
    before: Keys = field(default_factory=dict)
    """Keys that the host has applied in addition to those of the setup, or in their place."""
    commands: Sequence[str] = ()
    """Commands of etcd-pyctl before the writes. They are run with the release whose agent gets the change."""
    fails: bool = False
    """The service fails with the change, so the agent must restore the old files and exit with 5."""
