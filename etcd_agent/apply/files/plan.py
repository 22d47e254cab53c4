"""Computes the changes for a resource: rendered files + files on disk + manifest -> a plan. Pure.

``once``, ``run`` and ``plan`` all use this module, so a preview cannot differ from the apply. A plan
without actions and without a pending reload means that there is nothing to do. Only files that the manifest
lists are ever removed.
"""

from __future__ import annotations

import hashlib
import re
import stat
from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import dataclass, field, replace

from etcd_agent.apply.files.origins import mark_of, owned_templates
from etcd_agent.disk.manifest import Content, FileRecord, Manifest
from etcd_agent.disk.record import Inherited
from etcd_agent.errors import GuardError, ReplacedStoreError, fit_for_all
from etcd_agent.model.protection import NextChange
from etcd_agent.model.results import Action, ActionKind, FileState, RenderedFile, Snapshot
from etcd_agent.model.settings import Resource, Safety
from etcd_agent.store.apis import is_of_v2
from etcd_agent.store.history import ACCEPT, replaced
from etcd_agent.store.permits import UNREADABLE
from etcd_client._discovery import drain
from etcd_common import expected_answers
from etcd_common.textfiles.differences import unified_diff
from etcd_fleet.protocol.entries import differing_keys, tops_of
from etcd_fleet.protocol.subtrees import is_urgent, split_urgent

NEW_FILE_MODE = 0o644
SENSITIVE_FILE_MODE = 0o600
_FEW_KEYS = 3
_CONTROL = re.compile(rb"[\x01-\x08\x0e-\x1f]")

Permitted = Callable[[Mapping[str, int]], Collection[str] | None]
"""As ``Permits.covered``: returns those of the deleted keys whose writers have permitted that."""


@dataclass(frozen=True, slots=True)
class Plan:
    """``files`` are all files that the resource will own, changed or not; ``target`` records them.

    ``drift`` names the files whose content should be the same as last written, but was changed outside the
    agent. Their actions are omitted unless the resource's ``drift`` is "repair". ``warnings`` are what
    plugins had to leave out of the files. ``last_known`` has the values of ``render/last_known.py``.

    ``refusals`` are the lines of ``refuse_change``. With ``inherited``, the plan keeps the files of another
    release. ``new_rules.py`` has the rules for both, and sets ``next_change``.
    """

    resource: str
    target: Content
    files: tuple[RenderedFile, ...]
    actions: tuple[Action, ...]
    reload_pending: bool = False
    drift: tuple[str, ...] = ()
    warnings: tuple[str, ...] = ()
    last_known: Mapping[str, str] = field(default_factory=dict)
    refusals: tuple[str, ...] = ()
    inherited: Inherited | None = None
    next_change: NextChange | None = None
    expected: tuple[expected_answers.Expectation, ...] = ()
    """The answers that the author of whole files has declared."""

    @property
    def removed(self) -> tuple[str, ...]:
        return tuple(action.dest for action in self.actions if action.kind is ActionKind.REMOVE)

    @property
    def changed(self) -> tuple[str, ...]:
        return tuple(action.dest for action in self.actions)

    @property
    def empty(self) -> bool:
        """Nothing to write, remove or reload."""
        return not self.actions and not self.reload_pending

    def edited(self, written: Content) -> list[str]:
        """Return the paths of the files that this plan overwrites or removes, and that someone has edited.

        ``written`` has the hashes of the files as the agent wrote them.
        """
        return [
            each.dest
            for each in self.actions
            if each.before and each.dest in written.files and each.kind is not ActionKind.ATTRIBUTES
            if sha256(each.before.content) != written.files[each.dest].sha256
        ]

    def declares_anew(self, standing: Content) -> bool:
        """Whether the plan has expected HTTP answers, and a key that lists such answers has changed.

        The keys are compared with those from which the files in use, ``standing``, were rendered.
        """
        keys = differing_keys(standing.keys, self.target.keys) if self.expected else ()
        return any(key.endswith(f"/{expected_answers.NAME}") for key in keys)


