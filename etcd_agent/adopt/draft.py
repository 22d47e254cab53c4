"""The agent's configuration as ``adopt`` would leave it.

Nothing here writes the agent's own files: they are loaded from copies in a temporary folder.
"""

from __future__ import annotations

import os
import re
import tempfile
import tomllib
from collections.abc import Sequence
from dataclasses import replace
from pathlib import Path
from typing import Any

from etcd_agent.adopt.place import AgentPlace
from etcd_agent.config.agent_file import load
from etcd_agent.config.toml_edit import literal, with_settings
from etcd_agent.errors import ConfigError
from etcd_agent.hooks.adoption import Adoption
from etcd_agent.model.settings import AgentConfig, Resource, UpstreamCheck

_BARE_KEY = re.compile(r"[A-Za-z0-9_-]+")
_NEW_RESOURCE = """\
#:schema /usr/share/etcd-py-agent/schemas/resource.json
# Written by `etcd-py-agent adopt {plugin}`. You may edit it; a later adopt keeps your changes.
# All keys and settings: /usr/share/doc/etcd-py-agent/docs/reference/plugins/{plugin}.md

[resource]
prefix = {prefix}
keys = []

[plugins.{plugin}]

# After a change of an upstream's servers, its site must answer with a status below 500, or the change is
# rolled back. A later adopt adds the missing checks; enabled = false switches one off.
[health.upstreams]
"""


def new_resource(plugin: str, prefix: str) -> str:
    """The text of a resource file that has no template yet."""
    return _NEW_RESOURCE.format(plugin=plugin, prefix=literal(prefix))


def extended(text: str, resource: Resource, plugin: str, adoption: Adoption) -> str:
    """The text of the resource's file with the keys, settings and templates of the adoption."""
    settings = {f"plugins.{plugin}.{name}": value for name, value in adoption.settings.items()}
    if new := [key for key in adoption.watched if not resource.covers(key)]:
        settings["resource.keys"] = [*resource.keys, *new]
    present = {template.dest for template in resource.templates}  # if a site has lost its include
    templates = (
        _template(dest, contents) for dest, contents in adoption.templates.items() if dest not in present
    )
    return with_settings(text, settings, resource.source).rstrip("\n") + "\n" + "".join(templates)


def with_services(text: str, resource: Resource, plugin: str, keys: Sequence[str]) -> str:
    """The text of the resource's file that also reads these services, which are in one folder."""
    folder = keys[0].rpartition("/")[0]
    settings: dict[str, Any] = {
        "resource.absolute_keys": [*resource.outside_keys, *keys],
        f"plugins.{plugin}.services": folder,
    }
    # An instance that has died must leave all hosts of a group at once.
    urgent = tomllib.loads(text).get("rollout", {}).get("urgent") or []
    if isinstance(urgent, list) and folder not in urgent and resource.trigger is None:
        settings["rollout.urgent"] = [*urgent, folder]
    return with_settings(text, settings, resource.source)


def checked_upstreams(text: str) -> list[str] | None:
    """The names in ``[health.upstreams]`` of the text, also disabled ones; None without that table."""
    upstreams = tomllib.loads(text).get("health", {}).get("upstreams")
    return None if upstreams is None else list(upstreams)


def with_checks(text: str, checks: Sequence[UpstreamCheck]) -> str | None:
    """The text of the resource's file with these checks; None if an inline table is in the way."""
    if checks:
        text = text.rstrip("\n") + "\n" + "".join(map(_check, checks))
    try:
        tomllib.loads(text)
    except tomllib.TOMLDecodeError:
        return None
    return text


def _check(check: UpstreamCheck) -> str:
    fields = {"http": check.http, "host": check.host, "ignore": list(check.ignore)}
    name = check.upstream if _BARE_KEY.fullmatch(check.upstream) else literal(check.upstream)
    lines = (f"{field} = {literal(value)}\n" for field, value in fields.items() if value)
    return f"\n[health.upstreams.{name}]\n{''.join(lines)}"


def _template(dest: str, contents: str) -> str:
    is_plain = contents.isprintable() and "'" not in contents
    text = f"'{contents}'" if is_plain else literal(contents)
    return f"\n[[template]]\ncontents = {text}\ndest = {literal(dest)}\nmake_directories = true\n"


class Draft:
    """Loads the texts of agent.toml and of a resource file before they are written. Raises ConfigError."""

    def __init__(self, place: AgentPlace, agent_text: str) -> None:
        self.place = place
        self.agent_text = agent_text
        with self._folder() as folder:
            confdir = self._load(folder, agent_text).confdir
            # The default is the folder of agent.toml.
            self.confdir = confdir.replace(folder, os.path.dirname(place.path))
            self.config = self._load(folder, self._with_confdir(self.confdir))

    def resource(self, path: str, text: str, *, has_templates: bool = True) -> Resource:
        """The resource whose file ``path`` in conf.d would have this text."""
        with self._folder() as folder:
            real, copy = Path(self.confdir, "conf.d"), Path(folder, "conf.d", os.path.basename(path))
            copy.parent.mkdir()
            copy.write_bytes(os.fsencode(text if has_templates else text + _template(f"{folder}/none", "")))
            for other in (file for file in real.glob("*") if file.name != copy.name):
                copy.with_name(other.name).symlink_to(other)
            resources = self._load(folder, self._with_confdir(folder)).resources
        (found,) = (resource for resource in resources if resource.source == str(copy))
        return replace(found, source=path, templates=found.templates if has_templates else ())

    def _with_confdir(self, confdir: str) -> str:
        return with_settings(self.agent_text, {"confdir": confdir}, self.place.path)

    def _load(self, folder: str, text: str) -> AgentConfig:
        copy = Path(folder, "agent.toml")
        copy.write_bytes(os.fsencode(text))
        try:
            return replace(load(str(copy), self.place.instance), source=self.place.path)
        except ConfigError as error:
            message = str(error).replace(str(copy), self.place.path)
            raise ConfigError(message.replace(folder, os.path.dirname(self.place.path))) from None

    @staticmethod
    def _folder() -> tempfile.TemporaryDirectory[str]:
        return tempfile.TemporaryDirectory(prefix="etcd-py-agent-adopt-")
