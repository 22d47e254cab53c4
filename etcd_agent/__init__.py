"""etcd-py-agent: turns keys of an etcd-compatible store into checked, running configuration.

Plugins import from this module: the hook marker, the types of the hooks' arguments, the errors to raise, and
helpers. The agent imports ``etcd_client`` and never ``etcd_server``.
"""

from importlib import import_module
from types import ModuleType
from typing import TYPE_CHECKING

from etcd_agent.config import toml_table as tables
from etcd_agent.config.toml_table import Table
from etcd_agent.errors import AgentError, CheckError, HealthError, ReloadError, RenderError
from etcd_agent.hooks.adoption import Adoption
from etcd_agent.hooks.attachment import attached, templates_beside
from etcd_agent.hooks.specs import HOOK_API, Adapted, hookimpl
from etcd_agent.model import syntax
from etcd_agent.model.access import Access, ServiceAccess, Use
from etcd_agent.model.omissions import warn
from etcd_agent.model.results import Applied, Event, Problem, Snapshot, Staged, StagedFile
from etcd_agent.model.service import Activity, ServiceState
from etcd_agent.model.settings import Resource
from etcd_agent.process import commands, procfs
from etcd_agent.process.workers import idle
from etcd_agent.selinux.domain import labelling_new_files
from etcd_agent.store.keyspace import View
from etcd_agent.systemd import units

__all__ = [
    "HOOK_API",
    "Access",
    "Activity",
    "Adapted",
    "Adoption",
    "AgentError",
    "Applied",
    "CheckError",
    "Event",
    "HealthError",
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
    "Use",
    "View",
    "attached",
    "commands",
    "hookimpl",
    "idle",
    "labelling_new_files",
    "procfs",
    "syntax",
    "tables",
    "templates_beside",
    "units",
    "warn",
]

__path__.append(f"{__path__[0]}/compat")

if not TYPE_CHECKING:  # a type checker would accept every name

    def __getattr__(name: str) -> ModuleType:
        """The modules that ``import etcd_agent`` used to import."""
        if name not in ("hookspecs", "keyspace", "values", "workers"):
            raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
        return import_module(f"{__name__}.{name}")
