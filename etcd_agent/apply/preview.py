"""An apply up to the point where files would be replaced, with keys that need not be in the store yet."""

from __future__ import annotations

import stat
import tempfile
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field, replace

from etcd_agent.apply.applier import GroupHolds, ResourceApplier, snapshot_with
from etcd_agent.apply.files.plan import Plan, diff
from etcd_agent.apply.service.probe_memory import ProbeMemory
from etcd_agent.apply.service.probes import Decision, describe_wait
from etcd_agent.disk.manifest import Content
from etcd_agent.errors import AgentError, ReplacedStoreError, unexpected
from etcd_agent.masking import redact
from etcd_agent.masking.plan_secrets import secrets_of_files, secrets_of_keys
from etcd_agent.masking.undeclared_secrets import undeclared_secrets
from etcd_agent.model.results import Snapshot
from etcd_agent.model.settings import AgentConfig, Resource
from etcd_agent.selinux.denials import Denial
from etcd_agent.store.keyspace import in_subtree
from etcd_client._tools.secrets import Secrets
from etcd_fleet.protocol.entries import differing_keys, keys_with_other_values
from etcd_fleet.protocol.exclusion import Exclusion


@dataclass(frozen=True, slots=True)
class Change:
    """Keys to write and keys to delete, all absolute. ``has_permit``: the write permits its deletions."""

    values: Mapping[str, bytes] = field(default_factory=dict)
    deleted: Sequence[str] = ()
    has_permit: bool = False

    @property
    def permitted(self) -> Sequence[str]:
        return self.deleted if self.has_permit else ()

    @property
    def keys(self) -> list[str]:
        return [*self.values, *self.deleted]


@dataclass(frozen=True, slots=True)
class Preview:
    """What an apply would do to one resource.

    ``snapshot`` has the keys as the store has them, without the change. It and ``plan`` are None if ``error``
    came before them. ``held`` is the reason for which exactly these files were rolled back. ``hidden``: the
    declared secrets among its values. ``hides_old``: the files on disk may have others, which are not known.
    """

    resource: Resource
    snapshot: Snapshot | None = None
    plan: Plan | None = None
    error: AgentError | None = None
    held: str = ""
    hidden: redact.Secrets | None = None
    hides_old: bool = False
    denials: Sequence[Denial] = ()
    waits: str = ""
    """Why the change would wait for a probe. It is among the warnings of the plan too."""
    undeclared: redact.Secrets | None = None
    """Further values that the diff masks, because the plan leaves the host."""
    in_files: redact.Secrets | None = None
    is_no_worse: bool = False
    """As in ``Decision``."""

    def diff(self, plan: Plan) -> str:
        """Of the plan, or of a part of it, without secrets."""
        hidden = [secrets for secrets in (self.in_files, self.hidden, self.undeclared) if secrets]
        if not hidden:
            return diff(plan)

        def shown(line: str, *, is_removed: bool) -> str:
            if is_removed and self.hides_old:
                return f"{redact.MASK}\n"
            masked = line
            for secrets in hidden:
                masked = secrets.masked(masked)  # a secret of several lines includes their line feeds
            return f"{masked}\n" if line.endswith("\n") and not masked.endswith("\n") else masked

        return diff(plan, shown)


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
    probe: bool = True,
    declared: Secrets | None = None,
    through_store: ProbeMemory | None = None,
    group_holds: GroupHolds | None = None,
    exclusion: Exclusion | None = None,
) -> Preview:
    """``read`` returns the keys of a resource. ``declared``: what to mask. All errors are in the result.

    ``probe`` is false for made-up values, whose addresses may be anyone's. ``through_store``: as
    for ``ResourceApplier.probe``. A change is planned without the held parts that it leaves alone.
    ``exclusion`` is given for a plan that leaves the host.
    """
    preview, on_disk = Preview(resource), Content()
    try:
        stored = read(resource)
        preview = replace(preview, snapshot=stored)
        snapshot, notes = _keys_after(change, stored, applier, resource, group_holds)
        on_disk = applier.manifest(resource).on_disk
        if declared is not None:
            applier.declare(declared)
            hidden, hides_old = secrets_of_keys(declared, stored, snapshot, on_disk)
            preview = replace(preview, hidden=hidden, hides_old=hides_old)
        try:
            made = applier.plan(resource, snapshot)
        except ReplacedStoreError as refusal:  # whoever is to accept the store wants to see what follows
            preview = replace(preview, error=refusal)
            made = applier.plan(resource, snapshot, accepts_store=True)
        made = replace(made, warnings=(*made.warnings, *notes))
        if hidden := preview.hidden:
            made = replace(made, warnings=tuple(map(hidden.masked, made.warnings)))
        preview = replace(preview, plan=made, in_files=secrets_of_files(declared, made.actions))
        found = applier.denials(resource, made, snapshot)
        preview = replace(
            preview, denials=[each.masked(hidden.masked) for each in found] if hidden else found
        )
        if hold := applier.hold_of(resource, made):
            preview = replace(preview, held=hold.error)
        if check and made.actions:
            with tempfile.TemporaryDirectory(prefix="etcd-py-agent-plan-") as directory:
                applier.check(resource, made, snapshot, f"{directory}/stage")
        # A declaration may be meant for the held keys.
        declares = not notes and made.declares_anew(applier.manifest(resource).on_disk)
        if check and probe and (made.actions or declares):
            decision = applier.probe(resource, made, snapshot, through_store=through_store)
            preview = _with_probes(preview, made, decision)
    except Exception as error:  # an error must not hide the other resources
        known = error if isinstance(error, AgentError) else unexpected(error)
        preview = replace(
            preview, error=type(known)(preview.hidden.masked(str(known))) if preview.hidden else known
        )
    return _with_undeclared(preview, change, exclusion, on_disk) if exclusion else preview


