"""Keeps a hold on its keys when these give other bytes, as after an upgrade, or a resource is cut anew.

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
from etcd_agent.disk.record import RANGE, Hold
from etcd_agent.disk.state_folder import StateFolder
from etcd_agent.model.settings import AgentConfig, Resource, Template
from etcd_fleet.protocol.entries import in_subtree

_KEYS = "keys"
_TEXT = "text of "
_SETTINGS = "settings of "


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
        if hold.inputs and hold.ranges != set(resource.ranges):
            return self.moved(hold, target, resource, own_templates, state) or hold
        if hold.hash == target.hash:  # Puts of the same values are no new change.
            return replace(hold, data_revision=target.data_revision, inputs=inputs)
        if hold.data_revision != target.data_revision:
            return hold
        manifest = state.manifest()
        if not (
            hold.is_by_hand
            or target.keys != manifest.current.keys
            or self._was_edited_since(manifest.applied_at, resource, own_templates)
        ):
            return hold  # no person has caused the failure, but perhaps a file or name that a template reads
        if hold.inputs is None:
            is_same = not self._was_edited_since(state.saved_at(), resource, own_templates)
        else:
            is_same = _are_same_for(hold, hold.inputs, inputs)
        return replace(hold, hash=target.hash, inputs=inputs) if is_same else hold

    def moved(
        self,
        hold: Hold,
        target: Content,
        resource: Resource,
        own_templates: Mapping[str, str],
        state: StateFolder,
    ) -> Hold | None:
        """Return the hold for a resource that reads other ranges of keys now, or has got files of another.

        None if it would apply none of the held keys, if one was put since, or a template's text was edited.
        """
        before, inputs = hold.inputs or {}, self._inputs(target, resource, own_templates)
        applied, tops = state.manifest().current.keys, hold.ranges
        due = [
            revision
            for key, revision in target.keys.items()
            if applied.get(key) != revision and any(in_subtree(key, top) for top in tops)
        ]
        if due and max(due) <= hold.data_revision and _have_same_texts(before, inputs):
            return replace(hold, data_revision=target.data_revision, hash=target.hash, inputs=inputs)
        return None

    def _inputs(
        self, target: Content, resource: Resource, own_templates: Mapping[str, str]
    ) -> dict[str, str]:
        """Return a hash of each thing that people have put into the files. No upgrade changes them."""
        parts: dict[str, object] = {
            _KEYS: [target.cluster_id, target.keys, resource.plugins, resource.prefixes, self.config.labels],
            **{f"{RANGE}{top}": None for top in resource.ranges},
            **{f"{_TEXT}{name}": text for name, text in own_templates.items()},
        }
        for each in resource.templates:
            parts[f"{_TEXT}{each.dest}"] = [each.src, each.contents, each.for_each, each.delimiters]
            parts[f"{_SETTINGS}{each.dest}"] = _given_settings(each)
        return {name: _hash(part) for name, part in parts.items()}

    def _was_edited_since(self, time: float, resource: Resource, own_templates: Mapping[str, str]) -> bool:
        """Whether the resource file or one of its templates is newer than this time."""
        paths = (resource.source, *(os.path.join(self.config.template_dir, name) for name in own_templates))
        return self.files.modified_at(paths) > time


def _are_same_for(hold: Hold, before: Mapping[str, str], now: Mapping[str, str]) -> bool:
    """Whether no edit ends the hold.

    Any edit of the templates may cure a failure. What an operator has withdrawn comes back only with an edit
    of a template's text, and not with another mode or a further template.
    """
    if not hold.is_by_hand or _KEYS not in before:
        return before == now
    return before[_KEYS] == now[_KEYS] and _have_same_texts(before, now)


def _have_same_texts(before: Mapping[str, str], now: Mapping[str, str]) -> bool:
    """Whether each template that is in both has the same text."""
    return all(now.get(name, value) == value for name, value in before.items() if name.startswith(_TEXT))


def _hash(value: object) -> str:
    """Return the hash of a value's JSON."""
    return hashlib.sha256(json.dumps(value, sort_keys=True, default=str).encode()).hexdigest()


def _given_settings(template: Template) -> dict[str, object]:
    """Return the settings that differ from their defaults, so that a new setting changes nothing."""
    values = ((each, getattr(template, each.name)) for each in fields(template))
    return {each.name: value for each, value in values if value != each.default}
