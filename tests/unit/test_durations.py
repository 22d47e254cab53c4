"""What each program accepts as a duration, and that the readers agree with the writer."""

from __future__ import annotations

from collections.abc import Callable
from random import Random

import click
import pytest

from etcd_agent.config import toml_table
from etcd_common.durations import duration
from etcd_ctl.settings import Duration
from etcd_server.config.flag_values import duration_s

READERS: tuple[Callable[[str], float], ...] = (duration_s, Duration(can_be_zero=True), toml_table.duration)


def read(reader: Callable[[str], float], text: str) -> float | None:
    try:
        return reader(text)
    except (ValueError, click.BadParameter):
        return None


@pytest.mark.parametrize(
    ("text", "server", "command_line", "agent"),
    [
        ("1h2m3.5s", 3723.5, 3723.5, 3723.5),
        ("250ms", 0.25, 0.25, 0.25),
        ("0", 0, 0, None),
        ("", None, 0, None),
        ("5", None, 5, None),
        ("1m30", None, 90, None),
        (".5s", 0.5, 0.5, None),
        ("-1s", -1, None, None),
        ("2d", None, None, 172_800),
        ("1ns", 1e-9, 1e-9, None),
        ("1s ", None, None, None),
    ],
)
def test_each_program_has_its_syntax(
    text: str, server: float | None, command_line: float | None, agent: float | None
) -> None:
    assert [read(reader, text) for reader in READERS] == [server, command_line, agent]


def test_what_is_written_is_read_again() -> None:
    draw = Random(0)
    for _ in range(1000):
        seconds = round(10 ** draw.uniform(-9, 5), 9)
        assert duration_s(duration(seconds)) == seconds
