"""Plans ``adopt folder``: the resource that copies keys to files, and how the files differ from the keys."""

from __future__ import annotations

import os
import re
from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from etcd_agent.adopt import container as derived
from etcd_agent.adopt.draft import Draft
from etcd_agent.adopt.typed_settings import typed_settings
from etcd_agent.apply.applier import snapshot_with
from etcd_agent.config import toml_table as tables
from etcd_agent.config.toml_edit import literal, with_settings
from etcd_agent.containers.container import Container
from etcd_agent.containers.signals import PROGRAMS
from etcd_agent.daemon.passes import applier_of, builtin_plugins
from etcd_agent.errors import ConfigError, FilesError, StoreError
from etcd_agent.fleet.group_keys import read_keys_of_group
from etcd_agent.hooks.adoption import Adoption
from etcd_agent.hooks.loader import PluginSet
from etcd_agent.model.results import Snapshot
from etcd_agent.model.settings import AgentConfig, Resource
from etcd_agent.store.follower import Store
from etcd_agent.store.keyspace import View
from etcd_client import EtcdError, PermissionDenied
from etcd_client._tools.sealed_text import has_plain_private_key, has_sealed_text
from etcd_client._tools.secrets import read_public_keys, sealing_prefix
from etcd_client.sealing import PublicKey
from etcd_client.types import to_bytes
from etcd_common import expected_answers, whole_files

_PLUGINS = ("nginx", "haproxy")
_NEW_RESOURCE = """\
#:schema /usr/share/etcd-py-agent/schemas/resource.json
# Written by `etcd-py-agent adopt`. You may edit it; a later adopt keeps your changes.
# The manual: /usr/share/doc/etcd-py-agent/docs/how-to/git.md

[resource]
prefix = {prefix}
keys = [{keys}]

[[template]]
copy = {key}
dest = {dest}
"""


@dataclass(frozen=True, slots=True, kw_only=True)
class FilesRequest:
    """What the person has asked for. ``path`` is absolute, and ``name`` is that of the resource."""

    path: str
    name: str
    prefix: str
    layer: str | None = None
    unit: str | None = None
    check_cmd: str | None = None
    health_url: str | None = None
    container: Container | None = None
    settings: Mapping[str, Any] | None = None
    """Those of the service's plugin."""


@dataclass(frozen=True, slots=True, kw_only=True)
class FilesPlan:
    """The resource with the ``text`` of its file, and what follows for the keys and the files.

    ``new_values``: the keys that the first host stores. ``keys``: all keys after that, without those of
    ``links``, which are the paths of the symbolic links that become copies. ``left``: the reason for each
    path that is not taken over. ``guards``: lines about what the service's plugin tests.
    """

    resource: Resource
    text: str
    guards: tuple[str, ...]
    new_values: Mapping[str, bytes]
    keys: Snapshot
    links: tuple[str, ...]
    left: Mapping[str, str]


def resource_for(config: AgentConfig, path: str) -> Resource | None:
    """Return the resource that has adopted this file or folder."""
    wanted = os.path.realpath(path)
    adopted = (resource for resource in config.resources if resource.has_whole_files)
    return next((each for each in adopted if os.path.realpath(each.templates[0].top) == wanted), None)


