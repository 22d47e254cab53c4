"""The result of a conversion: the files of an agent's folder, and what needs a person."""

from __future__ import annotations

import posixpath
from collections.abc import Mapping
from dataclasses import dataclass, field

from etcd_agent.convert.calls import Rule
from etcd_agent.convert.go_lexer import DELIMITERS
from etcd_agent.convert.names import jinja_name
from etcd_agent.convert.translator import Translation, translate
from etcd_agent.errors import ConfigError


def read_text(path: str) -> str:
    """The file with its line ends unchanged. Raises ConfigError."""
    try:
        with open(path, encoding="utf-8", newline="") as file:
            return file.read()
    except OSError as error:
        raise ConfigError(f"{path}: cannot be read: {error.strerror}") from error
    except ValueError as error:
        raise ConfigError(f"{path}: expected a text in UTF-8") from error


@dataclass
class Conversion:
    """files: texts by their paths below the agent's folder. problems: what must be done by hand.

    notes: settings that are left out without an effect on the rendered files. Both are ``FILE[:LINE]: what``.
    """

    files: dict[str, str] = field(default_factory=dict)
    problems: list[str] = field(default_factory=list)
    notes: list[str] = field(default_factory=list)

    def add_template(
        self,
        name: str,
        origin: str,
        source: str,
        rules: Mapping[str, Rule],
        delimiters: tuple[str, str] = DELIMITERS,
        *,
        is_included: bool = False,
    ) -> Translation:
        """Translate the template ``name``; ``origin`` is for messages. Raises ConfigError."""
        path = posixpath.normpath(f"templates/{jinja_name(name)}")
        if not path.startswith("templates/"):
            raise ConfigError(f"{origin}: expected a file below the folder of the templates")
        translation = translate(source, rules, delimiters, is_included=is_included)
        if path not in self.files:
            self.problems += [f"{origin}:{line}: {reason}" for line, reason in translation.problems]
        if self.files.setdefault(path, translation.text) != translation.text:
            raise ConfigError(f"{origin}: another template becomes {path} too; rename or copy one of them")
        return translation
