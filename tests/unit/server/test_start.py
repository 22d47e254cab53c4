"""The imports of the command, which take most of the time of a start, and its output after an interrupt."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

import pytest

from tests.waiting import WAIT_S

ROOT = Path(__file__).resolve().parents[3]
# Libraries that a member only needs later, or never.
LATER = frozenset({"argparse", "difflib", "prometheus_client", "requests", "ssl", "toml", "urllib3", "yaml"})


def modules(program: str) -> frozenset[str]:
    """The modules that a program has imported at its end."""
    code = f"import sys\n{program}\nprint(*sys.modules, file=sys.stderr)"
    done = subprocess.run(
        [sys.executable, "-c", code], cwd=ROOT, capture_output=True, text=True, timeout=WAIT_S, check=True
    )
    return frozenset(done.stderr.split())


def test_the_version_needs_three_modules() -> None:
    said = modules('from etcd_server.cli import main; main(["--version"])')
    assert said - modules("") == {"etcd_server", "etcd_server.cli", "etcd_server.version"}


def test_a_start_imports_only_what_it_uses() -> None:
    found = modules(
        "import etcd_server.startup.commands, etcd_server.startup.assembly, etcd_server.runtime.event_log"
    )
    assert not found & LATER


@pytest.mark.parametrize(
    "name", ["etcd_server.startup.commands", "google.protobuf", "apsw", "etcd_server.startup.assembly"]
)
def test_an_interrupt_during_an_import_prints_nothing(name: str, tmp_path: Path) -> None:
    code = f"""
import sys
from etcd_server.cli import main
class Finder:
    def find_spec(self, name, *_):
        if name == {name!r}:
            raise KeyboardInterrupt
sys.meta_path.insert(0, Finder())
sys.exit(main(["--data-dir", {str(tmp_path / "data")!r}, "--log-level", "error"]))
"""
    done = subprocess.run(
        [sys.executable, "-c", code], cwd=ROOT, capture_output=True, text=True, timeout=WAIT_S, check=False
    )
    assert (done.returncode, done.stdout, done.stderr) == (130, "", "")
    assert not (tmp_path / "data").exists()