def plan_adoption(draft: Draft, store: Store, request: FilesRequest) -> FilesPlan:
    """Read the files and the keys. Changes nothing. Raises AgentError."""
    resource, text, guards = _resource(draft, request)
    template = resource.templates[0]
    folder, start = os.path.dirname(template.dest), template.copied_key.rpartition("/")[0] + "/"
    try:
        files = whole_files.read_files(Path(request.path))
    except OSError as error:
        raise FilesError(f"{error.filename}: cannot be read: {error.strerror}") from error
    others = _files_of_others(draft.config, resource.name)
    left = files.skipped | files.unusable
    for name in files.values:
        if owner := others.get(os.path.realpath(f"{folder}/{name}")):
            left[name] = f"the resource {owner} writes it"
    own = {name: value for name, value in files.values.items() if name not in left}
    stored = read_keys_of_group(draft.config, store, resource)
    is_first = not any(key.startswith(resource.prefix + start) for key in stored.entries)
    new_values = _first_values(store, resource, files, own) if is_first else {}
    keys = snapshot_with(stored, new_values)
    view, links = View(resource, keys), {}
    for name, value in own.items():
        if not view.exists(start + name):
            left[name] = "it has no key, so it is this host's own"
        elif whole_files.link_target(value) is not None and view.get_bytes(start + name) == value:
            links[f"{folder}/{name}"] = [prefix + start + name for prefix in resource.prefixes]
    return FilesPlan(
        resource=resource,
        text=text,
        guards=guards,
        new_values=new_values,
        keys=snapshot_with(keys, {}, [key for names in links.values() for key in names]),
        links=tuple(links),
        left={f"{folder}/{name}": reason for name, reason in sorted(left.items())},
    )


def _first_values(
    store: Store, resource: Resource, files: whole_files.Files, own: Mapping[str, bytes]
) -> dict[str, bytes]:
    """Return the keys and values with which to upload a host's existing files, ``own``, to the store.

    Files that are private or contain a private key are sealed (encrypted) if their prefix has a key pair.
    Further keys list the executable files, and the private ones that could not be sealed.
    """
    template = resource.templates[0]
    top = resource.prefix + template.copied_key.rpartition("/")[0] + "/"
    values = {top + name: value for name, value in own.items()}
    keys = {name for name, value in own.items() if has_plain_private_key(name, value)}
    private = {name for name in files.private & own.keys() if not has_sealed_text(own[name])}
    sealed = _sealed(store, {top + name: own[name] for name in keys | private})
    lists = {
        whole_files.EXECUTABLE: files.executable & own.keys(),
        whole_files.PRIVATE: {name for name in private - keys if top + name not in sealed},
    }
    for list_name, names in lists.items():
        if names and template.for_each is not None:
            listed = whole_files.names_in(own.get(list_name, b""))
            values[top + list_name] = whole_files.list_value(names | listed)
    return values | sealed


def _sealed(store: Store, values: Mapping[str, bytes]) -> dict[str, bytes]:
    """Encrypt each value with the public key that the store has for its prefix, and return the results by
    key.

    Values without such a public key are left out.
    """
    sealed = {}
    try:
        published = read_public_keys(store.client) if values else {}
        for key in values:
            if prefix := sealing_prefix(to_bytes(key), published):
                sealed[key] = PublicKey.parse(published[prefix], key).seal(key, values[key])
    except PermissionDenied:  # The plan names the keys that stay plain.
        return {}
    except EtcdError as error:
        raise StoreError(f"store: {error}") from error
    return sealed


def _files_of_others(config: AgentConfig, name: str) -> dict[str, str]:
    """Return the resource that writes each real path, except for the resource of this name."""
    found: dict[str, str] = {}
    for resource in (each for each in config.resources if each.name != name):
        dests = [*(each.dest for each in resource.templates), *applier_of(config).manifest(resource).owned]
        found |= dict.fromkeys(map(os.path.realpath, dests), resource.name)
    return found


