"""Chooses the names of variables, macros and files of a translation. Pure."""

from __future__ import annotations

import itertools
import re
from collections.abc import Container, Sequence

from etcd_agent.convert.expression import FIELDS, INT, Expression

KEYWORDS = frozenset(
    {"and", "or", "not", "in", "is", "if", "else", "true", "false", "none", "True", "False", "None"}
    | {"loop", "self", "super", "caller", "varargs", "kwargs", "namespace", "range", "dot", "scratch"}
)
"""What Jinja2 or the translation gives a meaning."""


def unused(wanted: str, taken: Container[str]) -> str:
    """An identifier like ``wanted``, with a number if that is taken."""
    stem = re.sub(r"\W+", "_", wanted, flags=re.ASCII).strip("_").lstrip("0123456789") or "value"
    numbered = (f"{stem}_{number}" for number in itertools.count(2))
    return next(name for name in itertools.chain([stem], numbered) if name not in taken)


def noun_of(function: str, arguments: Sequence[Expression]) -> str:
    """A name for the result of a call: the last word of the key that it reads, if any."""
    if not arguments:
        return ""
    is_key = arguments[0].is_constant and (function != "printf" or "/" in arguments[0].start)
    words = re.findall(r"(?<![%\w])[A-Za-z]\w+", arguments[0].start) if is_key else []
    return words[-1].lower() if words else arguments[0].noun


def element_noun(values: Expression) -> str:
    """A name for the variable of a loop."""
    for plural, singular in (("ies$", "y"), ("sses$", "ss"), ("(?<![su])s$", "")):
        if re.search(plural, values.noun):
            return re.sub(plural, singular, values.noun)
    return values.element if values.element in FIELDS else "number" if values.element == INT else "entry"


def jinja_name(file: str) -> str:
    """The name of a template's translation: ``nginx.conf.tmpl`` -> ``nginx.conf.j2``."""
    return re.sub(r"\.(tmpl|ctmpl|gotmpl|tpl|template)$", "", file) + ".j2"


def resource_name(wanted: str, files: Container[str]) -> str:
    """A valid name of a resource, whose file is not among ``files`` yet."""
    stem = re.sub(r"[^\w.-]+", "-", wanted, flags=re.ASCII).lstrip("._-") or "resource"
    numbered = (f"{stem}-{number}" for number in itertools.count(2))
    return next(name for name in itertools.chain([stem], numbered) if f"conf.d/{name}.toml" not in files)
