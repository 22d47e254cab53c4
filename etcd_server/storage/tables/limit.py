"""Limits the work of one read, so that a large range does not block the loop.

The limit counts SQLite's instructions and the bytes of values instead of time, so that it is deterministic:
the same read is ended at the same place on every machine and in the simulator.
"""

from __future__ import annotations

from math import inf
from typing import Any

import apsw

_INSTRUCTIONS = 1_000
"""SQLite instructions in a unit of work: about 160 rows of a range, or 0.2 ms."""
_BYTES = 64 * 1024
"""Bytes of values in a unit of work."""


Bindings = tuple[Any, ...] | dict[str, Any]
Interrupted = apsw.InterruptError
"""Raised by a statement that reaches the limit."""


class ReadTooLong(Exception):
    """A read reached its limit. It has changed nothing."""


class ReadLimit:
    """Ends reads of one connection that exceed a limit of work."""

    def __init__(self, connection: apsw.Connection) -> None:
        self._connection = connection
        self._most: float = inf
        self.done = 0
        """Units of work done by the reads of this connection that had a limit."""

    def set(self, most: float) -> None:
        """End reads when `done` exceeds `most`; inf: no limit.

        Must be inf during writes, because SQLite would roll them back.
        """
        self._most = most
        # Each call of the handler takes the interpreter lock, so there is none without a limit.
        self._connection.set_progress_handler(None if most == inf else self._is_over, _INSTRUCTIONS)

    @property
    def left_bytes(self) -> float:
        """The bytes of values that the running read may still return; inf: no limit."""
        return max(0, self._most - self.done) * _BYTES

    def count_bytes(self, size_bytes: int) -> None:
        """Note that the running read has fetched values of this size."""
        if self._most != inf:
            self.done += size_bytes // _BYTES

    def rows(self, execute: Any, statement: str, bindings: Bindings, column: int) -> list[Any]:
        """All rows of a statement. column: where its values are, which can be large or None. Raises
        ReadTooLong, Interrupted."""
        if self._most == inf:
            rows: list[Any] = execute(statement, bindings).fetchall()
            return rows
        rows = []
        size_bytes, most_bytes = 0, self.left_bytes
        cursor = self._connection.cursor()
        try:
            for row in cursor.execute(statement, bindings):
                rows.append(row)
                size_bytes += len(row[column] or b"")
                if size_bytes > most_bytes:
                    raise ReadTooLong
        finally:
            self.count_bytes(size_bytes)
            cursor.close()  # an unfinished statement would prevent the reset of the journal
        return rows

    def _is_over(self) -> bool:
        self.done += 1
        return self.done > self._most
