"""Reads a service from the compose files that its container names, with its variables left as templates.

The files say by which way a variable comes. They may be edited later, so ``deployment.py`` keeps this.
"""

from __future__ import annotations

import fnmatch
import glob
import json
import os
import re
from collections.abc import Collection, Iterable, Iterator, Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from etcd_agent.containers.compose import interpolation
from etcd_agent.containers.container import COMPOSE, Container

OF_PROJECT = "x-project"
"""The entry of a service that has the project's networks, volumes, secrets and configs."""
_DECLARED = ("networks", "volumes", "secrets", "configs", "x-podman")
_INJECTED = {"secrets": "/run/secrets", "configs": "/"}
_REPLACED = "!replaced"
_BARE = "!bare"
"""The only key of a mapping that stands for a number or a boolean. Each compose reads those its own way."""
_WIRING = ("build", "depends_on", "develop", "env_file", "environment", "profiles", "pull_policy", OF_PROJECT)
_VARIABLE = re.compile(r"\$\{.*\}|\$\w+")
_ANY_FOLDER = "/-" * 16

Service = dict[str, Any]


@dataclass(frozen=True, slots=True)
class Definition:
    """The service of a container. ``service`` is empty if the files cannot be read."""

    container: Container
    service: Service

    @classmethod
    def of(cls, container: Container) -> Definition:
        """Return what the files say now."""
        import yaml  # slow to import

        service: Service = {}
        name, folder = container.label(f"{COMPOSE}service"), project_folder(container)
        try:
            for path in project_files(container, "config_files"):
                service = _merged(service, _service_in(path, name, folder))
        except (OSError, yaml.YAMLError, AttributeError, KeyError, TypeError, ValueError, RecursionError):
            service = {}  # An edit that is not deployed may have any fault.
        return cls(container, service if service.keys() - {OF_PROJECT} else {})

    @property
    def environment(self) -> Mapping[str, str | None]:
        """The template of each variable under ``environment``; None for a name that is only passed on."""
        return dict(self.service.get("environment", {}))

    @property
    def settings(self) -> dict[str, list[str]]:
        """The templates in each other setting that shapes the container."""
        found = {
            name: list(texts_in(value))
            for name, value in self.service.items()
            if name not in _WIRING and not name.startswith("x-")
        }
        for setting in _INJECTED.keys() & found.keys():
            for source in self.sources(setting).values():
                variable = source.get("environment")
                found[setting] += [f"${{{variable}}}"] if variable else texts_in(source.get("content"))
        return found

    @property
    def injected(self) -> list[str]:
        """The paths of the service's secrets and configs. Compose copies those without a file."""
        return [
            os.path.join(
                folder, each if isinstance(each, str) else each.get("target") or each.get("source", "")
            )
            for setting, folder in _INJECTED.items()
            for each in self.service.get(setting) or ()
        ]

    def sources(self, setting: str) -> dict[str, dict[str, Any]]:
        """Return what the project declares about each of the service's ``secrets`` or ``configs``."""
        declared = self.service.get(OF_PROJECT, {}).get(setting) or {}
        names = (
            each if isinstance(each, str) else each.get("source") for each in self.service.get(setting) or ()
        )
        return {name: declared[name] for name in names if isinstance(declared.get(name), dict)}

    @property
    def filled_in(self) -> set[str]:
        """The variables that compose fills into the service's environment."""
        templates = (f"${name}" if text is None else text for name, text in self.environment.items())
        return set().union(*map(interpolation.references, templates))

    @property
    def references(self) -> set[str]:
        """The variables that compose fills into any setting of the service."""
        templates = (text for texts in self.settings.values() for text in texts)
        return self.filled_in.union(*map(interpolation.references, templates))

    @property
    def scope_files(self) -> list[str]:
        """The files from which compose fills in variables. podman-compose does not record its --env-file."""
        named = project_files(self.container, "environment_file")
        return named or [os.path.join(project_folder(self.container), ".env")]

    def env_files(self, dests: Collection[str] = ()) -> dict[str, str]:
        """Return the ``env_reader`` of each ``env_file``. A path with variables may be one of ``dests``."""
        scope, found = self._scope(self.scope_files), {}
        for entry in self.service.get("env_file", ()):
            meant = [
                dest for dest in dests if "$" in entry["path"] and fnmatch.fnmatch(dest, _pattern(entry))
            ]
            for each in meant or [_path(entry, scope)]:
                found[each] = self._reader(entry)
        return found

    def known_files(self) -> dict[str, str]:
        """Return the ``env_reader`` of the files with the service's variables; none if a pipeline chose."""
        scope = self._scope(self.scope_files)
        if entries := self.service.get("env_file"):
            chosen = (each for each in entries if interpolation.references(each["path"]) - scope.keys())
            return self.env_files() if all(self._is_default_deployed(each, scope) for each in chosen) else {}
        if not self.references:
            return {}
        others = (
            Path(project_folder(self.container)).glob("*env*") if self.container.is_of_podman_compose else ()
        )
        for path in others:
            if self._shown_of(self._scope([str(path)])) - self._shown_of(scope):  # Probably by --env-file.
                return {}
        return dict.fromkeys(self.scope_files, "compose")

    def _is_default_deployed(
        self, entry: Mapping[str, str], scope: Mapping[str, interpolation.Value]
    ) -> bool:
        """Whether the container has the values of an ``env_file``'s default, and no more of a like file."""

        def lines(path: str) -> set[tuple[str, str]]:
            values = self._scope([path])
            return {(name, interpolation.text_of(values[name])) for name in values.keys() - self.environment}

        default, present = _path(entry, scope), self.container.variables
        others = {line for path in glob.glob(_pattern(entry)) for line in lines(path)} - lines(default)
        is_contradicted = any(present.get(name, text) != text for name, text in lines(default))
        return os.path.isfile(default) and not is_contradicted and others.isdisjoint(present.items())

    def _shown_of(self, scope: Mapping[str, interpolation.Value]) -> set[str]:
        """Return the variables of the scope that the service uses, and whose values the container has."""
        shown = set(self.container.variables.values()) - {""}
        return {
            name for name in self.references & scope.keys() if interpolation.text_of(scope[name]) in shown
        }

    def _scope(self, paths: Iterable[str]) -> dict[str, interpolation.Value]:
        scope: dict[str, interpolation.Value] = {}
        for path in paths:
            for name, template in self.assignments(text_in(path), "compose").items():
                scope[name] = interpolation.expanded(template, scope)
        return scope

    def env_reader(self, dest: str) -> str:
        """Return who reads a file for the service's variables, or ""."""
        real = os.path.realpath(dest)
        if readers := [
            each for path, each in self.env_files([dest]).items() if os.path.realpath(path) == real
        ]:
            return readers[-1]
        references = self.references
        if references and real in map(os.path.realpath, self.scope_files):
            return "compose"
        # A shell, or podman-compose's --env-file, leaves no trace but the names.
        may_be_read = references and ("env" in os.path.basename(dest) or self.container.inside(dest) is None)
        return "compose" if may_be_read and references & self.assignments(text_in(dest), "").keys() else ""

    def assignments(self, text: str, reader: str) -> dict[str, str]:
        """Return the templates of an environment file, as this service's compose reads them."""
        return interpolation.assignments(text, reader, needs_braces=self.container.is_of_podman_compose)

    def has_setting(self, *names: str) -> str:
        """Return the first of these names that the service sets, at any depth; or ""."""
        keys = set(_keys({name: value for name, value in self.service.items() if name not in _WIRING}))
        return next(filter(keys.__contains__, names), "")

    def _reader(self, entry: Mapping[str, str]) -> str:
        if self.container.is_of_podman_compose:  # Before 1.1, it leaves the file to podman.
            is_verbatim = self.container.label("io.podman.compose.version").startswith(("0.", "1.0."))
        else:
            is_verbatim = entry.get("format") == "raw"
        return "docker" if is_verbatim else "compose"