def _resource(draft: Draft, request: FilesRequest) -> tuple[Resource, str, tuple[str, ...]]:
    """Return the resource, the text of its file, and the lines of the service's plugin."""
    present = resource_for(draft.config, request.path)
    path = present.source if present else f"{draft.confdir}/conf.d/{request.name}.toml"
    if present and present.prefix != draft.config.prefix + request.prefix:
        raise ConfigError(f"{path} takes {request.path} from the prefix {present.prefix}/: use that prefix")
    if not present and (os.path.lexists(path) or request.name in (it.name for it in draft.config.resources)):
        raise ConfigError(f"the resource {request.name} has other files: choose another --name")
    key = "/" if os.path.isdir(request.path) else f"/{os.path.basename(request.path)}"
    fields = {"prefix": literal(request.prefix), "key": literal(key), "dest": literal(request.path)}
    fields["keys"] = ", ".join(map(literal, [key] if key == "/" else [key, f"/{expected_answers.NAME}"]))
    text = tables.read_text(path) if present else _NEW_RESOURCE.format(**fields)
    plugins = PluginSet(draft.config.plugins, builtin_plugins())
    settings, guards = _settings_of_options(request), tuple[str, ...]()
    for plugin in (each for each in _PLUGINS if not present or each in present.plugins):
        attached = text if present else f"{text}\n[plugins.{plugin}]\n"
        if found := _guards_of(plugin, plugins, draft, path, attached, request):
            text, guards = found
            break
    else:
        if request.settings:
            raise ConfigError(f"--conf and --set are for nginx and HAProxy, and neither reads {request.path}")
        if request.container:
            settings = derived.settings(request.container, "none") | settings
    text = with_settings(text, settings, path)
    resource = draft.resource(path, text)
    plugins.check_settings(resource)
    return resource, text, guards


def _guards_of(
    plugin: str, plugins: PluginSet, draft: Draft, path: str, text: str, request: FilesRequest
) -> tuple[str, tuple[str, ...]] | None:
    """Return the text with the plugin's settings, and the plugin's lines; None for another's service."""
    container, given = request.container, dict(request.settings or {})
    if plugin not in plugins.names() or (container and not container.process(*PROGRAMS[plugin])):
        return None
    if container and "conf" in given and plugin == "nginx":
        given["conf"] = container.inside(given["conf"]) or given["conf"]
    settings = derived.settings(container, plugin) if container else {}

    def configured(typed: Mapping[str, Any]) -> str:
        changed = with_settings(text, settings | _of_plugin(plugin, typed), path)
        plugins.check_settings(draft.resource(path, changed))
        return changed

    try:
        text = configured(typed_settings(given, configured))
    except ConfigError:
        if plugin == _PLUGINS[-1]:
            raise
        return None  # The settings may be those of the next plugin.
    candidate = draft.resource(path, text)
    found: Adoption | None = plugins.provide("agent_attach", resource=candidate)
    if found is None:
        return None
    stated = candidate.plugins[plugin]
    new = {name: value for name, value in found.settings.items() if name not in stated}
    return with_settings(text, _of_plugin(plugin, new), path), found.moved


def _of_plugin(plugin: str, settings: Mapping[str, Any]) -> dict[str, Any]:
    return {f"plugins.{plugin}.{name}": value for name, value in settings.items()}


def _settings_of_options(request: FilesRequest) -> dict[str, Any]:
    settings: dict[str, Any] = {
        "reload.unit": request.unit,
        "check.cmd": request.check_cmd and _staged_command(request.check_cmd, request.path),
        "health.http": request.health_url,
    }
    if request.layer:
        settings |= {
            "resource.prefix": "",
            "resource.layers": [request.prefix.replace("%", "%%"), request.layer],
        }
    return {name: value for name, value in settings.items() if value is not None}


def _staged_command(command: str, path: str) -> str:
    """Return a check command with the staged files in place of the path. Raises ConfigError."""
    staged = "${AGENT_FOLDER}" if os.path.isdir(path) else "{{src}}"
    named = re.compile(rf"(?<![\w./-]){re.escape(path)}(?![\w.-])")
    is_quoted = any(named.search(part) for part in command.split("'")[1::2]) and staged != "{{src}}"
    replaced = named.sub(lambda _: staged, command)
    if is_quoted or not re.search(r"AGENT_(FOLDER|SRC)|\{\{\s*\.?src", replaced):
        raise ConfigError(
            f"--check-cmd would test the old files: expected {path} in the command, outside of single quotes"
        )
    return replaced
