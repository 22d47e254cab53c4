"""The agent's block in a hosts file. All bytes outside of it stay as they are. Pure."""

from __future__ import annotations

from collections.abc import Iterable
from typing import NamedTuple

from etcd_agent import RenderError, warn

from . import model

_WHOLE_FILE = b"# Written by etcd-py-agent;"


class Parts(NamedTuple):
    """A file around the two lines that mark the block."""

    before: bytes
    own: bytes
    after: bytes


def is_of_others(lines: Iterable[bytes]) -> bool:
    """Whether the lines are those of a hosts file that the agent shares with others, and does not own as a
    whole.

    That is so if it has the agent's marked block, or has content but lacks the header of a file of the agent.
    """
    has_lines = False
    for line in lines:
        if line.startswith((_WHOLE_FILE, b"# BEGIN etcd-py-agent ")):
            return not line.startswith(_WHOLE_FILE)
        has_lines = has_lines or bool(line.strip())
    return has_lines


def split(resource_name: str, dest: str, content: bytes) -> Parts:
    """Find the block; a file without one gets it at its end. RenderError if a mark is missing or doubled."""
    begin, end = _marks(resource_name)
    lines = content.splitlines(keepends=True)
    places = [number for number, line in enumerate(lines) if line.strip() in (begin, end)]
    if not places:
        return Parts(content + b"\n" if content[-1:] not in b"\n" else content, b"", b"")
    if [lines[number].strip() for number in places] != [begin, end]:
        raise RenderError(
            f"{dest}:{places[0] + 1}: expected one line {begin.decode()!r}, and then one {end.decode()!r}"
        )
    first, last = places
    return Parts(b"".join(lines[:first]), b"".join(lines[first + 1 : last]), b"".join(lines[last + 1 :]))


def inserted(resource_name: str, dest: str, own: bytes, present: bytes) -> bytes:
    """Return the file ``present`` with ``own`` as its block. Warns of names that other lines contradict."""
    if present.startswith(_WHOLE_FILE):  # its names came from keys, and would become stale
        present = b"".join(line for line in present.splitlines(keepends=True) if b"localhost" in line.split())
    before, _, after = split(resource_name, dest, present)
    others = model.hosts_in((before + after).decode(errors="replace").lower())
    for name, addresses in model.hosts_in(own.decode()).items():
        if different := sorted(set(others.get(name, ())) - set(addresses)):
            warn(f"{dest} also gives {name} the address {different[0]}, outside of the agent's block")
    begin, end = _marks(resource_name)
    return b"%s%s\n%s%s\n%s" % (before, begin, own, end, after)


def restored(resource_name: str, dest: str, saved: bytes, present: bytes) -> bytes:
    """Return the file ``present`` with the block of ``saved``, or without one. Raises RenderError."""
    old, now = split(resource_name, dest, saved), split(resource_name, dest, present)
    if (old.before, old.after) == (now.before, now.after) or saved.startswith(_WHOLE_FILE):
        return saved
    begin, end = _marks(resource_name)
    block = b"%s\n%s%s\n" % (begin, old.own, end) if begin in map(bytes.strip, saved.splitlines()) else b""
    return now.before + block + now.after


def _marks(resource_name: str) -> tuple[bytes, bytes]:
    return f"# BEGIN etcd-py-agent {resource_name}".encode(), f"# END etcd-py-agent {resource_name}".encode()
