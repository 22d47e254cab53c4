"""The samples of resource files in ``etcd_agent/samples``.

The packages install the samples in ``conf.d``, and ``init`` adapts one of them. A sample is a valid resource
file. Its second line describes it, and comment lines of the form ``#   /KEY=VALUE`` are keys to try it with.
A line ``# The agent's unit needs: DIRECTIVE=VALUE`` goes into the drop-in. The indented lines after
``# Before the agent starts:`` are for a shell.
"""

from __future__ import annotations

import os
import re
import shlex
import tomllib
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from importlib import resources
from pathlib import Path
from typing import Any

import tomlkit

from etcd_agent.cli import targets
from etcd_agent.config.toml_edit import literal, with_settings
from etcd_agent.errors import ConfigError
from etcd_agent.systemd import units

_FOLDER = resources.files("etcd_agent") / "samples"
_SUFFIX = ".toml.sample"
_EXAMPLE = re.compile(r"^#   (/[^=\n]*)=(.*)$", re.MULTILINE)
_DIRECTIVE = re.compile(r"^# The agent's unit needs: (.*)$", re.MULTILINE)
_PREPARATION = re.compile(r"^# Before the agent starts:\n((?:#   .*\n)+)", re.MULTILINE)
_PLUGINS_WITH_UNIT = ("systemd", "zones", "rsyslog", "keepalived")
"""They know whether their service needs a restart, so ``[reload]`` must not replace them."""
_SOURCES_OF_LINES = ("database:env.j2", "database:jdbc.properties.j2", "database:spring.properties.j2")
_VARIABLE = re.compile(rb"^(?:export +)?[A-Z][A-Z0-9_]*=", re.MULTILINE)
_SECTION = re.compile(rb"^\[\w[^\n]*\]\s*$", re.MULTILINE)
_FIRST_TEMPLATE = "\n[[template]]\n"
_RELOAD = "\n# What makes the program read the file again."
OWN_TEMPLATE = "template"
"""The sample without a plugin."""


