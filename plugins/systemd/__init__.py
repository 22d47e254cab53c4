"""systemd: drop-ins and environment files from keys; reload or restart of a unit, and a check of its health.

Attach it with a table ``[plugins.systemd]``; README.md is the manual. It can be attached only for the unit's
health, beside another plugin or a ``[reload]``. The plugin keeps no state.
"""

from __future__ import annotations

import os
import time
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any

from etcd_agent import (
    Applied,
    Problem,
    ReloadError,
    Resource,
    ServiceState,
    Staged,
    attached,
    hookimpl,
    idle,
    syntax,
    tables,
    templates_beside,
    units,
)

from ..common import extra_lines
from . import check, model

AGENT_API = ">=1,<2"
NAME = model.PLUGIN
_VERBS = {"reload": units.RELOAD, "restart": units.RESTART}


@dataclass(frozen=True, slots=True)
class Settings:
    """``[plugins.systemd]``: the unit, the action after a change, and how long the unit is observed."""

    unit: str
    action: str
    top: str
    directives: tuple[str, ...] | None
    verify: bool
    settle_s: float
    require_active: bool
    systemctl: str
    analyze: str
    extra: Mapping[str, extra_lines.Lines]
    extra_from_keys: bool


def settings_of(resource: Resource) -> Settings | None:
    """The settings for a resource, or None where the plugin is not attached. Raises ConfigError."""
    table = attached(resource, NAME)
    if table is None:
        return None
    settings = Settings(
        unit=table.require("unit", units.unit_name),
        action=table.take("action", tables.choice("reload", "restart", "none"), "reload"),
        top=table.take("top", tables.key_path, ""),
        directives=table.take("directives", tables.strings, None),
        verify=table.take("verify", tables.boolean, True),
        settle_s=table.take("settle", tables.duration, 1.0),
        require_active=table.take("require_active", tables.boolean, False),
        systemctl=table.take("systemctl", tables.string, "systemctl"),
        analyze=table.take("analyze", tables.string, "systemd-analyze"),
        extra=table.take("extra", extra_lines.setting(model.LEVELS), {}),
        extra_from_keys=table.take("extra_from_keys", tables.boolean, False),
    )
    table.finish()
    return settings


agent_register_templates = templates_beside(__file__, NAME, {"drop-in.conf.j2": syntax.SYSTEMD})


@hookimpl
def agent_register_functions(register: Callable[[str, Callable[..., Any]], None], resource: Resource) -> None:
    settings = settings_of(resource)
    if settings is not None:
        register(
            "drop_in",
            lambda view, top=None: model.build(
                view, settings.top if top is None else top, settings.directives
            ),
        )
        register("environment_file", lambda view: model.environment(view, settings.top))


@hookimpl
def agent_check_settings(resource: Resource) -> Problem | None:
    """Check the settings, and that a drop-in is in a folder that systemd reads."""
    settings = settings_of(resource)
    if settings is None:
        return None
    for template in resource.templates:
        if template.src == f"{NAME}:drop-in.conf.j2" and not check.is_drop_in(template.dest, settings.unit):
            return Problem(f"a drop-in of {settings.unit} is a file {settings.unit}.d/*.conf", template.dest)
    return None


@hookimpl
def agent_validate(resource: Resource, staged: Staged) -> Problem | None:
    settings = settings_of(resource)
    if settings is None:
        return None
    if problem := _unread_environment(settings, resource, staged):
        return problem
    if not settings.verify:
        return None
    try:
        return check.verify(settings.analyze, settings.unit, staged, resource.check.timeout_s)
    except OSError as error:
        return Problem(f"the drop-ins cannot be laid out for systemd-analyze: {error}")


def _unread_environment(settings: Settings, resource: Resource, staged: Staged) -> Problem | None:
    """Refuse an environment file that the unit does not name.

    After the restart it would be too late: a unit that names the file only then looks healthy without it.
    """
    paths = _environment_files(resource, [file.dest for file in staged.files])
    unit_files = (Path(file.path) for file in staged.files if check.is_unit_file(file.dest, settings.unit))
    if not paths or any(b"EnvironmentFile" in file.read_bytes() for file in unit_files):
        return None
    try:
        states = _unit(settings, resource).states(model.PROPERTIES)
    except ReloadError:  # a preview needs no systemd
        return None
    for state in states:
        for path in paths:
            if state.text("LoadState") == "loaded" and model.unread(state.name, state.properties, path):
                return Problem(
                    f"{state.name} does not read {path}; add EnvironmentFile=-{path} to its section "
                    "[Service], and run `systemctl daemon-reload`; if the agent runs, then "
                    f"`etcd-py-agent apply {resource.name}`"
                )
    return None


@hookimpl
def agent_observe(resource: Resource) -> list[ServiceState]:
    settings = settings_of(resource)
    if settings is None or (settings.action == "none" and not resource.reload.configured):
        return []
    unit = _unit(settings, resource)
    states = unit.observe(is_required=settings.require_active)
    return [replace(state, can_reload=False) for state in states] if unit.restarts else states


def _unit(settings: Settings, resource: Resource) -> units.Unit:
    has_environment = any(template.src == f"{NAME}:environment.j2" for template in resource.templates)
    restarts = settings.action == "restart" or has_environment
    return units.Unit(settings.unit, resource, settings.systemctl, restarts=restarts)


@hookimpl
def agent_reload(resource: Resource, applied: Applied) -> str | None:
    """daemon-reload if the resource has a unit file or drop-in, then the action."""
    settings = settings_of(resource)
    if settings is None or resource.reload.configured or settings.action == "none":
        return None
    unit = _unit(settings, resource)
    if any(check.is_unit_file(path, settings.unit) for path in (*applied.files, *applied.changed)):
        unit.reload_unit_files()
    return unit.reload(
        applied, units.RESTART if _needs_start(settings, resource, applied) else _VERBS[settings.action]
    )


def _needs_start(settings: Settings, resource: Resource, applied: Applied) -> bool:
    """Whether a change needs a restart of the unit, because it may affect what a process gets only at its
    start.

    That is so for an environment file, and for most settings of a drop-in.
    """
    drop_ins = {each.dest for each in resource.templates if each.src == f"{NAME}:drop-in.conf.j2"}
    if not drop_ins.isdisjoint(applied.changed) and not model.are_for_running_unit(applied.keys):
        return True
    return bool(_environment_files(resource, applied.changed))


def _environment_files(resource: Resource, paths: Sequence[str]) -> list[str]:
    return [
        each.dest
        for each in resource.templates
        if each.src == f"{NAME}:environment.j2" and each.dest in paths
    ]


@hookimpl
def agent_health(resource: Resource, applied: Applied) -> Problem | None:
    """Compares two states of the unit, ``settle`` apart."""
    settings = settings_of(resource)
    if settings is None:
        return None
    unit = _unit(settings, resource)
    first = {state.name: state.properties for state in unit.states()}
    if any(properties.get("ActiveState") == "active" for properties in first.values()):
        with idle():
            time.sleep(settings.settle_s)  # a single state cannot show a crash loop
    drop_ins = [
        path for path in applied.files if check.is_drop_in(path, settings.unit) and os.path.exists(path)
    ]
    for state in unit.states(model.PROPERTIES):
        name, then = state.name, state.properties
        reason = model.not_loaded(name, then, drop_ins)
        if settings.require_active or not (state.is_job or name in applied.was_stopped):
            reason = reason or model.not_stable(name, first.get(name, then), then, settings.require_active)
        for path in _environment_files(resource, applied.files):
            reason = reason or model.unread(name, then, path)
        if reason:
            return Problem(reason)
    return None
