"""The installed manual pages and completions are complete, and troff accepts them."""

from __future__ import annotations

import os
import re
import shutil
import subprocess
import sys
from pathlib import Path

import click
import pytest

from etcd_agent.cli.main import cli as agent
from etcd_agent.config.agent_file import load
from etcd_agent.config.toml_table import Table
from etcd_ctl import commands as ctl
from etcd_server.config.flags import FLAGS, GROUPS, HONOURED
from etcd_server.proxy.flags import COMMANDS as PROXIES
from etcd_server.utl.main import commands as utl
from tests.waiting import WAIT_S

ROOT = Path(__file__).resolve().parents[2]


@pytest.fixture(scope="module")
def folder(tmp_path_factory: pytest.TempPathFactory) -> Path:
    made = tmp_path_factory.mktemp("manual")
    paths = (ROOT, ROOT / "packaging/firewall", ROOT / "packaging/manual")
    subprocess.run(
        [sys.executable, ROOT / "packaging/manual/pages.py", made],
        env={**os.environ, "PYTHONPATH": ":".join(map(str, paths))}, check=True, timeout=WAIT_S,
    )  # fmt: skip
    return made


def page(folder: Path, name: str) -> str:
    """The words of a page, without roff's markup."""
    volume = name.rpartition(".")[2]
    text = (folder / f"man{volume}" / name).read_text()
    return re.sub(r"\\f.", "", text).replace("\\-", "-").replace("\\e", "\\").replace("\\&", "")


def test_every_flag(folder: Path) -> None:
    names = {flag.name for group in GROUPS.values() for flag in group if flag.support is HONOURED}
    of_proxies = {flag.name for proxy in PROXIES.values() for flag in proxy.flags}
    assert set(re.findall(r"^--([\w-]+)$", page(folder, "etcd-py.8"), re.MULTILINE)) == names | of_proxies
    variables = {FLAGS[name].environment_name for name in names - {"help", "version", "config-file"}}
    assert set(re.findall(r"^(ETCD_\w+)$", page(folder, "etcd-py.conf.5"), re.MULTILINE)) == variables


def test_every_command(folder: Path) -> None:
    for name, command in (("etcd-pyctl.1", ctl), ("etcd-pyutl.8", utl), ("etcd-py-agent.8", agent)):
        text = page(folder, name)
        for below in command.list_commands(click.Context(command)):
            assert f'.SS "{below} ' in text, below
    assert '.SS "open ' in page(folder, "etcd-py-firewall.8")


def test_every_page_has_the_usual_sections(folder: Path) -> None:
    for path in folder.glob("man*/*"):
        text = path.read_text()
        titles = re.findall(r'^\.SH "(.*)"$', text, re.MULTILINE)
        wanted = ["EXIT STATUS"] * (path.suffix != ".5") + ["FILES", "EXAMPLES", "SEE ALSO"]
        assert text.startswith(".so ") or titles[-len(wanted) :] == wanted, path.name
    assert "\n6\nplan: there are changes" in page(folder, "etcd-py-agent.8")


def test_the_functions_of_templates(folder: Path) -> None:
    text = page(folder, "etcd-py-agent.toml.5")
    assert "Result: db1" in text and "* and ? do not match a slash" in text


def test_every_setting_of_the_agent(folder: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """The settings are those that the agent reads from its file."""
    asked: set[str] = set()
    for name in ("take", "table"):
        real = getattr(Table, name)

        def note(table: Table, key: str, *rest: object, real: object = real) -> object:
            asked.add(key)
            return real(table, key, *rest)  # type: ignore[operator]

        monkeypatch.setattr(Table, name, note)
    (tmp_path / "agent.toml").write_text("")
    load(str(tmp_path / "agent.toml"))
    assert {"nodes", "retry", "lease_ttl"} <= asked
    text = page(folder, "etcd-py-agent.toml.5")
    assert {key for key in asked if not re.search(rf"\b{key}\b", text)} == set()


@pytest.mark.skipif(shutil.which("groff") is None, reason="there is no groff")
def test_troff_accepts_the_pages(folder: Path) -> None:
    for path in folder.glob("man*/*"):
        done = subprocess.run(
            ["groff", "-man", "-ww", "-z", path], cwd=folder, capture_output=True, timeout=WAIT_S, check=True
        )
        assert done.stderr == b"", path.name


def test_completions(folder: Path) -> None:
    ours = ("etcd-py", "etcd-pyctl", "etcd-pyutl", "etcd-py-agent", "etcd-py-firewall")
    for name in (*ours, "etcdctl", "etcdutl"):
        assert name in (folder / "zsh" / f"_{name}").read_text()
        assert name in (folder / "fish" / f"{name}.fish").read_text()
        subprocess.run(["bash", "-n", folder / "bash" / name], check=True, timeout=WAIT_S)
    script = f". {folder}/bash/etcd-py; complete -p etcd-py"
    said = subprocess.run(["bash", "-c", script], capture_output=True, text=True, check=True, timeout=WAIT_S)
    assert "--data-dir" in said.stdout and "verify" in said.stdout


def test_a_link_names_the_installed_page(folder: Path) -> None:
    text = page(folder, "etcd-py-agent.toml.5")
    assert "Plugins (docs/reference/plugins.md)" in text and "<!--" not in text
    for path in re.findall(r"\(((?:docs|plugins)/[^)#]+)", text):
        assert (ROOT / path).is_file(), path


def test_the_examples_of_the_agent_begin_with_join(folder: Path) -> None:
    text = page(folder, "etcd-py-agent.8")
    assert "etcd-py-agent join" in text.partition('.SH "EXAMPLES"')[2] and "--cacert ca.crt" not in text
