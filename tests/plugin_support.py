"""Support for the tests of first-party plugins: rendering, READMEs, the agent as a process."""

from __future__ import annotations

import importlib
import json
import logging
import os
import re
import shlex
import subprocess
import sys
from collections.abc import Mapping, Sequence
from dataclasses import asdict
from functools import cache
from pathlib import Path
from typing import Any

import pytest

from etcd_agent import View
from etcd_agent.cli import main as cli
from etcd_agent.config.agent_file import load
from etcd_agent.daemon.passes import applier_of
from etcd_agent.daemon.status import read_status
from etcd_agent.errors import FilesError
from etcd_agent.model.results import Entry, Snapshot
from etcd_agent.model.settings import Resource, Template
from etcd_agent.model.syntax import PluginTemplates, Syntax
from etcd_agent.render.renderer import Renderer
from tests.limits import with_agent_limits
from tests.markdown import ROOT
from tests.unit.agent.support import write_tree
from tests.waiting import WAIT_S, wait_until

HOST_ID = "lb1"
SECTIONS = ["Name", "Description", "Settings", "Examples", "Failure"]


def plugin_module(name: str) -> Any:
    """A first-party plugin ("haproxy") or a module of one ("haproxy.model") under its installed name."""
    return importlib.import_module(f"etcd_agent_plugins.{name}")


def resource_of(
    plugin: str,
    settings: Mapping[str, Any] | None = None,
    *,
    prefix: str = "",
    keys: tuple[str, ...] = ("",),
    templates: tuple[Template, ...] = (),
) -> Resource:
    return Resource("res", "res.toml", prefix, keys, templates, plugins={plugin: settings or {}})


def snapshot_of(values: Mapping[str, str]) -> Snapshot:
    return Snapshot(
        1, 1, {key: Entry(value.encode(errors="surrogateescape"), 1) for key, value in values.items()}
    )


def view_of(resource: Resource, values: Mapping[str, str]) -> View:
    return View(resource, snapshot_of(values))


def functions_of(plugin: str, resource: Resource) -> dict[str, Any]:
    functions: dict[str, Any] = {}
    plugin_module(plugin).agent_register_functions(register=functions.__setitem__, resource=resource)
    return functions


def templates_of(plugin: str) -> dict[str, PluginTemplates]:
    """The templates that the plugin registers, in the renderer's format."""
    found: dict[str, PluginTemplates] = {}

    def register(name: str, directory: str, syntaxes: Mapping[str, Syntax] | None = None) -> None:
        found[name] = PluginTemplates(directory, syntaxes or {})

    plugin_module(plugin).agent_register_templates(register=register)
    return found


@cache
def renderer_of(plugin: str, host_id: str = HOST_ID) -> Renderer:
    """Shared, because compiling a template takes longer than rendering it."""
    return Renderer("/nowhere", plugin_templates=templates_of(plugin).get, host_id=host_id)


def rendered(
    plugin: str, resource: Resource, values: Mapping[str, str], template: str, for_each: str | None = None
) -> str:
    """The text that the plugin's own template renders from these keys, in all its files."""
    resource = Resource(
        resource.name,
        resource.source,
        resource.prefix,
        resource.keys,
        (Template(f"{plugin}:{template}", "/{{ item.name }}" if for_each else "/x", for_each=for_each),),
        plugins=resource.plugins,
    )
    files = renderer_of(plugin).render(resource, snapshot_of(values), functions_of(plugin, resource))
    return "".join(file.content.decode() for file in files)


