"""Loads plugins one by one, so that a broken one affects only itself, and calls them by each hook's policy.

Order: built-ins, entry points of the group ``etcd_py_agent`` by name, files of ``plugins.dir`` by name. In
pluggy, one implementation that raises ends the call for all, so each plugin is called separately here. A
plugin that tries to end the process (``sys.exit``, ``os._exit``, any exception outside ``Exception``) is
treated as one that raises. The agent often runs as root. So a plugin file is refused if a user other than
root (or the agent's own user) could change it, a folder above it, or a link that leads to it.
"""

from __future__ import annotations

import importlib.metadata
import importlib.util
import logging
import os
import re
import sys
import threading
import time
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from functools import cache, partial
from typing import Any, NoReturn

import pluggy

from etcd_agent.containers import surroundings
from etcd_agent.disk import paths
from etcd_agent.errors import AgentError, ConfigError, Interrupted, RenderError, described, joined
from etcd_agent.hooks.origin import note_origin, noting_origin
from etcd_agent.hooks.specs import HOOK_API, PROJECT, AgentSpecs, problems
from etcd_agent.model.omissions import collected
from etcd_agent.model.results import NO_KEYS, Applied, FileState, Problem, RenderedFile, Snapshot
from etcd_agent.model.service import FailedCheck
from etcd_agent.model.settings import PluginsConfig, Resource
from etcd_agent.model.syntax import PluginTemplates, Syntax
from etcd_agent.store.keyspace import View
from etcd_agent.systemd import hidden_paths

logger = logging.getLogger(__name__)

SLOW_HOOK_S = 1.0
LOADED, BLOCKED, BROKEN = "loaded", "blocked", "broken"
_API = re.compile(r">=(\d+),<(\d+)")
_VETOES = ("agent_check_settings", "agent_adapt", "agent_validate", "agent_health")
# A star may import any hook.
_MAY_VETO = re.compile("|".join((*_VETOES, r"import\s*\*")).encode())
_OUR_PACKAGE = "etcd_agent_plugins."
_end_process = os._exit
_here = threading.local()
_ABOUT_SERVICES = ("agent_observe", "agent_health", "agent_reload")


@dataclass(slots=True)
class PluginRecord:
    """One plugin as ``etcd-py-agent plugins`` lists it. ``reason`` says why it is not loaded."""

    name: str
    source: str
    version: str = ""
    state: str = LOADED
    reason: str = ""
    hooks: tuple[str, ...] = ()
    calls: int = 0
    errors: int = 0
    last_error: str = ""
    slowest_s: float = 0.0
    instance: Any = field(default=None, repr=False)
    is_ours: bool = False
    """It comes with the agent: it is built in, or a first-party plugin."""
    is_builtin: bool = False

    def may_know_service_of(self, resource: Resource) -> bool:
        """Whether it is worth a call. A first-party plugin knows only the resources that attach it."""
        return self.is_builtin or not self.is_ours or self.name in resource.plugins


