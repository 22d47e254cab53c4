"""What members tell each other about their data when a link opens, and the texts for those that differ.

Two clusters can have the same IDs: when one snapshot is restored twice with the same flags, or when a cluster
is started anew. They differ in the marks of their data directories (`storage/directory/origin.py`). Each
member sends the marks that it knows, and two members that know different marks of any member refuse each
other. Two clusters that each had a quorum always have such a member.

A mark is kept from the time when its member has published its client URLs; as in etcd, a member that has not
done so may still begin again. Members of earlier versions send nothing, and are judged by their IDs alone.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from contextlib import suppress
from dataclasses import dataclass, replace
from functools import partial
from operator import call
from pathlib import Path
from urllib.parse import quote, unquote

from etcd_server.machine.apply import Machine
from etcd_server.storage.directory.origin import Origin, read_origin, write_origin
from etcd_server.storage.errors import StorageError

NAME, REVISION, ORIGIN = "x-etcd-py-name", "x-etcd-py-revision", "x-etcd-py-origin"
LONGEST_NAME = 100

EMPTY_IT = (
    "the data directory of the member with the wrong data must be emptied; then restore it from the same "
    "source and with the same --initial-cluster and --initial-cluster-token as the others, or remove the "
    "member, add it again and start it with --initial-cluster-state existing"
)


@dataclass(frozen=True, slots=True)
class Introduction:
    """What a member says about its data. revision: its current one."""

    name: str
    revision: int
    origin: Origin

    def to_headers(self) -> list[tuple[str, str]]:
        name = quote(self.name[:LONGEST_NAME], errors="replace")
        return [(NAME, name), (REVISION, str(self.revision)), (ORIGIN, self.origin.to_text())]

    @classmethod
    def from_headers(cls, headers: Mapping[str, str]) -> Introduction | None:
        """Read an introduction from the headers.

        None if they have none. Raises ValueError with a text that names the header.
        """
        if ORIGIN not in headers:
            return None
        try:
            origin = Origin.from_text(headers[ORIGIN])
        except ValueError as error:
            raise ValueError(f"{ORIGIN}: {error}") from None
        revision = headers.get(REVISION, "")
        if not (revision.isascii() and revision.isdigit() and len(revision) <= 20):
            raise ValueError(f'{REVISION}: expected a number, found "{revision[:40]}"')
        name = "".join(filter(str.isprintable, unquote(headers.get(NAME, ""))))
        return cls(name[:LONGEST_NAME], int(revision), origin)

    def __str__(self) -> str:
        restored = self.origin.restored_revision
        since = f"restored at revision {restored}" if restored else "not restored"
        return f'"{self.name}" has revision {self.revision} ({since})'


class Origins:
    """The origin of this member, and the marks that the members of its accepted links have named."""

    def __init__(
        self, name: str, machine: Machine, data_dir: Path, submit: Callable[[Callable[[], None]], None] = call
    ) -> None:
        """submit: runs the writing of the file. Raises StorageError."""
        self._submit = submit
        self._name = name
        self._machine = machine
        self._data_dir = data_dir
        self._origin = read_origin(data_dir)
        self._named: dict[int, Mapping[int, int]] = {}
        """By the ID of an accepted link: its marks that are not kept yet."""

    def introduction(self) -> Introduction:
        marks = self._of_members(self._origin.marks)
        return Introduction(self._name, self._machine.revision, replace(self._origin, marks=marks))

    def other_cluster(self, member_id: int, other: Introduction | None) -> str:
        """Who has which data, and the cure, for a member that has another cluster ID."""
        return f"{other or f'member {member_id:x} is of another cluster'}, {self.introduction()}; {EMPTY_IT}"

    def other_history(self, other: Introduction) -> str | None:
        """Why a member with the same cluster ID does not belong to this cluster, or None."""
        for member_id, mark in self._of_members(other.origin.marks).items():
            if any(
                marks.get(member_id, mark) != mark for marks in (self._origin.marks, *self._named.values())
            ):
                member = self._machine.members.get(member_id)
                name = f'"{member.name}"' if member is not None and member.name else f"member {member_id:x}"
                return (
                    f"history mismatch: the data directory of {name} was made anew after the member had run: "
                    f"{other}, {self.introduction()}; if the whole cluster was made anew, the data "
                    "directory of the member from before must be emptied and made like the others; otherwise "
                    f"remove {name}, add it again and start it empty with --initial-cluster-state existing"
                )
        return None

    def accepted(self, link_id: int, other: Introduction) -> None:
        """Note that a link of the member with this introduction was accepted."""
        self._named[link_id] = other.origin.marks

    def keep_marks(self, open_links: Mapping[int, object]) -> None:
        """Keep the marks of members that have started by now. open_links: by the ID of an accepted link."""
        if not self._named:
            return
        members, marks = self._machine.members, dict(self._origin.marks)
        for link_id, named in list(self._named.items()):
            waiting = {}
            for member_id, mark in self._of_members(named).items():
                if (member := members.get(member_id)) is not None and member.clientURLs:
                    marks.setdefault(member_id, mark)
                elif member_id not in marks:
                    waiting[member_id] = mark
            if waiting and link_id in open_links:
                self._named[link_id] = waiting
            else:
                del self._named[link_id]
        if marks != self._origin.marks:
            self._origin = replace(self._origin, marks=self._of_members(marks))
            self._submit(partial(_store, self._data_dir, self._origin))

    def _of_members(self, marks: Mapping[int, int]) -> dict[int, int]:
        """The marks without those of removed members, so that a removal ends each conflict about a member."""
        is_removed = self._machine.members.is_removed
        return {member_id: mark for member_id, mark in marks.items() if not is_removed(member_id)}


def _store(data_dir: Path, origin: Origin) -> None:
    with suppress(StorageError):  # On a full disk the next start learns the marks again.
        write_origin(data_dir, origin)
