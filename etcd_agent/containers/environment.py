"""Compares an environment file with the variables of a container. Pure; no message has a value."""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping

from etcd_agent.model.settings import Resource

_OWN_LINES = re.compile(r"^# BEGIN etcd-py-agent:.*?^# END etcd-py-agent:", re.MULTILINE | re.DOTALL)
_VERBATIM = re.compile(r"^[ \t]*([A-Za-z_][\w.-]*)=(.*?)\r?$", re.MULTILINE)
_QUOTED = re.compile(
    r"""^(?:export )?([A-Za-z_][\w.-]*)=(?:'([^']*)'|"((?:[^"\\$]|\\["\\$`])*)"|([^\s'"\\$]*))$""",
    re.MULTILINE,
)
_SHORTEST_SECRET = 4


def written_for(resource: Resource, dest: str, reader: str) -> str:
    """Return the ``env_reader`` with which a plugin has written a file; ``reader`` for a user's template."""
    settings = resource.settings(_plugin_of(resource, dest))
    return reader if settings is None else str(settings.get("env_reader", ""))


def marked_lines(text: str) -> str:
    """Return the lines that the plugin "database" has marked as its own among those of others, or ""."""
    own = _OWN_LINES.search(text)
    return own[0] if own else ""


def _plugin_of(resource: Resource, dest: str) -> str:
    template = resource.template_of(dest)
    return template.src.partition(":")[0] if template else ""


def masked(text: str, values: Iterable[str]) -> str:
    """Return a program's message without these values."""
    for value in sorted(values, key=len, reverse=True):
        if len(value) >= _SHORTEST_SECRET and value != "podman":  # podman sets container=podman
            text = text.replace(value, "***")
    return text


def variables_in(text: str, reader: str) -> dict[str, str]:
    """Return the agent's variables in a file for this ``env_reader``, except those that a reader computes."""
    text = marked_lines(text) or text
    if reader == "docker":
        return dict(_VERBATIM.findall(text))
    return {
        name: single or bare or re.sub(r"\\(.)", r"\1", double)
        for name, single, double, bare in _QUOTED.findall(text)
    }


def difference(wanted: Mapping[str, str], present: Mapping[str, str], *, gets_all: bool) -> str:
    """Return how the container's variables differ from those of a file; "" if they agree.

    Without ``gets_all``, a unit may pass only some of the values on, and under other names.
    """
    if other := [name for name, value in wanted.items() if present.get(name, value) != value]:
        is_quoted = present[other[0]][1:-1] == wanted[other[0]]
        remedy = 'set env_reader = "docker"' if is_quoted else "is it also set elsewhere?"
        return f"another value of {other[0]} ({remedy})"
    missing = [name for name in wanted if name not in present]
    has_some = any(value and value in each for value in wanted.values() for each in present.values())
    return f"no variable {missing[0]}" if missing and (gets_all or not has_some) else ""
