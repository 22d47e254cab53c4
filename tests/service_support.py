"""Support for tests of plugins that use ``plugins/common/service.py``: render, check and install files."""

from __future__ import annotations

import json
import os
import subprocess
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import pytest

from etcd_agent import CheckError
from etcd_agent.model.results import Applied, Staged, StagedFile
from etcd_agent.model.settings import Resource, Template
from tests.plugin_support import (
    HOST_ID,
    ended,
    functions_of,
    plugin_module,
    renderer_of,
    resource_of,
    snapshot_of,
)


def needs(*programs: str) -> pytest.MarkDecorator:
    """Skips a test if one of these programs is missing; ``make test`` installs them."""
    missing = [program for program in programs if not os.path.exists(program)]
    return pytest.mark.skipif(bool(missing), reason=f"not installed: {', '.join(missing)}")


def install(
    plugin: str,
    templates: Sequence[Template],
    keys: Mapping[str, Any],
    settings: Mapping[str, Any] | None = None,
    host_id: str = HOST_ID,
) -> Resource:
    """Render the keys, run the plugin's check, and move the files to their destinations.

    A value that is no text is put as JSON. Raises RenderError or CheckError.
    """
    module, resource = plugin_module(plugin), resource_of(plugin, settings, templates=tuple(templates))
    assert module.agent_check_settings(resource=resource) is None
    values = {key: value if isinstance(value, str) else json.dumps(value) for key, value in keys.items()}
    staged = []
    for file in renderer_of(plugin, host_id).render(
        resource, snapshot_of(values), functions_of(plugin, resource)
    ):
        staged.append(StagedFile(file.dest, f"{file.dest}.staged", True))
        Path(staged[-1].path).write_bytes(file.content)
        os.chmod(staged[-1].path, 0o644)
    if problem := module.agent_validate(resource=resource, staged=Staged("/nowhere", tuple(staged))):
        raise CheckError(str(problem))
    for each in staged:
        os.replace(each.path, each.dest)
    return resource


def reloads(plugin: str, resource: Resource, folder: Path, action: str = "") -> list[str]:
    """Call the plugin's reload with a systemctl that runs the shell command ``action``; returns its calls."""
    program, log = folder / "systemctl", folder / "systemctl.log"
    program.write_text(
        f'#!/bin/sh\n[ "$1" != show ] || exec echo ActiveState=active\necho "$*" >> {log}\n{action}\n'
    )
    program.chmod(0o755)
    log.write_text("")
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("PATH", f"{folder}:{os.environ['PATH']}")
        plugin_module(plugin).agent_reload(resource=resource, applied=Applied(1, (), ()))
    return [line.removeprefix("--no-ask-password ") for line in log.read_text().splitlines()]


@contextmanager
def running(*command: str | Path) -> Iterator[subprocess.Popen[bytes]]:
    """A daemon in the foreground. pytest shows its output if the test fails."""
    process = subprocess.Popen(command, stdin=subprocess.DEVNULL)
    try:
        yield process
    finally:
        ended([process])
