"""The command ``reload``, which is the unit's ``ExecReload=``."""

from __future__ import annotations

import click

from etcd_agent.cli.support import LoadConfig
from etcd_agent.cli.terminal import echo
from etcd_agent.daemon.control_client import order
from etcd_agent.disk.locks import state_dir_of
from etcd_agent.errors import ConfigError

# Below systemd's limit for a reload.
_LIMIT_S = 80.0


@click.command()
@click.option(
    "--pid", type=click.IntRange(1), metavar="PID", help="the agent's process, whatever its --config is"
)
@click.pass_obj
def reload(load_config: LoadConfig, pid: int | None) -> None:
    """Make the running agent read its configuration again.

    Unlike SIGHUP, this waits for the result. It fails if the agent refuses the new configuration, and keeps
    the old one.
    """
    state_dir = load_config().state_dir if pid is None else state_dir_of(pid)
    echo(reload_running_agent(state_dir))


def reload_running_agent(state_dir: str) -> str:
    """Have the agent read its configuration, and return its answer. Raises ConfigError if it refuses."""
    answer = order(state_dir, "/reload", {}, _LIMIT_S)
    if "error" in answer:
        raise ConfigError(answer["error"])
    return str(answer["message"])