class PluginSet:
    """The loaded plugins of one configuration, and the ways to call them."""

    def __init__(
        self,
        config: PluginsConfig,
        builtins: Sequence[tuple[str, Any]] = (),
        resources: Sequence[Resource] | None = None,
    ) -> None:
        """Load the plugins. Raises ConfigError only with ``strict`` and a broken plugin.

        With ``resources`` and without ``strict``, a first-party plugin that none of them attaches is loaded
        only when one of its templates is used, or when a hook is called for a resource that attaches it,
        such as a saved definition. Until then its record has no hooks.
        """
        self._manager = _new_manager()
        self._lock = threading.RLock()
        self._deferred: dict[str, importlib.metadata.EntryPoint] = {}
        # Made once for each hook: making them takes longer than calling them.
        self._callers: dict[str, list[tuple[PluginRecord, Any]]] = {}
        self.open_values: Callable[[Snapshot], Snapshot] = lambda snapshot: snapshot
        """Replaces the sealed values in the keys that a hook gets. The planner sets it."""
        self._disabled = set(config.disable)
        self._tolerates_broken = config.tolerates_broken
        os._exit = _exit
        self.records: list[PluginRecord] = []
        for name, instance in builtins:
            self._add(
                PluginRecord(name, "built-in", is_ours=True, is_builtin=True),
                lambda instance=instance: instance,
            )
        attached = {name for resource in resources or () for name in resource.plugins}
        may_defer = resources is not None and not config.strict
        for entry_point in _entry_points():
            version = entry_point.dist.version if entry_point.dist else ""
            record = PluginRecord(entry_point.name, f"entry point {entry_point.value}", version)
            record.is_ours = entry_point.value.startswith(_OUR_PACKAGE)
            is_deferred = may_defer and record.is_ours and record.name not in attached
            self._add(record, entry_point.load, entry_point if is_deferred else None)
        for record, path in _plugin_files(config.dir):
            self._add(record, lambda path=path, name=record.name: _load_file(name, path))
        broken = [record for record in self.records if record.state == BROKEN]
        for record in broken:
            logger.warning("plugin %s is broken: %s", record.name, record.reason)
        if config.strict and broken:
            raise ConfigError(f"plugin {broken[0].name} is broken: {broken[0].reason} (plugins.strict)")

    def names(self) -> frozenset[str]:
        return frozenset(record.name for record in self.records if record.state == LOADED)

    def require_vetoes(self) -> None:
        """Raise ConfigError for a broken plugin that could refuse a change: none may pass without it."""
        if lost := self._lost_vetoes():
            raise ConfigError(lost[0])

    def _lost_vetoes(self, resource: Resource | None = None) -> list[str]:
        attached = resource.plugins if resource else ()
        return [
            f"plugin {record.name} ({record.source}) is broken: {record.reason}; it may have checks, "
            "so nothing is applied: repair it, or name it in plugins.disable"
            for record in self.records
            if record.state == BROKEN and _may_veto(record)
            if not self._tolerates_broken or record.name in attached
        ]

    def implementing(self, hook: str) -> list[tuple[str, str, int]]:
        """The plugins with this hook: name, source and, for a file, its modification time in nanoseconds.

        The answer is the same whether a plugin is deferred or loaded.
        """
        deferred = self._deferred
        return [
            (record.name, record.source, os.stat(record.source).st_mtime_ns if record.source[0] == "/" else 0)
            for record in self.records
            if record.state == LOADED
            if (_defines(deferred[record.name], hook) if record.name in deferred else hook in record.hooks)
        ]

    def _add(
        self, record: PluginRecord, load: Any, deferred: importlib.metadata.EntryPoint | None = None
    ) -> None:
        self.records.append(record)
        if record.name in self._disabled:
            record.state, record.reason = BLOCKED, "named in plugins.disable"
        elif any(other.name == record.name and other is not record for other in self.records):
            record.state, record.reason = BROKEN, "another plugin has this name"
        elif deferred is not None:
            self._deferred[record.name] = deferred
        else:
            self._load(record, load)

    def _load_deferred(self, names: Collection[str]) -> None:
        """Load the plugins with these names, if their loading was put off at the start. Thread-safe."""
        if self._deferred.keys().isdisjoint(names):
            return
        with self._lock:
            # A new manager keeps the order of the plugins, and leaves the running calls alone.
            self._manager = _new_manager()
            for record in (each for each in self.records if each.state == LOADED):
                if record.name not in self._deferred:
                    self._manager.register(record.instance, record.name)
                elif record.name in names:
                    self._load(record, self._deferred[record.name].load)
            self._callers = {}
            self._deferred = {name: each for name, each in self._deferred.items() if name not in names}

    def _load(self, record: PluginRecord, load: Any) -> None:
        try:
            if isinstance(record.instance, AgentError):
                raise record.instance
            with _Contained():
                instance = load()
            _check_api(instance)
            self._register(record, instance)
        except Exception as error:  # an import may raise anything
            note_origin(error, record.name)
            self._mark_broken(record, error)

    def _register(self, record: PluginRecord, instance: Any) -> None:
        self._manager.register(instance, record.name)
        record.instance = instance
        self._manager.check_pending()
        record.hooks = tuple(sorted(caller.name for caller in self._manager.get_hookcallers(instance) or ()))
        if not record.hooks:
            raise ValueError("it implements no hook (is the marker etcd_agent.hookimpl missing?)")

    def _mark_broken(self, record: PluginRecord, error: BaseException) -> None:
        if record.instance is not None and self._manager.is_registered(record.instance):
            self._manager.unregister(record.instance)
        # Before pluggy 1.7 a registration that failed half-way stayed in force under its name.
        elif (left := self._manager.get_plugin(record.name)) is not None:
            self._manager.unregister(left)
        record.state, record.reason, record.instance = BROKEN, _one_line(error), None
        self._callers = {}

    def collect(self, hook: str, **arguments: Any) -> None:
        """Collection: a plugin that raises is broken from now on and left out."""
        for record, call in self._each(hook, arguments):
            self._collect_from(record, hook, call)

    def _collect_from(self, record: PluginRecord, hook: str, call: Any) -> None:
        try:
            self._timed(record, hook, call)
        except Exception as error:  # policy of the class: this plugin alone is left out
            logger.warning("plugin %s is broken: %s raised %s", record.name, hook, _one_line(error))
            self._mark_broken(record, error)

    def veto(self, hook: str, **arguments: Any) -> list[Problem]:
        """Veto: every plugin is called; an exception counts as a refusal, and so does a broken plugin."""
        if hook != "agent_validate":
            return self._refusals(hook, self._each(hook, arguments))
        lost = self._lost_vetoes(arguments.get("resource"))
        return [*map(Problem, lost), *map(_explained, self._refusals(hook, self._each(hook, arguments)))]

    def failing_checks(self, resource: Resource, applied: Applied, *, before_apply: bool) -> dict[str, str]:
        """The refusals of ``agent_health`` by check; ``before_apply``, only of plugins that allow that."""
        failing: dict[str, str] = {}
        for record, call in self._each("agent_health", {"resource": resource, "applied": applied}):
            if before_apply and not _allows_early_health(record):
                continue
            for refusal in self._refusals("agent_health", [(record, call)]):
                check = getattr(refusal, "check", "")  # a plugin may have a class of its own
                name = f"{record.name}:{check}" if check else record.name
                message = joined((failing[name], str(refusal))) if name in failing else str(refusal)
                failing[name] = FailedCheck.of(message, is_starting=getattr(refusal, "is_starting", None))
        return failing

    def has_foreign(self, hook: str, resource: Resource) -> bool:
        """Whether the hook may run code for this resource whose effect the agent does not know."""
        return "exec" in resource.plugins or any(
            hook in record.hooks and not record.is_ours for record in self.records
        )

    def _refusals(self, hook: str, calls: Iterable[tuple[PluginRecord, Any]]) -> list[Problem]:
        found: list[Problem] = []
        for record, call in calls:
            try:
                answers = self._timed(record, hook, call)
            except AgentError as error:
                found.append(Problem(str(error)))
            except Exception as error:  # policy of the class: fail closed
                found.append(Problem(f"plugin {record.name} failed in {hook}: {_one_line(error)}"))
            else:
                found.extend(problems(answers))
        return found

    def provide(self, hook: str, **arguments: Any) -> Any:
        """Provider: the first answer, or None. Exceptions of the answering plugin reach the caller."""
        for record, call in self._each(hook, arguments):
            answer = self._timed(record, hook, call)
            if answer is not None:
                return answer
        return None

    def gather(self, hook: str, **arguments: Any) -> list[Any]:
        """Observation: the answers of all plugins. Their exceptions reach the caller."""
        answers: list[Any] = []
        for record, call in self._each(hook, arguments):
            for answer in self._timed(record, hook, call):
                answers += answer if isinstance(answer, list) else [answer]
        return answers

    def notify(self, hook: str, **arguments: Any) -> None:
        """Notification: an exception is logged and counted."""
        for record, call in self._each(hook, arguments):
            try:
                self._timed(record, hook, call)
            except Exception as error:  # policy of the class: never affects an apply
                logger.warning("plugin %s: %s raised %s", record.name, hook, _one_line(error))

    def templates(self) -> dict[str, PluginTemplates]:
        """The templates of all plugins that are not deferred, by plugin name."""
        found: dict[str, PluginTemplates] = {}

        def register(name: str, directory: str, syntaxes: Mapping[str, Syntax] | None = None) -> None:
            found[name] = PluginTemplates(directory, syntaxes or {})

        self.collect("agent_register_templates", register=register)
        return found

    def template_finder(self) -> Callable[[str], PluginTemplates | None]:
        """Return a function that gives the templates of a plugin, and loads it if it was deferred."""
        found, deferred = self.templates(), self._deferred

        @cache
        def find(name: str) -> PluginTemplates | None:
            if name not in deferred:
                return found.get(name)
            self._load_deferred([name])
            return self.templates().get(name)

        return find

    def functions(self, resource: Resource) -> dict[str, Any]:
        """Template functions for one resource."""
        found: dict[str, Any] = {}
        hook = "agent_register_functions"
        for record, call in self._each(hook, {"resource": resource}):
            own: dict[str, Any] = {}
            self._collect_from(record, hook, partial(call, register=own.__setitem__))
            found |= {name: noting_origin(function, record.name) for name, function in own.items()}
        return found

    def adapt(
        self,
        resource: Resource,
        files: Sequence[RenderedFile],
        disk: Mapping[str, FileState | None],
        snapshot: Snapshot = NO_KEYS,
        foreign: Collection[str] = (),
    ) -> tuple[tuple[RenderedFile, ...], tuple[str, ...]]:
        """The files after each plugin's ``agent_adapt``, and the warnings. RenderError if a plugin fails."""
        contents = {file.dest: file.content for file in files}
        previous = {dest: state.content for dest, state in disk.items() if state is not None}
        arguments = {
            "resource": resource,
            "files": contents,
            "previous": previous,
            "snapshot": snapshot,
            "foreign": foreign,
        }
        warnings: list[str] = []
        own_parts: dict[str, bytes] = {}
        for record, call in self._each("agent_adapt", arguments):
            try:
                with collected() as omitted:
                    answers = self._timed(record, "agent_adapt", call)
                warnings += omitted
                for answer in answers:
                    for dest, content in answer.files.items():
                        if dest not in contents or not isinstance(content, bytes):
                            raise ValueError(f"{dest}: expected bytes for a destination of the resource")
                        contents[dest] = content
                    warnings += map(str, answer.warnings)
                    own_parts |= getattr(answer, "own_parts", {})  # a plugin may have a class of its own
            except Exception as error:  # policy of the class: fail closed
                raise RenderError(
                    f"plugin {record.name} failed in agent_adapt: {_one_line(error)}"
                ) from error
        adapted = (
            file
            if contents[file.dest] is file.content
            else replace(file, content=contents[file.dest], own_part=own_parts.get(file.dest))
            for file in files
        )
        return tuple(adapted), tuple(warnings)

    def check_settings(self, resource: Resource) -> None:
        """Raise ConfigError for a plugin that is attached but not loaded, or whose settings are refused."""
        self._load_deferred(resource.plugins)
        for name in resource.plugins:
            if name not in self.names():
                reasons = [record.reason for record in self.records if record.name == name]
                raise ConfigError(
                    f"{resource.source}: plugins.{name}: "
                    + (f"that plugin is not loaded: {reasons[0]}" if reasons else "there is no such plugin")
                )
        refusals = self.veto("agent_check_settings", resource=resource)
        if refusals:
            text = str(refusals[0])  # one that was raised by a Table begins with the file already
            raise ConfigError(text if text.startswith(resource.source) else f"{resource.source}: {text}")

    def _each(self, hook: str, arguments: dict[str, Any]) -> Iterator[tuple[PluginRecord, Any]]:
        """Every plugin that implements the hook, in calling order, with a function that calls only it."""
        if self._deferred and "resource" in arguments:
            self._load_deferred(arguments["resource"].plugins)
        callers = self._callers
        if hook not in callers:
            with self._lock:
                callers[hook] = list(self._single_callers(hook))
        due = callers[hook]
        if hook in _ABOUT_SERVICES:
            due = [pair for pair in due if pair[0].may_know_service_of(arguments["resource"])]
        if due:
            arguments = {name: self._opened(argument) for name, argument in arguments.items()}
        if not surroundings.involves_container(arguments.get("resource")):
            return ((record, partial(alone, **arguments)) for record, alone in due)
        return ((record, partial(_in_surroundings, alone, **arguments)) for record, alone in due)

    def _opened(self, argument: Any) -> Any:
        """Return the argument of a hook without sealed text."""
        if isinstance(argument, View):
            return argument.opened(self.open_values)
        return self.open_values(argument) if isinstance(argument, Snapshot) else argument

    def _single_callers(self, hook: str) -> Iterator[tuple[PluginRecord, Any]]:
        caller = getattr(self._manager.hook, hook)
        implementations = [each.plugin for each in reversed(caller.get_hookimpls())]
        records = {id(record.instance): record for record in self.records if record.instance is not None}
        for plugin in implementations:
            others = [other for other in implementations if other is not plugin]
            yield records[id(plugin)], self._manager.subset_hook_caller(hook, remove_plugins=others)

    def _timed(self, record: PluginRecord, hook: str, call: Any) -> Any:
        started_s = time.monotonic()
        record.calls += 1
        try:
            with _Contained():
                return call()
        except Exception as error:
            record.errors += 1
            record.last_error = f"{hook}: {_one_line(error)}"
            note_origin(error, record.name)
            raise
        finally:
            took_s = time.monotonic() - started_s
            record.slowest_s = max(record.slowest_s, took_s)
            if took_s > SLOW_HOOK_S:
                logger.info("plugin %s: %s took %.1f s", record.name, hook, took_s)


