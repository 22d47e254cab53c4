"""What a resource's files come from besides keys: its templates, and some settings of its resource file.

A host saves the definitions that it has run, because a deployment overwrites them: with those it can apply
urgent keys while it waits, and go back. Checks, reload and health test are always the present ones. Pure.
"""

from __future__ import annotations

import hashlib
import json
from dataclasses import replace
from fnmatch import fnmatchcase
from glob import escape
from itertools import product
from typing import Any

from etcd_agent.model.fields import fields_of
from etcd_agent.model.settings import Resource, Template
from etcd_fleet.protocol.subtrees import LEASED, KeySubtree, staged_despite_lease, subtree_at

Definition = dict[str, Any]
_SETTINGS = ("prefix", "keys", "trigger", "is_confd", "outside_keys", "layers", "layer_patterns")


def definition_of(resource: Resource) -> Definition:
    """Return the parts of a resource that shape its files, in a form that can be saved as JSON."""
    return {
        **{name: getattr(resource, name) for name in _SETTINGS},
        "templates": list(map(_shaping_settings, resource.templates)),
        "sources": resource.sources,
        "plugins": resource.plugins,
        "urgent": resource.rollout.urgent,
    }


def _shaping_settings(template: Template) -> dict[str, Any]:
    """Return a template's settings without that of its check, which earlier releases would refuse.

    An unset ``prune`` is saved as false, so that a definition has the same name in every release.
    """
    settings = fields_of(template)
    del settings["check_certificates"]
    return settings | {"prune": bool(template.prune)}


def with_definition(resource: Resource, saved: Definition) -> Resource:
    """Return the resource with a saved definition in place of its own."""
    templates = []
    unchecked = {template.dest for template in resource.templates if not template.check_certificates}
    pruned = {template.dest for template in resource.templates if template.prune is not False}
    for settings in saved["templates"]:
        shaping = {name: _with_tuples(value) for name, value in settings.items()}
        if not shaping.get("prune") and settings["dest"] in pruned:
            shaping["prune"] = None
        templates.append(Template(**shaping, check_certificates=settings["dest"] not in unchecked))
    return replace(
        resource,
        **{name: _with_tuples(saved[name]) for name in (*_SETTINGS, "sources")},
        templates=tuple(templates),
        plugins=saved["plugins"],
        rollout=replace(resource.rollout, urgent=tuple(saved["urgent"])),
    )


def template_name(resource: Resource) -> str:
    """Return the name ``TEXT.SETTINGS.URGENT`` of the resource's definition; see ``template_names.py``."""
    texts = [resource.sources, [template.contents for template in resource.templates]]
    settings = definition_of(resource)
    urgent = settings.pop("urgent")
    return f"{_digest(texts)}.{_digest(settings)}.{_digest(urgent)}"


def common_template_name(resource: Resource) -> str:
    """Return a hash-based name for the resource's templates and settings that is the same on all hosts.

    It ignores the setting ``layers``, whose key prefixes can depend on each host's labels.
    """
    return template_name(replace(resource, layers=()))


def own_template_name(resource: Resource) -> str:
    """Return a hash-based name for the resource's own templates and settings, ignoring the templates of
    plugins.

    So an upgrade of the agent, which may change the latter, keeps the name.
    """
    own = tuple((name, text) for name, text in resource.sources if ":" not in name)
    return template_name(replace(resource, sources=own))


def trigger_key(resource: Resource) -> str:
    """Return the resource's trigger as an absolute key, or ""."""
    return resource.prefix + resource.trigger if resource.trigger else ""


def urgent_patterns(resource: Resource) -> tuple[str, ...]:
    """Return the absolute patterns of all urgent keys."""
    return tuple(sorted({*listed_patterns(resource), *automatic_patterns(resource)}))


def automatic_patterns(resource: Resource) -> tuple[str, ...]:
    """Return the patterns of the keys that programs keep up to date. With a trigger, all keys wait for it."""
    if resource.trigger or not resource.rollout.auto_urgent:
        return ()
    return (*resource.urgent_keys, LEASED, *map(staged_despite_lease, resource.leased_settings))


def listed_patterns(resource: Resource) -> tuple[str, ...]:
    """Return the patterns of ``rollout.urgent`` as absolute ones, for each layer and absolute key."""
    urgent = resource.rollout.urgent
    patterns = [escape(prefix) + pattern for prefix in resource.prefixes for pattern in urgent]
    for key, pattern in product(resource.absolute_keys, urgent):
        key_parts, pattern_parts = key.split("/"), pattern.split("/")
        if all(map(fnmatchcase, key_parts, pattern_parts)):
            patterns.append("/".join([escape(key), *pattern_parts[len(key_parts) :]]))
    return tuple(sorted(patterns))


def subtrees_of(resource: Resource) -> list[KeySubtree]:
    """Return the subtrees of keys that the resource follows, without regard to leases."""
    patterns = tuple(pattern for pattern in urgent_patterns(resource) if pattern.startswith("/"))
    return [subtree_at(root, patterns, trigger_key(resource)) for root in resource.ranges]


def _digest(value: object) -> str:
    """Return a short hash of a value's JSON."""
    return hashlib.sha256(json.dumps(value, sort_keys=True, default=str).encode()).hexdigest()[:8]


def _with_tuples(value: Any) -> Any:
    """Turn the lists of a JSON value back into the tuples that settings have."""
    return tuple(map(_with_tuples, value)) if isinstance(value, list) else value
