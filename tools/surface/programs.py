"""What the importable programs offer, as lines. A recorded line holds if today's programs give it too.

The first word is the kind: command, flag, choice, default, status, setting, hook, plugin, template,
function, filter, rpc, route, metric or column. The tables of the programs are read; none of them is started.
"""

from __future__ import annotations

import inspect
import io
import re
import sqlite3
import tempfile
import tomllib
from collections.abc import Callable, Iterator
from contextlib import closing, redirect_stdout, suppress
from functools import partial
from importlib import import_module
from pathlib import Path
from pkgutil import resolve_name
from typing import Any
from unittest import mock

import click

from tools.surface.layouts import find

_TEMPLATE = 'src = "a"\ndest = "/a"\n'


def lines(checkout: Path) -> Iterator[str]:
    """All lines of the programs whose pyproject.toml is in `checkout`."""
    project = tomllib.loads((checkout / "pyproject.toml").read_text())["project"]
    yield from _commands(project["scripts"])
    yield from _server_flags()
    yield from _agent_settings()
    yield from _plugins(project["entry-points"]["etcd_py_agent"])
    yield from _agent_interface()
    yield from _routes()
    yield from _metrics()
    yield from _columns()


def _commands(scripts: dict[str, str]) -> Iterator[str]:
    for program, entry_point in scripts.items():
        yield f"command {program}"
        module = entry_point.partition(":")[0]
        if group := find(f"{module}:commands", f"{module}:cli"):
            yield from _click(program, group)
        if (of_v2 := find(f"{module}.v2.keys:commands")) is not None:
            yield from _click(f"ETCDCTL_API=2 {program}", of_v2)


def _click(words: str, command: click.Command, above: frozenset[str] = frozenset()) -> Iterator[str]:
    """above: the lines of the program's own options, which are not repeated for each command."""
    own = {line for parameter in command.params for line in _parameter(parameter)}
    yield f"command {words}"
    yield from (line.replace(" ", f" {words} ", 1) for line in own - above)
    statuses = (command.help or "").partition("Exit status")[2]
    yield from (f"status {words} {number}" for number in re.findall(r"^ *(\d+)  ", statuses, re.MULTILINE))
    if isinstance(command, click.Group):
        context = click.Context(command)
        for name in command.list_commands(context):
            if below := command.get_command(context, name):
                yield from _click(f"{words} {name}", below, above or frozenset(own))


def _parameter(parameter: click.Parameter) -> Iterator[str]:
    if not isinstance(parameter, click.Option):
        return
    for flag in (*parameter.opts, *parameter.secondary_opts):
        yield f"flag {flag}" if parameter.is_flag else f"flag {flag} VALUE"
    flag = max(parameter.opts, key=len)
    for choice in getattr(parameter.type, "choices", ()):
        yield f"choice {flag} {choice if getattr(parameter.type, 'case_sensitive', True) else choice.lower()}"


def _server_flags() -> Iterator[str]:
    flags = find("etcd_server.config.flags")
    proxies = find("etcd_server.proxy.flags:COMMANDS") or {}
    tables = {f"etcd-py {name}": command.flags for name, command in proxies.items()}
    for words, table in {"etcd-py": flags.FLAGS.values(), **tables}.items():
        for flag in table:
            yield f"flag {words} --{flag.name}"
            if flag.support is flags.HONOURED:
                yield f"default {words} --{flag.name} {flag.default!r}"
                yield from (f"choice {words} --{flag.name} {choice}" for choice in flag.choices if choice)
    yield from (f"flag etcd-py --{name}" for name in flags.FORMER_NAMES)
    commands = find("etcd_server.startup.commands")
    names = (*commands._COMMANDS, *getattr(commands, "_WITH_OWN_FLAGS", ()))
    yield from (f"command etcd-py {name}" for name in names)
    if "rekey" in names:
        with redirect_stdout(io.StringIO()) as printed, suppress(SystemExit):
            commands.run(["rekey", "--help"])
        yield from (f"flag etcd-py rekey {flag}" for flag in re.findall(r"--[a-z-]+", printed.getvalue()))
    for error in (commands.ConfigError, commands.UsageError):
        yield f"status etcd-py {getattr(error, 'exit_status', 1)} for {error.__name__}"


def _asked(file: str, read: Callable[[], object]) -> list[str]:
    """The settings that `read` asks a `Table` for. Defaults that are texts may depend on the host."""
    table_class = resolve_name("etcd_agent:Table")
    take, found = table_class.take, []

    def watched(table: Any, key: str, convert: Any, default: Any = None) -> Any:
        name = f"{file} {table._dotted(key)}"
        found.append(f"setting {name}")
        choices = (
            inspect.getclosurevars(convert).nonlocals.get("names") if inspect.isfunction(convert) else ()
        )
        found.extend(f"choice {name} {choice}" for choice in choices or ())
        if isinstance(default, int | float) and file != "confd":  # there 0 stands for agent.toml's value
            found.append(f"default {name} {default}")
        return take(table, key, convert, default)

    with mock.patch.multiple(table_class, take=watched, require=watched):
        read()
    return found


