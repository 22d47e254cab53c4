"""Shared by the commands: common options, the configuration, the selected resources.

The help needs neither the configuration nor the store, and ``status`` no store, so both are imported on use.
"""

from __future__ import annotations

import copy
import os
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import replace
from graphlib import TopologicalSorter
from importlib import import_module
from typing import TYPE_CHECKING, Any

import click

from etcd_agent.cli.terminal import progress
from etcd_agent.config import DEFAULT_PATH
from etcd_agent.errors import ConfigError, printable

if TYPE_CHECKING:
    from etcd_agent.model.results import Snapshot
    from etcd_agent.model.settings import AgentConfig, Resource
    from etcd_agent.store.follower import Store

LoadConfig = Callable[[], "AgentConfig"]
USAGE, CHANGES, INTERRUPTED = 2, 6, 130
"""Exit statuses without an AgentError; the help of the program lists all. CHANGES: a plan has changes,
or a host, a fleet or a rollout has a problem.
"""
COMPLETE = "_ETCD_PY_AGENT_COMPLETE"
"""The variable by which a shell asks for completions, as click names it."""

# --- options that may stand before a command's name or after it ---------------------------------------------


def _keep(context: click.Context, parameter: click.Parameter, value: Any) -> None:
    """Remember the value of a common option.

    The option after the command's name is parsed last, so its value has priority.
    """
    if value is not None:
        context.meta[f"{__name__}.{parameter.name}"] = value


def common(context: click.Context, name: str) -> Any:
    """The value of a common option anywhere on the command line, or None."""
    return context.meta.get(f"{__name__}.{name}")


_COMMON = (
    click.Option(
        ["--config", "config_file"],
        type=click.Path(readable=False),
        metavar="FILE",
        help=f"agent.toml  [default: {DEFAULT_PATH}]",
    ),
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
        ["--log-level"],
        type=click.Choice(["debug", "info", "warning", "error"]),
        metavar="LEVEL",
        help="overrides log_level: debug, info, warning or error",
    ),
)


class Commands(click.Group):
    """A group whose common options are also accepted after the name of each of its commands.

    ``families`` are the sections of the help, with the names of their commands. ``modules`` names the module
    of this package for each command that is imported only when it is used, so that the daemon does not load
    the tools. ``summaries`` has their lines of the help.
    """

    def __init__(
        self,
        *arguments: Any,
        families: Mapping[str, Sequence[str]],
        modules: Mapping[str, str],
        summaries: Mapping[str, str],
        **options: Any,
    ) -> None:
        super().__init__(*arguments, **options)
        self._families, self._modules, self._summaries = families, modules, summaries
        _accept(self, hidden=False)

    def list_commands(self, ctx: click.Context) -> list[str]:
        names = {*self.commands, *self._modules}
        ordered = [name for family in self._families.values() for name in family if name in names]
        return ordered + sorted(names.difference(ordered))

    def get_command(self, ctx: click.Context, cmd_name: str) -> click.Command | None:
        if cmd_name in self._modules and cmd_name not in self.commands:
            module = import_module(f"{__package__}.{self._modules[cmd_name]}")
            self.add_command(getattr(module, cmd_name.replace("-", "_")))
        command = self.commands.get(cmd_name)
        if command is not None:
            _accept(command, hidden=True)
        return command

    def resolve_command(
        self, ctx: click.Context, args: list[str]
    ) -> tuple[str | None, click.Command | None, list[str]]:
        names = self.list_commands(ctx)
        if args[0] not in names and not args[0].startswith("-") and not ctx.resilient_parsing:
            from etcd_agent.config.toml_table import nearest

            near = nearest(args[0], names)
            ctx.fail(f"there is no command {args[0]!r}" + (f"; did you mean {near!r}?" if near else ""))
        return super().resolve_command(ctx, args)

    def _listed(self, context: click.Context, name: str) -> click.Command | None:
        """Return a command with the line of the help, if possible without importing it."""
        if name in self._summaries:
            return click.Command(name, short_help=self._summaries[name])
        return self.get_command(context, name)

    def format_commands(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        left = {name: self._listed(ctx, name) for name in self.list_commands(ctx)}
        width = max(map(len, left))
        for title, names in (*self._families.items(), ("More commands", list(left))):
            commands = [(name, command) for name in names if (command := left.pop(name, None))]
            if commands:
                limit = formatter.width - width - 4
                with formatter.section(title):
                    formatter.write_dl(
                        [(name.ljust(width), each.get_short_help_str(limit)) for name, each in commands]
                    )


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
    from etcd_agent.config.agent_file import srv_of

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


def config_of(context: click.Context) -> AgentConfig:
    """The configuration that the common options select. Raises ConfigError."""
    from etcd_agent.config.agent_file import instance_path, load

    instance = common(context, "instance")
    return with_options(load(common(context, "config_file") or instance_path(instance), instance), context)


def complete_resource(context: click.Context, parameter: click.Parameter, incomplete: str) -> list[str]:
    """Complete the name of a resource for a shell; nothing after an error."""
    return [each.name for each in _resources(context) if each.name.startswith(incomplete)]


def complete_key(context: click.Context, parameter: click.Parameter, incomplete: str) -> list[str]:
    """Complete a key for a shell, from the ``keys`` of the resources."""
    return sorted(
        {top for each in _resources(context) for top in each.ranges if top and top.startswith(incomplete)}
    )


def _resources(context: click.Context) -> Sequence[Resource]:
    try:
        return config_of(context).resources
    except ConfigError:
        return ()


resource_argument = click.argument("name", metavar="RESOURCE", shell_complete=complete_resource)
resource_arguments = click.argument(
    "names", metavar="[RESOURCE]...", nargs=-1, shell_complete=complete_resource
)

# --- opening and selecting ----------------------------------------------------------------------------------


@contextmanager
def store_of(config: AgentConfig) -> Iterator[Store]:
    from etcd_agent.store.follower import Store

    store = Store(config)
    try:
        yield store
    finally:
        store.close()


def read(config: AgentConfig, store: Store, resource: Resource) -> Snapshot:
    """The keys of a resource, and the schemas of their values. Raises StoreError."""
    from etcd_agent.store.layers import read_keys

    with progress(f"reading the keys of {resource.name} from the store"):
        return read_keys(config, store, resource)


def selected(config: AgentConfig, names: Sequence[str]) -> list[Resource]:
    """The named resources, or all. Raises ConfigError for an unknown name."""
    known = {resource.name: resource for resource in config.resources}
    for name in names:
        if name not in known:
            raise ConfigError(f"there is no resource {name!r}; known: {', '.join(known) or 'none'}")
    return [known[name] for name in names] if names else list(config.resources)


def unread(config: AgentConfig, key: str) -> str:
    """The message for a key without readers; it suggests a key that differs by a typing error."""
    from etcd_agent.config.toml_table import nearest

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