def _new_manager() -> pluggy.PluginManager:
    manager = pluggy.PluginManager(PROJECT)
    manager.add_hookspecs(AgentSpecs)
    return manager


def _in_surroundings(hook: Any, /, **arguments: Any) -> Any:
    """Call a hook, which then finds the files and the network of its resource's service."""
    with surroundings.of(arguments.get("resource")):
        return hook(**arguments)


class _Contained:
    """Wraps a plugin's code: an attempt to end the agent becomes a RuntimeError.

    A pass has dozens of calls of hooks, and a generator would cost more than most of them.
    """

    def __enter__(self) -> None:
        self._outer = getattr(_here, "process", 0)
        _here.process = os.getpid()

    def __exit__(self, kind: object, error: BaseException | None, traceback: object) -> None:
        _here.process = self._outer
        if error is not None and not isinstance(error, Exception | Interrupted):
            raise RuntimeError(f"it tried to end the agent ({type(error).__name__}: {error})") from error


def _exit(status: int) -> NoReturn:
    """Replaces ``os._exit``: unchanged in forked children and outside of plugins, but a plugin cannot
    end the agent.
    """
    if getattr(_here, "process", 0) == os.getpid():
        raise SystemExit(status)
    _end_process(status)


def _may_veto(record: PluginRecord) -> bool:
    """Whether a plugin may refuse files, judged by its hooks if they are known, else by the text of its file.

    In doubt it may.
    """
    if record.hooks:
        return any(hook in _VETOES for hook in record.hooks)
    if record.is_ours and not record.is_builtin:
        return False  # it acts only on resources that attach it, and those are refused at the start
    if not os.path.isfile(record.source):
        return True
    try:
        with open(record.source, "rb") as file:
            return _MAY_VETO.search(file.read().replace(b"\0", b"")) is not None  # also in UTF-16
    except OSError:
        return True


