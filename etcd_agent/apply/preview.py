"""An apply up to the point where files would be replaced, with keys that need not be in the store yet."""

from __future__ import annotations

import tempfile
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field, replace

from etcd_agent.apply.applier import ResourceApplier, snapshot_with
from etcd_agent.apply.plan import Plan
from etcd_agent.errors import AgentError, unexpected
from etcd_agent.model.results import Snapshot
from etcd_agent.model.settings import AgentConfig, Resource
from etcd_agent.store.keyspace import in_subtree


@dataclass(frozen=True, slots=True)
class Change:
    """Keys to write and keys to delete, all absolute."""

    values: Mapping[str, bytes] = field(default_factory=dict)
    deleted: Sequence[str] = ()

    @property
    def keys(self) -> list[str]:
        return [*self.values, *self.deleted]


@dataclass(frozen=True, slots=True)
class Preview:
    """What an apply would do to one resource.

    ``snapshot`` has the keys as the store has them, without the change. It and ``plan`` are None if ``error``
    came before them. ``held`` is the reason for which exactly these files were rolled back.
    """

    resource: Resource
    snapshot: Snapshot | None = None
    plan: Plan | None = None
    error: AgentError | None = None
    held: str = ""


def readers(config: AgentConfig, key: str) -> list[Resource]:
    """The resources whose ``keys`` include this absolute key."""
    return [each for each in config.resources if any(in_subtree(key, top) for top in each.ranges)]


def preview_of(
    applier: ResourceApplier,
    resource: Resource,
    read: Callable[[Resource], Snapshot],
    change: Change,
    *,
    check: bool = True,
) -> Preview:
    """``read`` returns the keys of a resource. All errors are in the result."""
    preview = Preview(resource)
    try:
        stored = read(resource)
        preview = replace(preview, snapshot=stored)
        snapshot = snapshot_with(stored, change.values, change.deleted)
        made = applier.plan(resource, snapshot)
        manifest = applier.manifest(resource)
        preview = replace(preview, plan=made)
        if made.actions and manifest.bad is not None and manifest.refuses(made.target):
            preview = replace(preview, held=manifest.bad.error)
        if check and made.actions:
            with tempfile.TemporaryDirectory(prefix="etcd-py-agent-plan-") as directory:
                applier.check(resource, made, snapshot, f"{directory}/stage")
    except Exception as error:  # an error must not hide the other resources
        return replace(preview, error=error if isinstance(error, AgentError) else unexpected(error))
    return preview
