"""Runs `convert`, and renders what it has written, within the test's process."""

from __future__ import annotations

import os
from collections.abc import Mapping
from pathlib import Path
from unittest import mock

from click.testing import CliRunner, Result

from etcd_agent.cli.main import cli
from etcd_agent.config.agent_file import load
from etcd_agent.model.settings import Resource, Template
from etcd_agent.render.renderer import Renderer
from tests.convert.originals import Cases
from tests.unit.agent.support import snapshot

_RENDERER = Renderer("/nonexistent")


def convert(program: str, source: Path, output: Path, *options: str) -> Result:
    """An AgentError is raised; the program would print it in one line."""
    arguments = ["convert", program, str(source), "--output", str(output), *options]
    return CliRunner().invoke(cli, arguments, catch_exceptions=False)


def rendered(folder: Path, given: Cases) -> dict[str, str]:
    """The files of an agent's folder, by the names of their destinations. It must pass `check-config`."""
    renderer, files = Renderer(str(folder / "templates")), {}
    with mock.patch.dict(os.environ, given.environment):
        for resource in load(str(folder / "agent.toml")).resources:
            assert not (mistakes := renderer.mistakes(resource, {})), mistakes
            (file,) = renderer.render(resource, snapshot(given.keys))
            files[os.path.basename(file.dest)] = file.content.decode()
    return files


def output_of(text: str, keys: Mapping[str, str]) -> str:
    """The output of a Jinja2 template. Raises RenderError."""
    resource = Resource("a", "a.toml", "", ("",), (Template("t", "/x", contents=text),), interval_s=60)
    return _RENDERER.render(resource, snapshot(keys))[0].content.decode()
