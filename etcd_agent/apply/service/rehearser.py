"""Decides whether a plan of whole files is rehearsed, and with which files. ``rehearsal/`` does the work."""

from __future__ import annotations

import contextlib
import logging
import os
from collections.abc import Collection, Mapping
from dataclasses import dataclass, replace
from functools import partial
from urllib.parse import unquote_to_bytes

from etcd_agent.apply.files.plan import Plan
from etcd_agent.disk.files import FileSystem
from etcd_agent.disk.state_folder import StateFolder
from etcd_agent.errors import CheckError, printable
from etcd_agent.hooks.loader import PluginSet
from etcd_agent.model.results import FileState
from etcd_agent.model.settings import Resource
from etcd_agent.rehearsal import live
from etcd_agent.rehearsal.comparison import Report, rehearse
from etcd_agent.rehearsal.launch import Files, NoRehearsalError
from etcd_agent.rehearsal.sites import Request, Sites
from etcd_agent.rehearsal.verdict import Change
from etcd_common.whole_files import has_pem_private_key

logger = logging.getLogger(__name__)


def note_change(resource: Resource, plan: Plan, plugins: PluginSet | None = None, *, is_waived: bool) -> None:
    """Tell the health check that compares a web server's answers which files the plan is about to change.

    This concerns only resources that copy whole files from keys. The ``plugins`` describe the server's sites
    with the new files. With ``is_waived``, the answers are not compared for this change.
    """
    if resource.has_whole_files:
        changed, removed = set(map(os.path.realpath, plan.changed)), _deleted(plan)
        new = {each.dest: each.after for each in plan.actions}
        sites = None
        with contextlib.suppress(CheckError):  # The check reports it.
            sites = _sites(resource, plugins, new) if plugins and new and not is_waived else None
        live.note_change(resource, live.Intent(changed, removed, plan.expected, is_waived, sites))


def _deleted(plan: Plan, secret: Collection[str] = ()) -> set[str]:
    """Return the real paths of the files that the plan deletes, leaving out those that it only renames.

    A file counts as renamed if a new file has the same content. A path in ``secret`` never does, because the
    result would confirm a guess of its content.
    """
    created = {each.after.content for each in plan.actions if each.after and not each.before}
    removed = {each.dest: each.before.content for each in plan.actions if each.before and not each.after}
    return {
        os.path.realpath(dest)
        for dest, content in removed.items()
        if dest in secret or content not in created
    }


def is_first_or_return(state: StateFolder, plan: Plan) -> bool:
    """Whether the plan writes the resource's first files on this host, or ones that it has had before."""
    if state.manifest().current.hash in ("", plan.target.hash):
        return True
    return state.generations.has_hash(plan.target.hash)


