"""A command does not import at its start the libraries that take longer than the rest of the program."""

from __future__ import annotations

import subprocess
import sys

import pytest

from tests.waiting import WAIT_S

PLAIN_CLIENT = "from etcd_ctl.settings import Settings; Settings().client()"
HEAVY = {
    "requests",
    "urllib3",
    "jsonschema",
    "prometheus_client",
    "dns",
    "yaml",
    "concurrent",
    "asyncio",
    "cryptography",
}


def imported(code: str) -> set[str]:
    """The modules that `code` imports, without those of an empty program."""
    shown = "import sys; before = set(sys.modules)\n{}\nprint(*(sys.modules.keys() - before))"
    done = subprocess.run(
        [sys.executable, "-c", shown.format(code)], capture_output=True, text=True, timeout=WAIT_S, check=True
    )
    return set(done.stdout.split())


@pytest.mark.parametrize(
    "code",
    [
        "import etcd_client",
        f"from etcd_ctl import commands; commands.commands['get']; {PLAIN_CLIENT}",
        "from etcd_agent.cli.main import main",
        "import etcd_agent.cli.main, etcd_agent.daemon.agent",
    ],
)
def test_a_command_imports_what_it_uses(code: str) -> None:
    modules = imported(code)
    assert not {module.partition(".")[0] for module in modules} & HEAVY


def test_plugins_import_large_libraries_only_for_use() -> None:
    """Each agent loads all plugins at its start."""
    modules = imported(
        "from importlib.metadata import entry_points\n"
        "for each in entry_points(group='etcd_py_agent'): each.load()"
    )
    assert "etcd_agent_plugins.zones.model" in modules
    assert not {"dns", "yaml", "requests"} & modules


def test_lazily_imported_names_exist() -> None:
    """They can also be imported by a star, and all listed names exist."""
    assert "etcd_client.live" in imported("from etcd_client import *; LiveConfig, Follow, registry.Service")