def _agent_settings() -> Iterator[str]:
    load = find("etcd_agent.config.agent_file:load")
    resource = find("etcd_agent.config.resource_file:load_resource")
    service = find("etcd_agent.config.services_file:load_service")
    files = (
        ("agent.toml", load, '[reloads.NAME]\ncmd = "a"'),
        ("conf.d", resource, f'[resource]\nkeys = ["/a"]\n[[template]]\n{_TEMPLATE}'),
        ("confd", resource, f'[template]\nkeys = ["/a"]\n{_TEMPLATE}'),
        ("services.d", partial(service, host="host"), '[service]\naddress = "a:1"'),
    )
    with tempfile.TemporaryDirectory() as folder:
        path = Path(folder, "a.toml")
        for file, loader, text in files:
            path.write_text(text)
            yield from _asked(file, partial(loader, str(path)))


def _plugins(modules: dict[str, str]) -> Iterator[str]:
    for name, path in modules.items():
        module = import_module(path)
        yield f"plugin {name}"
        templates = Path(str(module.__file__)).parent.glob("templates/*")
        yield from (f"template {name}:{template.name}" for template in templates)
        resource = resolve_name("etcd_agent:Resource")("r", "r.toml", "", (), (), plugins={name: {}})
        yield from _asked("conf.d", partial(_read_settings, module, resource))


def _read_settings(plugin: Any, resource: Any) -> None:
    with suppress(resolve_name("etcd_agent:AgentError")):  # a required setting is missing
        plugin.settings_of(resource)


def _agent_interface() -> Iterator[str]:
    specs = find("etcd_agent.hooks.specs:AgentSpecs")
    for name, hook in inspect.getmembers(specs, inspect.isfunction):
        yield from (f"hook {name} {argument}" for argument in list(inspect.signature(hook).parameters)[1:])
    yield f"hook API {resolve_name('etcd_agent:HOOK_API').partition('.')[0]}"
    functions = find("etcd_agent.templates.functions")
    yield from (f"function {name}" for name in functions.FUNCTIONS)
    yield from (f"filter {name}" for name in getattr(functions, "FILTERS", ()))
    for name, error in inspect.getmembers(import_module("etcd_agent.errors"), inspect.isclass):
        if hasattr(error, "exit_status"):
            yield f"status etcd-py-agent {error.exit_status} for {name}"
    endpoints = find("etcd_agent.daemon.control:Endpoints")
    yield from (f"route etcd-py-agent GET {path}" for path in endpoints._answers(mock.Mock()))


def _routes() -> Iterator[str]:
    for rpc in resolve_name("etcd_server.api.methods:METHODS").values():
        yield f"rpc {rpc.path}"
        yield from (f"route etcd-py POST {path}" for path in rpc.gateway_paths)
    for route in find("etcd_server.transport.http.front:routes")(*[mock.Mock()] * 5):
        yield from (f"route etcd-py {method} {route.path}" for method in route.method_names or ("GET",))


def _metrics() -> Iterator[str]:
    for *_, kind in find("etcd_server.transport.metrics.exposition:FIELDS"):
        yield f"metric {kind.name} {kind.type}"
        labels = (each if isinstance(each, str) else each[0] for each in getattr(kind, "labels", ()))
        yield from (f"metric {kind.name} by {label}" for label in labels)
    for metric in vars(find("etcd_agent.daemon.metrics:Metrics")()).values():
        for family in metric.describe() if hasattr(metric, "describe") else ():
            yield f"metric {family.name} {family.type}"
            yield from (f"metric {family.name} by {label}" for label in metric._labelnames)


def _columns() -> Iterator[str]:
    """Of the views in state.db, and of those that `etcd-pyutl sql` adds."""
    with closing(sqlite3.connect(":memory:")) as database:
        database.executescript(resolve_name("etcd_server.storage.schema:STATE_SCHEMA"))
        stored = database.execute(
            "SELECT name, 'SELECT * FROM ' || name FROM sqlite_master WHERE type = 'view'"
        )
        views = dict(stored.fetchall()) | (find("etcd_server.storage.sql:VIEWS") or {})
        for function in ("text", "key_of", "time_of"):
            database.create_function(function, 1, str)
        for name, statement in views.items():
            yield from (f"column {name}.{column[0]}" for column in database.execute(statement).description)
