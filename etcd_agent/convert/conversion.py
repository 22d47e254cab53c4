"""The result of a conversion: the files of an agent's folder, and what needs a person."""

from __future__ import annotations

import os
import posixpath
from collections.abc import Mapping
from dataclasses import dataclass, field

from etcd_agent.convert.calls import Rule
from etcd_agent.convert.go_lexer import DELIMITERS
from etcd_agent.convert.names import jinja_name
from etcd_agent.convert.translator import Translation, translate
from etcd_agent.errors import ConfigError
from etcd_common import textfiles


def read_text(path: str) -> str:
    """A template, with its line ends and its byte order mark unchanged. Raises ConfigError."""
    try:
        with open(path, "rb") as file:
            return textfiles.decode(file.read())
    except OSError as error:
        raise ConfigError(f"{path}: cannot be read: {error.strerror}") from error
    except textfiles.TextError as error:
        raise ConfigError(error.located(path)) from error
    except ValueError as error:
        raise ConfigError(f"{path!r}: not the name of a file") from error


@dataclass
class Conversion:
    """The result of converting a configuration.

    files: texts by their paths below the agent's folder. problems: what must be done by hand.

    notes: settings and files that are left out without an effect on the rendered files.
    Both are ``FILE[:LINE]: what``.
    """

    files: dict[str, str] = field(default_factory=dict)
    problems: list[str] = field(default_factory=list)
    notes: list[str] = field(default_factory=list)
    templates: set[str] = field(default_factory=set)
    """The real paths of the templates that were read."""

    def files_below(self, folder: str) -> list[str]:
        """All files, sorted, also hidden and linked ones. A file with several names has its shortest one."""

        def unreadable(error: OSError) -> None:
            if not isinstance(error, FileNotFoundError):
                self.problems.append(f"{error.filename}: cannot be read: {error.strerror}; it is left out")

        found: dict[str, str] = {}
        for at, folders, names in os.walk(folder, onerror=unreadable, followlinks=True):
            above = f"{os.path.realpath(at)}/"
            folders[:] = [
                each for each in folders if not above.startswith(os.path.realpath(f"{at}/{each}") + "/")
            ]
            for path in (os.path.join(at, name) for name in names):
                real = os.path.realpath(path)
                found[real] = min(
                    found.get(real, path), path, key=lambda each: (each.count("/"), len(each), each)
                )
        return sorted(found.values())

    def read_template(self, path: str) -> str:
        """Read a template, and note that it is used. Raises ConfigError."""
        text = read_text(path)
        self.templates.add(os.path.realpath(path))
        return text

    def is_template(self, path: str) -> bool:
        return os.path.realpath(path) in self.templates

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
            raise ConfigError(f"{origin}: expected a file below the directory of the templates")
        translation = translate(source, rules, delimiters, is_included=is_included)
        if path not in self.files:
            self.problems += [f"{origin}:{line}: {reason}" for line, reason in translation.problems]
        if self.files.setdefault(path, translation.text) != translation.text:
            raise ConfigError(f"{origin}: another template becomes {path} too; rename or copy one of them")
        return translation
