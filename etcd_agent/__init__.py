"""etcd-py-agent: turns keys of an etcd-compatible store into checked, running configuration.

Plugins import from this module: the hook marker, the types of the hooks' arguments, the errors to raise, and
helpers. The agent imports ``etcd_client`` and never ``etcd_server``.
"""

from importlib import import_module
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from etcd_agent.config import toml_table as tables
    from etcd_agent.config.toml_table import Table
    from etcd_agent.containers import engine as engine
    from etcd_agent.containers import surroundings as surroundings
    from etcd_agent.containers import twin as twin
    from etcd_agent.containers.container import Container as Container
    from etcd_agent.containers.container import option_values as option_values
    from etcd_agent.disk import mounts as mounts
    from etcd_agent.disk.paths import real_paths as real_paths
    from etcd_agent.errors import AgentError, CheckError, HealthError, ReloadError, RenderError
    from etcd_agent.hooks.adoption import Adoption
    from etcd_agent.hooks.attachment import attached, templates_beside
    from etcd_agent.hooks.specs import HOOK_API, Adapted, hookimpl
    from etcd_agent.model import syntax
    from etcd_agent.model.access import Access, ServiceAccess, Use
    from etcd_agent.model.omissions import refuse_change, warn
    from etcd_agent.model.probe import Probe, ProbeResult, Target
    from etcd_agent.model.results import Applied, Entry, Event, Problem, Snapshot, Staged, StagedFile
    from etcd_agent.model.service import Activity, ServiceState
    from etcd_agent.model.settings import Resource, UpstreamCheck
    from etcd_agent.process import commands, procfs
    from etcd_agent.process.workers import idle
    from etcd_agent.rehearsal import for_plugins
    from etcd_agent.render import last_known
    from etcd_agent.selinux.domain import labelling_new_files
    from etcd_agent.store.keyspace import View
    from etcd_agent.systemd import units
    from etcd_agent.templates.reads import follows_keys as follows_keys
    from etcd_fleet.protocol.changes import PartPattern

    rehearsing = for_plugins

__all__ = [
    "HOOK_API",
    "Access",
    "Activity",
    "Adapted",
    "Adoption",
    "AgentError",
    "Applied",
    "CheckError",
    "Entry",
    "Event",
    "HealthError",
    "PartPattern",
    "Probe",
    "ProbeResult",
    "Problem",
    "ReloadError",
    "RenderError",
    "Resource",
    "ServiceAccess",
    "ServiceState",
    "Snapshot",
    "Staged",
    "StagedFile",
    "Table",
    "Target",
    "UpstreamCheck",
    "Use",
    "View",
    "attached",
    "commands",
    "hookimpl",
    "idle",
    "labelling_new_files",
    "last_known",
    "procfs",
    "refuse_change",
    "syntax",
    "tables",
    "templates_beside",
    "units",
    "warn",
]

# Each name is imported at its first use, because most commands need none: "module" or "module:attribute".
_PLACES = {
    "tables": "config.toml_table",
    "Table": "config.toml_table:Table",
    "AgentError": "errors:AgentError",
    "CheckError": "errors:CheckError",
    "HealthError": "errors:HealthError",
    "ReloadError": "errors:ReloadError",
    "RenderError": "errors:RenderError",
    "Adoption": "hooks.adoption:Adoption",
    "attached": "hooks.attachment:attached",
    "templates_beside": "hooks.attachment:templates_beside",
    "HOOK_API": "hooks.specs:HOOK_API",
    "Adapted": "hooks.specs:Adapted",
    "PartPattern": "hooks.specs:PartPattern",
    "hookimpl": "hooks.specs:hookimpl",
    "syntax": "model.syntax",
    "Access": "model.access:Access",
    "ServiceAccess": "model.access:ServiceAccess",
    "Use": "model.access:Use",
    "refuse_change": "model.omissions:refuse_change",
    "warn": "model.omissions:warn",
    "Probe": "model.probe:Probe",
    "ProbeResult": "model.probe:ProbeResult",
    "Target": "model.probe:Target",
    "Applied": "model.results:Applied",
    "Entry": "model.results:Entry",
    "Event": "model.results:Event",
    "Problem": "model.results:Problem",
    "Snapshot": "model.results:Snapshot",
    "Staged": "model.results:Staged",
    "StagedFile": "model.results:StagedFile",
    "Activity": "model.service:Activity",
    "ServiceState": "model.service:ServiceState",
    "Resource": "model.settings:Resource",
    "UpstreamCheck": "model.settings:UpstreamCheck",
    "commands": "process.commands",
    "procfs": "process.procfs",
    "idle": "process.workers:idle",
    "labelling_new_files": "selinux.domain:labelling_new_files",
    "last_known": "render.last_known",
    "View": "store.keyspace:View",
    "units": "systemd.units",
    "errors": "errors",
    # For our own plugins; these names may still change.
    "Container": "containers.container:Container",
    "option_values": "containers.container:option_values",
    "engine": "containers.engine",
    "surroundings": "containers.surroundings",
    "twin": "containers.twin",
    "mounts": "disk.mounts",
    "real_paths": "disk.paths:real_paths",
    "follows_keys": "templates.reads:follows_keys",
    "rehearsing": "rehearsal.for_plugins",
}

if not TYPE_CHECKING:  # a type checker would accept every name

    def __getattr__(name: str) -> object:
        if name not in _PLACES:
            raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
        module_name, _, attribute = _PLACES[name].partition(":")
        module = import_module(f"{__name__}.{module_name}")
        return getattr(module, attribute) if attribute else module

    def __dir__() -> list[str]:
        return sorted({*globals(), *__all__})
