"""The samples of resource files in ``etcd_agent/samples``, and changes to TOML text that keep its comments.

The packages install the samples in ``conf.d``, and ``init`` adapts one of them. A sample is a valid resource
file. Its second line describes it, and comment lines of the form ``#   /KEY=VALUE`` are keys to try it with.
A line ``# The agent's unit needs: DIRECTIVE=VALUE`` goes into the drop-in.
"""

from __future__ import annotations

import os
import re
import tomllib
from collections.abc import Mapping
from dataclasses import dataclass
from importlib import resources
from typing import Any

import tomli_w

from etcd_agent.errors import ConfigError

_FOLDER = resources.files("etcd_agent") / "samples"
_SUFFIX = ".toml.sample"
_EXAMPLE = re.compile(r"^#   (/[^=\n]*)=(.*)$", re.MULTILINE)
_DIRECTIVE = re.compile(r"^# The agent's unit needs: (.*)$", re.MULTILINE)
_HEADER = re.compile(r"^#?\[", re.MULTILINE)
_FORMATS = {".yaml": "yaml", ".yml": "yaml", ".toml": "toml", ".ini": "ini", ".env": "env"}
"""The template of the plugin "files", by the suffix of the destination."""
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

    def with_unit(self, unit: str, path: str) -> str:
        """The text with the unit to reload. Raises ConfigError, which names ``path``."""
        if self.unit is not None:
            return self.text.replace(f"unit = {literal(self.unit)}", f"unit = {literal(unit)}")
        return with_settings(self.text, {"reload.unit": unit}, path)

    def adapted(self, prefix: str, target: str) -> Sample:
        """The sample with other keys and another destination. Further destinations move to its folder."""
        text = re.sub(rf"(?m)^#   {re.escape(self.prefix)}/", lambda _: f"#   {prefix}/", self.text)
        text = text.replace(f"= {literal(self.prefix)}", f"= {literal(prefix)}", 1)
        for number, template in enumerate(self.templates):
            beside = os.path.join(os.path.dirname(target), os.path.basename(template["dest"]))
            text = text.replace(literal(template["dest"]), literal(beside if number else target))
        old_folder, new_folder = (os.path.basename(os.path.dirname(each)) for each in (self.target, target))
        if old_folder.endswith(".service.d") and new_folder.endswith(".d"):
            text = text.replace(literal(old_folder[:-2]), literal(new_folder[:-2]))  # the unit of a drop-in
        if self.templates[0]["src"] == "files:json.j2" and (
            kind := _FORMATS.get(os.path.splitext(target)[1])
        ):
            text = text.replace("files:json.j2", f"files:{kind}.j2")
        return Sample(text)


def samples() -> dict[str, Sample]:
    """All samples by name. Except for ``OWN_TEMPLATE``, each attaches a plugin."""
    files = sorted((each for each in _FOLDER.iterdir() if each.name.endswith(_SUFFIX)), key=lambda f: f.name)
    return {each.name.removesuffix(_SUFFIX): Sample(each.read_text("utf-8")) for each in files}


def template_text() -> str:
    """The template of the sample ``OWN_TEMPLATE``."""
    return (_FOLDER / "app.conf.j2.sample").read_text("utf-8")


def literal(value: str | bool | list[str]) -> str:
    """A value as TOML, on one line."""
    if isinstance(value, list):
        return f"[{', '.join(map(literal, value))}]"
    return tomli_w.dumps({"v": value}).removeprefix("v = ").rstrip("\n")


def with_settings(text: str, settings: Mapping[str, Any], path: str) -> str:
    """TOML text with settings ("nodes", "report.enabled") changed; None turns one into a comment.

    A setting replaces its line, also one that is a comment. Raises ConfigError, which names ``path``, if the
    text is written in a way that needs more than that.
    """
    for name, value in settings.items():
        table, _, key = name.rpartition(".")
        try:
            wanted = tomllib.loads(text)
            holder = wanted
            for part in filter(None, table.split(".")):
                holder = holder.setdefault(part, {})
            if holder.get(key) == value:
                continue
            holder.pop(key, None)
            holder.update({} if value is None else {key: value})
            text = _with_line(text, table, key, value)
            done = tomllib.loads(text) == wanted
        except (tomllib.TOMLDecodeError, AttributeError):  # the latter: the table is another kind of value
            done = False
        if not done:
            remedy = f"remove {name}" if value is None else f"set {name} = {literal(value)}"
            raise ConfigError(f"{path}: cannot be changed line by line; {remedy} with an editor")
    return text


def _with_line(text: str, table: str, key: str, value: Any) -> str:
    start = 0
    if table:
        header = _line(text, rf"\[{table}\]")
        if header is None:
            return f"{text.rstrip()}\n\n[{table}]\n{key} = {literal(value)}\n"
        text = f"{text[: header.start()]}[{table}]{text[header.end() :]}"
        start = header.start() + len(f"[{table}]")
    following = _HEADER.search(text, start)
    end = following.start() if following else len(text)
    old = _line(text[:end], rf"{key} *=.*", start)
    if old is not None:
        new = f"#{old[0]}" if value is None else f"{key} = {literal(value)}"
        return text[: old.start()] + new + text[old.end() :]
    if value is None:
        return text
    # A comment directly above the next header belongs to that header.
    body = re.sub(r"(\n#.*)*\n\Z", "", text[start:end]) if following else text[start:end]
    at = start + len(body.rstrip("\n"))
    before = f"{text[:at]}\n" if at else ""
    return f"{before}{key} = {literal(value)}\n" + text[at:].removeprefix("\n")


def _line(text: str, pattern: str, start: int = 0) -> re.Match[str] | None:
    """The first line that starts with ``pattern``, or else the first that is a comment of such a line."""
    found = (re.compile(f"^{mark}{pattern}", re.MULTILINE).search(text, start) for mark in ("", "#"))
    return next(filter(None, found), None)
