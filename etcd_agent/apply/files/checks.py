"""Staging, and all checks of staged files: their format, the plugins' vetoes, the check command.

Staged files are in a directory of the agent, each under its own name; no destination is touched. A preview
and an apply use the same code. For a sensitive resource, a parser's error is not quoted, and in the output of
the command everything that is in the files is masked. Reports get only the summary of
``masking/public_checks.py``.
"""

from __future__ import annotations

import hashlib
import json
import os
import re
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from dataclasses import replace
from functools import cached_property

from etcd_agent.apply.files import formats, overlay
from etcd_agent.apply.files.plan import NEW_FILE_MODE, Plan
from etcd_agent.containers.service import ContainerService
from etcd_agent.disk.files import FileSystem
from etcd_agent.disk.manifest import Content
from etcd_agent.disk.neighbours import Tree, among_neighbours
from etcd_agent.disk.stage import Stage
from etcd_agent.errors import CheckError, FilesError, Message
from etcd_agent.hooks.builtin import environment
from etcd_agent.hooks.loader import PluginSet
from etcd_agent.masking.public_checks import summary
from etcd_agent.masking.redact import Secrets
from etcd_agent.model.results import FileState, Snapshot, Staged, StagedFile
from etcd_agent.model.settings import Command, Resource
from etcd_agent.process import commands


