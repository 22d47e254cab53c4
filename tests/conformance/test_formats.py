"""Every command in every format: our programs print what etcdctl and etcdutl 3.7.1 print, with their status.

The installed programs are older, so the output of 3.7.1 is recorded. If the folder in ETCD_PROGRAMS has that
release, the record is checked against it, or written anew with RECORD_FORMATS=1.
"""

from __future__ import annotations

import json
import os
import re
import select
import signal
import subprocess
import sys
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

import etcd_ctl as ctl
from etcd_ctl.formats import show
from etcd_server.api.proto import rpc_pb2
from etcd_server.utl import main as utl
from tests import etcd_programs
from tests.conformance.cases_formats import COMMANDS, FORMATS, ONLY_THE_HEADER, OWN_TEXT, Command
from tests.conformance.fixed_server import SNAPSHOT, fixed_server
from tests.limits import CTL_VARIABLES
from tests.waiting import WAIT_S

RECORD = Path(__file__).parent.parent / "data/etcd_formats.json"
RECORDED: dict[str, Any] = json.loads(RECORD.read_text())
"""commands: their names. outputs: command line -> format -> [exit status, standard output]."""
REFUSED = [4, ""]
"""The real program has no such format for this command."""
_OURS = {"etcdctl": ctl.main, "etcdutl": utl.main}
_DURATION = re.compile(r"\b[\d.]+[nµm]?s\b(?!\))")

Ended = tuple[int, bytes]
Run = Callable[[Command, list[str]], Ended]


@pytest.fixture(scope="module")
def address() -> Iterator[str]:
    with fixed_server() as found:
        yield found


@pytest.fixture(autouse=True)
def environment(address: str, monkeypatch: pytest.MonkeyPatch) -> None:
    for name in os.environ.keys() - CTL_VARIABLES.keys():
        if name.startswith(("ETCDCTL_", "ETCD_LOCK_")):
            monkeypatch.delenv(name)
    monkeypatch.setenv("ETCDCTL_ENDPOINTS", address)
    monkeypatch.setenv("ETCDCTL_MAX_RECV_BYTES", str(2**20))  # with a limit, etcd-pyctl uses only gRPC


