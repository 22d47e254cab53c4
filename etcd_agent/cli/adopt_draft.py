"""The agent's configuration as ``adopt`` would leave it, and the one apply that changes a service's files.

Nothing here writes the agent's own files: they are loaded from copies in a temporary folder. The apply is the
agent's usual one, with its checks, reload, health test and rollback. It has a state folder of its own, so it
works beside a running agent, and the administrator's files never become files of the resource.
"""

from __future__ import annotations

import os
import tempfile
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, replace
from pathlib import Path

from etcd_agent.apply.applier import ResourceApplier, exit_status, snapshot_with
from etcd_agent.apply.preview import Change, Preview, preview_of
from etcd_agent.cli.agent_setup import Place
from etcd_agent.cli.samples import literal, with_settings
from etcd_agent.config.agent_file import load
from etcd_agent.daemon.passes import builtin_plugins, make_applier
from etcd_agent.errors import ConfigError, ReloadError
from etcd_agent.hooks.adoption import Adoption
from etcd_agent.hooks.loader import PluginSet
from etcd_agent.hooks.specs import Adapted, hookimpl
from etcd_agent.model.results import NO_KEYS, PassOutcome, Snapshot
from etcd_agent.model.settings import AgentConfig, Resource, Rollout, Template

_NEW_RESOURCE = """\
#:schema /usr/share/etcd-py-agent/schemas/resource.json
# Written by `etcd-py-agent adopt {plugin}`. You may edit it; a later adopt keeps your changes.
# All keys and settings: /usr/share/doc/etcd-py-agent/plugins/{plugin}/README.md

[resource]
prefix = {prefix}
keys = []

[plugins.{plugin}]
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


def _template(dest: str, contents: str) -> str:
    is_plain = contents.isprintable() and "'" not in contents
    text = f"'{contents}'" if is_plain else literal(contents)
    return f"\n[[template]]\ncontents = {text}\ndest = {literal(dest)}\nmake_directories = true\n"


class Draft:
    """Loads the texts of agent.toml and of a resource file before they are written. Raises ConfigError."""

    def __init__(self, place: Place, agent_text: str) -> None:
        self._place = place
        self._agent_text = agent_text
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
            for other in (each for each in real.glob("*") if each.name != copy.name):
                copy.with_name(other.name).symlink_to(other)
            resources = self._load(folder, self._with_confdir(folder)).resources
        (found,) = (each for each in resources if each.source == str(copy))
        return replace(found, source=path, templates=found.templates if has_templates else ())

    def _with_confdir(self, confdir: str) -> str:
        return with_settings(self._agent_text, {"confdir": confdir}, self._place.path)

    def _load(self, folder: str, text: str) -> AgentConfig:
        copy = Path(folder, "agent.toml")
        copy.write_bytes(os.fsencode(text))
        try:
            return replace(load(str(copy), self._place.instance), source=self._place.path)
        except ConfigError as error:
            message = str(error).replace(str(copy), self._place.path)
            raise ConfigError(message.replace(folder, os.path.dirname(self._place.path))) from None

    @staticmethod
    def _folder() -> tempfile.TemporaryDirectory[str]:
        return tempfile.TemporaryDirectory(prefix="etcd-py-agent-adopt-")


class _OwnFiles:
    """A plugin that gives the administrator's files their contents. A template could not hold every byte."""

    def __init__(self, contents: Mapping[str, bytes]) -> None:
        self._contents = contents

    @hookimpl(tryfirst=True)  # the service's plugin reads these files
    def agent_adapt(self) -> Adapted:
        return Adapted(self._contents)


@dataclass(frozen=True, slots=True)
class OneApply:
    """New files of the resource and changes of the administrator's files, as one apply."""

    applier: ResourceApplier
    resource: Resource

    def preview(self, stored: Snapshot = NO_KEYS, values: Mapping[str, bytes] | None = None) -> Preview:
        """With the checks. ``values`` are keys that the store does not have yet."""
        return preview_of(self.applier, self.resource, lambda _: stored, Change(values or {}))

    def run(self, stored: Snapshot = NO_KEYS, values: Mapping[str, bytes] | None = None) -> PassOutcome:
        """Raises an AgentError if the files are as before."""
        outcome = self.applier.run(self.resource, snapshot_with(stored, values or {}))
        if exit_status(outcome):
            raise ReloadError(outcome.error)
        return outcome


@contextmanager
def one_apply(
    config: AgentConfig, resource: Resource, templates: Sequence[Template], files: Mapping[str, bytes]
) -> Iterator[OneApply]:
    """It has the resource's check, reload and health test, but waits for no trigger and no rollout."""
    own = (Template(dest, dest, contents="") for dest in files)
    resource = replace(
        resource,
        templates=(*templates, *own),  # in this order, so that no file includes a missing one
        trigger=None,
        requires=(),
        rollout=Rollout(),
        rollback=replace(resource.rollback, enabled=True, reload=True),
    )
    with tempfile.TemporaryDirectory(prefix="etcd-py-agent-adopt-") as folder:
        config = replace(
            config, state_dir=folder, runtime_dir=folder, resources=(resource,), noop=False, sync_only=False
        )
        plugins = PluginSet(config.plugins, [*builtin_plugins(), ("adopt", _OwnFiles(files))])
        applier = make_applier(config, plugins)
        try:
            yield OneApply(applier, resource)
        finally:
            applier.stop()
