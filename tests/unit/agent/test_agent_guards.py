"""A failure of one resource or plugin is reported in one line and in the status, and affects
only that resource."""

from __future__ import annotations

from contextlib import nullcontext
from pathlib import Path

import pytest

from etcd_agent.cli import main as cli
from etcd_agent.daemon.passes import builtin_plugins
from etcd_agent.disk.files import FileSystem
from etcd_agent.errors import CheckError, FilesError, printable
from etcd_agent.hooks.loader import BROKEN, PluginSet
from etcd_agent.model.results import Snapshot
from etcd_agent.model.settings import AgentConfig, PluginsConfig
from etcd_client._tools.secrets import Secrets
from tests.unit.agent.support import Host, configure, load_config, snapshot, write_tree

ENDINGS = {
    "exit": "import sys\nsys.exit(0)",
    "raise": "raise SystemExit(0)",
    "at once": "import os\nos._exit(0)",
    "interrupt": "raise KeyboardInterrupt",
    "generator": "raise GeneratorExit",
    "recursion": "def again(): again()\nagain()",
    "memory": "raise MemoryError",
    "own": "class Own(BaseException): pass\nraise Own",
}


class OneStore:
    """Replaces the store's client; has the same keys for every resource."""

    client = None

    def __init__(self, found: Snapshot) -> None:
        self.found = found

    def read(self, ranges: object) -> Snapshot:
        return self.found


def once(
    config: AgentConfig, found: Snapshot, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> tuple[int, str]:
    """The exit status and standard error of ``etcd-py-agent once``."""
    monkeypatch.setattr(cli, "store_of", lambda config: nullcontext(OneStore(found)))
    monkeypatch.setattr("etcd_agent.daemon.passes.declared_secrets", lambda store: Secrets())
    monkeypatch.setattr("etcd_agent.daemon.logs.set_up", lambda level, form: None)
    with pytest.raises(SystemExit) as ended:
        cli.main(["--config", config.source, "once"])
    return int(ended.value.code or 0), capsys.readouterr().err


def two(folder: Path, first: str, dest: str = "", key: str = "/a") -> AgentConfig:
    """A resource ``a`` with the template ``first``, followed by a plain resource ``z``."""
    text = "[template]\nkeys = ['/a']\ncontents = '''{}'''\ndest = '{}'\n"
    dest = dest or f"{folder}/a.out"
    resources = {"a": text.format(first, dest), "z": text.format('{{ getv("/a") }}', f"{folder}/z.out")}
    return load_config(folder, resources, {})


def test_a_surrogate_fails_only_its_resource(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    config = two(tmp_path, "{{ json(getv('/a')).x }}")
    status, said = once(config, snapshot({"/a": '{"x": "\\ud800"}'}), monkeypatch, capsys)
    assert (status, said.count("\n")) == (3, 1), said
    assert said.startswith("a: ")
    assert "UTF-8" in said
    assert (tmp_path / "z.out").exists()


def test_a_key_that_is_not_utf8_fails_only_its_resource(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    config = two(tmp_path, '{% for name in ls("/a") %}{{ name }}{% endfor %}')
    found = snapshot({"/a": "1", "/a/\udcff\n": "1"})
    status, said = once(config, found, monkeypatch, capsys)
    assert (status, said.count("\n")) == (3, 1), said
    assert (tmp_path / "z.out").exists()


def test_a_directory_as_destination_fails_only_its_resource(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    (tmp_path / "folder").mkdir()
    config = two(tmp_path, "x", f"{tmp_path}/folder")
    status, said = once(config, snapshot({"/a": "1"}), monkeypatch, capsys)
    assert (status, said) == (1, f"a: {tmp_path}/folder: not a regular file\n")
    assert (tmp_path / "z.out").exists()


def test_an_unexpected_exception_fails_only_its_resource(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    read = FileSystem.read

    def broken(self: FileSystem, path: str, **options: bool) -> object:
        if path.endswith("a.out"):
            raise ZeroDivisionError("a bug")
        return read(self, path, **options)

    monkeypatch.setattr(FileSystem, "read", broken)
    status, said = once(two(tmp_path, "x"), snapshot({"/a": "1"}), monkeypatch, capsys)
    assert status == 1
    assert said.startswith("a: unexpected ZeroDivisionError: a bug (test_agent_guards.py:")
    assert said.count("\n") == 1
    assert (tmp_path / "z.out").exists()


def test_messages_are_one_printable_line() -> None:
    error = FilesError("/a/\udcff\n\x1b[1mä \ud800: no")
    assert str(error) == "/a/\\xff\\n\\x1b[1mä \\ud800: no"
    assert printable("ä b") == "ä b"


@pytest.mark.parametrize("code", ENDINGS.values(), ids=ENDINGS)
def test_a_plugin_that_ends_the_process_when_it_is_loaded_is_disabled(code: str, tmp_path: Path) -> None:
    write_tree(tmp_path, {"p.py": code})
    plugins = PluginSet(PluginsConfig(str(tmp_path)), builtin_plugins())
    (record,) = [each for each in plugins.records if each.name == "p"]
    assert record.state == BROKEN
    assert record.reason


@pytest.mark.parametrize("code", [ENDINGS["exit"], ENDINGS["at once"]], ids=["exit", "at once"])
@pytest.mark.parametrize("hook", ["agent_validate", "agent_reload", "agent_health", "agent_event"])
def test_a_hook_that_ends_the_process_fails_its_step(hook: str, code: str, tmp_path: Path) -> None:
    host = Host(tmp_path, configure(tmp_path))
    body = "\n".join(f"    {line}" for line in code.splitlines())
    text = f"from etcd_agent import hookimpl\n@hookimpl\ndef {hook}(resource=None):\n{body}\n"
    write_tree(tmp_path, {"plugins.d/p.py": text})
    host = Host(tmp_path, host.config)
    if hook == "agent_event":
        assert host.apply("one") == "applied"
    elif hook == "agent_validate":
        with pytest.raises(Exception, match="plugin p failed in agent_validate"):
            host.apply("one")
        assert not (tmp_path / "a.conf").exists()
    else:
        assert host.apply("one") == "rolled_back"


def test_a_new_plugin_checks_the_existing_files(tmp_path: Path) -> None:
    """Otherwise its failure would only be reported when a key changes."""
    config = configure(tmp_path, f'[check]\ncmd = "echo >> {tmp_path}/checks"')
    host = Host(tmp_path, config)
    assert (host.apply("one"), host.again("one")) == ("applied", "unchanged")
    text = "from etcd_agent import hookimpl\n@hookimpl\ndef agent_validate():\n    {}\n"
    write_tree(tmp_path, {"plugins.d/p.py": text.format("raise SystemExit(0)")})
    host = Host(tmp_path, config)
    host.revision = 11
    for _ in range(2):
        with pytest.raises(CheckError, match=r"plugin p failed in agent_validate: .*SystemExit"):
            host.again("one")
    assert host.text == "one\n"
    write_tree(tmp_path, {"plugins.d/p.py": text.format("return None")})
    host = Host(tmp_path, config)
    host.revision = 11
    assert (host.again("one"), host.again("one")) == ("unchanged", "unchanged")
    assert (tmp_path / "checks").read_text() == "\n\n", "once for the apply, once for the new plugin"
