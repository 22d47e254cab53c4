"""The command `etcd-pyctl audit`: find lines in the audit log of a server (`--audit-log`)."""

from __future__ import annotations

import json
from collections.abc import Iterable, Iterator
from datetime import UTC, datetime
from typing import Any, TextIO

import click

from etcd_common.display.streams import echo
from etcd_ctl.commandline import ARGUMENTS, Failure
from etcd_ctl.formats import write
from etcd_ctl.output import write_table
from etcd_ctl.times import PastTime

Author = tuple[datetime, str]
"""When a revision was made, and the user, or the name in the certificate."""
_CHANGES = ("KV/Put", "KV/DeleteRange", "KV/Txn")
_COMPRESSED = ("\x1f\ufffd", "\ufffd7zXZ", "BZh", "(\ufffd/\ufffd")
"""The first bytes of gzip, xz, bzip2 and zstd, read as text."""
TITLES = ("TIME", "USER", "ADDRESS", "REQUEST", "SUBJECT", "REVISION", "ERROR")


@click.command(short_help="Find requests in an audit log.")
@click.argument("file", type=click.File(encoding="utf-8", errors="replace"))
@click.option("--key", "prefix", metavar="PREFIX", help="Requests that concern keys with this prefix.")
@click.option("--user", metavar="NAME", help="Requests of this user, or with this name in the certificate.")
@click.option("--since", type=PastTime(), help='Only from "2026-12-22 10:00" on, or for "30m".')
@click.option("--until", type=PastTime(), help="Only up to this time.")
@click.option("--errors", is_flag=True, help="Only requests that were refused or failed.")
@click.option(
    "-w", "--write-out", type=click.Choice(["table", "json"]), default="table", show_default=True,
    help="table, or the lines as they are.",
)  # fmt: skip
def audit(
    file: TextIO,
    prefix: str | None,
    user: str | None,
    since: datetime | None,
    errors: bool,
    write_out: str,
    until: datetime | None = None,
) -> None:
    """Find requests in an audit log: who has changed what, and when.

    FILE is the file of the server's --audit-log, or - for standard input.

    \b
    Examples:
      etcd-pyctl audit /var/log/etcd-py/audit.log --key /app/ --since 2h
      journalctl -t etcd-py-audit -o cat | etcd-pyctl audit - --user alice
    """
    found = [
        (line, record)
        for line, record in _records(file)
        if (user is None or user in (record.get("user"), record.get("certificate")))
        and (since is None or _time(record) >= since)
        and (until is None or _time(record).replace(microsecond=0) <= until)
        and (prefix is None or any(concerns(one, prefix) for one in _spans(record)))
        and (not errors or "error" in record)
    ]
    if write_out == "json":
        for line, _ in found:
            write(f"{line}\n")
    else:
        write_table(TITLES, [_row(record) for _, record in found])


def authors_of(lines: Iterable[str], key: str) -> dict[int, Author]:
    """Who made each revision of a key, and when: the first request that was answered with this revision. A
    later one, such as a txn that changed nothing, only read it."""
    found: dict[int, Author] = {}
    for _, record in _records(lines):
        if record.get("rpc") in _CHANGES and any(concerns(one, key) for one in _spans(record)):
            revision, author = int(record.get("revision", 0)), (_time(record), _user(record))
            found[revision] = min(found.get(revision, author), author)
    return found


def _records(lines: Iterable[str]) -> Iterator[tuple[str, dict[str, Any]]]:
    """The lines that are records; others, such as one that a crash has cut, are counted on standard error."""
    others = 0
    for number, line in enumerate(lines):
        if not number and line.startswith(_COMPRESSED):
            raise Failure(
                "the audit log is compressed; expected plain text, such as `zcat FILE` prints", ARGUMENTS
            )
        try:
            record = json.loads(line)
            _time(record)
        except (ValueError, TypeError, KeyError, RecursionError):
            others += 1
        else:
            yield line.rstrip("\n"), record
    if others:
        echo(f"etcd-pyctl: {others} lines are no records of requests", err=True)


def _spans(record: dict[str, Any]) -> list[str | list[str]]:
    """The keys of a line, and the range of those that it omits. In older lines those may be any."""
    omitted = [record.get("omitted_range", ["", "\0"])] if "keys_omitted" in record else []
    return [*record.get("keys", ()), *omitted]


def _time(record: dict[str, Any]) -> datetime:
    moment = datetime.fromisoformat(record["time"])
    return moment if moment.tzinfo is not None else moment.replace(tzinfo=UTC)


def concerns(span: str | list[str], prefix: str) -> bool:
    """Whether a key, or a range as [first key, end], contains a key with this prefix."""
    if isinstance(span, str):
        return span.startswith(prefix)
    first, end = span
    return first.startswith(prefix) or (first <= prefix and (end == "\0" or end > prefix))


def _user(record: dict[str, Any]) -> str:
    return str(record.get("user") or record.get("certificate") or "")


def _row(record: dict[str, Any]) -> tuple[str, ...]:
    keys = [key if isinstance(key, str) else f"{key[0]} to {_end(key[1])}" for key in record.get("keys", ())]
    keys += [f"and {record['keys_omitted']} more"] if "keys_omitted" in record else []
    subject = [str(record[name]) for name in ("name", "id", "urls") if name in record]
    fields = [record.get(name, "") for name in ("address", "rpc")]
    last = [str(record.get(name, "")) for name in ("revision", "error")]
    subject += ["a comparison did not hold"] if record.get("succeeded") is False else []
    return (record["time"], _user(record), *map(str, fields), ", ".join([*subject, *keys]), *last)


def _end(end: str) -> str:
    return "the last key" if end == "\0" else end
