"""Rendering ends within its limits, also for hostile templates, schemas and functions of plugins."""

from __future__ import annotations

import logging
import os
import re
import select
import signal
import threading
from collections.abc import Callable, Iterator
from dataclasses import replace
from pathlib import Path
from typing import Any
from unittest import mock

import pytest

from etcd_agent.daemon.passes import builtin_plugins, make_applier
from etcd_agent.errors import CheckError, RenderError, SchemaError
from etcd_agent.hooks.loader import PluginSet
from etcd_agent.model.results import Entry, Snapshot
from etcd_agent.model.settings import RenderLimits
from etcd_agent.render.isolation import Isolated
from tests.limits import expiring
from tests.unit.agent.support import configure, load_config, snapshot
from tests.waiting import WAIT_S, wait_until

GENEROUS = RenderLimits(timeout_s=WAIT_S)
SHORT = RenderLimits(timeout_s=expiring(0.5))
SMALL = RenderLimits(timeout_s=WAIT_S, memory_bytes=32 * 2**20)
BACKTRACKING = "^(a+)+$"
HOSTILE = "a" * 40 + "!"


@pytest.fixture
def isolated() -> Iterator[Callable[..., Isolated]]:
    made: list[Isolated] = []

    def make(function: Callable[..., Any], limits: RenderLimits = GENEROUS) -> Isolated:
        made.append(Isolated(function, limits))
        return made[-1]

    yield make
    for each in made:
        each.close()


def refuse(text: str) -> None:
    raise CheckError(text)


def test_results_and_errors_are_returned(isolated: Callable[..., Isolated]) -> None:
    assert isolated(divmod)(7, 2) == (3, 1)
    with pytest.raises(CheckError, match=r"^no: ä$"):
        isolated(refuse)("no: ä")
    with pytest.raises(RenderError, match="ZeroDivisionError"):
        isolated(divmod)(1, 0)


def test_log_messages_are_written_by_the_caller(
    isolated: Callable[..., Isolated], caplog: pytest.LogCaptureFixture
) -> None:
    isolated(logging.getLogger("plugin").warning)("%s is odd", "x")
    assert caplog.record_tuples == [("plugin", logging.WARNING, "x is odd")]
    assert caplog.records[0].process == os.getpid()


