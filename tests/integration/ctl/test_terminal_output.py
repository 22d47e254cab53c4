"""The commands on a pseudo-terminal, against a server whose keys, values and names have control sequences."""

from __future__ import annotations

import io
import json
import os
import re
import sys
import tty
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from pathlib import Path
from typing import Any

import pytest

from etcd_agent.cli.main import main as agent
from etcd_client import Client
from etcd_ctl import main as ctl
from etcd_server.utl.main import main as utl
from tests.ctl import run_ctl
from tests.limits import with_agent_limits
from tests.live import LiveServer
from tests.waiting import WAIT_S, wait_until

NAME = "中x\x1b]0;t\x07\x1b[8m\x9b2J\u202e\r\nFORGED"
KEY = f"/app/{NAME}"
RAW = re.compile("[\x00-\x08\x0b-\x1f\x7f-\x9f\u202e]|^FORGED", re.MULTILINE)
OWN_STYLES = re.compile("\x1b\\[(0|1|3[0-9])m|(?<=\\d s)\r\x1b\\[K\r?|\x1b\\[K|\r(?=\n(?!FORGED))")
"""Colours, ends of lines, and the returns of the progress line, which a slow command shows."""
RESOURCE = """[resource]
keys = ["/app", "/env"]
[[template]]
dest = "%s"
contents = "{{ ls('/app') | length }} {{ getv('/env/A') | replace('\\\\n', ' ') }}"
"""


@pytest.fixture(scope="module")
def server(tmp_path_factory: pytest.TempPathFactory) -> Iterator[LiveServer]:
    folder = tmp_path_factory.mktemp("terminal")
    flags = ("--audit-log", str(folder / "audit"), "--bcrypt-cost", "4")
    with LiveServer(folder, name=NAME, data_dir=folder / "data", flags=flags) as started:
        report = json.dumps({"state": NAME, "error": NAME, "warnings": [NAME]})
        with Client(started.url) as client:
            for key, value in {KEY: NAME, "/env/A": NAME, f"/reports/{NAME}/{NAME}": report}.items():
                client.put(key, value)
            client.put("/rollout/web/halt", json.dumps({"host": NAME, "error": NAME}))
            client.put("/last", "1")
        for words in (
            ["user", "add", NAME, "--no-password"],
            ["role", "add", NAME],
            ["user", "grant-role", NAME, NAME],
            ["role", "grant-permission", NAME, "read", KEY],
        ):
            assert run_ctl(started.url, *words).returncode == 0
        assert run_ctl(started.url, "set", KEY, NAME, ETCDCTL_API="2").returncode == 0
        (folder / "conf.d").mkdir()
        (folder / "conf.d/a.toml").write_text(RESOURCE % (folder / "out"))
        (folder / "agent.toml").write_text(
            with_agent_limits(
                f'nodes = ["{started.url}"]\nstate_dir = "{folder}/state"\nruntime_dir = "{folder}/run"\n'
                '[report]\nprefix = "/reports"\n[rollout]\nprefix = "/rollout"\n'
            )
        )
        query = ["sql", "SELECT key FROM keys", "--data-dir", str(started.data_dir)]
        wait_until(lambda: "/last" in on_terminal(utl, query), "the commit of the state")
        wait_until(lambda: "FORGED" in (folder / "audit").read_text(), "the audit log")
        yield started


def on_terminal(main: Callable[[list[str]], Any], arguments: list[str]) -> str:
    """What a program writes to a terminal; it runs in this process."""
    screen, device = os.openpty()
    tty.setraw(device)

    def read() -> bytes:
        found = b""
        with suppress(OSError), open(screen, "rb", buffering=0) as file:  # EIO: the other end is closed
            while part := file.read(1 << 16):
                found += part
        return found

    with ThreadPoolExecutor(1) as pool, pytest.MonkeyPatch.context() as patch:
        shown = pool.submit(read)
        with open(device, "w", encoding="utf-8") as terminal, suppress(SystemExit):
            patch.setattr(sys, "stdin", io.StringIO())
            patch.setattr(sys, "stdout", terminal)
            patch.setattr(sys, "stderr", terminal)
            patch.setattr("logging.root.handlers", [])
            patch.setattr("signal.signal", lambda *_: None)
            main(arguments)
        return shown.result(WAIT_S).decode()


