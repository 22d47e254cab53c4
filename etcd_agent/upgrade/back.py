"""Plans the removal of the settings with which an earlier release does not start, and their return."""

from __future__ import annotations

import glob
import os
from collections.abc import Iterator
from dataclasses import asdict, dataclass

from etcd_agent.config import confd_file
from etcd_agent.config import toml_table as tables
from etcd_agent.errors import GuardError
from etcd_agent.model.settings import AgentConfig, Resource
from etcd_agent.upgrade.edits import Edits
from etcd_agent.upgrade.settings_text import has_setting, without_setting
from etcd_agent.upgrade.stopped_values import StoppedValue, find_stopped_values

RELEASES = ("0.4.0", "0.5.0", "0.6.0")
"""The releases to which ``downgrade`` leads, the oldest first."""
_COPY = ".before-downgrade"
_DISABLED = ".disabled-by-downgrade"


@dataclass(frozen=True, slots=True)
class NewerSetting:
    """A setting or table that ``unknown_to`` and all earlier releases refuse, and the cost of its removal."""

    name: str
    unknown_to: str
    cost: str
    takes_along: tuple[str, ...] = ()
    is_vital: bool = False
    """Without this setting, the resource would damage its files."""


NEWER_SETTINGS = (
    NewerSetting("rollout.answer_plans", "0.4.0", "the host no longer answers --check"),
    NewerSetting("probe", "0.4.0", "new values are not tried before they are used"),
    NewerSetting("health.upstreams", "0.4.0", "a change that breaks a site is not rolled back"),
    NewerSetting(
        "health.host", "0.4.0", "without its Host header, the check would ask another site", ("health.http",)
    ),
    NewerSetting("plugins.haproxy.inherit_defaults", "0.4.0", "the backends inherit your defaults"),
    NewerSetting("plugins.database.keep_other_lines", "0.4.0", "delete all other lines of", is_vital=True),
    NewerSetting("probe.compare", "0.5.0", "new servers and users are not compared with those in use"),
    NewerSetting("rollout.auto_urgent", "0.5.0", "only the keys in rollout.urgent skip the stages"),
    NewerSetting("plugins.database.variables", "0.5.0", "write other variables into", is_vital=True),
    NewerSetting("plugins.database.keep_other_users", "0.5.0", "delete the other users in", is_vital=True),
    NewerSetting("report.ephemeral", "0.5.0", "the host shows as gone after its end"),
    NewerSetting("reloads.NAME.container", "0.5.0", "its resources are disabled"),
    NewerSetting("reload.container", "0.5.0", "neither check nor load", is_vital=True),
    NewerSetting("template.check_certificates", "0.6.0", "0.6.0 checks all PEM files, older releases none"),
    NewerSetting("template.copy", "0.6.0", "not start with", is_vital=True),
    NewerSetting("resource.full_bake", "0.6.0", "a reload gets the shorter bake time"),
)
BESIDE_CONFD = ("probe", "health", "rollback", "rollout", "plugins")


def plan_downgrade(config: AgentConfig, release: str) -> Edits:
    """Plan the edits after which ``release`` starts, and damages no file. Raises AgentError."""
    edits = Edits()
    harmful = {each.name: harm for each in config.resources if (harm := _harm(each, release))}
    for resource in config.resources:
        if resource.name in harmful:
            reason = f"disable the resource, because {harmful[resource.name]}"
            edits.rename(resource.source, resource.source + _DISABLED, reason)
            edits.warnings.append(
                f"{_destinations(resource)} stays as it is, and follows no keys until the next upgrade: "
                "make each change there by hand, and in its key too"
            )
        elif required := [name for name in resource.requires if name in harmful]:
            raise GuardError(
                f"{resource.source}: remove {required[0]} from resource.requires first. That resource must "
                f"be disabled, because {harmful[required[0]]}. Nothing was changed"
            )
        else:
            _plan_removals(edits, resource.source, release)
    _plan_removals(edits, config.source, release)
    return edits


def values_at_risk(config: AgentConfig, release: str, edits: Edits) -> list[StoppedValue]:
    """Return the held, rolled back and undone values that ``release`` might load after these edits."""
    enabled = [resource for resource in config.resources if not _harm(resource, release)]
    return find_stopped_values(config, enabled, edited=edits.reasons)


def disabled_resources(config: AgentConfig) -> list[str]:
    """Return the paths of the resource files that a downgrade has disabled."""
    return sorted(glob.glob(f"{glob.escape(config.confdir)}/conf.d/*.toml{_DISABLED}"))


def plan_return(edits: Edits, config: AgentConfig) -> None:
    """Plan to take a downgrade back, except in files that were edited since. Raises AgentError."""
    for path in disabled_resources(config):
        edits.rename(path, path.removesuffix(_DISABLED), "enable the resource again")
    for path in (config.source, *(resource.source for resource in config.resources)):
        if not os.path.exists(path + _COPY):
            continue
        saved = edits.text_of(path + _COPY)
        downgraded = (text for release in RELEASES for text, _ in _removals(saved, path, release))
        if edits.text_of(path) in (saved, *downgraded):
            edits.change(path, saved, "restore the settings that downgrade has removed")
            edits.remove(path + _COPY)
        else:
            edits.warnings.append(
                f"{path} was edited after downgrade: take what you miss from {path}{_COPY}, and remove that"
            )


def _unknown_to(release: str) -> list[NewerSetting]:
    return [each for each in NEWER_SETTINGS if RELEASES.index(release) <= RELEASES.index(each.unknown_to)]


def _harm(resource: Resource, release: str) -> str:
    """Return how the release would damage the resource's files; "" if it would not."""
    for setting in _unknown_to(release):
        if setting.is_vital:
            *_, table, name = setting.name.split(".")
            stated = asdict(resource.reload) if table == "reload" else resource.settings(table) or {}
            if stated.get(name) or (name == "copy" and resource.has_whole_files):
                return f"{release} lacks {name}, and would {setting.cost} {_destinations(resource)}"
    if any(settings.get("env_reader") in ("docker", "compose") for settings in resource.plugins.values()):
        return f"{release} lacks this env_reader, and would write quotes into {_destinations(resource)}"
    return ""


def _destinations(resource: Resource) -> str:
    return ", ".join(template.dest for template in resource.templates)


def _plan_removals(edits: Edits, path: str, release: str) -> None:
    for text, reason in _removals(edits.text_of(path), path, release):
        edits.copy(path, path + _COPY)
        edits.change(path, text, reason)


def _removals(text: str, path: str, release: str) -> Iterator[tuple[str, str]]:
    """Yield the text after each removal of a setting, with a line about that removal."""
    root = tables.parse_toml(text, path)
    for name in BESIDE_CONFD if confd_file.is_resource(root) else ():
        if name in root:
            text = without_setting(text, name)
            yield text, f"remove [{name}], which {release} refuses in a file of confd's form"
    for setting in _unknown_to(release):
        document = tables.parse_toml(text, path).raw  # A setting may have gone with its table.
        for name, reload in document.get("reloads", {}).items():
            if any(setting.name == f"reloads.NAME.{each}" for each in reload):
                text = without_setting(text, f"reloads.{name}")
                yield text, f"remove reloads.{name}: {setting.cost}"
        in_agent_file = setting.name.replace("plugins.", "plugins.config.")
        if stated := [name for name in (setting.name, in_agent_file) if has_setting(document, name)]:
            names = (stated[0], *setting.takes_along)
            for name in names:
                text = without_setting(text, name)
            yield text, f"remove {' and '.join(names)}" + ("" if setting.is_vital else f": {setting.cost}")
