"""Finds errors in a template that do not depend on the keys, also in branches that no present key selects.

Jinja2 reports an unknown name or filter, a missing include or a key outside of ``keys`` only when it
evaluates that place. This module searches the parsed template instead. A name is known if any template that
includes this one sets it, or if the template itself tests whether it is defined.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator

import jinja2
from jinja2 import Environment, meta, nodes

from etcd_agent.errors import RenderError
from etcd_agent.model.settings import Template
from etcd_agent.store.keyspace import View
from etcd_agent.templates import outside
from etcd_agent.templates.functions import untranslated
from etcd_agent.templates.go_hint import explained

# Functions that read a key, and the method of ``View`` that checks the key without reading its value.
_READERS = {
    "getv": "exists",
    "get": "exists",
    "exists": "exists",
    "gets": "gets",
    "getvs": "gets",
    "ls": "ls",
    "lsdir": "ls",
    "getBytes": "exists",
}
_REFERENCES = (nodes.Include, nodes.Import, nodes.FromImport, nodes.Extends)


def mistakes(environment: Environment, template: Template, names: Collection[str], view: View) -> list[str]:
    """One line for each error, ``FILE:LINE: what``. ``names`` are the names that the template is given."""
    search = _Search(environment, view)
    known = {*names, *environment.globals, *(("item",) if template.for_each else ())}
    if template.contents is None:
        search.load(template.src, known)
    else:
        search.parse(template.src, template.contents, known)
    return search.found


class _Search:
    """Searches a template and everything that it includes."""

    def __init__(self, environment: Environment, view: View) -> None:
        self.found: list[str] = []
        self._environment = environment
        self._view = view
        self._seen: set[str] = set()

    def load(self, name: str, known: set[str]) -> None:
        """Load and check a template, unless it was seen before. Raises TemplateNotFound."""
        if name in self._seen:
            return
        self._seen.add(name)
        assert self._environment.loader is not None
        try:
            source, _, _ = self._environment.loader.get_source(self._environment, name)
        except jinja2.TemplateSyntaxError as error:  # not UTF-8
            self.found.append(f"{name}:{error.lineno}: {error.message}")
        else:
            self.parse(name, source, known)

    def parse(self, name: str, source: str, known: set[str]) -> None:
        try:
            tree = self._environment.parse(source, name)
            undeclared = (
                _undeclared(self._environment, tree) - known - _asked_for(tree) - _set_in_branches(tree)
            )
        except jinja2.TemplateSyntaxError as error:
            self.found.append(f"{name}:{error.lineno}: {explained(error)}")
            return

        def tell(node: nodes.Node, what: str) -> None:
            self.found.append(f"{name}:{node.lineno}: {what}")

        for variable in tree.find_all(nodes.Name):
            if variable.name in undeclared and variable.ctx == "load":
                tell(variable, f"{variable.name!r} is undefined")
                undeclared.discard(variable.name)
        for each in tree.find_all((nodes.Filter, nodes.Test)):
            kind, there = (
                ("filter", self._environment.filters)
                if isinstance(each, nodes.Filter)
                else ("test", self._environment.tests)
            )
            if each.name not in there:
                tell(each, f"no {kind} named {each.name!r}")
        calls = list(tree.find_all(nodes.Call))
        tested = {_only_key(call, ("exists",)) for call in calls}
        for call in calls:
            reason = self._unwatched(call) or self._never_there(call, tested) or self._refused(call)
            if reason:
                tell(call, reason)
        inner = known | {each.name for each in tree.find_all(nodes.Name) if each.ctx != "load"}
        for reference in tree.find_all(_REFERENCES):
            for missing in self._follow(reference, inner):
                tell(reference, f"template {missing!r} does not exist")

    def _unwatched(self, call: nodes.Call) -> str:
        """Why a key that is written literally in the template cannot be read."""
        if not isinstance(call.node, nodes.Name) or call.node.name not in _READERS or not call.args:
            return ""
        key = call.args[0]
        if not isinstance(key, nodes.Const):
            return ""
        try:
            getattr(self._view, _READERS[call.node.name])(key.value)
        except RenderError as error:
            return str(error)
        return ""

    def _never_there(self, call: nodes.Call, tested: Collection[str]) -> str:
        """The same for a file of confd, which may read such a key with a default, or after a test."""
        key = _only_key(call, ("get", "getv", "getBytes"))
        if not key or key in tested or not self._view.always_fails(key):
            return ""
        return f"key {key!r} lies outside the resource's keys {list(self._view.resource.keys)}: never there"

    def _refused(self, call: nodes.Call) -> str:
        """Why a call fails whatever the keys are."""
        name = call.node.name if isinstance(call.node, nodes.Name) else ""
        if name in outside.FUNCTIONS and self._view.resource.interval_s is None:
            return outside.needs_interval(name)
        if name == "untranslated" and call.args and isinstance(call.args[0], nodes.Const):
            return untranslated(call.args[0].value)
        return ""

    def _follow(self, reference: nodes.Node, known: set[str]) -> Iterator[str]:
        """Search an included template if its name is written literally. Yields the missing ones."""
        if getattr(reference, "ignore_missing", False):
            return
        wanted = reference.template  # type: ignore[attr-defined]
        items = wanted.items if isinstance(wanted, nodes.List | nodes.Tuple) else [wanted]
        choices = [each.value for each in items if isinstance(each, nodes.Const)]
        if len(choices) < len(items):
            return
        for number, name in enumerate(choices, 1):
            try:
                self.load(name, known)
                return
            except jinja2.TemplateNotFound:
                if number == len(choices):
                    yield name


def _only_key(call: nodes.Call, functions: Collection[str]) -> str:
    """The argument of a call of one of these functions, if it is a single literal text; otherwise empty."""
    match call:
        case nodes.Call(node=nodes.Name(name=name), args=[nodes.Const(value=str(key))]) if name in functions:
            return key
    return ""


def _undeclared(environment: Environment, tree: nodes.Template) -> set[str]:
    """The variables that a template does not declare, as Jinja2's ``find_undeclared_variables``, but without
    evaluating constants such as 10 ** 10 ** 7.
    """
    generator = meta.TrackingCodeGenerator(environment)
    generator.optimizer = None
    generator.visit(tree)
    return generator.undeclared_identifiers


def _asked_for(tree: nodes.Template) -> set[str]:
    """Names that the template tests with ``is defined``, or for which it has a default."""
    tests = (each for each in tree.find_all(nodes.Test) if each.name in ("defined", "undefined"))
    defaults = (each for each in tree.find_all(nodes.Filter) if each.name in ("default", "d"))
    return {each.node.name for each in (*tests, *defaults) if isinstance(each.node, nodes.Name)}


def _set_in_branches(tree: nodes.Template) -> set[str]:
    """Names that an ``if`` sets. Jinja2 counts them as undeclared, even if only that branch reads them."""
    sets = (
        each
        for branch in tree.find_all(nodes.If)
        for each in branch.find_all((nodes.Assign, nodes.AssignBlock))
    )
    return {name.name for each in sets for name in each.find_all(nodes.Name) if name.ctx == "store"}
