"""Decides what a rollback does to each file, under the resource as it is today. Pure.

A rollback restores contents. It leaves a file alone that has no template any more, removes only files that
the agent has created, and does not bring back a mode that has been made stricter.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from dataclasses import replace

from etcd_agent.apply.files.origins import changed_templates, mark_of, owned_templates, templates_of
from etcd_agent.apply.files.plan import Plan, content_hash, kind_of, record_of, sha256, wanted_state
from etcd_agent.disk.generations import Generation
from etcd_agent.disk.manifest import Manifest
from etcd_agent.model.results import Action, ActionKind, FileState, RenderedFile
from etcd_agent.model.settings import Resource, Template

States = Mapping[str, FileState | None]
"""What each destination is, or should be; None: no file."""
Read = Callable[[str], FileState | None]


def go_back(
    resource: Resource,
    generation: Generation,
    later: Iterable[Generation],
    disk: States,
    manifest: Manifest,
    *,
    owner_ids: Callable[[Template], tuple[int | None, int | None]],
    default_owner: tuple[int, int],
) -> Plan:
    """Return the plan that restores a generation by hand. Raises GuardError as ``wanted_state`` does.

    ``later``: the newer generations, oldest first. ``disk`` has the files of the generation and the manifest.
    """
    content, owned = generation.content, owned_templates(resource, manifest)
    if not content.cluster_id:  # from before the first apply: the guards must still know the store
        content = replace(content, cluster_id=manifest.current.cluster_id, revision=manifest.current.revision)
    saved = _saved_states(generation, later, owned)
    templates = _templates_of_unowned(resource, generation, disk) | owned
    files, actions, records = [], [], {}
    for dest, template in sorted(templates.items()):
        before = disk[dest]
        after = saved.get(dest, before)
        if after is not None:
            position = resource.templates.index(template)
            file = RenderedFile(
                dest, after.content, template.mode, *owner_ids(template), template.sensitive, position
            )
            if dest in content.files and not resource.secrecy.may_be_in(after):
                after = _with_access(after, wanted_state(file, before or after, default_owner))
            else:
                after = without_wider_mode(after, before)
            if dest in content.files or dest not in saved:
                records[dest] = record_of(after, mark_of(template))
            files.append(replace(file, mode=after.mode, uid=after.uid, gid=after.gid))
        if before != after:
            kind = kind_of(before, after) if after else ActionKind.REMOVE
            assert kind is not None
            actions.append(Action(kind, dest, before, after, template.sensitive))
    if content_hash(records) != content_hash(content.files):
        content = replace(content, hash=resource.secrecy.blinded(content_hash(records)))
    released = sorted(content.files.keys() & saved.keys() - templates.keys())
    return Plan(
        resource.name,
        replace(content, files=records),
        tuple(files),
        tuple(actions),
        warnings=tuple(f"{dest} is not restored, because no template writes it now" for dest in released),
    )


def _saved_states(generation: Generation, later: Iterable[Generation], owned: Iterable[str]) -> States:
    """Return the generation's files, and those that the resource has taken since, as it has found them.

    One that it has taken without a change is missing, because no generation has saved it before.
    """
    saved = dict(generation.states)
    unknown = {dest for dest in owned if saved.get(dest) is None}
    for newer in later if unknown else ():
        for dest in unknown & newer.states.keys():
            # Someone may have created the file after the agent had released or removed its own.
            if dest not in saved or (saved[dest] is None and dest not in newer.content.files):
                saved[dest] = newer.states[dest]
    return saved


def _templates_of_unowned(resource: Resource, generation: Generation, disk: States) -> dict[str, Template]:
    """Return the templates of the saved files that may be restored even if the resource does not own them."""
    writers, found = templates_of(resource, generation.content), {}
    for dest, state in generation.states.items():
        is_recorded, is_missing = dest in generation.content.files, disk[dest] is None
        template = writers.get(dest) if is_recorded else resource.template_of(dest)
        if state is None or template is None:
            continue
        is_its_own = template.for_each is None or (is_recorded and template.may_write(dest))
        if is_its_own or (template.prune and is_missing):
            found[dest] = template
    return found


def _with_access(saved: FileState, wanted: FileState) -> FileState:
    """Return ``wanted``; with the saved ACL and other attributes only if mode and owner are as saved."""
    return saved if saved == wanted else wanted


def without_wider_mode(saved: FileState, present: FileState | None) -> FileState:
    """Return the saved file; with the present file's mode and owner if the saved mode would allow more."""
    if present is None or not saved.mode & ~present.mode:
        return saved
    return FileState(saved.content, saved.mode & present.mode, present.uid, present.gid)


def with_stricter_modes(manifest: Manifest, saved: States, read: Read) -> States:
    """Return the saved files, of which the agent's own get no wider mode than they have now.

    If the manifest's apply has changed no content, only modes or owners can have failed, so those go back.
    """
    old, new = (
        {dest: record.sha256 for dest, record in content.files.items()}
        for content in (manifest.current, manifest.on_disk)
    )
    if old == new:
        return saved
    return {
        dest: without_wider_mode(state, read(dest)) if state is not None and dest in old else state
        for dest, state in saved.items()
    }


def undone(
    resource: Resource, manifest: Manifest, saved: States, read: Read, as_applied: Callable[[States], States]
) -> States:
    """Return the files that the rollback of the manifest's apply puts back, from those that it has saved.

    A file that has lost its template is among them only while it is as this apply has left it.
    ``as_applied`` gives those of some files that someone had edited, as the agent had written them.
    """
    saved = _with_regard_to_drift(resource, manifest, saved, as_applied)
    templates = changed_templates(resource, manifest) | owned_templates(resource, manifest)
    written = manifest.target.files if manifest.target else {}

    def is_as_left(dest: str) -> bool:
        present = read(dest)
        if present is None:
            return dest in manifest.removed
        return dest in written and sha256(present.content) == written[dest].sha256

    return {dest: state for dest, state in saved.items() if templates.get(dest) or is_as_left(dest)}


def _with_regard_to_drift(
    resource: Resource, manifest: Manifest, saved: States, as_applied: Callable[[States], States]
) -> States:
    """Return the saved files so that a rollback treats an edit by hand as the setting ``drift`` does."""
    if manifest.on_disk.hash == manifest.current.hash:
        return saved  # the repair of the edit is what has failed
    if resource.drift == "repair":  # the service has probably never loaded the edit; the generation keeps it
        return {**saved, **as_applied({dest: saved[dest] for dest in saved.keys() & manifest.changed})}
    old, new = manifest.current.files, manifest.on_disk.files
    untouched = {dest for dest in old.keys() & new.keys() if old[dest] == new[dest]}
    return {dest: state for dest, state in saved.items() if dest not in untouched}
