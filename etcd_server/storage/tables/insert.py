"""Inserts many rows with few statements. Starting a statement takes as long as inserting a small row, and
apsw releases the interpreter lock for each."""

from __future__ import annotations

from collections.abc import Sequence
from itertools import chain
from typing import Any

import apsw

GROUP_ROWS = 16
"""Larger groups are no faster, and leave more rows to be inserted one by one."""


class Insert:
    """The statements that insert into one table. one: for a single row."""

    def __init__(self, table: str, values: str, *, conflict: str = "FAIL") -> None:
        """table: its name, and the names of the columns unless they are all. values: of a row, as "?, ?, ?".
        conflict: SQLite's algorithm.

        With the default, ABORT, SQLite would keep a journal to undo the earlier rows of a failed statement.
        That is not needed, because no transaction is committed after a failure.
        """
        row = f"({values})"
        self.one = f"INSERT OR {conflict} INTO {table} VALUES {row}"
        self._group = self.one + f", {row}" * (GROUP_ROWS - 1)
        self._group_values = GROUP_ROWS * values.count("?")

    def run(self, cursor: apsw.Cursor, rows: Sequence[tuple[Any, ...]]) -> None:
        """Insert the rows in their order. Raises apsw.Error."""
        if len(rows) == 1:
            cursor.execute(self.one, rows[0])
            return
        if len(rows) >= GROUP_ROWS:
            values = chain.from_iterable(rows)
            # Each tuple takes the next values of the same iterator; an incomplete group is left out.
            cursor.executemany(self._group, zip(*[values] * self._group_values, strict=False))
            rows = rows[len(rows) - len(rows) % GROUP_ROWS :]
        if rows:
            cursor.executemany(self.one, rows)
