"""Lets a plugin's function use the last known value of an entry whose keys give none at present. Pure.

So one entry, such as a cluster without a leader, does not stop the other entries of a resource. The planner
stores the values between passes. A value must not be a secret.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from contextvars import ContextVar
from dataclasses import dataclass, field
from typing import TypeVar

from etcd_agent.errors import RenderError

_T = TypeVar("_T")


@dataclass(slots=True)
class _Rendering:
    known: Mapping[str, str]
    present: dict[str, str] = field(default_factory=dict)
    missing: set[str] = field(default_factory=set)


_rendering: ContextVar[_Rendering | None] = ContextVar("rendering", default=None)


def note(name: str, value: str) -> None:
    """Record the value that the keys give to an entry which a file uses."""
    if rendering := _rendering.get():
        rendering.present[name] = value


def recall(name: str, error: RenderError) -> str | None:
    """Return the entry's last value; None if it has had none. Raises ``error`` outside of ``render_with``."""
    rendering = _rendering.get()
    if rendering is None:
        raise error
    rendering.missing.add(name)
    return rendering.known.get(name)


def render_with(known: Mapping[str, str], render: Callable[[], _T]) -> tuple[_T, dict[str, str]]:
    """Return the result of ``render``, and the values to keep. Raises RenderError if no entry is usable."""
    rendering = _Rendering(known)
    token = _rendering.set(rendering)
    try:
        result = render()
    finally:
        _rendering.reset(token)
    if rendering.missing and not rendering.present:
        result = render()  # Now ``recall`` raises the error, which so gets its place in the template.
    return result, {name: known[name] for name in rendering.missing & known.keys()} | rendering.present
