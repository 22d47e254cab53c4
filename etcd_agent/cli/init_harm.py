"""What the first apply would do to the content of existing files, and whether ``init`` must stop for it."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass

from etcd_agent.adopt import existing_file
from etcd_agent.apply.applier import ResourceApplier, snapshot_with
from etcd_agent.apply.preview import Preview
from etcd_agent.cli.samples import Sample
from etcd_agent.errors import AgentError
from etcd_agent.model.results import NO_KEYS, FileState, RenderedFile, Snapshot
from etcd_agent.model.settings import Resource

_USER_LIST, _HBA_FILE = "database:userlist.txt.j2", "database:pgbouncer.hba.j2"


@dataclass(frozen=True, slots=True)
class Harm:
    """Lines for a person. ``needs_consent``: a script cannot go on without ``--yes``."""

    lines: Sequence[str] = ()
    needs_consent: bool = False


def harm_to(
    foreign: Mapping[str, FileState],
    applier: ResourceApplier,
    sample: Sample,
    preview: Preview,
    *,
    starts_agent: bool,
) -> Harm:
    """Return the harm to the files that the resource has not written. ``preview`` may have no plan."""
    if not foreign:
        return Harm()
    resource = preview.resource
    files, keys = _rendered(applier, sample, preview)
    conflicts = [
        line
        for file in files
        if file.dest in foreign
        for line in applier.conflicts(resource, file, foreign[file.dest].content, keys)
    ]
    logins = {each.dest for each in resource.templates if each.src.startswith("database:")}
    of_logins = {dest: state for dest, state in foreign.items() if dest in logins}
    others = {dest: state for dest, state in foreign.items() if dest not in logins}
    # No key can give the application's other settings back, so example keys show the loss too.
    lost_for_good = list(_losses(resource, of_logins, files))
    # A script may still write the keys or the template. A service's own syntax is meant to be replaced.
    lost = list(_losses(resource, others, preview.plan.files if preview.plan else ()))
    is_of_application = sample.plugin == "files" or sample.source == "systemd:environment.j2"
    is_final = starts_agent and is_of_application and bool(keys.entries)
    needs_consent = bool(conflicts or lost_for_good or (lost and is_final))
    return Harm([*lost, *lost_for_good, *conflicts], needs_consent=needs_consent)


def _rendered(
    applier: ResourceApplier, sample: Sample, preview: Preview
) -> tuple[Sequence[RenderedFile], Snapshot]:
    """Return the files from the store's keys, and those keys; else the files from the examples."""
    resource, stored = preview.resource, preview.snapshot
    if stored and stored.entries:
        with suppress(AgentError):  # the plan has reported it
            return applier.render(resource, stored), stored
    examples = {
        resource.prefix + key.removeprefix(sample.prefix): value.encode()
        for key, value in sample.examples.items()
    }
    for others in (NO_KEYS, stored or NO_KEYS):
        with suppress(AgentError):  # the template may need other keys, such as Patroni's
            return applier.render(resource, snapshot_with(others, examples)), NO_KEYS
    return (), NO_KEYS


def _losses(
    resource: Resource, foreign: Mapping[str, FileState], files: Sequence[RenderedFile]
) -> Iterator[str]:
    """Yield a line for each file that would be replaced as a whole and lose settings."""
    if any(each.get("managed_block") for each in resource.plugins.values()):
        return
    planned = {file.dest: file.content for file in files}
    database = resource.plugins.get("database", {})
    keeps_users, keeps_lines = database.get("keep_other_users"), database.get("keep_other_lines")
    shared = {each.dest for each in resource.templates if keeps_users and each.src == _USER_LIST}
    shared |= {each.dest for each in resource.templates if keeps_lines and each.src.startswith("database:")}
    shared |= {each.dest for each in resource.templates if each.src == _HBA_FILE}
    for dest, state in foreign.items():
        if dest in shared:
            continue
        if lost := existing_file.losses(state.content, planned.get(dest, b"")):
            what = "and no key gives" if dest in planned else "so keys must give"
            yield f"the agent will replace all of {dest}, {what} this part of it: {lost}"