@pytest.fixture
def ours(capfdbinary: pytest.CaptureFixture[bytes], monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> Run:
    """Runs our program in this process."""

    def show_and_interrupt(*arguments: Any) -> None:
        show(*arguments)
        signal.raise_signal(signal.SIGINT)

    def run(command: Command, words: list[str]) -> Ended:
        if command.interrupted:
            monkeypatch.setattr("etcd_ctl.data.locks.show", show_and_interrupt)
        (tmp_path / "stdin").write_text(command.stdin)
        with (tmp_path / "stdin").open() as stdin, pytest.raises(SystemExit) as ended:
            monkeypatch.setattr(sys, "stdin", stdin)
            _OURS[words[0]](words[1:])
        return int(ended.value.code or 0), capfdbinary.readouterr().out

    return run


def _started(command: Command, words: list[str]) -> Ended:
    with subprocess.Popen(words, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as process:
        assert process.stdout is not None
        try:
            first = b""
            if command.interrupted:
                assert select.select([process.stdout], [], [], WAIT_S)[0], f"{words} prints nothing"
                if first := os.read(process.stdout.fileno(), 1):
                    process.send_signal(signal.SIGINT)
            rest = process.communicate(command.stdin.encode(), WAIT_S)[0]
        finally:
            process.kill()
    return process.returncode, first + rest


def _name(command: Command) -> str:
    """Such as "lease grant"; empty if the real program has no such command."""
    names = (name for name in RECORDED["commands"] if f"{command.line} ".startswith(f"{name} "))
    return next(names, "").partition(" ")[2]


def _outputs(run: Run, command: Command, folder: Path) -> dict[str, list[Any]]:
    """format -> [exit status, standard output], without what changes from run to run."""
    found = {}
    for form in FORMATS:
        place = folder / form
        place.mkdir(parents=True)
        (place / "snapshot").write_bytes(SNAPSHOT)
        if "{folder}/data" in command.line:
            run(command, ["etcdutl", "snapshot", "restore", f"{place}/snapshot", f"--data-dir={place}/data"])
        line, dashes, rest = command.line.partition(" -- ")
        words = [word.format(folder=place) for word in f"{line} -w {form}{dashes}{rest}".split()]
        status, content = run(command, words)
        text = content.decode("utf-8", "surrogateescape").replace(str(place), "{folder}")
        found[form] = [status, _comparable(_name(command), text)]
    return found


def _comparable(name: str, text: str) -> str:
    if name in OWN_TEXT:
        return "text" if text else ""
    if name == "version":
        return re.sub(r"etcd-py\w+ version: .*\n", "", text)
    if name.startswith("alarm"):
        return text.replace("  ", " ")  # Go's protobuf has one space or two, depending on the build
    if name in ("defrag", "endpoint health"):
        # The width of a column follows the duration.
        text = re.sub(r"([ ─])\1+", r"\1", _DURATION.sub("*", text))
    # All ports that the kernel chooses have five digits, so the widths of the columns stay.
    return text.replace(os.environ["ETCDCTL_ENDPOINTS"], "127.0.0.1:*****")


@pytest.mark.parametrize("command", COMMANDS, ids=lambda command: command.line)
def test_every_format_is_that_of_the_real_program(command: Command, ours: Run, tmp_path: Path) -> None:
    found, expected = _outputs(ours, command, tmp_path), dict(RECORDED["outputs"][command.line])
    if _name(command) in ONLY_THE_HEADER:
        # The header is the first field of every response.
        response = rpc_pb2.LeaseRevokeResponse.FromString(
            found["protobuf"][1].encode(errors="surrogateescape")
        )
        found["protobuf"][1] = response.header.SerializeToString().decode(errors="surrogateescape")
    for form in FORMATS:
        if expected[form] == REFUSED and found[form][0] == expected["simple"][0] and found[form][1]:
            del expected[form], found[form]  # a format that only our program has for this command
    assert found == expected


def test_every_command_has_a_comparison() -> None:
    assert {f"{command.line.split()[0]} {_name(command)}" for command in COMMANDS} == {*RECORDED["commands"]}
    assert {command.line for command in COMMANDS} == RECORDED["outputs"].keys()


def _commands(real: etcd_programs.Programs, program: str, *path: str) -> list[str]:
    """All commands below this one, as the program's completion names them."""
    offered = "" if path == ("help",) else real.run(program, "__complete", *path, "")
    names = re.findall(r"^(\w[\w-]*)\t", offered, re.MULTILINE)
    return [each for name in names for each in _commands(real, program, *path, name)] or [
        " ".join((program, *path))
    ]


def test_the_record_is_that_of_the_real_programs(tmp_path: Path) -> None:
    real = next((each for each in etcd_programs.releases() if each.version == utl.ETCDUTL_VERSION), None)
    if real is None:
        pytest.skip(f"ETCD_PROGRAMS names no folder with etcd {utl.ETCDUTL_VERSION}")

    def theirs(command: Command, words: list[str]) -> Ended:
        return _started(command, [str(real.folder / words[0]), *words[1:]])

    outputs = {each.line: _outputs(theirs, each, tmp_path / str(at)) for at, each in enumerate(COMMANDS)}
    commands = [name for program in _OURS for name in _commands(real, program)]
    if os.environ.get("RECORD_FORMATS"):
        text = json.dumps({"commands": commands, "outputs": outputs}, indent=1)
        RECORD.write_text(re.sub(r"\n {4}|\n {3}(?=\])", "", text) + "\n")  # one line for each format
    assert json.loads(RECORD.read_text()) == {"commands": commands, "outputs": outputs}