@dataclass(frozen=True, slots=True)
class Sample:
    """The text of a resource file."""

    text: str

    @property
    def summary(self) -> str:
        return self.text.splitlines()[1].removeprefix("# ")

    @property
    def prefix(self) -> str:
        return str(tomllib.loads(self.text)["resource"]["prefix"])

    @property
    def templates(self) -> list[dict[str, Any]]:
        return list(tomllib.loads(self.text)["template"])

    @property
    def target(self) -> str:
        """The destination of the first template."""
        return str(self.templates[0]["dest"])

    @property
    def targets(self) -> list[str]:
        """The destinations of all templates."""
        return [template["dest"] for template in self.templates]

    @property
    def source(self) -> str:
        """The ``src`` of the first template."""
        return str(self.templates[0]["src"])

    @property
    def plugin(self) -> str:
        """The plugin of the first template; "" if it has none."""
        return self.source.rpartition(":")[0]

    @property
    def examples(self) -> dict[str, str]:
        """Values by absolute key."""
        return dict(_EXAMPLE.findall(self.text))

    @property
    def directives(self) -> list[str]:
        """Lines for the section [Service] of the agent's unit."""
        return _DIRECTIVE.findall(self.text)

    @property
    def unit(self) -> str | None:
        """The unit of the plugin "systemd", which has no default; None for other plugins."""
        unit: str | None = tomllib.loads(self.text).get("plugins", {}).get("systemd", {}).get("unit")
        return unit

    @property
    def plugin_has_unit(self) -> bool:
        """Whether the plugin itself knows the unit of its service."""
        return self.plugin in _PLUGINS_WITH_UNIT

    def preparation(self, target: str) -> list[str]:
        """Lines for a shell that make the service read ``target``; for another folder only their comments."""
        lines = [line.removeprefix("#   ") for line in "".join(_PREPARATION.findall(self.text)).splitlines()]
        lines = [line.replace(self.target, shlex.quote(target)) for line in lines]
        if os.path.dirname(target) == os.path.dirname(self.target):
            return lines
        return [line for line in lines if line.startswith("#")]

    def with_unit(self, unit: str, path: str) -> str:
        """The text with the unit to reload. Raises ConfigError, which names ``path``."""
        if self.plugin in _PLUGINS_WITH_UNIT:
            return with_settings(self.text, {f"plugins.{self.plugin}.unit": units.full_name(unit)}, path)
        settings = {"reload.unit": unit}
        if self._needs_restart:
            settings["reload.action"] = "restart"
        return with_settings(self.text, settings, path)

    def with_units(self, names: Sequence[str], path: str) -> str:
        """The text with a command that reloads several units. Raises ConfigError, which names ``path``."""
        if self.plugin in _PLUGINS_WITH_UNIT:
            raise ConfigError(f"{path}: the plugin {self.plugin} serves one unit; expected one --reload")
        verb = units.RESTART if self._needs_restart else units.RELOAD
        return with_settings(self.text, {"reload.cmd": shlex.join(["systemctl", verb, *names])}, path)

    @property
    def _needs_restart(self) -> bool:
        # A process gets its environment only at its start.
        return any(template.get("src", "").endswith(":env.j2") for template in self.templates)

    def default_target(self, unit: str | None) -> str:
        """The destination; that of a drop-in is in the folder of ``unit``."""
        return (
            self.target.replace(f"/{self.unit}.d/", f"/{units.full_name(unit)}.d/") if unit else self.target
        )

    def with_source(self, source: str) -> Sample:
        """The sample with another ``src`` for its first template."""
        document: Any = tomlkit.parse(self.text)
        document["template"][0]["src"] = source
        return Sample(document.as_string())

    def with_template_settings(self, number: int, settings: Mapping[str, Any]) -> Sample:
        """The sample with these settings in a template that has a mode. New ones follow that line."""
        document: Any = tomlkit.parse(self.text)
        template = document["template"][number]
        if not settings:
            return self
        template["mode"] = settings["mode"]
        lines = (f"{name} = {literal(value)}\n" for name, value in settings.items() if name != "mode")
        template["mode"].trivia.trail += "".join(lines)
        text = document.as_string()
        return Sample(re.sub(r"(?m)^#group = .*\n", "", text) if "group" in settings else text)

    def keeping_other_lines(self, template: Mapping[str, Any], content: bytes) -> Sample:
        """The sample that shares a template's file with the lines of others, if the format allows that."""
        own = template.get("src", "")
        source = targets.source_for(own.rpartition(":")[0], template["dest"])
        if source is None and _VARIABLE.search(content) and not _SECTION.search(content):
            source = own  # the name does not tell, as that of shop.conf, but the content does
        if source not in _SOURCES_OF_LINES:
            return self
        return Sample(with_settings(self.text, {"plugins.database.keep_other_lines": True}, self.target))

    def with_database(self, database: Sample) -> Sample:
        """Return this sample of the plugin "files" merged with the sample ``database``, as one resource for
        both files.
        """
        needs = database.text[: database.text.index(_FIRST_TEMPLATE)].rpartition("\n\n")[2]
        tables = database.text[database.text.index(_FIRST_TEMPLATE) : database.text.index(_RELOAD)]
        template, header, settings = tables.partition("\n[plugins.database]\n")
        text = (
            self.text.replace(_FIRST_TEMPLATE, f"\n{needs}{_FIRST_TEMPLATE}")
            .replace("\n[plugins.files]\n", f"{template}\n[plugins.files]\n")
            .replace(_RELOAD, header + settings + _RELOAD)
        )
        joined = Sample(text).with_examples(self.examples | database.examples)
        return joined.with_settings({"plugins.files.exclude": ["/databases"]})

    def with_settings(self, settings: Mapping[str, Any]) -> Sample:
        """The sample with these settings, by their dotted names."""
        return Sample(with_settings(self.text, settings, self.target))

    def with_values(self, replacements: Mapping[str, str]) -> Sample:
        """The sample with other texts in place of these, in whichever setting."""
        document: Any = tomlkit.parse(self.text)
        _replace_values(document, replacements)
        return Sample(document.as_string())

    def with_examples(self, examples: Mapping[str, str]) -> Sample:
        """The sample with other keys to try."""
        present = list(_EXAMPLE.finditer(self.text))
        lines = "\n".join(f"#   {key}={value}" for key, value in examples.items())
        return Sample(self.text[: present[0].start()] + lines + self.text[present[-1].end() :])

    def adapted(self, prefix: str, target: str) -> Sample:
        """The sample with other keys and another destination. Further destinations move to its folder."""
        document: Any = tomlkit.parse(self.text.replace(f"\n#   {self.prefix}/", f"\n#   {prefix}/"))
        document["resource"]["prefix"] = prefix
        folder = os.path.dirname(target)
        moved = {
            template["dest"]: os.path.join(folder, os.path.basename(template["dest"]))
            for template in self.templates
        }
        moved[self.target] = target
        old_folder = os.path.dirname(self.target)
        if old_folder.endswith(".service.d") and folder.endswith(".d"):  # the unit of a drop-in
            moved[Path(old_folder).stem] = Path(folder).stem
        if self.target.endswith(".cfg"):
            # HAProxy loads a folder's *.cfg. In the folder of its main file it would load that one twice.
            loads_folder = target.endswith(".cfg") and folder != os.path.dirname(old_folder)
            moved[old_folder] = folder if loads_folder else target
        if source := targets.source_for(self.plugin, target):
            moved[self.source] = source
        _replace_values(document, moved)
        for template in document["template"]:
            template.pop("make_directories", None)  # `init` makes the folder itself
            if Path(os.path.realpath(folder)).parent.is_relative_to("/run"):  # but each boot removes that
                template["make_directories"] = True
        text = document.as_string()
        if source == "database:my.cnf.j2":  # the example key is for PostgreSQL
            text = text.replace('={"host"', '={"engine": "mysql", "host"')
        return Sample(text)


