"""What a command that writes keys was told about the hosts."""

from __future__ import annotations

import math
from collections.abc import Mapping, Set
from dataclasses import dataclass, field
from typing import TYPE_CHECKING

from etcd_client.internal_keys import AGENTS
from etcd_common.overrides import Override
from etcd_ctl.settings import Settings

if TYPE_CHECKING:
    from etcd_fleet.protocol.exclusion import Exclusion


@dataclass(frozen=True, slots=True)
class DeliveryOptions:
    """The values of `--check`, `--wait` and their options, and what the command has added for them."""

    settings: Settings
    check: bool = False
    wait: bool = False
    timeout_s: float = math.inf
    agents_prefix: str = AGENTS
    scope: tuple[str, ...] = ()
    allows_stopped: bool = False
    new_key: str = ""
    """The key that `put` has created. A template must read it."""
    files_before: dict[tuple[str, str], object] = field(default_factory=dict)
    """The hashes of the hosts' files before the write. `Delivery.before` fills it in."""
    exclusion: Exclusion | None = None
    overrides: frozenset[Override] = frozenset()
    retried: Mapping[frozenset[str], Set[str]] = field(default_factory=dict)
    """The keys of each stopped write that goes out again with this one. If they map to sealed keys, it does
    so only if one of those has a new secret."""
    is_restore: bool = False
    """The command takes one change back."""
    is_commit: bool = False
    """The keys come from a commit of git, so that is the place to take them back."""
