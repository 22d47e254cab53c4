"""Reads drop-ins and environment files from keys, and decides by a unit's properties whether it is healthy.

Pure.
"""

from __future__ import annotations

import json
import re
from collections.abc import Mapping, Sequence
from dataclasses import dataclass

from etcd_agent import RenderError, View

from ..common import envfile
from ..common.extra_lines import TOP, Extra, Lines
from ..common.key_reader import Reader

PLUGIN = "systemd"
SECTIONS = (
    "Automount", "Install", "Mount", "Path", "Scope", "Service", "Slice", "Socket", "Swap", "Timer", "Unit",
)  # fmt: skip
_ENVIRONMENT = "Environment"
LEVELS = tuple(f"/{name}" for name in (*SECTIONS, _ENVIRONMENT))
_DIRECTIVE = re.compile(r"[A-Z][A-Za-z0-9]{1,79}")
_CONTROL = re.compile(r"[\x00-\x1f\x7f]")
# systemd applies these directives of [Service] to a running process, or reads them when it needs them.
_WHILE_RUNNING = re.compile(
    r"Memory(?:Min|Low|High|Max|Limit|SwapMax)|CPU(?:Weight|Shares|Quota\w*)|Allowed(?:CPUs|MemoryNodes)"
    r"|IO(?:Weight|Device\w+|\w+Max)|TasksMax|\w+Accounting|ManagedOOM\w+|Timeout\w+|Restart\w*"
    r"|Exec(?:Reload|Stop|StopPost)|KillMode|KillSignal|SuccessExitStatus"
)
PROPERTIES = ("NeedDaemonReload", "DropInPaths", "EnvironmentFiles")


@dataclass(frozen=True, slots=True)
class Section:
    """``directives`` as they are written, one pair for each line."""

    name: str
    directives: tuple[tuple[str, str], ...]
    extra: Lines


def build(view: View, top: str = "", allowed: Sequence[str] | None = None) -> tuple[Section, ...]:
    """The sections below ``top``: ``/Service/Environment`` is ``Environment=`` in ``[Service]``.

    ``allowed`` are the directives that keys may set; None for all.
    """
    reader = _Reader(view)
    top = top.rstrip("/")
    for name in view.ls(top or "/"):
        if name not in (*SECTIONS, _ENVIRONMENT) and f"{top}/{name}" != TOP:
            reader.fail(f"{top}/{name}", f"expected the name of a section: {', '.join(SECTIONS)}")
    extra = Extra(view, PLUGIN, LEVELS)
    sections = (
        Section(name, reader.directives(f"{top}/{name}", allowed), extra.at(f"/{name}")) for name in SECTIONS
    )
    return tuple(section for section in sections if section.directives or section.extra)


def are_for_running_unit(keys: Sequence[str]) -> bool:
    """Whether all these changed keys are unit settings that take effect without a restart.

    It is false for an empty list, as in a rollback, because what has changed is then unknown.
    """
    of_service = (key.rpartition("/")[2] for key in keys if "/Service/" in key or key.endswith("/Service"))
    return bool(keys) and all(map(_WHILE_RUNNING.fullmatch, of_service))


class _Reader(Reader):
    def directives(self, key: str, allowed: Sequence[str] | None) -> tuple[tuple[str, str], ...]:
        found: list[tuple[str, str]] = []
        for directive in self.children(key):
            at = f"{key}/{directive}"
            self.leaf(at)
            if not _DIRECTIVE.fullmatch(directive):
                self.fail(at, "expected the name of a directive, such as Environment")
            if allowed is not None and directive not in allowed:
                self.fail(at, f"is not in the plugin's setting directives: {', '.join(allowed)}")
            for value in self.text(at, _values, [""]):
                if _CONTROL.search(value) or value != value.strip() or value.endswith("\\"):
                    self.fail(at, "expected one line without white space or a backslash at its end")
                found.append((directive, value))
        return tuple(found)


def _values(text: str) -> list[str]:
    """A string, or a JSON list of strings with one line each. An empty string resets earlier values."""
    if text.startswith("["):
        try:
            value = json.loads(text)
        except ValueError:
            return [text]
        if isinstance(value, list) and all(isinstance(item, str) for item in value):
            return value
    return [text]


def environment(view: View, top: str = "") -> str:
    """A file for ``EnvironmentFile=``: each key ``/Environment/NAME`` is a variable."""
    reader, at = Reader(view), f"{top.rstrip('/')}/{_ENVIRONMENT}"
    lines = []
    for name in view.ls(at):
        reader.leaf(f"{at}/{name}")
        value = view.getv(f"{at}/{name}")
        try:
            lines.append(envfile.lines({name: value}))
        except RenderError as error:
            reader.fail(f"{at}/{name}", str(error))
    return "".join(lines) + "".join(
        f"{line}\n" for line in Extra(view, PLUGIN, LEVELS).at(f"/{_ENVIRONMENT}")
    )


def unread(unit: str, state: Mapping[str, str], path: str) -> str | None:
    """A message if the unit with this state does not read the environment file."""
    if f" {path} (" in f" {state.get('EnvironmentFiles', '')}":
        return None
    return f"{unit}: does not read {path}; it needs EnvironmentFile={path}"


def not_loaded(unit: str, then: Mapping[str, str], drop_ins: Sequence[str]) -> str | None:
    """A message if systemd has not read the unit with this state, or one of its ``drop_ins``."""
    if (state := then.get("LoadState")) != "loaded":
        return f"{unit}: {state or 'systemd says nothing of it'}"
    if then.get("NeedDaemonReload") == "yes":
        return f"{unit}: systemd has not read its files again"
    used = then.get("DropInPaths", "").split()
    for path in drop_ins:
        if path not in used:
            return f"{unit}: systemd does not use {path}"
    return None


def not_stable(
    unit: str, first: Mapping[str, str], then: Mapping[str, str], require_active: bool
) -> str | None:
    """Why the unit is not healthy, from two states with some time between them; None if it is.

    A unit that does not run is healthy, unless ``require_active``.
    """
    active = then.get("ActiveState", "")
    if active == "failed":
        return f"{unit}: failed ({then.get('Result') or 'for no given reason'})"
    if active == "inactive":
        return f"{unit}: does not run" if require_active else None
    if active != "active":
        return f"{unit}: {active}, {then.get('SubState', '')}"
    if first.get("ActiveState") == "active":
        restarts = (first.get("NRestarts", "0"), then.get("NRestarts", "0"))
        if restarts[0] != restarts[1]:
            return f"{unit}: was restarted by systemd ({restarts[1]} times so far)"
        if first.get("MainPID") != then.get("MainPID"):
            return f"{unit}: its main process is another one a moment later"
        return None
    return f"{unit}: {first.get('ActiveState')} a moment ago"
