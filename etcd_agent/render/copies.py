"""Makes the files of a template with ``copy``: each has the bytes of its key, and nothing is rendered."""

from __future__ import annotations

import os
import stat
from collections.abc import Sequence
from dataclasses import replace
from pathlib import Path

from etcd_agent.errors import RenderError, fit_for_all
from etcd_agent.model.results import RenderedFile, Snapshot
from etcd_agent.model.settings import Resource, Template
from etcd_agent.render.render_cache import ItemName, Output
from etcd_agent.store.keyspace import View
from etcd_agent.templates import reads
from etcd_common import expected_answers, whole_files


def item_names(template: Template, view: View) -> list[ItemName]:
    """Return the name of each file below the template's folder, or a single None for a single file."""
    if template.for_each is None:
        return [None]
    names = (key.removeprefix(template.copied_key) for key in view.keys(template.copied_key))
    return [name for name in names if name not in whole_files.DECLARATIONS]


def declarations(resource: Resource, template: Template, snapshot: Snapshot, name: str) -> dict[str, bytes]:
    """Return the values, by key, of the special file ``name`` in the directory of keys that a template
    copies.

    An example is the list of executable files. Each of the resource's prefixes can have one.
    """
    folder = template.copied_key.rpartition("/")[0]
    keys = (f"{top}{folder}/{name}" for top in resource.prefixes)
    return {key: snapshot.entries[key].value for key in keys if key in snapshot.entries}


def expectations(resource: Resource, snapshot: Snapshot) -> tuple[expected_answers.Expectation, ...]:
    """Return the HTTP answers that the resource's keys declare as expected for certain URLs.

    Raises RenderError for an invalid line.
    """
    found = []
    for template in resource.templates if resource.has_whole_files else ():
        for key, value in declarations(resource, template, snapshot, expected_answers.NAME).items():
            try:
                found += expected_answers.parse(value)
            except ValueError as error:
                raise RenderError(fit_for_all(f"{key}:{error}")) from error
    return tuple(found)


def with_declared_modes(
    resource: Resource, snapshot: Snapshot, files: Sequence[RenderedFile]
) -> tuple[RenderedFile, ...]:
    """Return the copied files with their modes set by the keys that list a directory's private and executable
    files.
    """
    view, result = View(resource, snapshot), list(files)
    for index, template in enumerate(resource.templates):
        private_lists, executable_lists = (
            declarations(resource, template, snapshot, name).values()
            for name in (whole_files.PRIVATE, whole_files.EXECUTABLE)
        )
        private = whole_files.names_in(b"\n".join(private_lists))
        executable = whole_files.names_in(b"\n".join(executable_lists))
        for at, file in enumerate(files if private_lists or executable_lists else ()):
            if file.template == index and template.for_each is not None:
                name = file.dest.removeprefix(f"{template.top}/")
                names = {name, whole_files.link_target(view.get_bytes(template.copied_key + name))}
                if names & private:
                    result[at] = _private(file)
                if executable_lists and template.mode is None:
                    result[at] = _with_execution(result[at], is_executable=bool(names & executable))
    return tuple(result)


def _with_execution(file: RenderedFile, *, is_executable: bool) -> RenderedFile:
    """Return the file with its execute bits set for all who may read it, or cleared, as ``is_executable``
    says.
    """
    try:
        present = stat.S_IMODE(os.stat(file.dest).st_mode)
    except OSError:
        present = 0o644
    mode = file.mode or (0o600 if file.sensitive else present)
    if bool(mode & stat.S_IXUSR) == is_executable:
        return file
    return replace(file, mode=mode | (mode & 0o444) >> 2 if is_executable else mode & ~0o111)


def copy_of(
    index: int, template: Template, name: ItemName, view: View, owner: tuple[int | None, int | None]
) -> Output:
    """Return one file of the template. Raises RenderError for a key that names no file of the folder."""
    key = template.copied_key + (name or "")
    try:
        dest = template.dest if name is None else _destination(template, name, view.absolute(key))
    except RenderError as error:  # It is about the key's name.
        raise RenderError(fit_for_all(str(error))) from error
    with reads.recorded() as read:
        content = view.get_bytes(key)
        if (target := whole_files.link_target(content)) is not None:
            content = _linked_content(template, key, target, view)
    file = RenderedFile(dest, content, template.mode, *owner, template.sensitive, index)
    if read.has_secret or whole_files.has_private_key(dest, content):
        return Output(_private(file), None)  # Its access follows the file on disk, so it is not cached.
    return Output(file, tuple(read.subtrees))


def _destination(template: Template, name: str, key: str) -> str:
    folder = os.path.dirname(template.dest)
    if fault := whole_files.name_fault(name):
        raise RenderError(f"the key {key!r} names no file below {folder}: {fault}")
    if whole_files.leaves_folder(folder, name):
        raise RenderError(
            f"the key {key} would be written through a symbolic link on this host, at or above "
            f"{folder}/{name}: remove the link, or the key"
        )
    dest = f"{folder}/{name}"
    if os.path.isdir(dest):
        raise RenderError(
            f"the key {key} names a directory of this host: choose another name, or remove {dest}"
        )
    if file := next((each for each in Path(dest).parents if each.is_file()), None):
        raise RenderError(
            f"the key {key} needs the directory {file}, which is a file: delete that file first"
        )
    return dest


def _linked_content(template: Template, key: str, target: str, view: View) -> bytes:
    """Return the bytes of a link's target: the host gets a copy, which it can check, save and restore."""
    linked = template.copied_key + target
    is_file = template.for_each is not None and not whole_files.name_fault(target) and view.exists(linked)
    if not is_file or whole_files.link_target(content := view.get_bytes(linked)) is not None:
        raise RenderError(f"the key {view.absolute(key)} is a link to {target!r}, which is no file")
    return content


def _private(file: RenderedFile) -> RenderedFile:
    """Return the file as sensitive. The file on disk keeps its owner and mode, except for other users."""
    try:
        status = os.stat(file.dest)
    except OSError:
        return replace(file, sensitive=True, has_secret=True, mode=file.mode and file.mode & ~stat.S_IRWXO)
    return replace(
        file,
        sensitive=True,
        has_secret=True,
        mode=(file.mode or stat.S_IMODE(status.st_mode)) & ~stat.S_IRWXO,
        uid=status.st_uid if file.uid is None else file.uid,
        gid=status.st_gid if file.gid is None else file.gid,
    )
