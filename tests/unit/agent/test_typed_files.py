"""The agent's files as people type and save them."""

from __future__ import annotations

import re
from contextlib import closing
from dataclasses import replace
from pathlib import Path

import pytest

from etcd_agent.apply.files.formats import problem
from etcd_agent.errors import ConfigError, StoreError
from etcd_agent.store import follower
from etcd_client import Client, Unauthenticated
from tests.unit.agent.command import run
from tests.unit.agent.support import load_config

RESOURCE = '[template]\nsrc = "a"\ndest = "/x/a"\n'


def test_a_list_without_its_bracket_is_refused(tmp_path: Path) -> None:
    with pytest.raises(ConfigError, match=r"a.toml:4:8: not TOML: the bracket \[ is not closed"):
        load_config(tmp_path, {"a": RESOURCE + 'keys = ["/a", "/b"\n'}, {})


def test_a_file_of_confd_that_is_not_toml_1_0(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    (resource,) = load_config(tmp_path, {"a": RESOURCE + 'keys = ["/a",, "/b,c"]\n'}, {}).resources
    assert resource.keys == ("/a", "/b,c")
    assert "a.toml:4:14: not TOML 1.0" in caplog.text


def test_the_check_of_the_format_is_toml_1_0() -> None:
    assert problem(b"weights = [1, 2.5]\n", "toml") is None
    assert (
        problem(b"a = 1\nb = [80, 81", "toml") == "not toml: line 2: the bracket [ is not closed; expected ]"
    )
    assert problem(b"a = [1,, 2]\n", "toml")


@pytest.mark.parametrize("codec", ["utf-8-sig", "utf-16", "gbk"])
def test_mock_data_and_templates(tmp_path: Path, codec: str) -> None:
    load_config(tmp_path, {"a": RESOURCE + 'keys = ["/a"]\n'}, {"a": '{{ getv("/a") }}\r\n'})
    command = ("--config", f"{tmp_path}/agent.toml", "render", "a", "--mock-data", f"{tmp_path}/keys.json")
    (tmp_path / "keys.json").write_bytes('{\r\n"/a": "\u4e2d"}'.encode(codec))
    _, output, said = run(*command)
    if codec == "utf-8-sig":
        assert output == "# /x/a\n\u4e2d\n"
    else:
        assert re.search(r"keys.json:\d: not UTF-8", said)
        (tmp_path / "keys.json").write_text("{}")
        (tmp_path / "templates/a").write_bytes("\u4e2d\n".encode(codec))
        status, _, said = run(*command)
        assert status and "a:1: " in said and "not UTF-8" in said


def test_a_mark_is_no_part_of_the_password(tmp_path: Path) -> None:
    (tmp_path / "password").write_bytes(b"\xef\xbb\xbfsecret\r\n")
    assert follower._password(str(tmp_path / "password")) == "secret"


@pytest.mark.parametrize("mark", [b"", b"\xef\xbb\xbf"])
def test_a_refused_password_names_the_mark_that_was_once_a_part_of_it(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, mark: bytes
) -> None:
    def refuse(*_: object, **__: object) -> None:
        raise Unauthenticated("authentication failed, invalid user ID or password")

    (tmp_path / "password").write_bytes(mark + b"secret\n")
    config = load_config(tmp_path, {}, {})
    credentials = replace(config.credentials, username="app", password_file=str(tmp_path / "password"))
    monkeypatch.setattr(Client, "range", refuse)
    store = follower.Store(replace(config, credentials=credentials))
    with closing(store), pytest.raises(StoreError, match="authentication failed") as raised:
        store.read(["/a"])
    assert bool(re.search("byte order mark.*user passwd app", str(raised.value))) == bool(mark)
