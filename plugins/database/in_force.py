"""Finds the syntax that may keep the agent's lines in a shared file from taking effect. Pure.

``names`` are the variables that the agent writes. No message has a value.
"""

from __future__ import annotations

import codecs
import re
from collections.abc import Collection, Iterator, Sequence

from etcd_agent import Problem

from . import assignments, shared_file, shell_lines
from .assignments import Assignment
from .entangled import place

_CONDITION = re.compile(r"spring\.config\.activate\..*|spring\.profiles")
_ACTIVATION = re.compile(r"spring\.profiles\.(?:active|include|default)(?:\[\d+\])?")
_PROFILE = re.compile(r"[\w.-]+")
_LINE_AFTER_CR = re.compile(rb"\r[^\r\n]*[=:]")
_CHANGES = re.compile(rb"(?:unset|read|eval|export -n) ")
_SWALLOWED_LINE = re.compile(r"\n(?:export )?\w+=")
_EXPORT_ALL = re.compile(rb"(?m)^[ \t]*set ([-+])(?:[a-z]*a|o allexport)")
LATER_DOCUMENT = "is set again in a later document, which overrides the agent's line; remove it there"


def overrides(form: shared_file.Format, dest: str, names: Collection[str], content: bytes) -> list[Problem]:
    """Return the statements after the agent's lines that change its variables."""
    start = shared_file.start_of_lines(form, dest, names, content)
    found = assignments.read(form, content)
    problems = []
    for each in found:
        if each.name not in names or each.offset < start:
            continue
        if each.document and is_active(each.document, found):
            problems.append(Problem(f"{each.name} {LATER_DOCUMENT}", place(dest, content, each.offset)))
        elif not each.document and not each.is_plain:
            problems.append(_not_replaced(dest, content, each))
    if form is shared_file.ENVIRONMENT:
        problems += _changes_by_commands(dest, names, content, start)
    return problems


def doubts(form: shared_file.Format, dest: str, names: Collection[str], content: bytes) -> Iterator[Problem]:
    """Yield the statements with which the effect of the agent's lines depends on who reads them, and how."""
    if line_end := _LINE_AFTER_CR.search(content):
        where = place(dest, content, line_end.start())
        yield Problem("a line ends with CR alone; convert the line ends to LF", where)
        return
    start = shared_file.start_of_lines(form, dest, names, content)
    found = assignments.read(form, content)
    for each in found:
        if each.name in names and not each.is_plain and each.offset < start:
            yield _not_replaced(dest, content, each)
        elif each.name in names and _SWALLOWED_LINE.search(each.value):
            reason = "has another variable inside its quotes, which would be removed; close the quote"
            yield Problem(f"{each.name} {reason}", place(dest, content, each.offset))
        elif not each.document and _CONDITION.fullmatch(each.name) and not is_active(0, found):
            reason = "would limit the agent's lines to a profile; begin with a document for all profiles"
            yield Problem(f"{each.name} {reason}", place(dest, content, each.offset))
    if form is shared_file.ENVIRONMENT:
        name = next((each.name for each in found if each.offset == start), "the agent's block")
        yield from _skips(dest, name, content, start)
        if _misses_export(content, start):
            reason = "is outside of set -a, so a shell would not export it; set the variables inside"
            yield Problem(f"{name} {reason}", place(dest, content, start))


def is_active(document: int, found: Sequence[Assignment]) -> bool:
    """Whether Spring uses a document with the profiles that the file itself activates."""
    stated = " ".join(each.value for each in found if _ACTIVATION.fullmatch(each.name))
    groups = {f"spring.profiles.group.{profile}" for profile in _PROFILE.findall(stated)}
    members = " ".join(each.value for each in found if each.name in groups)
    active = set(_PROFILE.findall(f"{stated} {members}")) or {"default"}

    def holds(term: str) -> bool:
        return active.isdisjoint(_PROFILE.findall(term)) == ("!" in term)

    return all(
        any(all(map(holds, alternative.split("&"))) for alternative in re.split("[,|]", each.value))
        for each in found
        if each.document == document and _CONDITION.fullmatch(each.name)
    )


def _not_replaced(dest: str, content: bytes, assignment: Assignment) -> Problem:
    reason = "is set in a form that the agent cannot replace; write NAME=VALUE on a line of its own"
    if content.startswith(codecs.BOM_UTF8, assignment.offset):
        reason = "follows a byte order mark, so the agent cannot replace it; save the file without the mark"
    return Problem(f"{assignment.name} {reason}", place(dest, content, assignment.offset))


def _changes_by_commands(dest: str, names: Collection[str], content: bytes, start: int) -> Iterator[Problem]:
    for line in shell_lines.split(content):
        for command in filter(_CHANGES.match, map(b" ".join, line.commands)):
            for name in map(bytes.decode, re.findall(rb"(?<![\w${])\w+", command)):
                if name in names and line.start >= start:
                    reason = "is changed by a command after the agent's lines; remove that command"
                    yield Problem(f"{name} {reason}", place(dest, content, line.start))


def _skips(dest: str, name: str, content: bytes, start: int) -> Iterator[Problem]:
    """Yield the lines because of which a shell may not run the line at ``start``."""
    for line in shell_lines.split(content):
        if line.start <= start < line.end and line.branches:
            reason = "is inside a condition, loop or function, which a shell may skip"
            yield Problem(f"{name} {reason}; move it to the top level", place(dest, content, start))
        elif line.end <= start and _may_end_file(line, content[line.start : line.end]):
            reason = f"a shell may stop here, before {name}; set the variables above this line"
            yield Problem(reason, place(dest, content, line.start))


def _misses_export(content: bytes, start: int) -> bool:
    """Whether the file exports with ``set -a``, but not the line at ``start``."""
    is_on = _EXPORT_ALL.findall(content, 0, start)[-1:] == [b"-"]
    return b"-" in _EXPORT_ALL.findall(content) and not (
        is_on or content[start:].lstrip().startswith(b"export")
    )


def _may_end_file(line: shell_lines.Line, text: bytes) -> bool:
    if re.search(rb"\{\s", text) or any(block.closing == b"}" for block, _ in line.around):
        return False  # a function
    # After a conditional exit, no application runs without its variables.
    exits = not line.branches and re.match(rb"\s*(?:exit(?:\s|\Z)|exec\s+[^\d<>\s])", text)
    return bool(exits) or any(command[0] == b"return" for command in line.commands)