def _replace_values(holder: dict[str, Any] | list[Any], replacements: Mapping[str, str]) -> None:
    """Replace strings at any depth: the settings of a plugin may name a destination too."""
    place: Any
    for place, value in list(holder.items() if isinstance(holder, dict) else enumerate(holder)):
        if isinstance(value, dict | list):
            _replace_values(value, replacements)
        elif value in replacements:
            holder[place] = replacements[value]


def is_same_request(present: str, text: str) -> bool:
    """Whether two resource files differ only in what ``init`` derives from the host, or in its defaults.

    A script may run the same ``init`` again, after the agent has changed the target or was upgraded.
    """

    def requested(document: dict[str, Any]) -> dict[str, Any]:
        document.pop("probe", None)
        document.get("resource", {}).pop("full_bake", None)
        document.get("plugins", {}).get("database", {}).pop("keep_other_lines", None)
        templates = document.get("template")
        for template in templates if isinstance(templates, list) else ():
            for name in ("owner", "group", "mode"):
                template.pop(name, None)
        return document

    return requested(tomllib.loads(present)) == requested(tomllib.loads(text))


def samples() -> dict[str, Sample]:
    """All samples by name. Except for ``OWN_TEMPLATE``, each attaches a plugin."""
    files = sorted((each for each in _FOLDER.iterdir() if each.name.endswith(_SUFFIX)), key=lambda f: f.name)
    return {each.name.removesuffix(_SUFFIX): Sample(each.read_text("utf-8")) for each in files}


def template_text() -> str:
    """The template of the sample ``OWN_TEMPLATE``."""
    return (_FOLDER / "app.conf.j2.sample").read_text("utf-8")
