"""The SQL statements on everything but keys and users: the tables `meta`, `leases`, `members`,
`removed_members`, `alarms` and `downgrade`.

As in `keys.py`: statements run inside the open transaction of state.db, and errors of SQLite pass
through as `StatementError`.
"""

from __future__ import annotations

import json
from dataclasses import dataclass

import apsw

from etcd_server.storage.tables.keys import Execute


@dataclass(slots=True)
class Meta:
    """The single row of `meta`; the fields are in the order of its columns."""

    applied_index: int
    applied_term: int
    revision: int
    compacted_revision: int
    finished_compaction: int
    compaction_position: int
    cluster_version: str


@dataclass(frozen=True, slots=True)
class MemberRow:
    """One row of `members`; member_id is unsigned."""

    member_id: int
    name: str
    peer_urls: tuple[str, ...]
    client_urls: tuple[str, ...]
    is_learner: bool


class SmallTables:
    """Reads and writes these tables."""

    def __init__(self, connection: apsw.Connection) -> None:
        self._execute: Execute = connection.cursor().execute
        self._applied = connection.cursor().execute

    def meta(self) -> Meta:
        row = self._execute(
            "SELECT applied_index, applied_term, revision, compacted_revision, finished_compaction,"
            " compaction_position, cluster_version FROM meta"
        ).get
        return Meta(*row)

    def set_applied(self, index: int, term: int, revision: int) -> None:
        """Update the columns that every applied entry changes."""
        self._applied(
            "UPDATE meta SET applied_index = ?, applied_term = ?, revision = ?", (index, term, revision)
        )

    def set_compaction(self, compacted_revision: int, finished: int, position: int) -> None:
        self._execute(
            "UPDATE meta SET compacted_revision = ?, finished_compaction = ?, compaction_position = ?",
            (compacted_revision, finished, position),
        )

    def set_cluster_version(self, version: str) -> None:
        self._execute("UPDATE meta SET cluster_version = ?", (version,))

    def downgrade_target(self) -> str:
        """The version to which the cluster is being downgraded; empty: none."""
        target: str = self._execute("SELECT target FROM downgrade").get
        return target

    def set_downgrade_target(self, version: str) -> None:
        self._execute("UPDATE downgrade SET target = ?", (version,))

    def lease_ttl(self, lease_id: int) -> int | None:
        ttl_s: int | None = self._execute("SELECT ttl_s FROM leases WHERE id = ?", (lease_id,)).get
        return ttl_s

    def leases(self) -> list[tuple[int, int]]:
        """(id, TTL in seconds) of all leases, by id."""
        rows: list[tuple[int, int]] = self._execute("SELECT id, ttl_s FROM leases ORDER BY id").fetchall()
        return rows

    def insert_lease(self, lease_id: int, ttl_s: int) -> None:
        self._execute("INSERT INTO leases VALUES (?, ?)", (lease_id, ttl_s))

    def delete_lease(self, lease_id: int) -> None:
        self._execute("DELETE FROM leases WHERE id = ?", (lease_id,))

    def members(self) -> list[MemberRow]:
        """All members, by id."""
        rows = self._execute("SELECT id, name, peer_urls, client_urls, is_learner FROM members ORDER BY id")
        return [
            MemberRow(
                int(member_id, 16), name, tuple(json.loads(peer)), tuple(json.loads(client)), bool(learner)
            )
            for member_id, name, peer, client, learner in rows
        ]

    def set_member(self, member: MemberRow) -> None:
        self._execute(
            "INSERT OR REPLACE INTO members VALUES (?, ?, ?, ?, ?)",
            (
                f"{member.member_id:016x}",
                member.name,
                json.dumps(member.peer_urls),
                json.dumps(member.client_urls),
                int(member.is_learner),
            ),
        )

    def remove_member(self, member_id: int) -> None:
        """Delete a member, and store its ID in `removed_members`, because it may not be used again."""
        self._execute("DELETE FROM members WHERE id = ?", (f"{member_id:016x}",))
        self._execute("INSERT OR IGNORE INTO removed_members VALUES (?)", (f"{member_id:016x}",))

    def removed_members(self) -> list[int]:
        return [
            int(member_id, 16) for (member_id,) in self._execute("SELECT id FROM removed_members ORDER BY id")
        ]

    def alarms(self) -> list[tuple[int, int]]:
        """(alarm type, member id) of all alarms, in that order."""
        rows = self._execute("SELECT alarm, member_id FROM alarms ORDER BY alarm, member_id")
        return [(alarm, int(member_id, 16)) for alarm, member_id in rows]

    def insert_alarm(self, alarm: int, member_id: int) -> None:
        self._execute("INSERT INTO alarms VALUES (?, ?)", (f"{member_id:016x}", alarm))

    def delete_alarm(self, alarm: int, member_id: int) -> None:
        self._execute("DELETE FROM alarms WHERE alarm = ? AND member_id = ?", (alarm, f"{member_id:016x}"))
