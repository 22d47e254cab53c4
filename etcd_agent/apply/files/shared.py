"""Keeps other people's lines in a file that a rollback restores."""

from __future__ import annotations

import logging
from dataclasses import replace

from etcd_agent.apply.files.way_back import States
from etcd_agent.disk.files import FileSystem
from etcd_agent.errors import described
from etcd_agent.hooks.loader import PluginSet
from etcd_agent.masking.redact import masked
from etcd_agent.model.settings import Resource

logger = logging.getLogger(__name__)


def with_lines_of_others(resource: Resource, plugins: PluginSet, files: FileSystem, saved: States) -> States:
    """Return the saved files, each with the lines that others have in it now, if a plugin knows its own."""
    states = dict(saved)
    for dest, state in saved.items():
        present = files.read(dest)
        if present is None or (state is not None and state.content == present.content):
            continue
        old = state.content if state else b""
        try:
            content = plugins.provide(
                "agent_restore", resource=resource, dest=dest, saved=old, present=present.content
            )
        except Exception as error:  # nothing may keep a rollback from restoring the files
            logger.warning("%s: %s is restored whole: %s", resource.name, dest, masked(described(error)))
            continue
        if content is not None and content != old:
            states[dest] = replace(state or present, content=content)
    return states
