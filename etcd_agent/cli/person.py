"""The options with which a person runs a command under their own name, also on a machine without an agent.

They and their variables are those of ``etcd-pyctl``.
"""

from __future__ import annotations

import getpass
import os
import socket
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import replace
from functools import wraps
from typing import Any

import click

from etcd_agent.cli.support import common, config_of, with_options
from etcd_agent.config import converters
from etcd_agent.config.agent_file import DEFAULT_PATH
from etcd_agent.errors import AgentError, ConfigError, StoreError
from etcd_agent.model.settings import (
    AgentConfig,
    Backend,
    Credentials,
    PluginsConfig,
    Report,
    Rollout,
    Safety,
)
from etcd_agent.store.follower import connect
from etcd_client import Client, EtcdError, PermissionDenied, Unauthenticated

_OPTIONS = {
    "endpoints": ("URLS", "the store's members, separated by commas, instead of those of agent.toml"),
    "user": ("NAME[:PASSWORD]", "your user in the store, instead of the agent's"),
    "password": ("PASSWORD", "its password; asked for if it is missing"),
    "cacert": ("FILE", "the authorities that the members' certificates are checked with"),
    "cert": ("FILE", "your certificate, instead of the agent's"),
    "key": ("FILE", "its key"),
    "agents_prefix": ("KEY", "without agent.toml: above status/ and rollout/  [default: /_agents]"),
}


def as_person(command: Callable[..., None]) -> Callable[..., None]:
    """Adds the options to a command, and passes the configuration as its first argument."""

    @wraps(command)
    def run(**arguments: Any) -> None:
        given = {name: arguments.pop(name) for name in _OPTIONS}
        command(_config(click.get_current_context(), given), **arguments)

    for name, (metavar, text) in reversed(_OPTIONS.items()):
        run = click.option(f"--{name.replace('_', '-')}", metavar=metavar, help=text)(run)
    return run


def _config(context: click.Context, given: dict[str, str | None]) -> AgentConfig:
    """ETCDCTL_ENDPOINTS and ETCDCTL_CACERT do not override agent.toml: they may be of another store."""
    has_agent = common(context, "path") or common(context, "instance") or os.access(DEFAULT_PATH, os.R_OK)
    for name in ("user", "password", "cert", "key", *(() if has_agent else ("endpoints", "cacert"))):
        given[name] = given[name] or os.environ.get(f"ETCDCTL_{name.upper()}")
    config = (
        config_of(context) if has_agent else with_options(_without_agent(given["agents_prefix"]), context)
    )
    credentials = _credentials(config.credentials, given)
    if given["endpoints"]:
        scheme = "https" if credentials.client_cakeys or credentials.client_cert else "http"
        names = [each.strip() for each in given["endpoints"].split(",")]
        try:
            nodes = converters.endpoints([each if "://" in each else f"{scheme}://{each}" for each in names])
        except ValueError as error:
            raise ConfigError(f"--endpoints: {error}") from None
        config = replace(config, nodes=nodes, srv=None)
    return replace(config, credentials=credentials)


def _credentials(own: Credentials, given: dict[str, str | None]) -> Credentials:
    user, password, cert, key = (given[name] for name in ("user", "password", "cert", "key"))
    if bool(cert) != bool(key):
        raise ConfigError("--cert and --key belong together: expected both or neither")
    found = replace(own, client_cakeys=given["cacert"] or own.client_cakeys)
    if cert:
        found = replace(found, client_cert=cert, client_key=key, username=None, password_file=None)
    if user:
        if password is None and ":" in user:
            user, _, password = user.partition(":")
        if password is None:
            password = click.prompt("Password", hide_input=True, err=True)
        found = replace(found, username=user, password_file=None, password=password)
    return found


def _without_agent(prefix: str | None) -> AgentConfig:
    top = (prefix or "/_agents").rstrip("/")
    return AgentConfig(
        source="", confdir="", state_dir="", nodes=("http://127.0.0.1:2379",), prefix="", watch=False,
        interval_s=0.0, start_grace_s=0.0, noop=False, log_level="warning", log_format="text", host_id="",
        labels={}, backend=Backend(), on_error="exit", safety=Safety(), plugins=PluginsConfig(""),
        resources=(), rollout=Rollout(prefix=f"{top}/rollout"), report=Report(prefix=f"{top}/status"),
    )  # fmt: skip


@contextmanager
def client_of(config: AgentConfig) -> Iterator[Client]:
    """A client whose errors become those of the agent."""
    try:
        client = connect(config)
    except ValueError as error:
        raise ConfigError(f"{config.source}: {error}" if config.source else str(error)) from error
    try:
        with client:
            yield client
    except EtcdError as error:
        raise error_of(error) from error


def error_of(error: EtcdError) -> AgentError:
    """A store that refuses the user is not unreachable."""
    if isinstance(error, PermissionDenied | Unauthenticated):
        return ConfigError(f"store: {error}; give your own --user, or --cert and --key")
    return StoreError(f"store: {error}")


def author(config: AgentConfig) -> str:
    """Who runs the command, for other people to read."""
    credentials = config.credentials
    name = credentials.username if credentials.password is not None else getpass.getuser()
    return f"{name}@{socket.gethostname()}"