def _defines(plugin: importlib.metadata.EntryPoint, hook: str) -> bool:
    """Whether a first-party plugin has a hook, judged by the text of its module, which is not imported."""
    specification = importlib.util.find_spec(plugin.module)
    if specification is None or specification.origin is None:
        return False
    with open(specification.origin, "rb") as file:
        return re.search(rf"^(?:def {hook}\(|{hook} =)".encode(), file.read(), re.MULTILINE) is not None


def _explained(refusal: Problem) -> Problem:
    """The refusal of a check, with its cause if that is the agent's sandbox."""
    text = hidden_paths.explained(str(refusal))
    return refusal if text == str(refusal) else Problem(text)


def _allows_early_health(record: PluginRecord) -> bool:
    """Whether ``agent_health`` may be called before an apply. Some take it as the sign of a reload."""
    return bool(getattr(record.instance, "HEALTH_BEFORE_APPLY", record.is_ours))


def _entry_points() -> list[importlib.metadata.EntryPoint]:
    return sorted(importlib.metadata.entry_points(group=PROJECT), key=lambda each: each.name)


def _plugin_files(directory: str) -> Iterator[tuple[PluginRecord, str]]:
    """The ``*.py`` of the plugin folder. An untrusted one has the reason as its instance."""
    if not os.path.isdir(directory):
        return
    for name in sorted(os.listdir(directory)):
        if name.endswith(".py") and not name.startswith(("_", ".")):
            path = os.path.join(directory, name)
            record = PluginRecord(name.removesuffix(".py"), path)
            if reason := paths.changeable(path):
                record.instance = ConfigError(reason)
            yield record, path


def _load_file(name: str, path: str) -> Any:
    specification = importlib.util.spec_from_file_location(f"etcd_py_agent_plugin_{name}", path)
    if specification is None or specification.loader is None:
        raise ImportError(f"{path} is not a Python module")
    module = importlib.util.module_from_spec(specification)
    sys.modules[specification.name] = module
    try:
        specification.loader.exec_module(module)
    except BaseException:
        del sys.modules[specification.name]
        raise
    return module


def _check_api(instance: Any) -> None:
    """Check the range of supported API versions, such as ``AGENT_API = ">=1,<2"``, in a plugin."""
    wanted = getattr(instance, "AGENT_API", None)
    if wanted is None:
        return
    match = _API.fullmatch(str(wanted).replace(" ", ""))
    if match is None:
        raise ValueError(f'AGENT_API: expected a range such as ">=1,<2", not {wanted!r}')
    major = int(HOOK_API.split(".")[0])
    if not int(match.group(1)) <= major < int(match.group(2)):
        raise ValueError(f"it needs hook API {wanted}, this agent has {HOOK_API}")


def _one_line(error: BaseException) -> str:
    text = " ".join(str(error).split())
    return text if isinstance(error, AgentError) and text else " ".join(described(error).split())
