"""Tells a host's own fault from its refusal of a planned change: such a fault is there without the change."""

from __future__ import annotations

import re
import tempfile
from collections.abc import Callable
from dataclasses import replace

from etcd_agent.apply.applier import ResourceApplier
from etcd_agent.apply.files.plan import Plan
from etcd_agent.apply.preview import Preview
from etcd_agent.errors import AgentError, CheckError, SealedValueError
from etcd_agent.model.results import Snapshot

# Times, process ids, line numbers and temporary folders differ between two runs of a check.
_INCIDENTAL = re.compile(r"/etcd-py-agent-plan-\w+|\d+")


def fails_anyway(preview: Preview, applier: ResourceApplier, unchanged: Callable[[], Preview]) -> bool:
    """Whether the preview's fault is there without its change. ``unchanged`` previews the stored keys."""
    if preview.error is None:
        return preview.is_no_worse and not preview.held
    if preview.resource.secrecy.is_on and not isinstance(preview.error, SealedValueError):
        return False  # Whether two masked texts are equal would tell whether a proposed text is in a secret.
    # The stored keys may have a bad value that no host uses, so a check is repeated with the files in use.
    has_files = isinstance(preview.error, CheckError) and applier.manifest(preview.resource).on_disk.hash
    if has_files and preview.plan and preview.snapshot:
        earlier = _check_in_use(applier, preview, preview.plan, preview.snapshot)
    else:
        earlier = unchanged().error
    return earlier is not None and _gist(earlier) == _gist(preview.error)


def _check_in_use(
    applier: ResourceApplier, preview: Preview, plan: Plan, keys: Snapshot
) -> AgentError | None:
    """Run the plan's checks with the contents that its files have now, and return their error."""
    before = {action.dest: action.before for action in plan.actions}
    files = [file for file in plan.files if file.dest not in before]
    files += (replace(file, content=old.content) for file in plan.files if (old := before.get(file.dest)))
    actions = tuple(action for action in plan.actions if action.before and action.after)
    in_use = replace(plan, files=tuple(sorted(files, key=lambda file: file.dest)), actions=actions)
    try:
        with tempfile.TemporaryDirectory(prefix="etcd-py-agent-plan-") as directory:
            applier.check(preview.resource, in_use, keys, f"{directory}/stage")
    except AgentError as error:
        return type(error)(preview.hidden.masked(str(error))) if preview.hidden else error
    return None


def _gist(error: AgentError) -> str:
    return _INCIDENTAL.sub("", str(error))