class Readme:
    """The README of a plugin, and the results of its examples."""

    def __init__(self, plugin: str) -> None:
        self.plugin = plugin
        self.text = (ROOT / "plugins" / plugin / "README.md").read_text()

    def blocks(self, language: str) -> list[str]:
        return re.findall(rf"```{language}\n(.*?)```", self.text, re.DOTALL)

    @property
    def sections(self) -> list[str]:
        return re.findall(r"^## (.*)$", self.text, re.MULTILINE)

    def keys(self) -> dict[str, str]:
        """The keys that its console examples put."""
        found: dict[str, str] = {}
        for line in "".join(self.blocks("console")).replace("\\\n", " ").splitlines():
            words = shlex.split(line)
            if words[:2] == ["etcd-pyctl", "put"]:
                found[words[2]] = words[3]
        return found

    def render(self, folder: Path, monkeypatch: pytest.MonkeyPatch, *, head: str = "") -> dict[str, str]:
        """Render each TOML block that is a resource file, with the keys of the consoles;
        destination -> text."""
        # The command configures logging for its process; the tests keep their own.
        monkeypatch.setattr(logging.getLogger(), "handlers", [])
        monkeypatch.setattr(logging.getLogger(), "level", logging.WARNING)
        resources = {f"r{number}": block for number, block in enumerate(self.blocks("toml"))}
        write_tree(
            folder,
            {
                "agent.toml": with_agent_limits(f'state_dir = "{folder}/state"\n{head}'),
                "keys.json": json.dumps(self.keys()),
                **{f"conf.d/{name}.toml": text for name, text in resources.items()},
            },
        )
        config = load(str(folder / "agent.toml"))
        files: dict[str, str] = {}
        applier = applier_of(config)
        for resource in config.resources:
            applier.check_templates(resource)
            for file in applier.render(resource, cli._mock(str(folder / "keys.json"))):
                files[file.dest] = file.content.decode()
        return files


class AgentProcess:
    """The agent with one configuration folder: its commands, and ``run`` as a process."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self.process: subprocess.Popen[bytes] | None = None

    def write(self, store_url: str, resources: Mapping[str, str], templates: Mapping[str, str] = {}) -> None:
        write_tree(
            self.folder / "etc",
            {
                "agent.toml": with_agent_limits(f"""
state_dir = "{self.folder}/state"
nodes = ["{store_url}"]
prefix = "/demo"
start_grace = "500ms"
log_level = "debug"
[backend.retry]
backoff = "50ms"
max_backoff = "500ms"
"""),
                **{f"conf.d/{name}.toml": text for name, text in resources.items()},
                **{f"templates/{name}": text for name, text in templates.items()},
            },
        )

    def command(self, *arguments: str) -> list[str]:
        config = str(self.folder / "etc/agent.toml")
        return [sys.executable, "-m", "etcd_agent.cli.main", "--config", config, *arguments]

    def environment(self) -> dict[str, str]:
        path = [str(ROOT), *os.environ.get("PYTHONPATH", "").split(":")]
        return {**os.environ, "PYTHONPATH": ":".join(filter(None, path))}

    def run(self, *arguments: str, limit_s: float = WAIT_S) -> subprocess.CompletedProcess[str]:
        return subprocess.run(
            self.command(*arguments), env=self.environment(), cwd=self.folder, capture_output=True, text=True,
            timeout=limit_s,
        )  # fmt: skip

    def start(self) -> None:
        with (self.folder / "agent.log").open("ab") as log:
            self.process = subprocess.Popen(
                self.command("run"), env=self.environment(), cwd=self.folder, stdout=log, stderr=log
            )

    @property
    def log(self) -> str:
        path = self.folder / "agent.log"
        return path.read_text() if path.exists() else ""

    def tail(self) -> str:
        return "\n".join(self.log.splitlines()[-15:])

    def status(self, name: str) -> dict[str, Any]:
        """The agent's last report of the resource; {} if there is none yet."""
        try:
            said = read_status(f"{self.folder}/state")
        except FilesError:
            return {}
        return next((asdict(each) for each in said.resources if each.name == name), {})

    def wait_status(self, name: str, limit_s: float = WAIT_S, **wanted: object) -> dict[str, Any]:
        seen: dict[str, Any] = {}

        def matches() -> bool:
            seen.clear()
            seen.update(self.status(name))
            return all(seen.get(field) == value for field, value in wanted.items())

        wait_until(matches, lambda: f"status {wanted}, but {seen}; agent's log:\n{self.tail()}", limit_s)
        return seen

    def close(self) -> None:
        if self.process is not None:
            self.process.kill()
            self.process.wait(WAIT_S)


def ended(processes: Sequence[subprocess.Popen[Any]]) -> None:
    """Terminate all processes; kill those that do not end in time."""
    for process in processes:
        process.terminate()
    for process in processes:
        try:
            process.wait(WAIT_S)
        except subprocess.TimeoutExpired:
            process.kill()
            process.wait(WAIT_S)
