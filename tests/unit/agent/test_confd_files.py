"""Resource files and settings of confd, and of its fork, load with the meaning that they have there."""

from __future__ import annotations

import os
from operator import attrgetter
from pathlib import Path

import pytest

from etcd_agent.config.agent_file import load
from etcd_agent.errors import ConfigError, RenderError
from etcd_agent.model.results import State
from etcd_agent.model.settings import Wait
from etcd_agent.store.keyspace import View
from tests.unit.agent.live import MemoryStore, running
from tests.unit.agent.support import load_config, snapshot, write_tree

FILE = '[template]\nsrc = "a"\ndest = "/x/a"\n'


@pytest.mark.parametrize(
    ("lines", "field", "value"),
    [
        ("", "ranges", ()),
        ("keys = []", "ranges", ()),
        (
            'keys = ["a", "b/", "//c/./d"]\nprefix = "app/x/"',
            "ranges",
            ("/app/x/a", "/app/x/b", "/app/x/c/d"),
        ),
        ('Keys = [""]\nPREFIX = "/"', "ranges", ("",)),
        ('keys = ["/a", "../../b"]\nprefix = "/app/x"', "ranges", ("/app/x/a", "/b")),
        ('keys = [\n  "/a,b", # it\'s "one"\n  \'/c]\',\n]', "ranges", ("/a,b", "/c]")),
        ('debounce = "2s"', "wait", Wait(2.0, 8.0)),
        ('output_format = "yml"', "check.format", "yaml"),
        ('check_cmd = ""\nreload_cmd = ""\nmode = ""\nowner = ""\nuid = -1', "reload.cmd", None),
        ('check_cmd_timeout = "0s"\nmin_reload_interval = "0"', "check.timeout_s", 30.0),
        ('name = "web"\n[confd]\ninterval = 10', "name", "app"),
        ('[backend]\nbackend = "etcd"\nnodes = ["127.0.0.1:2379"]\nbasic_auth = false', "name", "app"),
        ('[backend]\nnodes = ["elsewhere:1"]', "name", "app"),
    ],
)
def test_what_confd_accepts(tmp_path: Path, lines: str, field: str, value: object) -> None:
    defaults = "commands = {}"  # those of the product, not of tests/limits.py
    (resource,) = load_config(tmp_path, {"app": f"\ufeff{FILE}{lines}"}, {}, defaults).resources
    assert attrgetter(field)(resource) == value


@pytest.mark.parametrize(
    ("lines", "message"),
    [
        ('chek_cmd = "x"', "4:1: unknown key 'template.chek_cmd'; did you mean 'check_cmd'?"),
        ('[reload]\ncmd = "x"', "4:2: [reload] is not a table of confd: expected [resource]"),
        ('[backend]\nbackend = "vault"', "5:1: the agent reads only etcd: copy the keys of vault"),
        ('[backend]\nbackend = "etcd"\nnodes = ["b:2379"]', "6:1: an agent follows one store"),
    ],
)
def test_what_would_lose_its_meaning_is_refused(tmp_path: Path, lines: str, message: str) -> None:
    with pytest.raises(ConfigError) as caught:
        load_config(tmp_path, {"app": FILE + lines}, {})
    assert f"app.toml:{message}" in str(caught.value)


def test_paths_and_names_of_files(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    resources = {
        ".env": '[Template]\nsrc = "/./a"\ndest = "//x//a"\nmode = "0o640"\nbackup = true',
        "old/own": '[resource]\nkeys = []\n[[template]]\nsrc = "a"\ndest = "/x/a"',
        "web/a b": '[template]\nsrc = "a"\ndest = "b.conf"',
    }
    hidden, below = load_config(tmp_path, resources, {}).resources
    assert attrgetter("src", "dest", "mode")(hidden.templates[0]) == ("a", "/x/a", 0o640)
    assert (hidden.name, below.name, below.templates[0].dest) == ("env", "web-a-b", os.path.abspath("b.conf"))
    assert "unknown key 'template.backup' is ignored" in caplog.text and "dest is relative" in caplog.text


def test_templates_see_keys_as_in_confd(tmp_path: Path) -> None:
    lines = 'prefix = "/app"\nkeys = ["/a", "../common"]'
    (resource,) = load_config(tmp_path, {"app": FILE + lines}, {}).resources
    view = View(resource, snapshot({"/app/a//b/": "1", "/common/c": "2", "/app/other": "3"}))
    assert view.gets("/*/*") == [("/a/b", "1"), ("/common/c", "2")]
    assert (view.exists("/other"), view.getv("a/b", "none"), view.ls("/other")) == (False, "none", [])
    with pytest.raises(RenderError, match="key /app/other does not exist"):
        view.getv("/other")


def test_a_key_cannot_take_the_place_of_another_by_its_spelling(tmp_path: Path) -> None:
    lines = 'prefix = "/app"\nkeys = ["/open", "/closed"]'
    (resource,) = load_config(tmp_path, {"app": FILE + lines}, {}).resources
    forged = ("/app/open/../closed/a", "/app/open/../closed/b", "/app/closed/a/", "/app/closed//a")
    view = View(resource, snapshot({"/app/closed/a": "true", **dict.fromkeys(forged, "forged")}))
    assert view.gets("/*/*") == [("/closed/a", "true")]


def test_a_resource_without_keys_needs_no_store(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    resource = f'[template]\nsrc = "a"\ndest = "{tmp_path}/a"\nkeys = []'
    config = load_config(tmp_path, {"app": resource}, {"a": '\ufeff{{ getv("/a", "none") }}'})
    store = MemoryStore()
    store.is_away = True
    with running(monkeypatch, config, store) as live:
        live.wait(state=State.APPLIED)
    assert (tmp_path / "a").read_text() == "\ufeffnone"


def test_confd_toml_as_agent_toml(tmp_path: Path) -> None:
    text = """\ufeffbackend = "etcdv3"
log-level = "WARN"
interval = 10
nodes = ["a:2379", "http://b:2379"]
scheme = "https"
prefix = "dev"
client_cert = ""
password = ""
debounce = "1s"
dial_timeout = "2s"
retry_max_delay = "3s"
template_cache = true
"""
    write_tree(tmp_path, {"confd.toml": text, "conf.d/a.toml": FILE})
    config = load(f"{tmp_path}/confd.toml")
    assert (config.log_level, config.interval_s, config.prefix) == ("warning", 10.0, "/dev")
    assert config.nodes == ("https://a:2379", "http://b:2379")
    assert (config.backend.dial_timeout_s, config.backend.retry.max_backoff_s) == (2.0, 3.0)
    assert config.resources[0].wait == Wait(1.0, 4.0)
