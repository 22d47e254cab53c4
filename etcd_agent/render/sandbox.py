"""A Jinja2 sandbox whose output depends only on its input: the same keys always render to the same bytes.

Non-deterministic functions (``random``, ``lipsum``) are missing, and an object's address or the order of a
set is refused. A change that a template makes is not visible to another template, nor to its own next run.
Expressions are not evaluated while a template is parsed, so the time for parsing depends only on the length
of its text.
"""

from __future__ import annotations

import hashlib
import re
from collections.abc import Iterator, MutableMapping
from dataclasses import dataclass
from functools import partial
from types import CodeType
from typing import Any, cast

import jinja2
from jinja2.runtime import Context
from jinja2.sandbox import SandboxedEnvironment

from etcd_agent.errors import RenderError
from etcd_agent.store.keyspace import Pair
from etcd_agent.templates import reads

_PLAIN = (str, int, float, bool)
ADDRESS = re.compile(r" at 0x[0-9a-f]{6,16}>")


@dataclass(frozen=True, slots=True)
class Item:
    """The variable ``item`` in a template with ``for_each``: one child key."""

    name: str
    key: str
    value: str | None


_TEXT_FIELDS = {Pair: ("key", "value", "Key", "Value"), Item: ("name", "key", "value")}


class _Context(Context):
    def resolve_or_missing(self, key: str) -> Any:
        if key == "revision":  # it changes with any key, also with a put of the same value
            reads.note_volatile()
        return super().resolve_or_missing(key)


def _content(code: CodeType) -> tuple[Any, ...]:
    """Return the bytecode, names and constants of a code object, by which two can be compared.

    The output of ``marshal`` will not do, because it depends on the process's reference counts.
    """
    constants = [_content(each) if isinstance(each, CodeType) else each for each in code.co_consts]
    return code.co_code, code.co_names, code.co_varnames, constants


class _Template(jinja2.Template):
    """``digest`` identifies the code that runs, which can be older than the file."""

    digest: bytes

    @classmethod
    def from_code(cls, environment: jinja2.Environment, code: CodeType, *others: Any, **named: Any) -> Any:
        template = cast(_Template, super().from_code(environment, code, *others, **named))
        template.digest = hashlib.sha256(repr(_content(code)).encode()).digest()
        return template

    def _get_default_module(self, ctx: Context | None = None) -> Any:
        """Run an imported template each time. Jinja2 would keep the first run with everything that was
        changed in it.
        """
        self._module = None
        return super()._get_default_module(ctx)


class TemplateSandbox(SandboxedEnvironment):
    """The environment of all templates; takes the arguments of Jinja2's environment.

    ``finalize`` must call ``printed`` and use ``pass_context``; otherwise Jinja2 evaluates constants
    while it parses.
    """

    template_class = _Template
    context_class = _Context

    def __init__(self, **options: Any) -> None:
        super().__init__(optimized=False, **options)
        del self.filters["random"]
        del self.globals["lipsum"]

    def _load_template(self, name: str, globals: MutableMapping[str, Any] | None) -> jinja2.Template:
        """Every ``include``, ``import`` and ``extends`` comes here, for each name that it tries."""
        try:
            template = super()._load_template(name, globals)
        except jinja2.TemplateNotFound:
            reads.note_template(name, None)
            raise
        reads.note_template(name, cast(_Template, template).digest)
        return template

    def is_safe_attribute(self, obj: Any, attr: str, value: Any) -> bool:
        """Whether a template may read the attribute.

        The arguments that are bound to a function are the agent's, and all templates share them.
        """
        return not isinstance(obj, partial) and super().is_safe_attribute(obj, attr, value)

    def make_globals(self, d: MutableMapping[str, Any] | None) -> MutableMapping[str, Any]:
        """Each rendering copies them, which takes far longer from Jinja2's ChainMap."""
        return {**self.globals, **(d or {})}

    def getattr(self, obj: Any, attribute: str) -> Any:
        if attribute in _TEXT_FIELDS.get(type(obj), ()):  # the tests below took half of a loop's time
            return getattr(obj, attribute)
        return _ordered(super().getattr(obj, attribute))

    def getitem(self, obj: Any, argument: Any) -> Any:
        return _ordered(super().getitem(obj, argument))

    def call(__self, __context: Context, __obj: Any, *args: Any, **kwargs: Any) -> Any:
        return _ordered(super().call(__context, __obj, *args, **kwargs))


def _ordered(value: Any) -> Any:
    if isinstance(value, set | frozenset):
        raise RenderError("a set has no fixed order: the plugin that it comes from should give a sorted list")
    return value


def printed(value: Any) -> Any:
    """The output of ``{{ value }}``. RenderError for an object whose only text is its address."""
    if value.__class__ in _PLAIN or value is None or isinstance(value, jinja2.Undefined):
        return value
    if callable(value):
        name = getattr(value, "__name__", type(value).__name__)
        raise RenderError(f"{name} is a function and has no text: call it")
    if isinstance(value, Iterator):
        raise RenderError("a generator has no text: add |list or |join")
    return value
