"""The command ``exec``: its options. ``daemon/supervisor.py`` runs the child."""

from __future__ import annotations

import os
import signal
import sys
from dataclasses import replace
from typing import Any

import click

from etcd_agent.cli.support import common, config_of, with_options
from etcd_agent.config import DEFAULT_PATH, converters
from etcd_agent.config import toml_table as tables
from etcd_agent.config.agent_file import load
from etcd_agent.daemon import logs
from etcd_agent.daemon.supervisor import Exec, Supervisor


def _signal(name: str) -> signal.Signals:
    try:
        return signal.Signals[f"SIG{name.upper().removeprefix('SIG')}"]
    except KeyError:
        raise ValueError(f"expected a signal such as TERM or HUP, not {name!r}") from None


def _action(text: str) -> str | signal.Signals:
    if text.startswith("signal:"):
        return _signal(text.removeprefix("signal:"))
    if text not in ("restart", "stop", "none"):
        raise ValueError(f"expected restart, stop, none or signal:NAME, not {text!r}")
    return text


def _duration(text: str) -> float:
    return tables.duration(int(text) if text.isdecimal() else text)


def _node(text: str) -> str:
    return converters.endpoints([text])[0]


@click.command(context_settings={"allow_interspersed_args": False})
@click.option(
    "--prefix",
    "prefixes",
    type=tables.key_path,
    metavar="KEY",
    multiple=True,
    required=True,
    help="the keys below it are the variables; a later one has priority",
)
@click.option("--node", "nodes", type=_node, metavar="URL", multiple=True, help="overrides nodes")
@click.option(
    "--on-change",
    type=_action,
    metavar="ACTION",
    default="restart",
    show_default=True,
    help="restart, stop, none or signal:NAME",
)
@click.option(
    "--wait",
    "wait_s",
    type=_duration,
    metavar="TIME",
    default="1s",
    help="for further changes  [default: 1s]",
)
@click.option(
    "--kill-signal", type=_signal, metavar="NAME", default="TERM", help="ends the child  [default: TERM]"
)
@click.option(
    "--kill-timeout",
    "kill_timeout_s",
    type=_duration,
    metavar="TIME",
    default="30s",
    help="then SIGKILL follows  [default: 30s]",
)
@click.option("--pristine", is_flag=True, help="the child inherits no variable")
@click.option("--upcase/--no-upcase", default=True, help="names in upper case  [default: upcase]")
@click.option(
    "--allow", "allowed", metavar="NAME", multiple=True, help="a key may set this variable, such as PATH"
)
@click.argument("command", metavar="COMMAND [ARGUMENT]...", nargs=-1, required=True)
@click.pass_context
def exec(context: click.Context, /, nodes: tuple[str, ...], **options: Any) -> None:
    """Run a command with keys as its environment.

    The command is restarted when they change. If it then fails within 10 s, it is started with its former
    variables, until the keys change again.

    /app/db/host below --prefix /app is DB_HOST. Signals are forwarded to the command, and its exit status is
    the agent's. agent.toml names the store; it may be missing.

    In a name, every character other than a letter or a digit becomes an underscore, and a key overrides an
    inherited variable. All prefixes are read at one revision. Variables that can load code, such as `PATH`,
    `LD_*` and `PYTHON*`, are left out with a warning unless --allow names them. That list cannot know every
    program, so protect the prefix. Schemas are not checked.

    TERM, INT, QUIT, HUP, USR1, USR2, WINCH and ALRM are forwarded. If one ends the command, the rest of its
    process group is ended too. A shell can hold a signal back until --kill-timeout; avoid that with the
    shell's `exec`. As process 1, the agent also reaps orphans.

    The command is not started if the store is unreachable for start_grace, or if the keys cannot be
    variables: a value has a NUL or reaches 128 KiB, a name has more than 1024 characters, the total exceeds 1
    MiB, or two keys give one name. A running command then keeps its environment. It also keeps it if the keys
    come from another cluster or an older revision, or exceed max_removed_ratio; to accept those, start `exec`
    again.

    \b
    Exit status:
      3    the keys cannot be variables
      4    the store is unreachable
      126  the command is not executable
      127  the command is missing
      128  plus N: the command was ended by signal N

    \b
    Examples:
      etcd-py-agent exec --prefix /defaults --prefix /app -- gunicorn app:main
      etcd-py-agent exec --node http://10.0.0.1:2379 --prefix /app --pristine -- env
    """
    if not options["command"][0]:
        raise click.BadParameter("expected the name of a program, not ''", param_hint="COMMAND")
    if common(context, "config_file") or common(context, "instance") or os.path.exists(DEFAULT_PATH):
        config = config_of(context)
    else:
        config = with_options(load(os.devnull), context)
    if nodes:
        config = replace(config, nodes=nodes, srv=None)
    logs.set_up(config.log_level, config.log_format)
    sys.exit(Supervisor(config, Exec(**options)).run())
