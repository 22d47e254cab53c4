"""The SQL statements for the log of changes: the table `authors`, and the revisions of a range of keys."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from typing import Any, Final

import apsw

Author = tuple[int, str, str]
"""(seconds since 1970, user, note). A plain tuple, because each request makes one."""
AuthorRow = tuple[int, int, str, str]
"""The first main revision that has an author, and the author."""
NO_AUTHOR: Final[Author] = (0, "", "")

_COVERING = "(SELECT ifnull(max(revision), 0) FROM authors WHERE revision <= ?1)"
_CHANGED = (
    "SELECT revision FROM current WHERE {0} AND revision BETWEEN :first AND :last"
    " UNION ALL SELECT revision FROM history WHERE {0} AND revision BETWEEN :first AND :last"
    # A deletion has no row of its own in these tables.
    " UNION ALL SELECT superseded FROM history WHERE {0} AND superseded BETWEEN :first AND :last"
    " ORDER BY 1 DESC LIMIT :limit"
)
_FIRST_CHANGED = (
    "SELECT count(*), min(changed) FROM ("
    " SELECT CASE WHEN revision >= :first THEN revision END AS changed FROM current WHERE {0}"
    " UNION ALL SELECT CASE WHEN revision >= :first THEN revision"
    "  WHEN superseded >= :first THEN superseded END FROM history WHERE {0}"
    " LIMIT :limit)"
)


def _in_interval(high: bytes | None) -> str:
    """The condition for the keys from :low to :high."""
    return "key >= :low" if high is None else "key >= :low AND key < :high"


class ChangeTables:
    """Reads and writes `authors`, and finds changes by their keys."""

    def __init__(self, connection: apsw.Connection) -> None:
        self._connection = connection
        self._execute: Callable[..., Any] = connection.execute

    def changed(self, low: bytes, high: bytes | None, first: int, last: int, limit: int) -> set[int]:
        """At least the `limit` greatest packed revisions from `first` to `last` that have changed a key of
        the interval. It reads the index of these keys only, and no value."""
        statement = _CHANGED.format(_in_interval(high))
        # A put that replaces a value is found twice.
        bindings = {"low": low, "high": high, "first": first, "last": last, "limit": 2 * limit}
        return {packed for (packed,) in self._execute(statement, bindings)}

    def unchanged_before(self, low: bytes, high: bytes | None, first: int, limit: int) -> int | None:
        """The least packed revision from `first` on that has changed a key of the interval; None if none has.

        It reads at most `limit` rows of the index of these keys, and returns `first` if that is not enough.
        """
        bindings = {"low": low, "high": high, "first": first, "limit": limit}
        rows, changed = self._execute(_FIRST_CHANGED.format(_in_interval(high)), bindings).get
        return first if rows == limit else changed

    def author_of(self, main: int) -> Author:
        """The author of a main revision that is not compacted."""
        statement = "SELECT time, user, note FROM authors WHERE revision <= ? ORDER BY revision DESC LIMIT 1"
        return self._execute(statement, (main,)).get or NO_AUTHOR

    def last_author(self) -> Author | None:
        """The author of the latest change. None if the table is empty."""
        statement = "SELECT time, user, note FROM authors ORDER BY revision DESC LIMIT 1"
        author: Author | None = self._execute(statement).get
        return author

    def authors_since(self, main: int) -> Iterator[AuthorRow]:
        """The rows for this main revision and all later ones."""
        statement = f"SELECT revision, time, user, note FROM authors WHERE revision >= {_COVERING} ORDER BY 1"
        yield from self._execute(statement, (main,))

    def insert_authors(self, rows: Iterable[AuthorRow]) -> None:
        self._connection.executemany("INSERT INTO authors VALUES (?, ?, ?, ?)", rows)

    def delete_authors_before(self, main: int) -> None:
        """Keep the rows of `authors_since`."""
        self._execute(f"DELETE FROM authors WHERE revision < {_COVERING}", (main,))