def _path(entry: Mapping[str, str], scope: Mapping[str, interpolation.Value]) -> str:
    path = interpolation.text_of(interpolation.expanded(entry["path"], scope))
    return os.path.normpath(os.path.join(entry["folder"], path))


def _pattern(entry: Mapping[str, str]) -> str:
    """Return the path of an ``env_file`` with a wildcard for its variables."""
    return os.path.normpath(os.path.join(entry["folder"], _VARIABLE.sub("*", entry["path"])))


def text_in(path: str) -> str:
    """Return the text of an environment file; "" if there is none."""
    try:
        return os.fsdecode(Path(path).read_bytes())
    except OSError:
        return ""


def project_folder(container: Container) -> str:
    return container.label(f"{COMPOSE}project.working_dir")


def project_files(container: Container, label: str) -> list[str]:
    """Return the paths in a label of the project."""
    names = [name for name in container.label(f"{COMPOSE}project.{label}").split(",") if name]
    if label == "config_files" and names and not os.path.isabs(names[0]):
        # They start from the folder in which compose ran, and the first file is in the project's folder.
        start = os.path.join(_ANY_FOLDER, os.path.dirname(names[0]))
        names = [
            name if os.path.isabs(name) else os.path.relpath(f"{_ANY_FOLDER}/{name}", start) for name in names
        ]
    return [os.path.normpath(os.path.join(project_folder(container), name)) for name in names]


