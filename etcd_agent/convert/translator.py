"""Translates a Go template to Jinja2 with the same output. Pure.

Some decisions depend on later parts of the template: a variable that a loop assigns must be a namespace,
and no variable may hide a function. So the translation is repeated until a pass learns nothing new.
"""

from __future__ import annotations

import posixpath
import re
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field, replace
from typing import NamedTuple

from etcd_agent.convert import expression, go_parser, layout
from etcd_agent.convert.calls import CONFD, CONSUL_TEMPLATE, Rule
from etcd_agent.convert.expression import (
    ANY,
    INT,
    LIST,
    NIL,
    STRING,
    Expression,
    Untranslatable,
    called,
    literal,
)
from etcd_agent.convert.go_lexer import DELIMITERS, GoAction, SourceError
from etcd_agent.convert.go_parser import (
    Fields,
    Function,
    Literal,
    Node,
    Operand,
    Pipeline,
    Statement,
    Variable,
)
from etcd_agent.convert.layout import Block, Interpolation, Part, Tag, statement
from etcd_agent.convert.names import KEYWORDS, element_noun, jinja_name, noun_of, unused
from etcd_agent.templates import consul, outside
from etcd_agent.templates.functions import FILTERS, FUNCTIONS

_CALLED = re.compile(r"(?<![.\w])(\w+)\(")
_GIVEN = frozenset(
    {*FUNCTIONS, *outside.FUNCTIONS, *consul.READERS, "exists", "get", "gets", "getv", "getvs", "ls", "lsdir"}
)
_PRINTERS = (
    "print",
    "printf",
    "println",
    "toJSON",
    "toJSONPretty",
    "toTOML",
    "toUnescapedJSON",
    "toUnescapedJSONPretty",
    "toYAML",
)
_KEY_READERS = ("key", "keyExists", "keyOrDefault", "ls", "safeLs", "tree", "safeTree")


class Translation(NamedTuple):
    """A template in Jinja2, with what its resource needs.

    problems: lines of the source, and reasons. includes: the files that it includes, by their old names.

    keys: for consul-template, the subtrees that it may read.
    """

    text: str
    problems: list[tuple[int, str]]
    includes: list[str]
    keys: list[str]
    needs_interval: bool


def translate(
    source: str,
    rules: Mapping[str, Rule],
    delimiters: tuple[str, str] = DELIMITERS,
    *,
    is_included: bool = False,
) -> Translation:
    """Translate the text of a Go template.

    ``rules`` is CONFD or CONSUL_TEMPLATE. What cannot be translated becomes a call of ``untranslated``.
    """
    try:
        tree = go_parser.parse(source, delimiters)
    except SourceError as error:
        reason = f"not a Go template: {error}"
        mark = Interpolation(called("untranslated", [literal(f"line {error.line}: {reason}")]).code)
        return Translation(layout.written([mark, f"\n{source}"]), [(error.line, reason)], [], [], False)
    facts = _Facts()
    while True:
        known = facts.size()
        translation = _Pass(tree, rules, facts).run(Expression("dot") if is_included else literal(None))
        facts.reserved |= {*_CALLED.findall(translation.text), *(_GIVEN if translation.includes else ())}
        if facts.size() == known:
            return translation


_Declaration = tuple[Pipeline, str]


@dataclass
class _Facts:
    """What the passes have learned. The sets only grow.

    The declarations of variables that are: read; assigned again; assigned a value of another kind; assigned
    in a loop that they outlast. ``arguments``: the macros, with each kind of argument that they get.
    """

    reserved: set[str] = field(default_factory=lambda: set(KEYWORDS))
    read: set[_Declaration] = field(default_factory=set)
    assigned: set[_Declaration] = field(default_factory=set)
    mixed: set[_Declaration] = field(default_factory=set)
    shared: set[_Declaration] = field(default_factory=set)
    arguments: set[tuple[str, str]] = field(default_factory=set)

    def size(self) -> int:
        return sum(map(len, vars(self).values()))


class _Binding(NamedTuple):
    """What a variable of Go stands for.

    ``name`` is that in Jinja2. ``loops`` is the number of loops around the declaration.
    """

    name: str
    value: Expression
    declaration: _Declaration | None = None
    loops: int = 0


