"""`etcd-pyutl sql`: a query on the data of a member, which may be running."""

from __future__ import annotations

import csv
import json
import os
import re
import shutil
import sys
from collections.abc import Iterable, Sequence
from io import TextIOWrapper
from itertools import chain
from math import isfinite
from pathlib import Path
from tempfile import SpooledTemporaryFile, TemporaryFile
from typing import IO, Any

import click

from etcd_server.utl.options import key_option, output_format

FORMS = ("table", "csv", "json")
_MEMORY_BYTES = 16 << 20
"""Larger output is first written to a temporary file."""
_BUFFER_BYTES = 1 << 16
_TABLE_BYTES = 64 << 20
"""The memory for the cells of a table. The width of its columns is known after the last row."""
# Spreadsheets skip white space before the sign, and those for East Asia also accept the wide signs.
_FORMULA = re.compile(r"[\t\r]|[\s\x00\ufeff]*[-=+@\uff0d\uff1d\uff0b\uff20]")
_NUMBER = re.compile(r"[-+]([0-9]+(\.[0-9]*)?|\.[0-9]+)([eE][-+]?[0-9]+)?")


@click.command()
@click.argument("statement")
@click.option(
    "--data-dir",
    envvar="ETCD_DATA_DIR",
    default="/var/lib/etcd-py",
    show_default=True,
    help="the data directory of the member, or a file such as a base copy of an archive",
)
@key_option
@click.option(
    "--timeout",
    "limit_s",
    type=click.FloatRange(min=0, min_open=True),
    default=30.0,
    show_default=True,
    help="the longest time of the query, in seconds",
)
@click.option("-w", "--write-out", type=click.Choice(FORMS), help="the output format; default: table")
@click.option("--raw", is_flag=True, help="csv: no ' before text that a spreadsheet would take for a formula")
def sql(
    statement: str,
    data_dir: str,
    data_key_file: str,
    limit_s: float,
    write_out: str | None,
    raw: bool = False,
) -> None:
    """Run a SELECT statement of SQLite on the data of a member. Nothing can be changed.

    The member may be running: the query shows its state of this moment, which may be behind that of the
    leader. Run it as the user of the server.

    \b
    Views:
      keys         key value revision create_revision version lease time key_blob value_blob
      history      key change value revision version time key_blob value_blob
      leases       lease ttl_s keys
      members      member name peer_urls client_urls is_learner
      alarms       member alarm
      users        user has_password roles
      permissions  role permission key range_end
      store        revision compacted_revision applied_index applied_term cluster_version authentication

    \b
    Examples:
      etcd-pyutl sql "SELECT key, value FROM keys WHERE key LIKE '/app/%'"
      etcd-pyutl sql "SELECT time, key FROM history WHERE change = 'DELETE' ORDER BY revision DESC LIMIT 10"
      etcd-pyutl sql "SELECT key, length(value_blob) AS size FROM keys ORDER BY size DESC LIMIT 10" -w csv
    """
    from etcd_common.display.progress import waiting
    from etcd_server.storage.encryption import DataKey, check_key, is_encrypted, use_key
    from etcd_server.storage.sql import query

    given = output_format()
    form = write_out or (given if given in FORMS else FORMS[0])
    path = Path(data_dir)
    if path.is_dir():
        path /= "state.db"
    if not path.exists():
        raise click.ClickException(f"{path}: No such file; expected --data-dir with the data of a member")
    # A base copy of an archive can be unencrypted, although the variable names the key of the member.
    key = DataKey.read(data_key_file) if data_key_file and is_encrypted(str(path)) else None
    check_key(data_dir, [str(path)], key)
    use_key([os.path.dirname(path)], key)
    with _temporary(is_encrypted=key is not None) as output:
        # The query ends before anything is printed: a reader of the output may take any time.
        with waiting("reading"), query(str(path), statement, limit_s) as found:
            write(output, form, found.titles, found, raw=raw, terminal=sys.stdout.isatty())
        output.seek(0)
        shutil.copyfileobj(output, sys.stdout)


def _temporary(*, is_encrypted: bool) -> IO[str]:
    """A file for the output. is_encrypted: with a key that exists only for it, as its data are encrypted."""
    if not is_encrypted:
        return SpooledTemporaryFile(_MEMORY_BYTES, "w+", encoding="utf-8", newline="")
    from etcd_server.storage.cipher_file import open_encrypted
    from etcd_server.storage.encryption import DataKey

    with TemporaryFile() as file:
        encrypted = open_encrypted(os.dup(file.fileno()), DataKey.random(), _BUFFER_BYTES)
    return TextIOWrapper(encrypted, encoding="utf-8", newline="")


def write(
    output: IO[str],
    form: str,
    titles: Sequence[str],
    rows: Iterable[Sequence[Any]],
    *,
    raw: bool = False,
    terminal: bool = False,
) -> None:
    """The rows in one of FORMS. Blobs are hexadecimal. Raises ClickException if a table is too large.

    raw: cells of CSV may be formulas. terminal: control characters are escaped in CSV and JSON, too.
    """
    from etcd_common.display import printable, safe_line, safe_text
    from etcd_common.display.tables import drawn_lines

    shown = (list(map(_shown, row)) for row in rows)
    if form == "csv":
        writer = csv.writer(output)
        for row in chain([titles], shown):
            fields = row if raw else map(_no_formula, row)
            if terminal:
                fields = [safe_line(each) if isinstance(each, str) else each for each in fields]
            writer.writerow(fields)
    elif form == "json":
        lines = (json.dumps(dict(zip(titles, row, strict=True)), ensure_ascii=False) for row in shown)
        output.write("[")
        for number, line in enumerate(map(safe_text, lines) if terminal else lines):
            output.write(f"{',' if number else ''}\n{line}")
        output.write("\n]\n")
    else:
        cells, size_bytes = [], 0
        for row in shown:
            cells.append(["" if cell is None else printable(str(cell)) for cell in row])
            size_bytes += sys.getsizeof(cells[-1]) + sum(map(sys.getsizeof, cells[-1]))
            if size_bytes > _TABLE_BYTES:
                raise click.ClickException("too many rows for a table: add a LIMIT, or use -w csv or json")
        for line in drawn_lines(titles, cells, align="<"):
            output.write(line)


def _no_formula(cell: Any) -> Any:
    """An apostrophe makes a spreadsheet take the cell for text."""
    is_formula = isinstance(cell, str) and _FORMULA.match(cell) and not _NUMBER.fullmatch(cell)
    return f"'{cell}" if is_formula else cell


def _shown(cell: Any) -> Any:
    if isinstance(cell, bytes):
        return cell.hex()
    return str(cell) if isinstance(cell, float) and not isfinite(cell) else cell  # JSON has no infinity.
