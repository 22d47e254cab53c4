"""Finds the line of a plugin at which an exception was raised."""

from __future__ import annotations

import os
import traceback
from collections.abc import Callable
from functools import wraps
from typing import Any

from etcd_agent.errors import AgentError

_CALLERS = ("etcd_agent", "pluggy", "importlib", "contextlib")


def note_origin(error: Exception, plugin: str) -> None:
    """Add the plugin, and its innermost file and line, to an exception that is no deliberate refusal."""
    if isinstance(error, AgentError):
        return
    places = [
        (frame.f_code.co_filename, line)
        for frame, line in traceback.walk_tb(error.__traceback__)
        if frame.f_globals.get("__name__", "").partition(".")[0] not in _CALLERS
    ]
    # The first place is the hook. Those outside of its folder are in libraries.
    own = [f"{file}:{line}" for file, line in places if file.startswith(os.path.dirname(places[0][0]))]
    if own:
        error.add_note(f"plugin {plugin}, {own[-1]}")


def noting_origin(function: Callable[..., Any], plugin: str) -> Callable[..., Any]:
    """Wrap a function that a plugin offers to templates."""

    @wraps(function)
    def call(*arguments: Any, **named: Any) -> Any:
        try:
            return function(*arguments, **named)
        except Exception as error:
            note_origin(error, plugin)
            raise

    return call
