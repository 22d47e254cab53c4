"""The command `tree`: keys as folders, separated by slashes."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from datetime import datetime
from typing import TypeAlias

import click

from etcd_client import ops
from etcd_client._tools.key_prefix import covers
from etcd_client.admin.permissions import Span
from etcd_client.types import to_bytes
from etcd_common.display import printable
from etcd_common.display.progress import waiting
from etcd_common.display.streams import echo
from etcd_ctl.completion import complete_key
from etcd_ctl.settings import Settings, with_settings
from etcd_ctl.times import AT, chosen

Folder: TypeAlias = "dict[str, Folder]"
"""What is below a name. A key is an empty folder; a name can be a key and a folder, "a" and "a/"."""

_DEEPEST = 100
"""The levels that are shown. A key of slashes alone can have a million."""


@click.command()
@click.argument("prefix", default="", shell_complete=complete_key)
@click.option("--depth", type=click.IntRange(1, _DEEPEST), default=_DEEPEST, help="At most so many levels.")
@click.option("--rev", "revision", type=int, default=0, help="As the keys were at this revision.")
@AT
@with_settings
def tree(settings: Settings, *, prefix: str, depth: int, revision: int, moment: datetime | None) -> None:
    """Show the keys below PREFIX as a tree.

    \b
    Examples:
      etcd-pyctl tree /app/
      etcd-pyctl tree --depth 1
      etcd-pyctl tree /app/ --at 10m-ago
    """
    with settings.client() as client, waiting("reading the keys"):
        revision = chosen(client, revision, moment, [Span(*ops.prefix_of(prefix))])
        found = client.get_prefix(prefix, keys_only=True, revision=revision)
    names = [printable(kv.key) for kv in found.kvs if covers(to_bytes(prefix), kv.key)]
    echo(prefix or "(all keys)")
    for line in lines(
        folders(name[len(printable(prefix.encode("utf-8", "surrogateescape"))) :] for name in names), depth
    ):
        echo(line)
    echo("", _counted(len(names)))


def folders(names: Iterable[str]) -> Folder:
    """`["a/b", "a/c"]` -> `{"a/": {"b": {}, "c": {}}}`."""
    root: Folder = {}
    for name in names:
        place = root
        parts = name.split("/")
        for part in parts[:-1]:
            place = place.setdefault(f"{part}/", {})
        if parts[-1]:
            place.setdefault(parts[-1], {})
    return root


def lines(folder: Folder, depth: int, indent: str = "") -> Iterator[str]:
    """The lines below a folder. A folder at the last level has the number of its keys."""
    for number, (name, below) in enumerate(folder.items(), 1):
        last = number == len(folder)
        cut = depth == 1 and below
        yield f"{indent}{'└── ' if last else '├── '}{name}{f' ({_counted(_count(below))})' if cut else ''}"
        if not cut:
            yield from lines(below, depth - 1, f"{indent}{'    ' if last else '│   '}")


def _counted(number: int) -> str:
    return "1 key" if number == 1 else f"{number} keys"


def _count(folder: Folder) -> int:
    number, waiting = 0, [folder]
    while waiting:
        for below in waiting.pop().values():
            if below:
                waiting.append(below)
            else:
                number += 1
    return number
