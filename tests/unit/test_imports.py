"""The modules that a command imports at its start.

The test counts modules, because the time depends on the machine. Each takes a fraction of a millisecond, and
the libraries named here take longer than the rest of the program.
"""

from __future__ import annotations

import subprocess
import sys

import pytest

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
        [sys.executable, "-c", shown.format(code)], capture_output=True, text=True, timeout=60, check=True
    )
    return set(done.stdout.split())


@pytest.mark.parametrize(
    ("code", "most"),
    [
        ("import etcd_client", 65),
        (f"from etcd_ctl import commands; commands.commands['get']; {PLAIN_CLIENT}", 116),
        ("from etcd_agent.cli.main import main", 308),
        ("import etcd_agent.cli.main, etcd_agent.daemon.agent", 330),
    ],
)
def test_a_command_imports_what_it_uses(code: str, most: int) -> None:
    modules = imported(code)
    assert not {module.partition(".")[0] for module in modules} & HEAVY
    assert len(modules) <= most, sorted(modules)


def test_lazily_imported_names_exist() -> None:
    """They can also be imported by a star, and all listed names exist."""
    assert "etcd_client.live" in imported("from etcd_client import *; LiveConfig, Follow, registry.Service")