@dataclass(frozen=True, slots=True, kw_only=True)
class Rehearser:
    """``is_unreviewed``: someone has asked through the store, so stand-ins replace the secrets."""

    resource: Resource
    plugins: PluginSet
    files: FileSystem
    state: StateFolder
    is_unreviewed: bool

    def report(self, plan: Plan) -> Report:
        """Rehearse the plan, and return the report on how the web server's answers would change.

        The report is empty if no rehearsal is needed, as when no file changes or the host gets its first
        files. If a rehearsal is not possible, the report says why.
        """
        if not self.resource.has_whole_files:
            return Report()
        manifest = self.state.manifest()
        # A pass must accept declarations alone: they may be meant for a write that waits for them.
        declares = self.is_unreviewed and plan.declares_anew(manifest.on_disk)
        if not (plan.actions or declares):
            return Report()
        # A return with plain text in the place of a sealed file would confirm a guess of that file.
        closed = {file.dest for file in plan.files if file.sensitive}
        opens = any(each.sensitive and each.after and each.dest not in closed for each in plan.actions)
        is_return = not (opens and self.is_unreviewed) and is_first_or_return(self.state, plan)
        is_repair = manifest.current.hash == plan.target.hash and not declares
        if is_return and (is_repair or not plan.expected or not manifest.current.hash):
            return Report()
        secret = closed | {each.dest for each in plan.actions if each.sensitive}
        try:
            return self._rehearse(plan, secret, is_return=is_return, declares=declares)
        except NoRehearsalError as error:
            live.note_rehearsal(self.resource, was_possible=False)
            line = f"none, because {error}; the answers are only compared after the reload"
            logger.info("%s: rehearsal: %s", self.resource.name, line)
            return Report(lines=(line,))

    def _rehearse(self, plan: Plan, secret: Collection[str], *, is_return: bool, declares: bool) -> Report:
        old: Files = {}
        new: Files = {each.dest: each.after for each in plan.actions}
        if secret and self.is_unreviewed:
            present = {dest: self.files.read(dest) for dest in (*plan.target.files, *plan.removed)}
            old, new = _with_stand_ins(present, {}, secret), _with_stand_ins(present, new, secret)
            if _contents(old) == _contents(new) and old.keys() == new.keys() and not declares:
                return Report()  # Any word would tell whether the proposed text differs from a secret.
        try:
            before, after = (_sites(self.resource, self.plugins, each) for each in (old, new))
        except CheckError as error:
            raise NoRehearsalError("the old files cannot be read") from error
        if before is None or after is None:
            return Report()
        added = (each.after for each in plan.actions if each.dest in secret and each.before is None)
        if self.is_unreviewed and any(each and not has_pem_private_key(each.content) for each in added):
            return Report(lines=("not before the merge, because the change adds a file with a secret",))
        removed = _deleted(plan, secret if self.is_unreviewed else ())
        change = Change(old=before, new=after, removed=removed, expected=plan.expected, is_return=is_return)
        public = [file.content for file in plan.files if file.dest not in secret]
        public += (each.before.content for each in plan.actions if each.before and each.dest not in secret)
        text = b"\n".join(public)
        url_of = partial(_public_url, text if secret and not self.is_unreviewed else None)
        advice = self._advice_on_edits(plan, secret if self.is_unreviewed else ())
        report = rehearse(change, old, new, self.resource.check.timeout_s, url_of, text, advice)
        live.note_rehearsal(self.resource, was_possible=True)
        return report

    def _advice_on_edits(self, plan: Plan, unseen: Collection[str]) -> str:
        """Return advice to commit or drop the manual edits that the plan overwrites; "" if there are none.

        A rehearsal's old files include those edits, so dropping them may be what makes an answer worse. Edits
        of the files in ``unseen`` are ignored.
        """
        edited = [each for each in plan.edited(self.state.manifest().on_disk) if each not in unseen]
        if not edited:
            return ""
        more = f", as were {len(edited) - 1} more" if edited[1:] else ""
        cure = f"commit the edit, or drop it with `etcd-py-agent apply {self.resource.name}` there"
        return f"{printable(edited[0])} was edited on this host{more}; {cure}. Without the edit"


def _sites(resource: Resource, plugins: PluginSet, files: Files) -> Sites | None:
    gone = [dest for dest, state in files.items() if state is None]
    found: Sites | None = plugins.provide(
        "agent_sites", resource=resource, files=_contents(files), removed=gone
    )
    return found


def _contents(files: Files) -> dict[str, bytes]:
    return {dest: state.content for dest, state in files.items() if state is not None}


def _with_stand_ins(present: Files, changes: Files, secret: Collection[str]) -> Files:
    """Return the files that a rehearsal must replace to see ``present`` with ``changes`` applied, by path.

    The files at the paths ``secret`` are always among them, with their secrets removed or replaced by
    dummies.
    """
    from etcd_agent.rehearsal.stand_ins import without_secrets  # `cryptography` takes 9 MiB.

    files: Mapping[str, FileState | None] = {**present, **changes}
    contents = without_secrets(_contents(files), secret)
    states = {dest: state and replace(state, content=contents[dest]) for dest, state in files.items()}
    return {dest: state for dest, state in states.items() if dest in secret or state != present[dest]}


def _public_url(public: bytes | None, request: Request) -> str:
    """Return the request's URL for a report, with "/*" in the place of its path if that may be a secret.

    The path is shown if it is "/" or occurs in ``public``, the text of the files that are not secret. Pass
    None to show every path.
    """
    is_public = public is None or request.path == "/" or unquote_to_bytes(request.path) in public
    return request.url if is_public else f"{request.origin}/*"
