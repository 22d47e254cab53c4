"""Support for the agent's tests: snapshots, resources, a service that can fail, and a disk that simulates
crashes."""

from __future__ import annotations

import importlib
from collections.abc import Mapping
from dataclasses import replace
from pathlib import Path
from types import ModuleType

from etcd_agent.apply.applier import ResourceApplier
from etcd_agent.apply.context import ApplyContext
from etcd_agent.config import agent_file
from etcd_agent.disk.files import FileSystem
from etcd_agent.errors import Interrupted, ReloadError
from etcd_agent.hooks.builtin import BuiltinPlugin
from etcd_agent.hooks.loader import PluginSet
from etcd_agent.hooks.specs import hookimpl
from etcd_agent.model.results import Applied, Entry, Event, Problem, Snapshot
from etcd_agent.model.settings import AgentConfig, Resource
from tests.limits import with_agent_limits, with_limits

ROOT = Path(__file__).resolve().parents[3]


def snapshot(values: Mapping[str, str], revision: int = 10, cluster_id: int = 7) -> Snapshot:
    return Snapshot(
        cluster_id, revision, {key: Entry(value.encode(), revision) for key, value in values.items()}
    )


def write_tree(folder: Path, files: Mapping[str, str]) -> None:
    """Write files (names relative to ``folder``) and create their directories."""
    for name, text in files.items():
        path = folder / name
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(text)


def load_config(
    folder: Path, resources: Mapping[str, str], templates: Mapping[str, str], head: str = ""
) -> AgentConfig:
    """Load a configuration in ``folder`` from conf.d files and templates by name, and lines for
    agent.toml."""
    write_tree(folder, {f"conf.d/{name}.toml": text for name, text in resources.items()})
    write_tree(folder, {f"templates/{name}": text for name, text in templates.items()})
    settings = f'state_dir = "{folder}/state"\nruntime_dir = "{folder}/run"\n{head}'
    write_tree(folder, {"agent.toml": with_agent_limits(settings)})
    return agent_file.load(str(folder / "agent.toml"))


class Service:
    """A daemon that reads files at a reload; the text ``BAD`` fails the reload, ``SICK`` the health test."""

    def __init__(self, files: FileSystem | None = None) -> None:
        self.running: dict[str, bytes] = {}
        self.reloads = 0
        self.events: list[Event] = []
        self.always_fail = False
        self._files = files

    @hookimpl
    def agent_reload(self, resource: Resource, applied: Applied) -> str | None:
        if resource.reload.configured:
            return None
        if self._files is not None:
            self._files.step("before reload", resource.name)
        now = {path: Path(path).read_bytes() for path in applied.files if Path(path).exists()}
        if self.always_fail or any(b"BAD" in content for content in now.values()):
            raise ReloadError("the service refuses its files")
        self.running = now
        self.reloads += 1
        if self._files is not None:
            self._files.step("after reload", resource.name)
        return "reloaded"

    @hookimpl
    def agent_health(self, applied: Applied) -> Problem | None:
        return Problem("sick") if any(b"SICK" in content for content in self.running.values()) else None

    @hookimpl
    def agent_event(self, event: Event) -> None:
        self.events.append(event)


class Crash(Interrupted):
    """The process has ended. As with Ctrl-C, no code may handle this exception."""


class CrashingFileSystem(FileSystem):
    """The real file system up to step number ``at``; then each step raises Crash, as after a kill."""

    def __init__(self, at: int) -> None:
        self.at = at
        self.steps: list[str] = []

    def step(self, what: str, path: str) -> None:
        if len(self.steps) >= self.at:
            raise Crash(f"{what} {path}")
        self.steps.append(f"{what} {path}")


def make_applier(
    config: AgentConfig, service: object, files: FileSystem | None = None
) -> tuple[ResourceApplier, ApplyContext]:
    """An applier with the agent's built-in plugin and ``service``; it never sleeps."""
    plugins = PluginSet(config.plugins, [("builtin", BuiltinPlugin()), ("service", service)])
    executor = ApplyContext(
        config.state_dir,
        plugins,
        safety=config.safety,
        retry=config.backend.retry,
        files=files,
        clock=lambda: 1000.0,
        sleep=lambda seconds: None,
        resources=config.resources,
    )
    return ResourceApplier(config, plugins, executor), executor


def with_resource(config: AgentConfig, **changes: object) -> AgentConfig:
    """The configuration with changes to its only resource."""
    (resource,) = config.resources
    return replace(config, resources=(replace(resource, **changes),))  # type: ignore[arg-type]


def nginx_module(name: str = "") -> ModuleType:
    """The nginx plugin, or a module of it, under its installed name."""
    return importlib.import_module("etcd_agent_plugins.nginx" + (f".{name}" if name else ""))


KEY = "/app/value"


def configure(folder: Path, extra: str = "", head: str = "", template: str = "") -> AgentConfig:
    resource = f"""
[resource]
prefix = "/app"
keys = ["/value"]
[[template]]
src = "a.j2"
dest = "{folder}/a.conf"
{template}
[health]
retries = 0
{extra}
"""
    resource = with_limits(resource, "health", "timeout")
    return load_config(folder, {"app": resource}, {"a.j2": '{{ getv("/value") }}\n'}, head)


class Host:
    """A host with one resource: ``apply`` a value, then read the file."""

    def __init__(self, folder: Path, config: AgentConfig, files: FileSystem | None = None) -> None:
        self.folder = folder
        self.config = config
        self.resource = config.resources[0]
        self.service = Service()
        self.applier, self.executor = make_applier(config, self.service, files)
        self.revision = 10

    def apply(self, value: str) -> str:
        self.revision += 1
        return self.applier.run(self.resource, snapshot({KEY: value}, self.revision)).kind

    def again(self, value: str) -> str:
        """Apply the same keys again, as the periodic reconciliation does."""
        return self.applier.run(self.resource, snapshot({KEY: value}, self.revision)).kind

    @property
    def record(self):
        return self.applier.record(self.resource)

    @property
    def text(self) -> str:
        return (self.folder / "a.conf").read_text()
