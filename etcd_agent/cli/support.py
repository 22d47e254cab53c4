"""Shared by the commands: common options, the configuration, the selected resources."""

from __future__ import annotations

import copy
import os
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import replace
from graphlib import TopologicalSorter
from typing import Any

import click

from etcd_agent.apply.applier import ResourceApplier
from etcd_agent.cli.terminal import progress
from etcd_agent.config.agent_file import DEFAULT_PATH, srv_of
from etcd_agent.config.toml_table import nearest
from etcd_agent.daemon.passes import builtin_plugins, make_applier
from etcd_agent.errors import ConfigError, printable
from etcd_agent.hooks.loader import PluginSet
from etcd_agent.model.results import Gate, Snapshot
from etcd_agent.model.settings import AgentConfig, Resource
from etcd_agent.store.follower import Store
from etcd_agent.store.keyspace import in_subtree
from etcd_agent.store.schema import schemas_of

LoadConfig = Callable[[], AgentConfig]
USAGE, CHANGES, INTERRUPTED = 2, 6, 130
"""Exit statuses without an AgentError; docs/operations.md lists all. CHANGES: a plan has changes, or a fleet
or a rollout has a problem.
"""

# --- options that may stand before a command's name or after it ---------------------------------------------


def _keep(context: click.Context, parameter: click.Parameter, value: Any) -> None:
    """The option after the command's name is parsed last, so its value has priority."""
    if value is not None:
        context.meta[f"{__name__}.{parameter.name}"] = value


def common(context: click.Context, name: str) -> Any:
    """The value of a common option anywhere on the command line, or None."""
    return context.meta.get(f"{__name__}.{name}")


_COMMON = (
    click.Option(["--config", "path"], help=f"agent.toml  [default: {DEFAULT_PATH}]"),
    click.Option(
        ["--instance"],
        metavar="NAME",
        help="one of several agents of this host, with file and state of its own",
    ),
    click.Option(
        ["--srv-domain"],
        metavar="DOMAIN",
        help="overrides nodes: the store's members are in the DNS records _etcd-client._tcp.DOMAIN",
    ),
    click.Option(
        ["--srv-record"],
        metavar="RECORD",
        help="the same with one record in full, such as _etcd-client._tcp.example.com",
    ),
    click.Option(
        ["--log-level"], type=click.Choice(["debug", "info", "warning", "error"]), help="overrides log_level"
    ),
)


class Commands(click.Group):
    """A group whose common options are also accepted after the name of each of its commands."""

    def __init__(self, *arguments: Any, **options: Any) -> None:
        super().__init__(*arguments, **options)
        _accept(self, hidden=False)

    def add_command(self, cmd: click.Command, name: str | None = None) -> None:
        _accept(cmd, hidden=True)
        super().add_command(cmd, name)


def _accept(command: click.Command, *, hidden: bool) -> None:
    known = {parameter.name for parameter in command.params}
    for option in _COMMON:
        if option.name not in known:
            own = copy.copy(option)
            own.hidden, own.expose_value, own.callback = hidden, False, _keep
            command.params.append(own)
    if isinstance(command, click.Group):
        for below in command.commands.values():
            _accept(below, hidden=True)


def with_options(config: AgentConfig, context: click.Context) -> AgentConfig:
    """The configuration with the common options that override it. Raises ConfigError."""
    if log_level := common(context, "log_level"):
        config = replace(config, log_level=log_level)
    domain, record = common(context, "srv_domain"), common(context, "srv_record")
    if domain and record:
        raise ConfigError("--srv-domain and --srv-record exclude each other: expected one of them")
    if domain or record:
        try:
            config = replace(config, nodes=(), srv=srv_of(domain, record))
        except ValueError as error:
            raise ConfigError(f"--srv-{'record' if record else 'domain'}: {error}") from None
    return config


# --- opening and selecting ----------------------------------------------------------------------------------


def applier_of(config: AgentConfig, gate: Gate | None = None) -> ResourceApplier:
    """Raises ConfigError."""
    return make_applier(config, PluginSet(config.plugins, builtin_plugins()), gate=gate)


@contextmanager
def store_of(config: AgentConfig) -> Iterator[Store]:
    store = Store(config)
    try:
        yield store
    finally:
        store.close()


def read(config: AgentConfig, store: Store, resource: Resource) -> Snapshot:
    """The keys of a resource, and the schemas of their values. Raises StoreError."""
    with progress(f"reading the keys of {resource.name} from the store"):
        snapshot = store.read(resource.ranges)
    if not config.schema_prefix:
        return snapshot
    schemas = schemas_of(config.schema_prefix, store.read([config.schema_prefix]).entries)
    return Snapshot(snapshot.cluster_id, snapshot.revision, snapshot.entries, schemas)


def selected(config: AgentConfig, names: Sequence[str]) -> list[Resource]:
    """The named resources, or all. Raises ConfigError for an unknown name."""
    known = {resource.name: resource for resource in config.resources}
    for name in names:
        if name not in known:
            raise ConfigError(f"there is no resource {name!r}; known: {', '.join(known) or 'none'}")
    return [known[name] for name in names] if names else list(config.resources)


def readers(config: AgentConfig, key: str) -> list[Resource]:
    """The resources whose ``keys`` include this absolute key."""
    return [each for each in config.resources if any(in_subtree(key, top) for top in each.ranges)]


def unread(config: AgentConfig, key: str) -> str:
    """The message for a key without readers; it suggests a key that differs by a typing error."""
    parts = key.split("/")
    tops = {top for resource in config.resources for top in resource.ranges}
    near = nearest(key, ["/".join([top, *parts[top.count("/") + 1 :]]) for top in tops], cutoff=0.85)
    hint = f"; did you mean {near}?" if near else ""
    return printable(f"{key}: no resource reads this key on this host{hint}")


def in_order(resources: Sequence[Resource]) -> list[Resource]:
    """The resources sorted so that each one follows those that it requires."""
    known = {resource.name: resource for resource in resources}
    sorter = TopologicalSorter(
        {name: [each for each in resource.requires if each in known] for name, resource in known.items()}
    )
    return [known[name] for name in sorter.static_order()]


def setting(text: str) -> tuple[str, bytes]:
    """``KEY=VALUE``. Raises ConfigError."""
    key, equals, value = text.partition("=")
    if not equals or not key.startswith("/"):
        raise ConfigError(f"expected KEY=VALUE with an absolute key, not {text!r}")
    return key, os.fsencode(value)
