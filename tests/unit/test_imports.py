"""A command does not import at its start the libraries that take longer than the rest of the program."""

from __future__ import annotations

import subprocess
import sys

import pytest

from tests.servers import EtcdPy, free_ports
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
        "import etcd_agent.cli.main, etcd_agent.daemon.agent",
    ],
)
def test_a_command_imports_what_it_uses(code: str) -> None:
    modules = imported(code)
    assert not {module.partition(".")[0] for module in modules} & HEAVY


RUN = """
import contextlib, io
from {module} import main
sys.stdout = io.TextIOWrapper(io.BytesIO())
with contextlib.suppress(SystemExit):
    main({arguments})
sys.stdout = sys.__stdout__
"""
FOR_APPLYING = {
    "jinja2",
    "pluggy",
    "etcd_agent.apply",
    "etcd_agent.render",
    "etcd_agent.templates",
    "etcd_agent.rollout",
    "etcd_agent_plugins",
}


def test_frequent_commands_load_nothing_that_applies_files(tmp_path) -> None:
    agent, path = "etcd_agent.cli.main", tmp_path / "agent.toml"
    with EtcdPy(tmp_path) as server:
        path.write_text(f'nodes = ["{server.url}"]\nstate_dir = "{tmp_path}/state"\n')
        for module, words, used in (
            (agent, "--help", "click"),
            (agent, f"--config {path} status", "etcd_agent.daemon.status"),
            (agent, f"--config {path} fleet", "http.client"),
            (agent, f"--config {path} rollout status web", "http.client"),
            ("etcd_ctl", f"--endpoints {server.url} get key", "http.client"),
        ):
            modules = imported(RUN.format(module=module, arguments=words.split()))
            assert used in modules, words
            assert not modules & (HEAVY | FOR_APPLYING), words


def test_the_help_loads_no_configuration_and_status_no_store(tmp_path) -> None:
    agent, path = "etcd_agent.cli.main", tmp_path / "agent.toml"
    path.write_text(f'state_dir = "{tmp_path}/state"\n')
    of_help = imported(RUN.format(module=agent, arguments=["--help"]))
    assert not of_help & {"etcd_client", "etcd_fleet", "etcd_agent.model", "etcd_agent.config.agent_file"}
    of_status = imported(RUN.format(module=agent, arguments=["--config", str(path), "status"]))
    assert "etcd_agent.config.agent_file" in of_status
    assert not of_status & {"etcd_agent.store", "etcd_client.client", "etcd_client.connection.session"}
    assert not of_status & {"etcd_client.types", "etcd_fleet.protocol.records"}


def test_asking_the_running_agent_loads_no_server() -> None:
    assert "http.server" not in imported("import etcd_agent.daemon.control_client")


def test_the_agent_loads_only_the_plugins_that_its_resources_attach(tmp_path) -> None:
    path, out = tmp_path / "agent.toml", tmp_path / "out"
    (tmp_path / "conf.d").mkdir()
    (tmp_path / "conf.d/app.toml").write_text(
        f'[resource]\nkeys = ["/app"]\n[[template]]\ncontents = "a"\ndest = "{out}"\n[plugins.files]\n'
    )
    with EtcdPy(tmp_path) as server:
        path.write_text(
            f'nodes = ["{server.url}"]\nstate_dir = "{tmp_path}/state"\nruntime_dir = "{tmp_path}/run"\n'
        )
        modules = imported(
            RUN.format(module="etcd_agent.cli.main", arguments=["--config", str(path), "once"])
        )
    assert out.read_text() == "a"
    plugins = {name.split(".")[1] for name in modules if name.startswith("etcd_agent_plugins.")}
    assert plugins - {"common"} == {"files"}
    assert "etcd_agent.rollout" not in modules


def test_an_unreachable_endpoint_does_not_load_cryptography() -> None:
    """It would stay in the memory of each agent after the first restart of a member."""
    modules = imported(
        "import contextlib, etcd_client\n"
        "with contextlib.suppress(etcd_client.Unreachable):\n"
        f"    etcd_client.Client('https://127.0.0.1:{free_ports(1)[0]}').get('key')"
    )
    assert "etcd_client.connection.refusals" in modules
    assert "cryptography" not in modules


def test_the_daemon_loads_the_interface_of_plugins_at_its_start() -> None:
    """Its package may be upgraded while it runs."""
    at_start = imported("import etcd_agent.daemon.agent, etcd_agent_plugins.nginx")
    assert imported("from etcd_agent import *") <= at_start


def test_plugins_import_large_libraries_only_for_use() -> None:
    """An agent loads the plugins of its resources at its start, and some commands load all."""
    modules = imported(
        "from importlib.metadata import entry_points\n"
        "for each in entry_points(group='etcd_py_agent'): each.load()"
    )
    assert "etcd_agent_plugins.zones.model" in modules
    assert not {"dns", "yaml", "requests"} & modules


def test_lazily_imported_names_exist() -> None:
    """They can also be imported by a star, and all listed names exist."""
    assert "etcd_client.live" in imported("from etcd_client import *; LiveConfig, Follow, registry.Service")
