"""The guides docs/how-to/from-*.md: each command is run in one shell, and each row of a table is translated.

A block that follows a path in backticks is that file. /etc is a temporary folder, and the ports are free.
"""

from __future__ import annotations

import contextlib
import doctest
import os
import re
import signal
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from etcd_agent.convert.calls import CONFD, CONSUL_TEMPLATE
from etcd_agent.convert.translator import translate
from tests import servers
from tests.markdown import blocks, code, read, rows, section
from tests.waiting import SCENARIO_S

SEPARATOR = "\x1e"
_COMMAND = re.compile(r"^\$ (.*\n(?:> .*\n)*)((?:(?!\$ ).*\n)*)", re.MULTILINE)


@pytest.fixture(scope="module")
def etcd(tmp_path_factory: pytest.TempPathFactory) -> Iterator[servers.Server]:
    with servers.start_server("3.4", tmp_path_factory.mktemp("etcd")) as server:
        yield server


def steps(text: str, folder: Path) -> Iterator[tuple[str, str]]:
    """Write the guide's files, and yield its commands with their expected output."""
    for block in blocks(text):
        if block.language == "console":
            for command, expected in _COMMAND.findall(block.text):
                yield command.replace("\n> ", "\n"), expected
        else:
            path = folder / code(block.before)[-1]
            path.parent.mkdir(parents=True, exist_ok=True)
            path.write_text(block.text)


def test_the_commands(etcd: servers.Server, tmp_path: Path) -> None:
    """One test, so that one etcd serves all guides."""
    for guide in ("confd", "consul-template", "etcd"):
        (tmp_path / guide).mkdir()
        # The guide for etcd needs several machines, so its steps are repeated for one.
        page = "tests/convert/move_from_etcd.md" if guide == "etcd" else f"docs/how-to/from-{guide}.md"
        # The rest of confd's guide needs systemd: tests/packages/booted/deployments/test_confd.py runs it.
        text = section(read(page), "Converting by hand") if guide == "confd" else read(page)
        text = text.replace("/etc/", f"{tmp_path}/{guide}/etc/")
        ports = dict(zip(("2379", "12379", "12380"), (etcd.client_port, *servers.free_ports(2)), strict=True))
        for documented, port in ports.items():
            text = re.sub(rf"127\.0\.0\.1:{documented}\b", f"127.0.0.1:{port}", text)
        commands = list(steps(text, tmp_path / guide))
        assert len(commands) > 5
        status, outputs = run([command for command, _ in commands], tmp_path / guide)
        for (command, expected), output in zip(commands, outputs, strict=False):
            lines = output if output.endswith("\n") or not output else f"{output}\n"
            assert doctest.OutputChecker().check_output(expected, lines, doctest.ELLIPSIS), command + output
        assert (status, len(outputs)) == (0, len(commands)), commands[len(outputs) - 1]


def run(commands: list[str], folder: Path) -> tuple[int, list[str]]:
    """The exit status of the shell, and the output of each command up to the first that fails."""
    script = "set -e\n" + "".join(f"printf '{SEPARATOR}'\n{command}" for command in commands)
    environment = {"PATH": f"{Path(sys.executable).parent}:{os.environ['PATH']}", "HOME": str(folder)}
    environment["XDG_RUNTIME_DIR"] = str(folder)
    with (folder / "printed").open("w") as printed:
        shell = subprocess.Popen(
            ["bash", "-c", script], cwd=folder, env=environment, stdin=subprocess.DEVNULL,
            stdout=printed, stderr=printed, start_new_session=True,
        )  # fmt: skip
    try:
        status = shell.wait(SCENARIO_S)
    finally:
        with contextlib.suppress(ProcessLookupError):
            os.killpg(shell.pid, signal.SIGKILL)
    return status, (folder / "printed").read_text().split(SEPARATOR)[1:]


@pytest.mark.parametrize(
    ("guide", "page", "heading"),
    [
        ("confd", "docs/reference/go-templates.md", "From Go to Jinja2"),
        ("consul-template", "docs/how-to/from-consul-template.md", "Functions"),
    ],
)
def test_the_tables(guide: str, page: str, heading: str) -> None:
    table = rows(section(read(page), heading))
    assert len(table) > 5
    for cells in table:
        go, jinja = (cell.strip("`").replace("\\|", "|") for cell in cells)
        text = translate(go, CONFD if guide == "confd" else CONSUL_TEMPLATE).text
        assert text.replace("\n", "") == jinja
