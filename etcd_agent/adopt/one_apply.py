"""The one apply with which ``adopt`` changes a service's files.

It is the agent's usual apply, with its checks, reload, health test and rollback. It has a state folder of its
own, so it works beside a running agent, and the administrator's files never become files of the resource.
"""

from __future__ import annotations

import tempfile
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass, replace

from etcd_agent.apply.applier import ResourceApplier, snapshot_with
from etcd_agent.apply.files.plan import Plan
from etcd_agent.apply.preview import Change, Preview, preview_of
from etcd_agent.daemon.passes import builtin_plugins, make_applier
from etcd_agent.errors import ReloadError, RenderError
from etcd_agent.hooks.loader import PluginSet
from etcd_agent.hooks.specs import Adapted, hookimpl
from etcd_agent.model.results import HELD, NO_KEYS, ROLLED_BACK, PassOutcome, Snapshot
from etcd_agent.model.settings import AgentConfig, Resource, Rollout, Template
from etcd_agent.render.renderer import Renderer


class _OwnFiles:
    """A plugin that gives the administrator's files their contents. A template could not hold every byte."""

    def __init__(self, contents: Mapping[str, bytes]) -> None:
        self._contents = contents

    @hookimpl(tryfirst=True)  # the service's plugin reads these files
    def agent_adapt(self) -> Adapted:
        return Adapted(self._contents)


@dataclass(frozen=True, slots=True)
class OneApply:
    """New files of the resource and changes of the administrator's files, as one apply."""

    applier: ResourceApplier
    resource: Resource

    def preview(self, stored: Snapshot = NO_KEYS, values: Mapping[str, bytes] | None = None) -> Preview:
        """Plan the apply and run its checks. ``values`` are keys that the store does not have yet."""
        return preview_of(self.applier, self.resource, lambda _: stored, Change(values or {}))

    def check(self, plan: Plan, keys: Snapshot) -> None:
        """Run the checks of a plan, even if it changes no file. Raises CheckError."""
        with tempfile.TemporaryDirectory(prefix="etcd-py-agent-plan-") as folder:
            self.applier.check(self.resource, plan, keys, f"{folder}/stage")

    def run(self, stored: Snapshot = NO_KEYS, values: Mapping[str, bytes] | None = None) -> PassOutcome:
        """Apply the files. Raises an AgentError if the files are as before."""
        outcome = self.applier.run(self.resource, snapshot_with(stored, values or {}))
        if outcome.kind in (ROLLED_BACK, HELD):
            raise ReloadError(outcome.error)
        return outcome


@contextmanager
def one_apply(
    config: AgentConfig, resource: Resource, templates: Sequence[Template], files: Mapping[str, bytes]
) -> Iterator[OneApply]:
    """Prepare an apply with the resource's check, reload and health test, but no trigger and no rollout."""
    own = (Template(dest, dest, contents="") for dest in files)
    resource = replace(
        resource,
        templates=(*templates, *own),  # in this order, so that no file includes a missing one
        allow_no_keys=True,  # an undo has none
        trigger=None,
        requires=(),
        rollout=Rollout(),
        rollback=replace(resource.rollback, enabled=True, reload=True),
    )
    # Compiled before the processes for rendering are forked, so that they need not repeat it.
    with suppress(RenderError):  # The apply reports it.
        Renderer(config.template_dir).check(resource)
    with tempfile.TemporaryDirectory(prefix="etcd-py-agent-adopt-") as folder:
        config = replace(
            config, state_dir=folder, runtime_dir=folder, resources=(resource,), noop=False, sync_only=False
        )
        plugins = PluginSet(config.plugins, [*builtin_plugins(), ("adopt", _OwnFiles(files))], [resource])
        applier = make_applier(config, plugins)
        try:
            yield OneApply(applier, resource)
        finally:
            applier.stop()
