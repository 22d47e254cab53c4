"""What the commands that write settings share: options for agent.toml, warnings, and the question."""

from __future__ import annotations

import os
import sys
from collections.abc import Callable, Iterable, Mapping
from pathlib import Path
from typing import Any

import click

from etcd_agent.adopt.place import AgentPlace
from etcd_agent.adopt.sandbox_check import credential_files
from etcd_agent.cli.support import CHANGES, common
from etcd_agent.cli.terminal import echo, progress
from etcd_agent.config import converters
from etcd_agent.config import toml_table as tables
from etcd_agent.config.agent_file import instance_path
from etcd_agent.errors import CheckError, ConfigError
from etcd_agent.model.settings import AgentConfig
from etcd_agent.systemd import drop_in
from etcd_agent.systemd.sandbox import NoSandboxError
from etcd_common.display.questions import NoTerminal, is_confirmed
from etcd_common.display.streams import styled
from etcd_fleet.setup import SetupError, host

EXISTING_FILE = click.Path(exists=True, dir_okay=False, path_type=str)
START = click.option("--start", is_flag=True, help="then enable and restart the agent's unit")


def place_of(context: click.Context) -> AgentPlace:
    """Return the agent that the common options select."""
    instance = common(context, "instance")
    return AgentPlace(os.path.abspath(common(context, "config_file") or instance_path(instance)), instance)


def checked(convert: Callable[[Any], Any]) -> Callable[[str], Any]:
    """A converter of settings as the type of an option or of an answer."""

    def check(text: str) -> Any:
        try:
            return convert(text)
        except ValueError as error:
            raise click.BadParameter(str(error)) from None

    return check


def members(text: str) -> list[str]:
    return list(converters.endpoints(text.split(",")))


def key_prefix(text: str) -> str:
    if not text.isprintable() or "=" in text or not tables.key_path(text):
        raise ValueError(f'expected a key such as "/app", not {text!r}')
    return tables.key_path(text)


def agent_options(command: Callable[..., None]) -> Callable[..., None]:
    """Adds the options that ``agent_file`` reads."""
    options = (
        click.option("--store", type=checked(members), metavar="URL[,URL]", help="the members of the store"),
        click.option(
            "--cacert",
            type=EXISTING_FILE,
            help="for https: the CAs that signed the members' certificates",
        ),
        click.option("--cert", type=EXISTING_FILE, help="for https: this agent's certificate"),
        click.option("--key", type=EXISTING_FILE, help="its key, with mode 0600"),
        click.option("--username", metavar="NAME", help="a user of the store"),
        click.option("--password-file", type=EXISTING_FILE, help="its password, with mode 0600"),
        click.option(
            "--report", is_flag=True, default=None, help="turn reports on again, if agent.toml has them off"
        ),
        click.option(
            "--group",
            metavar="NAME",
            help="the rollout group; use one for each environment, as web-production",
        ),
        click.option(
            "--listen", metavar="ADDRESS", help="serve /metrics and /status, for example on 127.0.0.1:9479"
        ),
        click.option(
            "--metrics-listen", metavar="ADDRESS", help="serve /metrics to other hosts, as on 0.0.0.0:9480"
        ),
    )
    for option in reversed(options):
        command = option(command)
    return command


def dns_options(context: click.Context) -> dict[str, str | None]:
    return {name: common(context, name) for name in ("srv_domain", "srv_record")}


def warn_of_hidden(place: AgentPlace, config: AgentConfig, paths: Iterable[str]) -> None:
    """Warn of these files, and of the credentials, if they work on the command line but not in the unit."""
    for path in (*credential_files(config), *paths) if place.is_packaged else ():
        if any(map(Path(path).is_relative_to, drop_in.TEMPORARY)):
            warning = f"warning: {place.unit}.service cannot see {path}: move it to /etc or /srv"
            echo(styled(warning, fg="yellow"), err=True)


def passes_in_sandbox(place: AgentPlace, check: Callable[[], Mapping[str, str]]) -> bool:
    """Run a check inside the agent's unit, and print its result. False if it has found a problem."""
    if not place.is_packaged:
        return True
    try:
        with progress(f"checking inside {place.unit}.service"):
            problems = list(check().values())
    except NoSandboxError as reason:
        echo(styled(f"warning: not checked inside {place.unit}.service: {reason}", fg="yellow"), err=True)
        return True
    except CheckError as error:
        problems = [str(error)]
    for problem in problems:
        echo(styled(problem, fg="red"), err=True)
    if not problems:
        echo(f"The checks also pass inside the sandbox of {place.unit}.service.")
    return not problems


def ask(question: str, *, dry_run: bool, yes: bool) -> None:
    """End the command unless the change is to be made."""
    if dry_run:
        sys.exit(CHANGES)
    try:
        is_wanted = yes or is_confirmed(question)
    except NoTerminal:
        raise ConfigError("there is no terminal for the question: pass --yes. Nothing was changed") from None
    if not is_wanted:
        echo("Nothing was changed.", err=True)
        sys.exit(1)


def check_start(place: AgentPlace, options: Mapping[str, Any]) -> None:
    """Refuse ``--start`` for an agent without a unit, before anything is written."""
    if options["start"] and not place.is_packaged:
        raise ConfigError(f"--start: no unit runs {place.path}; start it with `{place.command} run`")


def start(place: AgentPlace) -> None:
    """Enable the agent's unit, and restart it with its new files and drop-ins. Raises ConfigError."""
    try:
        with progress(f"starting {place.unit}.service"):
            host.run("systemctl", "enable", "--no-reload", place.unit)
            host.run("systemctl", "daemon-reload")
            host.run("systemctl", "restart", place.unit)
    except SetupError as error:
        raise ConfigError(str(error)) from error
    echo(f"Started {place.unit}.service; `{place.command} status` shows its resources.")


def restart(place: AgentPlace) -> None:
    """Restart the agent's unit with its new drop-ins, if it runs. Raises ConfigError."""
    try:
        with progress(f"restarting {place.unit}.service"):
            host.run("systemctl", "daemon-reload")
            host.run("systemctl", "try-restart", place.unit)
    except SetupError as error:
        raise ConfigError(str(error)) from error
    echo(f"Restarted {place.unit}.service, if it was running.")