def make_plan(
    resource: Resource,
    snapshot: Snapshot,
    files: Sequence[RenderedFile],
    disk: Mapping[str, FileState | None],
    manifest: Manifest,
    *,
    default_owner: tuple[int, int] = (0, 0),
    folder_groups: Mapping[str, int] | None = None,
    safety: Safety = Safety(),  # noqa: B008 (frozen)
    force: bool = False,
    leased: Collection[str] = (),
    of_programs: tuple[str, ...] = (),
    permitted: Permitted = lambda gone: (),
) -> Plan:
    """The plan that changes the files on disk to ``files``.

    ``disk`` must contain every destination of ``files`` and of the manifest (None: no file). Raises
    GuardError if a guard refuses the change; ``force`` skips the guards about content. ``default_owner`` is
    the uid and gid of new files whose template names none; ``folder_groups`` has another gid for each
    destination in a set-group-id folder. ``leased``: the applied keys that can expire. ``of_programs``: the
    patterns of the other keys that come and go.
    """
    if resource.ranges and not safety.accept_cluster:
        guard_cluster(snapshot, manifest)
        guard_revision(snapshot, manifest)
    if not force:
        unread = _unread(resource, snapshot, manifest)
        # If the files change too, the cause may be a typo in the prefix.
        excused = unread if unread and _have_same_contents(files, disk, manifest) else ()
        guard_removed(
            snapshot, manifest, safety.max_removed_ratio, {*leased, *excused}, of_programs, permitted
        )
    standing = manifest.on_disk.files
    actions: list[Action] = []
    records: dict[str, FileRecord] = {}
    drift: list[str] = []
    marks = [mark_of(template) for template in resource.templates]
    for file in files:
        before, mark = disk[file.dest], marks[file.template]
        record = standing.get(file.dest)
        if before is not None and record is not None and _stays(file, mark, before, record, default_owner):
            records[file.dest] = record
            continue
        known = before or _remembered(record)
        owner = owner_of_new(known, default_owner, (folder_groups or {}).get(file.dest))
        after = wanted_state(file, known, owner)
        records[file.dest] = record_of(after, mark)
        kind = kind_of(before, after)
        if kind is None:
            continue
        if record is not None and replace(record, template=mark) == records[file.dest]:
            drift.append(file.dest)
            if resource.drift != "repair" and not force:
                continue
        if kind is not ActionKind.ATTRIBUTES and safety.refuse_empty and not force:
            guard_empty(file.dest, before, after)
        actions.append(Action(kind, file.dest, before, after, file.sensitive))
    actions.extend(_removals(resource, files, disk, manifest))
    files_hash = content_hash(records | _records_of_own_parts(files, records))
    return Plan(
        resource=resource.name,
        target=Content(
            cluster_id=snapshot.cluster_id,
            revision=snapshot.revision,
            data_revision=snapshot.data_revision,
            hash=resource.secrecy.blinded(files_hash) if any(f.sensitive for f in files) else files_hash,
            files=records,
            keys=snapshot.revisions(),
        ),
        files=tuple(files),
        actions=tuple(actions),
        drift=() if resource.drift == "ignore" else tuple(drift),
        warnings=_taken_files(resource, files, actions, manifest),
    )


def _unread(resource: Resource, snapshot: Snapshot, manifest: Manifest) -> set[str]:
    """Return the applied keys that the resource no longer reads."""
    gone, ranges = manifest.current.keys.keys() - snapshot.entries.keys(), set(resource.ranges)
    return {key for key in gone if ranges.isdisjoint(tops_of(key))}


def _have_same_contents(
    files: Sequence[RenderedFile], disk: Mapping[str, FileState | None], manifest: Manifest
) -> bool:
    """Whether each rendered file is on disk already, and the resource loses no file."""
    contents = {dest: state.content for dest, state in disk.items() if state is not None}
    rendered = {file.dest: file.content for file in files}
    return manifest.owned.keys() <= rendered.keys() and rendered.items() <= contents.items()


def _taken_files(
    resource: Resource, files: Sequence[RenderedFile], actions: Sequence[Action], manifest: Manifest
) -> tuple[str, ...]:
    """Return a warning for each file of someone else that a new key of ``for_each`` replaces."""
    owned = manifest.owned
    taken = {each.dest for each in actions if each.kind is ActionKind.REPLACE and each.dest not in owned}
    if not taken or not manifest.current.hash:
        return ()
    return tuple(
        f"{file.dest} was not written by the agent, and is replaced; `rollback` brings it back"
        for file in files
        if file.dest in taken and resource.templates[file.template].for_each is not None
    )