def test_calls_of_several_threads_are_independent(isolated: Callable[..., Isolated]) -> None:
    square = isolated(pow)
    found: dict[int, int] = {}

    def ask(number: int) -> None:
        for _ in range(20):
            found[number] = square(number, 2)

    threads = [threading.Thread(target=ask, args=(number,)) for number in range(8)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join(WAIT_S)
    assert found == {number: number**2 for number in range(8)}


def test_a_call_without_end_is_stopped(isolated: Callable[..., Isolated]) -> None:
    search = isolated(re.search, SHORT)
    for _ in range(2):
        with pytest.raises(RenderError, match=r"takes longer than 0.5 s \(render.timeout\)"):
            search(BACKTRACKING, HOSTILE)


def test_memory_is_limited(isolated: Callable[..., Isolated]) -> None:
    make = isolated(bytes, SMALL)
    for _ in range(2):
        with pytest.raises(RenderError, match=r"more than 32 MiB of memory \(render.memory\)"):
            make(2**30)
    assert make(3) == b"\0\0\0"


def test_a_killed_process_fails_only_its_call(isolated: Callable[..., Isolated]) -> None:
    end = isolated(lambda ends: os.kill(os.getpid(), signal.SIGKILL) if ends else "well")
    with pytest.raises(RenderError, match="process ended"):
        end(True)
    assert end(False) == "well"


def test_a_killed_server_process_is_replaced(isolated: Callable[..., Isolated]) -> None:
    parent = isolated(lambda killed: os.kill(os.getppid(), signal.SIGKILL) if killed else "well")
    parent(True)
    assert [parent(False), parent(False)] == ["well", "well"]


def test_children_do_not_keep_descriptors_of_the_agent(isolated: Callable[..., Isolated]) -> None:
    """A lock or a connection that the agent closes must not stay open in a child."""
    reading, writing = os.pipe()
    assert isolated(pow)(2, 2) == 4
    os.close(writing)
    assert select.select([reading], [], [], WAIT_S)[0]
    assert os.read(reading, 1) == b""
    os.close(reading)


def test_close_ends_a_running_call(isolated: Callable[..., Isolated], tmp_path: Path) -> None:
    begun = tmp_path / "begun"

    def endless() -> None:
        begun.write_text(str(os.getpid()))
        while True:
            pass

    call = isolated(endless)
    said: list[str] = []

    def ask() -> None:
        try:
            call()
        except RenderError as error:
            said.append(str(error))

    thread = threading.Thread(target=ask)
    thread.start()
    wait_until(lambda: begun.exists() and begun.read_text(), "the start of the call")
    call.close()
    thread.join(WAIT_S)
    assert said == ["rendering was cancelled, because the agent stops"]


def test_a_schema_cannot_block_the_agent(tmp_path: Path) -> None:
    """Its patterns come from a key, and ``re`` can take exponential time for them."""
    config = replace(configure(tmp_path), render=RenderLimits(timeout_s=expiring(2.0)))
    applier = make_applier(config, PluginSet(config.plugins, builtin_plugins()))
    schema = Entry(f'{{"pattern": "{BACKTRACKING}"}}'.encode(), 1)
    try:
        hostile = replace(snapshot({"/app/value": HOSTILE}), schemas={"/app/value": schema})
        with pytest.raises(RenderError, match=r"render\.timeout"):
            applier.run(config.resources[0], hostile)
        refused = replace(snapshot({"/app/value": "b"}), schemas={"/app/value": schema})
        with pytest.raises(SchemaError, match="does not match"):
            applier.run(config.resources[0], refused)
    finally:
        applier.stop()


@pytest.mark.parametrize(
    "text",
    [
        "{% for i in range(99999) %}{% for j in range(99999) %}{% set x = 1 %}{% endfor %}{% endfor %}",
        "{{ 10 ** (10 ** 9) % 7 }}",
        "{{ 'x' * 10 ** 10 }}",
        "{{ 'x'|center(10 ** 10) }}",
        "{{ ('x\n' * 10 ** 6)|indent(10 ** 5) }}",
        "{% for i in range(100000) %}{{ 'x' * 100000 }}{% endfor %}",
    ],
)
def test_a_template_cannot_block_the_agent(text: str, tmp_path: Path) -> None:
    resource = f"[template]\nkeys = ['/a']\ncontents = '''{text}'''\ndest = '{tmp_path}/out'\n"
    head = '[render]\ntimeout = "1s"\nmemory = "64MiB"\n'
    config = load_config(tmp_path, {"a": resource}, {}, head)
    applier = make_applier(config, PluginSet(config.plugins, builtin_plugins()))
    try:
        applier.check_templates(config.resources[0])  # parsing computes nothing
        with pytest.raises(RenderError, match=r"\(render\.(timeout|memory)\)$"):
            applier.run(config.resources[0], snapshot({"/a": "1"}))
    finally:
        applier.stop()


def test_whole_files_go_to_a_worker_only_for_a_schema(tmp_path: Path) -> None:
    text = f'[resource]\nkeys = ["/k"]\n[[template]]\ncopy = "/k/"\ndest = "{tmp_path}/out"\n'
    config = load_config(tmp_path, {"app": text}, {})
    applier = make_applier(config, PluginSet(config.plugins, builtin_plugins()))
    keys = Snapshot(1, 1, {"/k/a": Entry(b"text", 1)})
    try:
        with mock.patch.object(Isolated, "__call__", autospec=True, side_effect=Isolated.__call__) as call:
            assert [file.content for file in applier.render(config.resources[0], keys)] == [b"text"]
            assert call.call_count == 0
            with pytest.raises(SchemaError):
                applier.render(config.resources[0], replace(keys, schemas={"/k": Entry(b"false", 1)}))
            assert call.call_count == 1
    finally:
        applier.stop()
