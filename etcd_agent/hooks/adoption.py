"""The answer of the hook ``agent_adopt``: how a service that runs today would follow keys. Pure."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Any

from etcd_agent.model.settings import UpstreamCheck


@dataclass(frozen=True, slots=True)
class Adoption:
    """A proposal. ``etcd-py-agent adopt`` shows it, checks it and carries it out.

    Keys are relative to the resource's prefix. Each text from ``moved`` to ``warnings`` is a line to print.
    """

    keys: Mapping[str, str] = field(default_factory=dict)
    """The keys to create, with their values."""
    watched: tuple[str, ...] = ()
    """What the resource's ``keys`` must cover."""
    templates: Mapping[str, str] = field(default_factory=dict)
    """The templates that the resource lacks: their ``contents`` by ``dest``."""
    settings: Mapping[str, Any] = field(default_factory=dict)
    """The settings of the plugin that the resource needs in addition."""
    files: Mapping[str, bytes] = field(default_factory=dict)
    """The new contents of the administrator's own files, by real path."""
    writable: tuple[str, ...] = ()
    """The directories in which the agent or the service's check writes, for the agent's unit."""
    moved: tuple[str, ...] = ()
    """What will follow keys."""
    unmoved: tuple[str, ...] = ()
    """What stays as it is, and why."""
    conflicts: tuple[str, ...] = ()
    """Where existing keys differ from the files. If the user accepts this, the keys win."""
    warnings: tuple[str, ...] = ()
    services: tuple[str, ...] = ()
    """The names whose registered instances the plugin's setting ``services`` would add to what is adopted."""
    health_checks: tuple[UpstreamCheck, ...] = ()
    """New health checks, which the plugin has tried with success."""
    unchecked: tuple[str, ...] = ()
    """The upstreams that get no health check, and why."""