def _stays(
    file: RenderedFile, mark: int, before: FileState, record: FileRecord, agent: tuple[int, int]
) -> bool:
    """Whether the file is as wanted and as recorded. Most are, so this builds no values."""
    mode, uid, gid = before.mode, before.uid, before.gid
    usual = (SENSITIVE_FILE_MODE, *agent) if file.sensitive else (mode, uid, gid)
    return (
        file.content == before.content
        and mode == (usual[0] if file.mode is None else file.mode)
        and uid == (usual[1] if file.uid is None else file.uid)
        and gid == (usual[2] if file.gid is None else file.gid)
        and (record.mode, record.uid, record.gid, record.template) == (mode, uid, gid, mark)
        and record.sha256 == sha256(file.content)
    )


def awaits_trigger(resource: Resource, snapshot: Snapshot, manifest: Manifest) -> bool:
    """Whether the resource has a trigger key that has not been put since its files were rendered."""
    standing = manifest.on_disk
    if resource.trigger is None or not standing.hash or snapshot.cluster_id != standing.cluster_id:
        return False
    key = resource.prefix + resource.trigger
    return key not in snapshot.entries or snapshot.entries[key].mod_revision == standing.keys.get(key)


def guard_revision(snapshot: Snapshot, manifest: Manifest) -> None:
    """Revisions of one cluster never decrease: a store that lost writes must not undo files."""
    known = manifest.current
    if snapshot.cluster_id == known.cluster_id and snapshot.revision < known.revision:
        raise ReplacedStoreError(replaced(snapshot, known.revision))


def guard_cluster(snapshot: Snapshot, manifest: Manifest) -> None:
    """An operator must accept another cluster under the same address; the agent does not."""
    known = manifest.current.cluster_id
    if known and snapshot.cluster_id != known:
        raise ReplacedStoreError(
            f"another cluster answers: {snapshot.cluster_id:x}; the files here come from cluster {known:x}. "
            f"If that is meant: {ACCEPT}"
        )


def guard_removed(
    snapshot: Snapshot,
    manifest: Manifest,
    max_ratio: float,
    excused: Collection[str] = (),
    of_programs: tuple[str, ...] = (),
    permitted: Permitted = lambda gone: (),
) -> None:
    """Refuse if the number of keys falls by more than ``max_ratio``, and by more than three, at once:
    probably data loss. Keys that are ``excused`` or ``permitted``, or match ``of_programs``, do not count.
    """
    lasting = {key: revision for key, revision in manifest.current.keys.items() if key not in excused}
    if of_programs:
        lasting = {key: revision for key, revision in lasting.items() if not is_urgent(key, of_programs)}
        # A registration must not make up for a lost setting.
        snapshot = replace(snapshot, entries=split_urgent(snapshot.entries, of_programs).staged)
    if reason := vanished(lasting, snapshot, max_ratio, permitted):
        cure = f"if that is meant: etcd-py-agent apply --force {manifest.resource}"
        raise GuardError(fit_for_all(f"{reason}; {cure}"))


def vanished(known: Mapping[str, int], snapshot: Snapshot, max_ratio: float, permitted: Permitted) -> str:
    """Why ``guard_removed`` refuses the snapshot after the keys ``known``; "" if it does not.

    ``known`` has their revisions. It is judged as if the permitted deletions had been applied before.
    """
    reason = _loss(known, snapshot, max_ratio)
    if not reason or is_of_v2(snapshot):
        return reason
    meant = permitted({key: revision for key, revision in known.items() if key not in snapshot.entries})
    if meant is None:
        return f"{reason}; {UNREADABLE}"
    return _loss(known.keys() - meant, snapshot, max_ratio)


def _loss(known: Collection[str], snapshot: Snapshot, max_ratio: float) -> str:
    """Return an error message if too many of the ``known`` keys are missing from ``snapshot``; otherwise "".

    ``max_ratio`` is the share that may go, and a few keys always may. Each new key without a lease makes up
    for a missing one, so that a list of servers can be replaced.
    """
    gone = sum(key not in snapshot.entries and not drain.is_mark(key) for key in known)
    if gone <= _FEW_KEYS:
        return ""
    before = set(known)
    new = sum(key not in before and not entry.leased for key, entry in snapshot.entries.items())
    if gone - new <= max(_FEW_KEYS, max_ratio * len(known)):
        return ""
    replaced_by = f", and only {new} came" if new else ""
    setting = f"safety.max_removed_ratio = {max_ratio:g}"
    return f"{gone} of {len(known)} keys vanished at once{replaced_by} ({setting})"


