"""Lets a plugin's function use the last known value of an entry whose keys give none at present. Pure.

So one entry, such as a cluster without a leader, does not stop the other entries of a resource. The planner
stores the values between passes. A value must not be a secret.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping
from contextvars import ContextVar
from dataclasses import dataclass, field
from typing import TypeVar

from etcd_agent.errors import RenderError

_T = TypeVar("_T")
_CHOICE = "choice of "


@dataclass(slots=True)
class _Rendering:
    known: Mapping[str, str]
    present: dict[str, str] = field(default_factory=dict)
    missing: set[str] = field(default_factory=set)
    choices: dict[str, str] = field(default_factory=dict)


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


def choose(subject: str, options: Collection[str]) -> str:
    """Return the only option, or else the option that has last been the only option; "" if that is gone."""
    rendering = _rendering.get() or _Rendering({})
    if chosen := choice_in(rendering.known, subject, options):
        rendering.choices[_CHOICE + subject] = chosen
    return chosen


def choice_in(known: Mapping[str, str], subject: str, options: Collection[str]) -> str:
    """Return what ``choose`` returns in a rendering with these values."""
    if len(options) == 1:
        return next(iter(options))
    last = known.get(_CHOICE + subject, "")
    return last if last in options else ""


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
    kept = {
        name: value for name, value in known.items() if name in rendering.missing or name.startswith(_CHOICE)
    }
    return result, kept | rendering.present | rendering.choices