def scalar(value: Any) -> Any:
    """Return the text of a number or a boolean, and any other value as it is."""
    return value.get(_BARE, value) if isinstance(value, dict) else value


def as_yaml(document: Mapping[str, Any]) -> str:
    """Return the text of a compose file, with numbers and booleans as their author has written them."""
    return re.sub(rf'\{{"{_BARE}": "([^"]*)"\}}', r"\1", json.dumps(document, ensure_ascii=False))


def _service_in(path: str, name: str, folder: str) -> Service:
    """Return what a file and its includes say about a service. The file's paths start at ``folder``."""
    import yaml  # slow to import

    document = _plain(yaml.compose(Path(path).read_bytes(), yaml.SafeLoader)) or {}
    inherited: Service = {}
    for entry in document.get("include") or ():
        for each in _listed(entry if isinstance(entry, str) else entry["path"]):
            included = os.path.join(os.path.dirname(path), each)
            if os.path.isfile(included):
                inherited = _merged(inherited, _service_in(included, name, os.path.dirname(included)))
    service = dict((document.get("services") or {}).get(name) or {})
    service[OF_PROJECT] = {setting: dict(document[setting]) for setting in _DECLARED if document.get(setting)}
    for source in (each for setting in _INJECTED for each in service[OF_PROJECT].get(setting, {}).values()):
        if source and not source.get("file", "$").startswith(("$", "~")):
            source["file"] = os.path.join(folder, source["file"])
    if extends := service.pop("extends", None):
        extends = {"service": extends} if isinstance(extends, str) else extends
        other = os.path.join(folder, extends["file"]) if "file" in extends else path
        inherited = _service_in(
            other, extends["service"], os.path.dirname(other) if other != path else folder
        )
    if isinstance(entries := service.get("environment") or [], list) and "environment" in service:
        pairs = (entry.partition("=") for entry in entries)
        service["environment"] = {variable: text if sign else None for variable, sign, text in pairs}
    elif isinstance(entries, dict):
        service["environment"] = {variable: scalar(text) for variable, text in entries.items()}
    if "env_file" in service:
        files = ({"path": each} if isinstance(each, str) else each for each in _listed(service["env_file"]))
        service["env_file"] = [{**each, "path": str(each["path"]), "folder": folder} for each in files]
    if not all(
        isinstance(text, str | None) for text in _without_marks(service).get("environment", {}).values()
    ):
        raise ValueError("a variable is no text")
    return (
        _merged(inherited, service) if inherited.keys() - {OF_PROJECT} else _with_project(service, inherited)
    )


def _with_project(service: Service, other: Service) -> Service:
    """Return the service with the declarations of another file, and with its own marks for a later merge."""
    return service | {OF_PROJECT: _merged(other.get(OF_PROJECT), service[OF_PROJECT])}


def _listed(value: Any) -> list[Any]:
    return value if isinstance(value, list) else [value] if value else []


def _plain(node: Any) -> Any:
    """Return a YAML node as texts, lists and mappings. A mapping names its keys with !reset or !override."""
    if node is None or node.tag.endswith(":null"):
        return None
    if node.tag.endswith((":bool", ":int", ":float")) and ":" not in node.value:
        return {_BARE: node.value}
    if node.id != "mapping":
        return node.value if node.id == "scalar" else list(map(_plain, node.value))
    found: dict[str, Any] = {}
    for key, value in node.value:
        if value.tag in ("!reset", "!override"):
            found[_REPLACED] = [*found.get(_REPLACED, ()), key.value]
        if key.value == "<<":
            for anchored in _listed(_plain(value)):
                found = anchored | found
        elif value.tag != "!reset":
            found[key.value] = _plain(value)
    return found


def _merged(base: Any, override: Any) -> Any:
    if isinstance(base, list) and isinstance(override, list):
        return base + [each for each in override if each not in base]
    if not isinstance(override, dict):
        return override
    kept = dict(base) if isinstance(base, dict) else {}
    for name in (*override.get(_REPLACED, ()), _REPLACED, *({"command", "entrypoint"} & override.keys())):
        kept.pop(name, None)
    return kept | {
        name: _merged(kept.get(name), each) for name, each in override.items() if name != _REPLACED
    }


def _without_marks(service: Service) -> Service:
    return dict(_merged({}, service))


def texts_in(value: Any) -> Iterator[str]:
    """Yield each template in a setting, at any depth."""
    if isinstance(value, str):
        yield value
    for each in value.values() if isinstance(value, dict) else value if isinstance(value, list) else ():
        yield from texts_in(each)


def _keys(value: Any) -> Iterator[str]:
    if isinstance(value, dict):
        yield from value
        for each in value.values():
            yield from _keys(each)