class _Pass:
    def __init__(self, tree: go_parser.ParsedTemplate, rules: Mapping[str, Rule], facts: _Facts) -> None:
        self._tree, self._rules, self._facts = tree, rules, facts
        self._macros: dict[str, str] = {}
        for name in tree.defined:
            self._macros[name] = unused(name.lower(), {*KEYWORDS, *_GIVEN, *self._macros.values()})
        facts.reserved.update(self._macros.values())
        self._scopes: list[dict[str, _Binding]] = []
        self._loops: list[bool] = []  # for each loop around this place: whether break can leave it
        self._before: list[Part] = []  # statements that the present action needs before it
        self._problems: list[tuple[int, str]] = []
        self._includes: list[str] = []
        self._keys: list[str] = []
        self._functions: set[str] = set()

    def run(self, dot: Expression) -> Translation:
        body = self._template(self._tree.body, dot)
        macros = [self._macro(name, nodes) for name, nodes in self._tree.defined.items()]
        head = [Tag(statement("set scratch = scratchpad()"))] if "scratch" in self._functions else []
        needs_interval = not self._functions.isdisjoint((*outside.FUNCTIONS, "timestamp"))
        text = layout.written([*head, *macros, *body])
        return Translation(text, sorted(self._problems), self._includes, self._keys, needs_interval)

    def _template(self, nodes: Sequence[Node], dot: Expression) -> list[Part]:
        self._scopes = [dict.fromkeys(".$", _Binding(dot.code, dot))]
        return self._body(nodes)

    def _macro(self, name: str, nodes: Sequence[Node]) -> Block:
        kinds = {kind for macro, kind in self._facts.arguments if macro == name}
        dot = literal(None)
        if kinds != {NIL}:
            kind = kinds.pop() if len(kinds) == 1 else ANY
            dot = Expression(
                unused(kind if kind in expression.FIELDS else "data", self._facts.reserved), kind
            )
        head = f"macro {self._macros[name]}({'' if dot.kind == NIL else dot.code})"
        return Block("macro", [(head, self._template(nodes, dot))])

    # Variables.

    @contextmanager
    def _scope(self) -> Iterator[None]:
        self._scopes.append({})
        yield
        self._scopes.pop()

    def _new_name(self, wanted: str) -> str:
        """Choose the name of a new variable.

        Jinja2's ``if`` has no scope, so a name must differ from all visible ones.
        """
        visible = {binding.name for scope in self._scopes for binding in scope.values()}
        return unused(wanted, visible | self._facts.reserved)

    def _bind(
        self, variable: str, name: str, value: Expression, pipeline: Pipeline | None = None
    ) -> Expression:
        declaration = (pipeline, variable) if pipeline else None
        known = replace(value, code=name, level="atom", short="", is_constant=False)
        if declaration in self._facts.assigned:
            code = f"{name}.value" if declaration in self._facts.shared else name
            known = Expression(code, ANY if declaration in self._facts.mixed else value.kind)
        self._scopes[-1][variable] = _Binding(name, known, declaration, len(self._loops))
        return known

    def _find(self, variable: str) -> _Binding:
        binding = next((scope[variable] for scope in reversed(self._scopes) if variable in scope), None)
        if binding is None:
            raise Untranslatable(f"the variable {variable} is not declared")
        if binding.declaration:
            self._facts.read.add(binding.declaration)
        return binding

    def _declare(self, variable: str, value: Expression, pipeline: Pipeline, indent: str) -> Expression:
        earlier = self._scopes[-1].get(variable)
        name = earlier.name if earlier else self._new_name(variable)
        code = f"namespace(value={value})" if (pipeline, variable) in self._facts.shared else value.code
        self._before.append(Tag(statement(f"set {name} = {code}"), indent))
        return self._bind(variable, name, value, pipeline)

    def _assign(self, variable: str, value: Expression, indent: str) -> Expression:
        binding = self._find(variable)
        if binding.declaration is None:
            raise Untranslatable("$ cannot be assigned here")
        self._facts.assigned.add(binding.declaration)
        if value.kind != binding.value.kind:
            self._facts.mixed.add(binding.declaration)
        if binding.loops < len(self._loops):
            self._facts.shared.add(binding.declaration)
        self._before.append(Tag(statement(f"set {binding.value} = {value}"), indent))
        return binding.value

    def _keep(self, role: str, value: Expression, indent: str) -> Expression:
        """Bind ``role`` to a variable with the value, which no assignment changes."""
        bindings = (binding for scope in self._scopes for binding in scope.values())
        name = value.code
        if not any(each.name == name and each.declaration not in self._facts.assigned for each in bindings):
            name = self._new_name(value.noun or "value")
            self._before.append(Tag(statement(f"set {name} = {value}"), indent))
        return self._bind(role, name, value)

    # Statements.

    def _body(self, nodes: Sequence[Node]) -> list[Part]:
        outer, parts = self._before, []
        with self._scope():
            for node in nodes:
                self._before = []
                own = [node] if isinstance(node, str) else self._statement(node)
                parts += [*self._before, *own]
        self._before = outer
        return parts

    def _statement(self, node: Statement) -> list[Part]:
        action = node.action
        if node.word == "comment":
            return [Tag(f"{{# {action.source[2:-2].strip().replace('#}', '# }')} #}}", action.indent)]
        if node.word in ("break", "continue"):
            if self._loops[-1:] != [True]:
                return [Interpolation(self._mark(action, f"{node.word} is not in the body of a range").code)]
            return [Tag(statement(node.word), action.indent)]
        if node.word == "template":
            return [Interpolation(self._call_template(node).code)]
        assert node.pipeline is not None
        if node.word:
            with self._scope():
                return (self._range if node.word == "range" else self._condition)(node, node.pipeline)
        value = self._value(node.pipeline, action).shortened()
        if node.pipeline.variables:
            return []
        if (included := self._printed_include(value)) is not None:
            return [Tag(included, action.indent, is_silent=False)]
        try:
            expression.printable(value)
        except Untranslatable as error:
            value = self._mark(action, str(error))
        is_text = value.kind in (STRING, INT, "time") or value.code.startswith("untranslated(")
        return [Interpolation(value.code if is_text else f"{value:filter} | text")]

    def _mark(self, action: GoAction, reason: str) -> Expression:
        self._problems.append((action.line, reason))
        return called("untranslated", [literal(f"{reason} (line {action.line}: {action.source})")])

    def _evaluated(self, pipeline: Pipeline, action: GoAction) -> Expression:
        try:
            return self._pipeline(pipeline)
        except Untranslatable as error:
            return self._mark(action, str(error))

    def _value(self, pipeline: Pipeline, action: GoAction) -> Expression:
        """The value of an action's pipeline, after its declaration or assignment."""
        value = self._evaluated(pipeline, action)
        if pipeline.sign == ":=":
            return self._declare(pipeline.variables[0], value, pipeline, action.indent)
        try:
            return self._assign(pipeline.variables[0], value, action.indent) if pipeline.sign else value
        except Untranslatable as error:
            self._before.append(Interpolation(self._mark(action, str(error)).code))
            return value

    def _call_template(self, node: Statement) -> Expression:
        argument = self._value(node.pipeline, node.action) if node.pipeline else literal(None)
        try:
            return self._call_macro(node.name, argument)
        except Untranslatable as error:
            return self._mark(node.action, str(error))

    def _call_macro(self, name: str, argument: Expression) -> Expression:
        if name not in self._macros:
            raise Untranslatable(f"this file does not define the template {name!r}")
        self._facts.arguments.add((name, argument.kind))
        has_parameter = any(macro == name and kind != NIL for macro, kind in self._facts.arguments)
        return called(self._macros[name], [argument] * has_parameter, STRING)

    def _condition(self, node: Statement, pipeline: Pipeline) -> list[Part]:
        test = self._value(pipeline, node.action)
        with self._scope():
            if node.word == "with":
                test = self._keep(".", test, node.action.indent)
            branches = [(f"if {test:or}", self._body(node.body))]
        match self._body(node.otherwise):
            case [Block("if", [(head, body), *others])]:
                branches += [(f"el{head}", body), *others]
            case [_, *_] as otherwise:
                branches.append(("else", otherwise))
        return [Block("if", branches, node.action.indent)]

    def _range(self, node: Statement, pipeline: Pipeline) -> list[Part]:
        indent = node.action.indent
        values = self._evaluated(pipeline, node.action)
        if pipeline.sign == "=":
            values = self._mark(node.action, "a loop cannot assign to variables outside of it; use :=")
        if values.kind == INT:
            values = called("range", [values], LIST + INT)
        self._loops.append(True)
        with self._scope():
            outer, self._before = self._before, []
            head = self._loop_head(pipeline, values, indent)
            branches = [(head, [*self._before, *self._body(node.body)])]
            self._before = outer
        self._loops[-1] = False
        otherwise = self._body(node.otherwise)
        self._loops.pop()
        if otherwise and layout.has_jump(branches[0][1]):  # Jinja2 runs else if no turn reaches its end
            loop: list[Part] = [Block("for", branches, indent)]
            return [Block("if", [(f"if {values:or}", loop), ("else", otherwise)], indent)]
        return [Block("for", branches + [("else", otherwise)] * bool(otherwise), indent)]

    def _loop_head(self, pipeline: Pipeline, values: Expression, indent: str) -> str:
        """Bind the dot and the variables of a range, and return the ``for`` statement."""
        is_list = values.kind.startswith(LIST)
        *index, element = pipeline.variables or (".",)
        kinds = dict.fromkeys(index, INT if is_list else ANY if values.kind == ANY else STRING)
        if index and (pipeline, index[0]) not in self._facts.read:
            self._bind(index[0], "none", Expression("none", kinds.pop(index[0])), pipeline)
        names = []
        for variable, kind in [*kinds.items(), (element, values.element)]:
            names.append(self._new_name(element_noun(values) if variable == "." else variable))
            value = self._bind(f"loop {len(names)}", names[-1], Expression("", kind, noun=names[-1]))
            if (pipeline, variable) in self._facts.assigned:
                self._declare(variable, value, pipeline, indent)
            else:
                self._bind(variable, names[-1], value, pipeline)
        self._bind(".", names[-1], value)
        source = f"entries({values})" if kinds else f"{values:or}" if is_list else f"values({values})"
        return f"for {', '.join(names)} in {source}"

    # Expressions. They raise Untranslatable.

    def _pipeline(self, pipeline: Pipeline) -> Expression:
        piped: list[Expression] = []
        for head, *operands in pipeline.commands:
            value = self._operand(head, [*map(self._operand, operands), *piped])
            if piped and isinstance(head, Function) and head.name in FILTERS:
                subject = piped[0].shortened()
                if value.code == f"{head.name}({subject})":
                    value = replace(value, code=f"{subject:filter} | {head.name}", level="filter")
            piped = [value]
        return piped[0]

    def _operand(self, operand: Operand, arguments: Sequence[Expression] = ()) -> Expression:
        if isinstance(operand, Function):
            return self._call(operand.name, list(arguments))
        if isinstance(operand, Fields):
            value = self._operand(operand.target)
            for number, name in enumerate(operand.names, 1):
                value = expression.field(value, name, list(arguments) if number == len(operand.names) else [])
            return value
        if arguments:
            raise Untranslatable("only a function takes arguments")
        if isinstance(operand, Literal):
            return literal(operand.value)
        if isinstance(operand, Variable):
            return self._find(operand.name).value
        if operand.variables:
            raise Untranslatable("Jinja2 cannot set a variable within parentheses")
        return self._pipeline(operand)

    def _call(self, name: str, arguments: list[Expression]) -> Expression:
        self._functions.add(name)
        if name == ("include" if self._rules is CONFD else "executeTemplate"):
            if len(arguments) not in (1, 2) or not arguments[0].is_constant:
                raise Untranslatable(f"{name} needs a name in quotes, and at most one argument")
            run = self._include if name == "include" else self._call_macro
            return run(arguments[0].start, (*arguments, literal(None))[1])
        if name not in self._rules:
            raise Untranslatable(f"the function {name} has no equivalent")
        if name in _PRINTERS:
            arguments = [expression.printable(each) for each in arguments]
        value = self._rules[name](arguments)
        if self._rules is CONSUL_TEMPLATE and name in ("service", "services"):
            self._keys.append(consul.SERVICES)
        elif self._rules is CONSUL_TEMPLATE and name in _KEY_READERS:
            key = "/" + arguments[0].start.lstrip("/")
            self._keys.append(key if arguments[0].is_constant else posixpath.dirname(key))
        return replace(value, noun=value.noun or noun_of(name, arguments))

    def _include(self, file: str, dot: Expression) -> Expression:
        file = posixpath.normpath(file.lstrip("/"))
        self._includes.append(file)
        text = statement(f"include {literal(jinja_name(file))}")
        if dot.kind != NIL:
            text = statement(f"with dot = {dot}") + text + statement("endwith")
        name = self._new_name("included")
        self._before.append(Tag(statement(f"set {name}") + text + statement("endset")))
        return self._bind(name, name, Expression(name, STRING))

    def _printed_include(self, value: Expression) -> str | None:
        """The bare ``include``, if the action only prints a file that it has just included."""
        opening = statement(f"set {value}")
        match self._before:
            case [Tag(text)] if text.startswith(opening):
                self._before.clear()
                return text.removeprefix(opening).removesuffix(statement("endset"))
        return None
