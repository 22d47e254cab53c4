"""Runs ``[probe] cmd`` with copies of the files, which may be new ones or those of an earlier generation."""

from __future__ import annotations

import tempfile
from collections.abc import Mapping
from dataclasses import replace

from etcd_agent.disk.files import FileSystem
from etcd_agent.disk.stage import Stage
from etcd_agent.hooks.builtin import environment
from etcd_agent.model.probe import Probe, ProbeResult, Target
from etcd_agent.model.results import RenderedFile
from etcd_agent.model.settings import Resource
from etcd_agent.process import commands

NAME = "command"
_NOT_STARTED = (126, 127)


def target_of(files_hash: str) -> Target:
    """Return the command's target. The agent cannot tell what it tries, so any other files change it."""
    return Target("", NAME, settings={"files": files_hash})


def probe(resource: Resource, contents: Mapping[str, bytes], revision: int, files: FileSystem) -> Probe:
    """Run the command once for each file if it names one, otherwise once. Raises FilesError."""
    settings = resource.probe
    if settings is None or settings.cmd is None:
        return Probe(NAME, ProbeResult.CANNOT_BE_TRIED, cause="the resource has none any longer")
    is_for_each = commands.uses(settings.cmd, "src") or commands.uses(settings.cmd, "dest")
    with tempfile.TemporaryDirectory(prefix="etcd-py-agent-probe-") as folder:
        staged = Stage(files, f"{folder}/stage").fill([RenderedFile(*each) for each in contents.items()], ())
        for file in staged if is_for_each else staged[:1]:
            variables = {**environment(resource, revision, file.dest), "AGENT_SRC": file.path}
            with commands.expanded(settings.cmd, {"src": file.path, "dest": file.dest}) as command:
                done = commands.run(command, timeout_s=settings.timeout_s, env=variables, ends_at_stop=True)
            if not done.ok:
                return _failure(resource, done, settings.timeout_s)
    return Probe(NAME, ProbeResult.WORKS)


def _failure(resource: Resource, done: commands.Result, timeout_s: float) -> Probe:
    """Return the probe of a command that has failed; one that did not start cannot be tried.

    With secrets, its output is dropped, and the failure may have been a rejected login.
    """
    cause = (replace(done, output="") if resource.sensitive else done).ending(timeout_s)
    if done.status in _NOT_STARTED:
        return Probe(NAME, ProbeResult.CANNOT_BE_TRIED, cause=cause)
    return Probe(NAME, ProbeResult.FAILS, cause=cause, is_rejected=resource.sensitive)