def _keys_after(
    change: Change, stored: Snapshot, applier: ResourceApplier, resource: Resource, holds: GroupHolds | None
) -> tuple[Snapshot, list[str]]:
    """Return the keys that a pass would apply after the change, and a warning if held keys are left out."""
    snapshot = snapshot_with(stored, change.values, change.deleted)
    if not change.keys:  # A plain `plan` shows what is wrong with the keys in the store.
        return snapshot, []
    entries = applier.without_held_parts(resource, snapshot, change.keys, holds)
    held = sorted(keys_with_other_values(snapshot.entries, entries))
    if not held:
        return snapshot, []
    more = f" and {len(held) - 1} more" if held[1:] else ""
    warning = f"held keys are left out: {held[0]}{more}"
    return snapshot.with_entries(entries, checked=change.keys), [warning]


def _with_probes(preview: Preview, plan: Plan, decision: Decision) -> Preview:
    """A failing probe is a warning, not an error: a value may be written before it works."""
    masked = preview.hidden.masked if preview.hidden else str
    waits = masked(describe_wait(decision.obstacles)) if decision.obstacles else ""
    warnings = (*plan.warnings, *map(masked, decision.warnings), *filter(None, [waits]))
    return replace(
        preview, plan=replace(plan, warnings=warnings), waits=waits, is_no_worse=decision.is_no_worse
    )


def _with_undeclared(preview: Preview, change: Change, exclusion: Exclusion, written: Content) -> Preview:
    """Hide the excluded keys; and all that the change leaves alone, if not every user may read a file."""
    if (stored := preview.snapshot) is None:
        return preview
    actions = preview.plan.actions if preview.plan else ()
    files = [file for action in actions for file in (action.before, action.after) if file]
    is_private = any(not file.mode & stat.S_IROTH for file in files)
    others = {*stored.entries, *written.keys}.difference(change.keys)
    hidden = {key for key in others if is_private or exclusion.covers(key)}
    if not hidden:
        return preview
    outdated = hidden.intersection(written.keys, differing_keys(written.keys, stored.revisions()))
    paths = [action.dest for action in actions]
    return replace(
        preview,
        undeclared=undeclared_secrets(stored.entries, hidden, change.values.values(), paths),
        hides_old=preview.hides_old or bool(outdated) or not written.hash,
    )