class Checker:
    """Stages plans and checks their format. With ``plugins``, it also runs vetoes and the check command."""

    def __init__(self, files: FileSystem, plugins: PluginSet | None) -> None:
        self._files = files
        self._plugins = plugins

    @cached_property
    def _vetoes(self) -> str:
        """Names the plugins that can refuse files, with their versions."""
        return repr(self._plugins.implementing("agent_validate")) if self._plugins else ""

    def identity(self, resource: Resource) -> str:
        """Return a text that differs if another check, or another version of one, would run; "" for none."""
        if self._plugins is None:
            return ""
        settings = json.dumps(resource.plugins, sort_keys=True, default=str)
        return hashlib.sha256(f"{resource.check} {settings} {self._vetoes}".encode()).hexdigest()

    def check_plan(self, resource: Resource, plan: Plan, snapshot: Snapshot, stage: Stage) -> None:
        """Stage the plan and run all checks. Raises CheckError; touches no destination."""
        staged = Staged(stage.directory, stage.fill(plan.files, set(plan.changed)), plan.removed)
        self._check(resource, staged, snapshot, plan.target.revision)

    def check_destinations(self, resource: Resource, content: Content, directory: str) -> None:
        """Run all checks on the files of ``content`` where they are. ``directory``: the resource's stage."""
        present = (dest for dest in content.files if self._files.read(dest) is not None)
        staged = Staged(directory, tuple(StagedFile(dest, dest, False) for dest in present))
        self._check(resource, staged, Snapshot(content.cluster_id, content.revision, {}), content.revision)

    def _check(self, resource: Resource, staged: Staged, snapshot: Snapshot, revision: int) -> None:
        """Raises CheckError, one line, if any check refuses the staged files."""
        for file in staged.files if resource.check.format != "none" else ():
            reason = formats.problem(self.content(file.path), resource.check.format)
            if reason:
                kind = f"not {resource.check.format}"
                public = summary(reason, self._contents(staged), checked=file.dest, kind=kind)
                text = f"check: {file.dest}: {kind if resource.sensitive else reason}"
                raise CheckError(Message(text, public))
        if self._plugins is None:
            return
        if container := ContainerService.of(resource):
            self._check_container(container, staged)
        refusals = self._plugins.veto("agent_validate", resource=resource, staged=staged, snapshot=snapshot)
        if refusals:
            text = "; ".join(map(str, refusals))
            raise CheckError(Message(f"check: {text}", summary(text, self._contents(staged))))
        if resource.check.cmd is None:
            return
        if resource.check.mode == "overlay":
            self._check_overlay(resource, staged, revision)
        else:
            self._check_staged(resource, staged, revision)

    def _check_container(self, container: ContainerService, staged: Staged) -> None:
        """Raise CheckError if the container would not get the staged files."""
        if reason := container.obstacle(file.dest for file in staged.files):
            raise CheckError(f"check: {reason}")
        for file in staged.files:
            if file.changed and (reason := container.overridden(file.dest, self.content(file.path))):
                raise CheckError(f"check: {reason}")

    def content(self, path: str) -> bytes:
        """The content of a staged file. Raises FilesError if there is no such file."""
        state = self._files.read(path)
        if state is None:
            raise FilesError(f"{path}: is missing")
        return state.content

    def _contents(self, staged: Staged) -> dict[str, bytes]:
        return {file.dest: self.content(file.path) for file in staged.files}

    def _check_staged(self, resource: Resource, staged: Staged, revision: int) -> None:
        """As in confd: the command runs once for each staged file if it uses ``{{src}}``, otherwise once."""
        command = resource.check.cmd
        assert command is not None
        is_for_each = commands.uses(command, "src") or commands.uses(command, "dest")
        checked = staged.files if is_for_each else staged.files[:1]
        names_file = is_for_each or len(staged.files) == 1
        folder = os.path.realpath(os.path.dirname(resource.templates[0].dest)) if checked else ""
        with self._tree(command, staged) as tree:
            for file in checked:
                path = tree.paths[file.dest] if tree else file.path
                variables = {**environment(resource, revision, file.dest), "AGENT_SRC": path}
                variables["AGENT_FOLDER"] = tree.folders.get(folder, folder) if tree else folder
                with commands.expanded(command, {"src": path, "dest": file.dest}) as expanded:
                    self._run(resource, staged, expanded, variables, tree, file.dest if names_file else "")

    @contextmanager
    def _tree(self, command: Command, staged: Staged) -> Iterator[Tree | None]:
        """The staged files among their neighbours; None if the command does not name them, or if they are
        the destinations themselves.
        """
        is_named = commands.uses(command, "src") or re.search("AGENT_(SRC|FOLDER)", "".join(command))
        if not is_named or all(file.path == file.dest for file in staged.files):
            yield None
            return
        files = {file.dest: file.path for file in staged.files}
        with among_neighbours(f"{os.path.dirname(staged.directory)}/overlay", files, staged.removed) as tree:
            yield tree

    def _check_overlay(self, resource: Resource, staged: Staged, revision: int) -> None:
        """Run the check command with the staged files mounted over their destinations."""
        command = resource.check.cmd
        assert command is not None
        layers = f"{os.path.dirname(staged.directory)}/overlay"
        self._files.remove_directory(layers)
        self._files.make_directory(layers)
        try:
            files = {file.dest: self._wanted(file) for file in staged.files}
            prefix = overlay.build(layers, files, staged.removed)
            argv = ("/bin/sh", "-c", command) if isinstance(command, str) else command
            self._run(resource, staged, (*prefix, *argv), environment(resource, revision))
        finally:
            self._files.remove_directory(layers)

    def _wanted(self, file: StagedFile) -> FileState:
        """The staged content with its future attributes, as far as the check needs them."""
        before = self._files.read(file.dest)
        content = self.content(file.path)
        if before is None:
            return FileState(content, NEW_FILE_MODE, os.geteuid(), os.getegid())
        return replace(before, content=content)

    def _run(
        self,
        resource: Resource,
        staged: Staged,
        command: Command,
        variables: Mapping[str, str],
        tree: Tree | None = None,
        checked: str = "",
    ) -> None:
        """Run the check command once, perhaps for one file. Raises CheckError with its output, masked."""
        self._files.step("before command", "check")
        result = commands.run(command, timeout_s=resource.check.timeout_s, env=variables)
        if result.ok:
            return
        output = tree.translate(result.output) if tree else result.output
        contents = self._contents(staged)
        public = summary(output, contents, checked=checked)
        if resource.sensitive:  # a check may quote the line that it refuses, whatever the template made it of
            output = Secrets(contents.values, contents.keys).masked(output)
        reason = replace(result, output=output).reason(
            resource.check.cmd or command, resource.check.timeout_s
        )
        raise CheckError(Message(f"check: {reason}", public))
