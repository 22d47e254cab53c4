"""What a resource's files come from besides keys: its templates, and some settings of its resource file.

A host saves the definitions that it has run, because a deployment overwrites them: with those it can apply
urgent keys while it waits, and go back. Checks, reload and health test are always the present ones. Pure.
"""

from __future__ import annotations

import hashlib
import json
from dataclasses import asdict, replace
from typing import Any

from etcd_agent.fleet.records import Progress
from etcd_agent.model.settings import Resource, Template

Definition = dict[str, Any]
_SETTINGS = ("prefix", "keys", "trigger", "is_confd", "outside_keys", "layers", "layer_patterns")


def definition_of(resource: Resource) -> Definition:
    return {
        **{name: getattr(resource, name) for name in _SETTINGS},
        "templates": [asdict(each) for each in resource.templates],
        "sources": resource.sources,
        "plugins": resource.plugins,
        "urgent": resource.rollout.urgent,
    }


def with_definition(resource: Resource, saved: Definition) -> Resource:
    templates = tuple(Template(**{k: _frozen(v) for k, v in each.items()}) for each in saved["templates"])
    return replace(
        resource,
        **{name: _frozen(saved[name]) for name in (*_SETTINGS, "sources")},
        templates=templates,
        plugins=saved["plugins"],
        rollout=replace(resource.rollout, urgent=tuple(saved["urgent"])),
    )


def template_name(resource: Resource) -> str:
    """``TEXT.SETTINGS.URGENT``: hosts with the same templates share the first part."""
    texts, settings = (
        [resource.sources, [each.contents for each in resource.templates]],
        definition_of(resource),
    )
    urgent = settings.pop("urgent")
    return ".".join(map(_digest, (texts, settings, urgent)))


def may_differ(one: str, other: str) -> bool:
    """Whether definitions of these names can give different files."""
    return one.split(".")[:2] != other.split(".")[:2]


def text_of(name: str) -> str:
    return name.partition(".")[0]


def is_rolling_out(progress: Progress, name: str) -> bool:
    return progress.is_open and text_of(name) in progress.templates


def _digest(value: object) -> str:
    return hashlib.sha256(json.dumps(value, sort_keys=True, default=str).encode()).hexdigest()[:8]


def _frozen(value: Any) -> Any:
    return tuple(map(_frozen, value)) if isinstance(value, list) else value