def guard_no_keys(resource: Resource, snapshot: Snapshot, plan: Plan, manifest: Manifest) -> Plan:
    """Refuse to replace someone else's file while the resource has no key: its prefix is probably wrong.

    Keys that all have defaults are only overrides. The returned plan then has a warning instead, whoever has
    written the files, because the status shows only the warnings of the last pass.
    """
    if snapshot.entries or not resource.ranges or resource.allow_no_keys or not plan.files:
        return plan
    finding = f"there is no key below {', '.join(top or '/' for top in resource.ranges)}"
    advice = f"check the prefix, or set allow_no_keys = true beside `keys` in {resource.source}"
    has_items = any(template.for_each is not None for template in resource.templates)
    if not (has_items or any(file.needs_keys for file in plan.files)):
        return replace(plan, warnings=(*plan.warnings, f"{finding}, so only defaults are written; {advice}"))
    for action in plan.actions:
        has_content = action.before is not None and action.before.content.strip()
        if action.kind is ActionKind.REPLACE and has_content and action.dest not in manifest.owned:
            effect = f"{action.dest}, which the agent has not written, stays"
            raise GuardError(fit_for_all(f"{finding}, so {effect}; {advice}"))
    return plan


def guard_empty(dest: str, before: FileState | None, after: FileState) -> None:
    """Refuse to empty a file that has content."""
    if before is not None and before.content.strip() and not after.content.strip():
        raise GuardError(fit_for_all(f"{dest} would become empty (safety.refuse_empty)"))


def wanted_state(file: RenderedFile, before: FileState | None, default_owner: tuple[int, int]) -> FileState:
    """The file with mode and owner set: from the template, else from the file on disk, else the defaults.

    Raises GuardError; see ``_kept_of_secret``.
    """
    if file.sensitive:
        before = _kept_of_secret(file, before, default_owner)
    uid, gid = (before.uid, before.gid) if before else default_owner
    mode = before.mode if before else (SENSITIVE_FILE_MODE if file.sensitive else NEW_FILE_MODE)
    return FileState(
        content=file.content,
        mode=mode if file.mode is None else file.mode,
        uid=uid if file.uid is None else file.uid,
        gid=gid if file.gid is None else file.gid,
    )


def owner_of_new(known: FileState | None, agent: tuple[int, int], folder_gid: int | None) -> tuple[int, int]:
    """Return the default (uid, gid) of a rendered file. ``agent`` has the agent's own IDs.

    The group is ``folder_gid``, that of the file's set-group-ID directory, unless that is None. It is the
    agent's group otherwise, and also if the existing file, ``known``, does not have ``folder_gid``.
    """
    if folder_gid is None or (known is not None and known.gid != folder_gid):
        return agent
    return agent[0], folder_gid


def _kept_of_secret(
    file: RenderedFile, before: FileState | None, default_owner: tuple[int, int]
) -> FileState | None:
    """A sensitive file keeps only a group that alone can read it, as a service's group does with mode 0640.

    Raises GuardError if another user owns such a file: that user may have created it to get the secret.
    """
    if before is None or before.mode & (stat.S_IRGRP | stat.S_IROTH) != stat.S_IRGRP:
        return None
    if file.mode is not None and (file.gid is not None or not file.mode & stat.S_IRGRP):
        return None
    if before.uid not in (0, default_owner[0], file.uid) and before.gid != file.gid:
        finding = f"the sensitive file belongs to user {before.uid}, and group {before.gid} can read it"
        cure = "set `owner`, `group` and `mode` in its template"
        raise GuardError(fit_for_all(f"{file.dest}: {finding}; {cure}"))
    return FileState(b"", SENSITIVE_FILE_MODE | stat.S_IRGRP, default_owner[0], before.gid)


def _remembered(record: FileRecord | None) -> FileState | None:
    """The recorded attributes of a file that the agent wrote and that has been removed since."""
    return FileState(b"", record.mode, record.uid, record.gid) if record else None


def kind_of(before: FileState | None, after: FileState) -> ActionKind | None:
    """The action that makes ``after`` of ``before``; None if they are equal."""
    if before is None:
        return ActionKind.CREATE
    if before.content != after.content:
        return ActionKind.REPLACE
    return None if before == after else ActionKind.ATTRIBUTES


