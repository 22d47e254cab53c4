"""The output formats of `etcd-pyutl`, which are those of etcdutl 3.7.1."""

from __future__ import annotations

import json
from collections.abc import Sequence
from typing import NamedTuple

import click

FORMATS = ("simple", "json", "fields", "table", "protobuf")


class Unsupported(click.ClickException):
    """The command has no output in this format."""

    def __init__(self, form: str) -> None:
        super().__init__(f"{form} not supported as output format")


class Figure(NamedTuple):
    """One value: its names in each format. shown: in the formats for people; number: in the others."""

    title: str
    field: str
    key: str
    shown: str
    number: int | str


def write(figures: Sequence[Figure], form: str) -> None:
    """Print the figures in one of FORMATS. Raises Unsupported for "protobuf", as no message has them."""
    if form == "protobuf":
        raise Unsupported(form)
    if form == "json":
        click.echo(json.dumps({each.key: each.number for each in figures}, separators=(",", ":")))
    elif form == "fields":
        for each in figures:
            click.echo(f'"{each.field}" : {each.number}')
    elif form == "table":
        from etcd_common.display.tables import drawn

        click.echo(drawn([each.title for each in figures], [[each.shown for each in figures]]), nl=False)
    else:
        click.echo(", ".join(each.shown for each in figures))