COMMANDS = [
    *(f"ctl get,--prefix,/,-w,{form}" for form in ("simple", "fields", "table", "yaml", "protobuf")),
    *(f"ctl {kind},list,-w,{form}" for kind in ("user", "role") for form in ("simple", "json", "table")),
    *(f"ctl export,/env/,--as,{form}" for form in ("yaml", "json", "env")),
    *(f"ctl audit,{{folder}}/audit,-w,{form}" for form in ("table", "json")),
    "ctl user,get,{name},--detail",
    "ctl auth,can,{name},read,{key}",
    "ctl auth,export",
    "ctl tree,{key}",
    "ctl tree",
    "ctl history,{key}",
    "ctl history,{key},-w,table",
    "ctl diff,--rev,1,/",
    "ctl {name}",
    *(f"ctl member,list,-w,{form}" for form in ("simple", "fields", "json", "table")),
    *(f"ctl watch,{{key}},--rev,1,-w,{form},--,false" for form in ("simple", "fields")),
    *(f"v2 -o,{form},get,{{key}}" for form in ("simple", "extended", "json")),
    "v2 ls,-r",
    "v2 mk,{key},1",
    *(f"utl sql,SELECT * FROM keys,--data-dir,{{data}},-w,{form}" for form in ("table", "csv", "json")),
    "utl sql,SELECT 1,--data-dir,{name}",
    "agent render,a",
    "agent plan",
    "agent fleet",
    "agent rollout,status,web",
    "agent explain,{key}",
    "agent history,a",
]


@pytest.mark.parametrize("command", COMMANDS)
def test_nothing_reaches_a_terminal_raw(
    server: LiveServer, command: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    program, _, line = command.partition(" ")
    facts = {"name": NAME, "key": KEY, "folder": server.folder, "data": server.data_dir}
    arguments = [word.format(**facts) for word in line.split(",")]
    monkeypatch.setenv("ETCDCTL_ENDPOINTS", server.url)
    monkeypatch.setenv("ETCDCTL_API", "2" if program == "v2" else "3")
    if program == "agent":
        arguments = ["--config", f"{server.folder}/agent.toml", *arguments]
        (server.folder / "out").unlink(missing_ok=True)
        if "history" in arguments:
            on_terminal(agent, [*arguments[:2], "once"])
    shown = on_terminal({"agent": agent, "utl": utl}.get(program, ctl), arguments)
    assert "FORGED" in shown
    assert not RAW.search(OWN_STYLES.sub("", shown)), ascii(shown)


def test_paths_in_the_reports_of_utl_are_escaped(server: LiveServer, tmp_path: Path) -> None:
    saved, data = str(tmp_path / "saved"), str(tmp_path / NAME)
    assert run_ctl(server.url, "snapshot", "save", saved).returncode == 0
    for arguments, said in (
        (["snapshot", "restore", saved, "--data-dir", data], "leases"),
        (["defrag", "--data-dir", data], "defragmented"),
        (["backup", "verify", data], "Error"),
    ):
        shown = OWN_STYLES.sub("", on_terminal(utl, arguments))
        assert said in shown and "FORGED" in shown, ascii(shown)
        assert not RAW.search(re.sub("\r(?!\n)", "", shown)), ascii(shown)  # progress returns to its start


def test_a_pipe_gets_the_exact_bytes(server: LiveServer) -> None:
    assert run_ctl(server.url, "get", KEY).stdout == f"{KEY}\n{NAME}\n"
    assert run_ctl(server.url, "get", KEY, ETCDCTL_API="2").stdout == f"{NAME}\n"
    assert run_ctl(server.url, "export", "/env/", "--as", "env").stdout == f"A='{NAME}'\n"
    assert not RAW.search((server.folder / "audit").read_text())
