"""The common parts of the plugins whose service has a check command and a systemd unit."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from typing import Any, Generic, TypeVar

from etcd_agent import (
    Applied,
    Problem,
    Resource,
    ServiceState,
    Staged,
    StagedFile,
    Table,
    attached,
    commands,
    hookimpl,
    tables,
    units,
)

from . import extra_lines

# The agent keeps only a part of a long output, and the first complaint is the cause. So grep selects it.
_FIRST_COMPLAINT = '{ "$@" 2>&1 || echo "$1: exit status $?"; } | grep -a -E -m 1 -e "$0" -e ": exit status "'
_NOT_FOUND = 1


@dataclass(frozen=True, slots=True)
class Settings:
    """The settings that all of these plugins have."""

    program: str
    unit: str
    extra: Mapping[str, extra_lines.Lines]
    extra_from_keys: bool


S = TypeVar("S", bound=Settings)


@dataclass(frozen=True, slots=True)
class Service(Generic[S]):
    """The hooks that differ between these plugins only in data. A plugin assigns them to its own names.

    ``read`` takes the settings from the plugin's table. ``functions`` gives those of the templates, by name;
    ``NAME_extra`` for the places ``levels`` is added.
    """

    name: str
    levels: Sequence[str]
    read: Callable[[Table], S]
    functions: Callable[[S], Mapping[str, Callable[..., Any]]]

    def settings_of(self, resource: Resource) -> S | None:
        """The settings for a resource, or None where the plugin is not attached. Raises ConfigError."""
        table = attached(resource, self.name)
        if table is None:
            return None
        settings = self.read(table)
        table.finish()
        return settings

    @hookimpl
    def agent_check_settings(self, resource: Resource) -> None:
        self.settings_of(resource)

    @hookimpl
    def agent_observe(self, resource: Resource) -> list[ServiceState]:
        return observe(self.settings_of(resource), resource)

    @hookimpl
    def agent_register_functions(
        self, register: Callable[[str, Callable[..., Any]], None], resource: Resource
    ) -> None:
        if settings := self.settings_of(resource):
            for name, function in self.functions(settings).items():
                register(name, function)
            register(f"{self.name}_extra", lambda view: extra_lines.Extra(view, self.name, self.levels).at)


def take(table: Table, program: str, unit: str | None, levels: Sequence[str]) -> dict[str, Any]:
    """The fields of ``Settings``, with these defaults and places for extra lines. Raises ConfigError.

    ``unit`` None: the service has no daemon, so there is no such setting.
    """
    no_lines: dict[str, extra_lines.Lines] = {}
    return {
        "program": table.take("program", tables.absolute_path, program),
        "unit": "" if unit is None else table.take("unit", tables.optional(units.unit_name), unit),
        "extra": table.take("extra", extra_lines.setting(levels), no_lines),
        "extra_from_keys": table.take("extra_from_keys", tables.boolean, False),
    }


def files_of(resource: Resource, staged: Staged, src: str) -> list[StagedFile]:
    """The staged files of the template ``src``."""
    wanted = {template.dest for template in resource.templates if template.src == src}
    return [file for file in staged.files if file.dest in wanted]


def check(resource: Resource, staged: Staged, command: Sequence[str], complaint: str) -> Problem | None:
    """Run a check. It fails by its exit status, or by a line that matches ``complaint`` (as ``grep -E``).

    Several programs report a directive that they ignore, and then exit with status 0.
    """
    timeout_s = resource.check.timeout_s
    result = commands.run(("/bin/sh", "-c", _FIRST_COMPLAINT, complaint, *command), timeout_s=timeout_s)
    if result.status == _NOT_FOUND and not result.timed_out:
        return None
    reason = result.output.strip() if result.ok else result.reason(tuple(command), timeout_s)
    for file in staged.files:
        reason = reason.replace(file.path, file.dest)
    return Problem(reason, command[0].rpartition("/")[2])


def observe(settings: Settings | None, resource: Resource) -> list[ServiceState]:
    """The hook ``agent_observe``. With its own ``[reload]`` a resource may run the service in another way."""
    if settings is None or not settings.unit or resource.reload.configured:
        return []
    return units.Unit(settings.unit, resource).observe()


def reload(settings: Settings | None, resource: Resource, applied: Applied, verb: str) -> str | None:
    """The hook ``agent_reload``: ``verb`` on the unit, unless the resource has its own ``[reload]``."""
    if settings is None or not settings.unit or resource.reload.configured:
        return None
    return units.Unit(settings.unit, resource).reload(applied, verb)
