"""Collects what speaks against the agent's lines in an application's own file. Pure."""

from __future__ import annotations

from collections.abc import Mapping, Sequence

from etcd_agent import Problem, RenderError

from . import assignments, file_logins, in_force, lost_parts, shared_file, stale_login
from .model import Database
from .shared_file import Format


def before_first_write(
    form: Format,
    dest: str,
    own: bytes,
    present: bytes,
    variables: Mapping[str, str],
    stored: Sequence[Database],
) -> list[Problem]:
    """Return why the lines ``own`` would harm the file, or else why they may not be in force there."""
    names = shared_file.names_in(form, own)
    try:
        problems = shared_file.obstacles(form, dest, names, present)
    except RenderError as error:
        problems = [Problem(str(error))]
    if problems:
        return [*problems, Problem(f"the agent does not write {dest} until that is corrected")]
    meanings = {name: file_logins.split_name(name) for name in names}
    fields = {name: field for name, (_, field) in meanings.items()} | dict(variables)
    if any(database.password is None for database in stored):
        # Keys without a password leave it to the file.
        passwords = {(stem, "password") for stem, _ in meanings.values()}
        found = assignments.read(form, present)
        fields |= {each.name: "password" for each in found if file_logins.split_name(each.name) in passwords}
    problems += in_force.doubts(form, dest, names, present)
    problems += in_force.overrides(form, dest, names, present)
    for database in stored:
        problems += lost_parts.problems(form, dest, own, present, fields, database)
    problems += stale_login.problems(form, dest, fields, present, stored)
    return list(dict.fromkeys(problems))


def warnings(form: Format, dest: str, own: bytes, merged: bytes) -> list[str]:
    """Return a line for each statement that overrides the lines ``own`` in the merged file."""
    names = shared_file.names_in(form, own)
    below = merged.partition(shared_file.END)[2].partition(b"\n")[2]
    if not any(name.encode() in below for name in names):  # spares most passes the parsing
        return []
    return list(map(str, in_force.overrides(form, dest, names, merged)))
