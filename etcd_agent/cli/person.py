"""The options with which a person runs a command under their own name, also on a machine without an agent.

They and their variables are those of ``etcd-pyctl``. A script may have set the variables for that program
only. So if their credentials are incomplete or refused, those of agent.toml are used, with a warning.
"""

from __future__ import annotations

import getpass
import os
import socket
import sys
from collections.abc import Callable, Iterable
from contextlib import suppress
from dataclasses import replace
from functools import wraps
from typing import Any

import click

from etcd_agent.cli.support import common, config_of, with_options
from etcd_agent.cli.terminal import echo
from etcd_agent.config import DEFAULT_PATH, converters
from etcd_agent.errors import AgentError, ConfigError
from etcd_agent.model.settings import (
    AgentConfig,
    Backend,
    Credentials,
    PluginsConfig,
    Report,
    Rollout,
    Safety,
)
from etcd_agent.operations.client import check_permissions, client_of
from etcd_client import PermissionDenied, Unauthenticated
from etcd_common.connection_options import endpoint_url, name_and_password, variable_of

_CREDENTIALS = ("user", "password", "cert", "key")
# In click's context: the command will run again with the credentials of agent.toml if it is refused.
_HAS_FALLBACK = f"{__name__}.has_fallback"
_OPTIONS = {
    "endpoints": ("URLS", "the store's members, separated by commas, instead of those of agent.toml"),
    "user": ("NAME[:PASSWORD]", "your user in the store, instead of the agent's"),
    "password": ("PASSWORD", "its password; asked for if it is missing"),
    "cacert": ("FILE", "the CAs that the members' certificates are checked with"),
    "cert": ("FILE", "your certificate, instead of the agent's"),
    "key": ("FILE", "its key"),
    "agents_prefix": ("KEY", "without agent.toml: above status/ and rollout/  [default: /_agents]"),
}


def as_person(command: Callable[..., None]) -> Callable[..., None]:
    """Adds the options to a command, and passes the configuration as its first argument."""

    @wraps(command)
    def run(**arguments: Any) -> None:
        given = {name: arguments.pop(name) for name in _OPTIONS}
        context = click.get_current_context()
        config, fallback = _configs(context, given)
        context.meta[_HAS_FALLBACK] = fallback is not None
        try:
            command(config, **arguments)
        except ConfigError as error:
            if fallback is None or not isinstance(error.__cause__, PermissionDenied | Unauthenticated):
                raise
            context.meta[_HAS_FALLBACK] = False
            command(_fall_back(fallback, f"are refused ({error.__cause__})"), **arguments)

    for name, (metavar, text) in reversed(_OPTIONS.items()):
        run = click.option(f"--{name.replace('_', '-')}", metavar=metavar, help=text)(run)
    return run


def check_access(config: AgentConfig, subtrees: Iterable[str], keys: Iterable[str]) -> None:
    """For a command that shows or asks something before it writes: find out first whether the credentials of
    the environment may read the subtrees and write the keys. Changes nothing. Raises as ``client_of``.
    """
    if click.get_current_context().meta.get(_HAS_FALLBACK):
        check_permissions(config, subtrees, keys)


def _configs(context: click.Context, given: dict[str, str | None]) -> tuple[AgentConfig, AgentConfig | None]:
    """The configuration to run with, and the one for a second attempt if its credentials are refused.

    ETCDCTL_ENDPOINTS and ETCDCTL_CACERT do not override agent.toml: they may be of another store.
    """
    has_agent = (
        common(context, "config_file") or common(context, "instance") or os.access(DEFAULT_PATH, os.R_OK)
    )
    names = (*_CREDENTIALS, *(() if has_agent else ("endpoints", "cacert")))
    merged = given | {name: given[name] or os.environ.get(variable_of(name)) for name in names}
    if ":" in (given["user"] or ""):  # it has its own password
        merged["password"] = given["password"]
    if not has_agent:
        return _as_given(with_options(_without_agent(given["agents_prefix"]), context), merged), None
    config = config_of(context)
    if any(given[name] for name in _CREDENTIALS) or not (merged["user"] or merged["cert"] or merged["key"]):
        return _as_given(config, merged), None
    own = _as_given(config, given)
    lacks_password = bool(merged["user"]) and merged["password"] is None and ":" not in str(merged["user"])
    if bool(merged["cert"]) != bool(merged["key"]):
        return _fall_back(own, "are incomplete (ETCDCTL_CERT and ETCDCTL_KEY belong together)"), None
    if lacks_password and not sys.stdin.isatty():
        return _fall_back(own, "are incomplete (ETCDCTL_PASSWORD is not set)"), None
    personal = _as_given(config, merged)
    if lacks_password and not personal.credentials.password:
        return _fall_back(own, "are incomplete (no password was entered)"), None
    if merged["cert"] and (problem := _problem_with_certificate(personal)):
        return _fall_back(own, f"cannot be used ({problem})"), None
    # A person who has just typed a password does not want to act as the agent.
    return personal, None if lacks_password else own


def _problem_with_certificate(config: AgentConfig) -> str:
    """A store refuses a certificate in the handshake, which a command would report as a lost connection."""
    try:
        with client_of(config) as client:
            client.member_list()
    except AgentError as error:
        return str(error.__cause__ or error)
    return ""


def _fall_back(own: AgentConfig, reason: str) -> AgentConfig:
    variables = "ETCDCTL_USER or ETCDCTL_CERT"
    echo(f"etcd-py-agent: the credentials of {variables} {reason}; using those of {own.source}", err=True)
    return own


def _as_given(config: AgentConfig, given: dict[str, str | None]) -> AgentConfig:
    credentials = _credentials(config.credentials, given)
    if given["endpoints"]:
        uses_tls = bool(credentials.client_cakeys or credentials.client_cert)
        urls = [endpoint_url(name.strip(), uses_tls=uses_tls) for name in given["endpoints"].split(",")]
        try:
            nodes = converters.endpoints(urls)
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
        user, password = name_and_password(user, password)
        if password is None:
            password = _ask_for_password(user)
        found = replace(found, username=user, password_file=None, password=password)
    return found


def _ask_for_password(user: str) -> str:
    """Ask at the terminal; a job that has none may give it on standard input."""
    with suppress(OSError), open("/dev/tty", "rb"):
        return str(click.prompt("Password", hide_input=True, err=True, default="", show_default=False))
    if password := sys.stdin.readline().rstrip("\r\n"):
        return password
    raise ConfigError(f"user {user}: expected a password in --password, ETCDCTL_PASSWORD or standard input")


def _without_agent(prefix: str | None) -> AgentConfig:
    top = (prefix or "/_agents").rstrip("/")
    return AgentConfig(
        source="",
        confdir="",
        state_dir="",
        nodes=("http://127.0.0.1:2379",),
        prefix="",
        watch=False,
        interval_s=0.0,
        start_grace_s=0.0,
        noop=False,
        log_level="warning",
        log_format="text",
        host_id="",
        labels={},
        backend=Backend(),
        on_error="exit",
        safety=Safety(),
        plugins=PluginsConfig(""),
        resources=(),
        rollout=Rollout(prefix=f"{top}/rollout"),
        report=Report(prefix=f"{top}/status"),
    )


def author(config: AgentConfig) -> str:
    """Who runs the command, for other people to read."""
    credentials = config.credentials
    name = credentials.username if credentials.password is not None else getpass.getuser()
    return f"{name}@{socket.gethostname()}"