def _removals(
    resource: Resource,
    files: Sequence[RenderedFile],
    disk: Mapping[str, FileState | None],
    manifest: Manifest,
) -> list[Action]:
    """Files of ``for_each`` whose key no longer exists; with ``prune``, also those of an earlier ``dest``."""
    unwanted = manifest.owned.keys() - {file.dest for file in files}
    templates = owned_templates(resource, manifest) if unwanted else {}
    removals: list[Action] = []
    for dest in sorted(unwanted):
        template, before = templates.get(dest), disk.get(dest)
        if template is None or before is None:
            continue
        is_of_deleted_key = template.for_each is not None and template.may_write(dest)
        if not (is_of_deleted_key if template.prune is None else template.prune):
            continue
        # The template may have been sensitive before the edit of its `dest`.
        may_be_secret = not template.may_write(dest) and not before.mode & stat.S_IROTH
        removals.append(Action(ActionKind.REMOVE, dest, before, None, template.sensitive or may_be_secret))
    return removals


def sha256(content: bytes) -> str:
    return hashlib.sha256(content).hexdigest()


def record_of(state: FileState, template: int) -> FileRecord:
    """Return the manifest's entry for a file. ``template`` is the mark of its template."""
    return FileRecord(sha256(state.content), state.mode, state.uid, state.gid, template)


def _records_of_own_parts(
    files: Sequence[RenderedFile], records: Mapping[str, FileRecord]
) -> dict[str, FileRecord]:
    """The records of shared files without the lines of others, whose changes must not end a hold."""
    return {
        file.dest: replace(records[file.dest], sha256=sha256(file.own_part))
        for file in files
        if file.own_part is not None
    }


def content_hash(records: Mapping[str, FileRecord]) -> str:
    """One hash of all files of a resource: destinations, contents, modes and owners."""
    lines = [
        f"{dest}\0{record.sha256}\0{record.mode:o}\0{record.uid}\0{record.gid}\n"
        for dest, record in sorted(records.items())
    ]
    return sha256("".join(lines).encode(errors="replace"))


def diff(plan: Plan, shown: Callable[..., str] = lambda line, is_removed: line) -> str:
    """The plan as a unified diff; "" if nothing would change. The content of sensitive files is not shown.

    ``shown`` returns what to show of a line of a file.
    """
    parts: list[str] = []
    for action in plan.actions:
        if action.sensitive:
            parts.append(f"# {action.dest}: {action.kind} (sensitive, content not shown)\n")
            continue
        parts.extend(_attribute_lines(action))
        if _is_binary(action):
            parts.extend(_binary_lines(action))
            continue
        before, after = _lines(action.before), _lines(action.after)
        names = (
            action.dest if action.before else "/dev/null",
            action.dest if action.after else "/dev/null",
        )
        for number, raw in enumerate(unified_diff(before, after, *names)):
            line = raw if number < 2 or raw[0] == "@" else raw[0] + shown(raw[1:], is_removed=raw[0] == "-")
            parts.append(line if line.endswith("\n") else line + "\n\\ No newline at end of file\n")
    return "".join(parts)


def _attribute_lines(action: Action) -> list[str]:
    if action.after is None:
        return []
    if action.before is None:
        owner = f"{action.after.uid}:{action.after.gid}"
        return [f"# {action.dest}: new, mode {action.after.mode:04o}, owner {owner}\n"]
    before, after = action.before, action.after
    lines: list[str] = []
    if before.mode != after.mode:
        lines.append(f"# {action.dest}: mode {before.mode:04o} -> {after.mode:04o}\n")
    if (before.uid, before.gid) != (after.uid, after.gid):
        lines.append(f"# {action.dest}: owner {before.uid}:{before.gid} -> {after.uid}:{after.gid}\n")
    return lines


def _is_binary(action: Action) -> bool:
    """Whether a diff would show bytes that are no text. Old text in another encoding, such as a comment in
    Latin-1, still has a diff.
    """
    before, after = (state.content if state else b"" for state in (action.before, action.after))
    if b"\0" in before or b"\0" in after or (not _is_utf8(before) and _CONTROL.search(before)):
        return True
    return not _is_utf8(after) and not all(map(_is_utf8, set(after.splitlines()) - set(before.splitlines())))


def _is_utf8(content: bytes) -> bool:
    try:
        content.decode("utf-8")
    except UnicodeDecodeError:
        return False
    return True


def _binary_lines(action: Action) -> list[str]:
    if action.kind is ActionKind.ATTRIBUTES:
        return []
    sizes = " -> ".join(str(len(state.content)) for state in (action.before, action.after) if state)
    return [f"# {action.dest}: {action.kind} (binary, {sizes} bytes, content not shown)\n"]


def _lines(state: FileState | None) -> list[str]:
    return state.content.decode("utf-8", "replace").splitlines(keepends=True) if state else []
