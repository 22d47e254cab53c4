"""The pages on plugins work as written: the tutorial with a real store, the examples, the skeleton."""

from __future__ import annotations

import contextlib
import os
import re
import signal
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple

import pytest

from etcd_agent.cli import new as skeleton
from etcd_agent.errors import ConfigError, FilesError
from etcd_agent.hooks.loader import PluginSet
from etcd_agent.model.results import Snapshot, Staged, StagedFile
from etcd_agent.model.settings import PluginsConfig, Resource
from tests.markdown import ROOT, blocks, read, section
from tests.servers import available_servers, start_server
from tests.waiting import WAIT_S

FOLDER, STORE = "/tmp/tutorial", "http://127.0.0.1:2379"
STORES = [kind for kind in available_servers() if kind in ("3.4", "etcd-py")]


class Step(NamedTuple):
    """A file to write, or a command with its expected output (``...`` matches any text)."""

    file: str
    text: str
    command: str = ""


def steps(text: str) -> Iterator[Step]:
    for block in blocks(text):
        if block.language == "console":
            for part in re.split(r"^\$ ", block.text, flags=re.MULTILINE)[1:]:
                command, _, expected = part.partition("\n")
                yield Step("", expected, command)
        else:
            named = re.fullmatch(r"`([^`]+)`:", block.before)
            assert named, f"a block without the name of its file: {block.text[:60]!r}"
            yield Step(named[1], block.text)


def like(expected: str) -> re.Pattern[str]:
    return re.compile(".*".join(re.escape(part) for part in expected.split("...")), re.DOTALL)


@pytest.mark.skipif(not STORES, reason="no store to run against")
def test_the_tutorial(tmp_path: Path) -> None:
    folder = tmp_path / "tutorial"
    folder.mkdir(mode=0o755)
    with start_server(STORES[-1], tmp_path) as store:
        environment = {
            **os.environ, "PATH": f"{Path(sys.executable).parent}:{os.environ['PATH']}",
            "PYTHONPATH": str(ROOT), "ETCDCTL_ENDPOINTS": store.url,
            # Without --basetemp, pytest ends by removing the folders of earlier runs, which can take minutes.
            "PYTEST_ADDOPTS": f"-p no:cacheprovider --basetemp={tmp_path / 'pytest'}",
        }  # fmt: skip
        ran = 0
        try:
            for step in steps(read("docs/tutorials/plugin.md")):
                text = step.text.replace(FOLDER, str(folder)).replace(STORE, store.url)
                if step.file:
                    path = folder / step.file
                    path.parent.mkdir(exist_ok=True)
                    path.write_text(text)
                    path.chmod(0o644)
                    continue
                done = subprocess.run(
                    ["sh", "-c", step.command], cwd=folder, env=environment, stdin=subprocess.DEVNULL,
                    stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, timeout=WAIT_S,
                )  # fmt: skip
                assert like(text).fullmatch(done.stdout), (
                    f"$ {step.command}\n{done.stdout}\nexpected:\n{text}"
                )
                ran += 1
        finally:
            with contextlib.suppress(OSError, ValueError):
                os.kill(int((folder / "bannerd.pid").read_text()), signal.SIGTERM)
        assert ran > 20


def test_the_first_example(tmp_path: Path) -> None:
    block = blocks(read("docs/reference/plugin-api.md"))[0]
    (tmp_path / "limits.py").write_text(block.text)
    (tmp_path / "limits.py").chmod(0o644)
    plugins = PluginSet(PluginsConfig(str(tmp_path)))
    assert [record.state for record in plugins.records if record.name == "limits"] == ["loaded"]
    (tmp_path / "staged").write_text("x" * 11)
    resource = Resource("r", "r.toml", "", ("",), (), plugins={"limits": {"max_bytes": 10}})
    staged = Staged(str(tmp_path), (StagedFile("/dest", str(tmp_path / "staged"), True),))
    snapshot = Snapshot(1, 1, {})
    (refusal,) = plugins.veto("agent_validate", resource=resource, staged=staged, snapshot=snapshot)
    assert str(refusal) == "/dest: the file is too long"


def test_the_excerpts_are_those_of_logrotate() -> None:
    source = "".join(path.read_text() for path in (ROOT / "plugins/logrotate").glob("*.py"))
    excerpts = [
        block.text for block in blocks(section(read("plugins/README.md"), "A first-party plugin: logrotate"))
    ]
    assert excerpts and all(like(text).search(source) for text in excerpts)


def test_a_skeleton_is_written_once_and_only_with_a_valid_name(tmp_path: Path) -> None:
    target = tmp_path / "deep" / "demo"
    written = skeleton.new("demo", str(target))
    assert len(written) == 6 and all(Path(path).stat().st_size > 100 for path in written)
    assert "@" not in "".join(Path(path).read_text().replace("@hookimpl", "").replace("@dataclass", "")
                              .replace("@pytest", "") for path in written)  # fmt: skip
    with pytest.raises(FilesError, match="exists already"):
        skeleton.new("demo", str(target))
    for name in ("", "Demo", "a_b", "-a", "a--b", "1a", "a/b", "a" * 51):
        with pytest.raises(ConfigError, match="cannot name a plugin"):
            skeleton.new(name, str(tmp_path / "none"))
    assert not (tmp_path / "none").exists()


def test_the_skeleton_has_no_lint(tmp_path: Path) -> None:
    skeleton.new("two-words", str(tmp_path / "demo"))
    ruff = Path(sys.executable).parent / "ruff"
    if not ruff.exists():
        pytest.skip("ruff is not installed")
    config = ["--isolated", "--line-length", "110", "--no-cache"]
    done = subprocess.run(
        [ruff, "check", *config, "."],
        cwd=tmp_path / "demo",
        capture_output=True,
        text=True,
        timeout=WAIT_S,
        check=False,
    )
    assert done.returncode == 0, done.stdout
