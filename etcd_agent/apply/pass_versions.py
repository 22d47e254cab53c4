"""Turns the keys of a pass into a version, which knows its templates, its parts and its urgent keys."""

from __future__ import annotations

import contextlib
import logging
import re
from dataclasses import replace
from functools import partial

from etcd_agent.apply.context import ApplyContext
from etcd_agent.apply.modes import Override
from etcd_agent.apply.planner import Planner
from etcd_agent.apply.service.urgent_keys import UrgentKeys
from etcd_agent.errors import RenderError
from etcd_agent.hooks.loader import PluginSet
from etcd_agent.model.definitions import automatic_patterns
from etcd_agent.model.results import Snapshot
from etcd_agent.model.settings import Resource, Template
from etcd_agent.model.version import HostVersion
from etcd_agent.store.keyspace import View
from etcd_fleet.protocol.changes import PartPattern
from etcd_fleet.protocol.subtrees import split_urgent

logger = logging.getLogger(__name__)

# As `adopt` writes it: constants, and then a template of a plugin.
_MERE_INCLUDE = re.compile(r'(?:\{% set \w+ = "[^"]*" %\}\s*)*\{% include "([^"]+)" %\}\s*')


class PassVersions:
    """Makes the versions of all resources. With ``has_gate``, the agent can be in a rollout group."""

    def __init__(
        self, plugins: PluginSet, context: ApplyContext, planner: Planner, *, has_gate: bool
    ) -> None:
        self._plugins = plugins
        self._context = context
        self._planner = planner
        self._has_gate = has_gate

    def with_parts(self, resource: Resource) -> Resource:
        """Return the resource with the parts that its plugin names. Other templates may mix any keys."""
        owners = set(map(_plugin_of, resource.templates))
        if owners == {"files", "database"}:  # An application's settings must not wait for a wrong DSN.
            owners = {"database"}
        if resource.trigger or len(owners) != 1 or not owners.isdisjoint(("", "files")):
            return resource
        try:
            named = self._plugins.gather("agent_parts", resource=resource)
            parts = tuple(PartPattern(each.pattern, each.name) for each in named)
        except Exception as error:  # any error of a plugin: the resource is then one part
            logger.warning("%s: a plugin has failed in agent_parts: %s", resource.name, type(error).__name__)
            return resource
        return replace(resource, parts=parts) if parts else resource

    def newest(self, resource: Resource, snapshot: Snapshot | None) -> HostVersion | None:
        """Return the version of the store's keys, with the urgent keys that the plugins name."""
        if snapshot is None:
            return None
        if automatic_patterns(resource):
            try:
                named = self._plugins.gather(
                    "agent_urgent_keys", resource=resource, keys=View(resource, snapshot)
                )
                resource = replace(resource, urgent_keys=tuple(sorted(set(named)))) if named else resource
            except Exception as error:  # any error of a plugin: keys with a lease are urgent all the same
                logger.warning(
                    "%s: a plugin has failed in agent_urgent_keys: %s", resource.name, type(error).__name__
                )
        is_in_group = self._has_gate and bool(resource.rollout.group)  # Its gate adds the templates.
        return HostVersion.of(resource if is_in_group else self.with_sources(resource), snapshot)

    def with_sources(self, resource: Resource) -> Resource:
        """Return the resource with the texts of its templates, so that a deployment cannot change them."""
        with contextlib.suppress(RenderError):  # rendering reports it
            return replace(resource, sources=tuple(sorted(self._planner.renderer.sources(resource).items())))
        return resource

    def urgent_keys(
        self, resource: Resource, version: HostVersion | None, newest: Snapshot | None
    ) -> UrgentKeys | None:
        """Make the urgent keys of a pass that applies the version; None without keys."""
        if version is None or newest is None:
            return None
        if version.resource.urgent_keys != resource.urgent_keys:
            resource = replace(resource, urgent_keys=version.resource.urgent_keys)
        return UrgentKeys(
            resource=resource,
            version=version,
            snapshot=newest,
            saved=self._context.versions(resource),
            memory=self._context.memory(resource),
            render=self._planner.render,
            plan=partial(self._planner.plan, override=Override.GUARDS),
        )


def _plugin_of(template: Template) -> str:
    """Return the name of the plugin whose template this is; "" for a template of the user."""
    source = template.src
    if template.contents is not None:
        include = _MERE_INCLUDE.fullmatch(template.contents)
        source = include[1] if include else ""
    return source.partition(":")[0] if ":" in source else ""


def is_written_by_programs(earlier: HostVersion | None, later: HostVersion | None) -> bool:
    """Whether keys of programs were written between two passes, and no other keys."""
    if earlier is None or later is None or not (earlier.has_urgent_keys or later.has_urgent_keys):
        return False
    patterns = automatic_patterns(later.resource)
    old, new = split_urgent(earlier.entries, patterns), split_urgent(later.entries, patterns)
    return old.staged == new.staged and old.urgent != new.urgent
