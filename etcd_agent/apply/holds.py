"""Keeps a hold on its keys when the same keys and templates give other bytes, as after an upgrade.

The rules know a hold by the hash of its files. This module moves the hold to the new hash.
"""

from __future__ import annotations

import hashlib
import json
import os
from collections.abc import Mapping
from dataclasses import dataclass, fields, replace

from etcd_agent.disk.files import FileSystem
from etcd_agent.disk.manifest import Content
from etcd_agent.disk.record import Hold
from etcd_agent.disk.state_folder import StateFolder
from etcd_agent.model.settings import AgentConfig, Resource, Template


@dataclass(frozen=True, slots=True)
class Holds:
    """The holds of a configuration's resources."""

    config: AgentConfig
    files: FileSystem

    def followed(
        self,
        hold: Hold,
        target: Content,
        resource: Resource,
        own_templates: Mapping[str, str],
        state: StateFolder,
    ) -> Hold:
        """Return the hold with the hash of ``target`` if that has the held keys and templates.

        ``own_templates``: the texts of the administrator's template files that the resource uses, by name.
        """
        inputs = self._inputs(target, resource, own_templates)
        if hold.is_of(target):
            return replace(hold, inputs=inputs)
        manifest = state.manifest()
        has_new_keys = target.keys != manifest.current.keys
        if not (
            hold.is_by_hand
            or has_new_keys
            or self._was_edited_since(manifest.applied_at, resource, own_templates)
        ):
            return (
                hold  # no person has caused the failure, but perhaps a file or a name that a template reads
            )
        if hold.inputs is None:
            is_same = not self._was_edited_since(state.saved_at(), resource, own_templates)
        else:
            is_same = hold.inputs == inputs
        return replace(hold, hash=target.hash, inputs=inputs) if is_same else hold

    def _inputs(self, target: Content, resource: Resource, own_templates: Mapping[str, str]) -> str:
        """Return a hash of what people have put into the files. No upgrade changes it."""
        parts = [
            target.cluster_id,
            target.keys,
            own_templates,
            [_given_settings(each) for each in sorted(resource.templates, key=lambda each: each.dest)],
            resource.plugins,
            resource.prefixes,
            self.config.labels,
        ]
        return hashlib.sha256(json.dumps(parts, sort_keys=True, default=str).encode()).hexdigest()

    def _was_edited_since(self, time: float, resource: Resource, own_templates: Mapping[str, str]) -> bool:
        """Whether the resource file or one of its templates is newer than this time."""
        paths = (resource.source, *(os.path.join(self.config.template_dir, name) for name in own_templates))
        return self.files.modified_at(paths) > time


def _given_settings(template: Template) -> dict[str, object]:
    """Return the settings that differ from their defaults, so that a new setting changes nothing."""
    values = ((each, getattr(template, each.name)) for each in fields(template))
    return {each.name: value for each, value in values if value != each.default}
