"""How each function of Go, confd and consul-template is written in Jinja2. Pure.

A rule gets the translated arguments and returns the expression, or raises Untranslatable.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping
from dataclasses import replace
from typing import NoReturn

from etcd_agent.convert.expression import (
    ANY,
    BOOL,
    FLOAT,
    INT,
    LIST,
    MAP,
    STRING,
    Expression,
    Untranslatable,
    called,
    common_kind,
    element_of,
    entry,
    literal,
)

Arguments = list[Expression]
Rule = Callable[[Arguments], Expression]
_STRINGS = LIST + STRING
_RARE_VERB = re.compile(
    r"%%|(%[-+# 0-9.*]*[TpO]|%[-+ 0]*#[-+ 0-9.*]*[vqegfEGFU]|%[-0]*\+[-0-9.]*q|% [#0-9.]*[xX])"
)


def _count(arguments: Arguments, least: int, most: int | None = None) -> None:
    if len(arguments) < least or (most is not None and len(arguments) > most):
        raise Untranslatable(f"the function does not take {len(arguments)} arguments")


def _form(pattern: str, kind: str | None, level: str = "atom", *, takes_nil: bool = False) -> Rule:
    """A rule from a format string with the arguments by number. Kind None: that of the arguments."""
    count = len(set(re.findall(r"\{([0-9])", pattern)))

    def rule(arguments: Arguments) -> Expression:
        _count(arguments, count, count)
        given = arguments if takes_nil else [each.shortened() for each in arguments]
        return Expression(pattern.format(*given), kind or common_kind(arguments), level)

    return rule


def _same(kind: str | None, names: str) -> dict[str, Rule]:
    """Functions that have the same name and arguments here."""

    def rule_of(name: str) -> Rule:
        return lambda arguments: called(
            name, [each.shortened() for each in arguments], kind or common_kind(arguments)
        )

    return {name: rule_of(name) for name in names.split()}


def _refused(reason: str, names: str) -> dict[str, Rule]:
    def rule(_: Arguments) -> NoReturn:
        raise Untranslatable(reason)

    return dict.fromkeys(names.split(), rule)


def _chain(word: str) -> Rule:
    def rule(arguments: Arguments) -> Expression:
        _count(arguments, 1)
        return Expression(
            f" {word} ".join(format(each, word) for each in arguments), common_kind(arguments), word
        )

    return rule


def _equal(arguments: Arguments) -> Expression:
    _count(arguments, 2)
    first, *others = arguments
    test = f"== {others[0]:sum}" if len(others) == 1 else f"in {_list(others)}"
    return Expression(f"{first:sum} {test}", BOOL, "compare")


def _list(arguments: Arguments) -> Expression:
    return Expression(f"[{', '.join(each.code for each in arguments)}]", LIST + common_kind(arguments))


def _map(arguments: Arguments) -> Expression:
    if len(arguments) % 2:
        raise Untranslatable("a map needs a value for each name")
    pairs = (f"{name}: {value}" for name, value in zip(arguments[::2], arguments[1::2], strict=True))
    return Expression(f"{{{', '.join(pairs)}}}", MAP + ANY)


def _index(arguments: Arguments) -> Expression:
    _count(arguments, 1)
    value, *steps = arguments
    for number, step in enumerate(steps):
        if step.is_constant and not value.kind.startswith(LIST):
            value = entry(value, step.start)
        elif value.kind.startswith(LIST) and value.element != ANY and step.code.isdecimal():
            value = Expression(f"{value.shortened():atom}[{step}]", value.element)
        elif value.kind.startswith(MAP) and value.element != ANY:
            value = element_of(value, step)
        else:
            is_listed = value.kind.startswith(LIST) and number == len(steps) - 1
            return called("index", [value, *steps[number:]], value.element if is_listed else ANY)
    return value


def _length(arguments: Arguments) -> Expression:
    _count(arguments, 1, 1)
    is_collection = arguments[0].kind.startswith((LIST, MAP))  # the length of a text counts bytes
    return (_form("{0:filter} | length", INT, "filter") if is_collection else _form("len({0})", INT))(
        arguments
    )


def _print(arguments: Arguments) -> Expression:
    _count(arguments, 1)
    if common_kind(arguments) == STRING:
        result = Expression(" ~ ".join(f"{each:concat}" for each in arguments), STRING, "concat")
    else:
        result = called("print", [each.shortened() for each in arguments], STRING)
    return replace(result, start=arguments[0].start)


def _printf(arguments: Arguments) -> Expression:
    _count(arguments, 1)
    if rare := next(filter(None, _RARE_VERB.findall(arguments[0].start)), None):
        raise Untranslatable(f"printf does not have {rare} here")
    start, _, rest = arguments[0].start.partition("%")
    start += arguments[1].start if rest.startswith("s") and len(arguments) > 1 else ""
    return replace(called("printf", [each.shortened() for each in arguments], STRING), start=start)


_GO: Mapping[str, Rule] = {
    "and": _chain("and"),
    "or": _chain("or"),
    "not": _form("not {0:filter}", BOOL, "not", takes_nil=True),
    "eq": _equal,
    "ne": _form("{0:sum} != {1:sum}", BOOL, "compare", takes_nil=True),
    **{
        name: _form(f"{{0:sum}} {sign} {{1:sum}}", BOOL, "compare")
        for name, sign in (("lt", "<"), ("le", "<="), ("gt", ">"), ("ge", ">="))
    },
    "index": _index,
    "len": _length,
    "print": _print,
    "printf": _printf,
    "slice": lambda arguments: called("slice", arguments, common_kind(arguments[:1])),
    **_same(STRING, "html js println urlquery"),
    **_refused("a template has no functions as values", "call"),
}


def _default(arguments: Arguments) -> Expression:
    _count(arguments, 2, 2)
    return _chain("or")(arguments[::-1])


def _ternary(arguments: Arguments) -> Expression:
    _count(arguments, 3, 3)
    return Expression("{0:or} if {2:or} else {1:or}".format(*arguments), common_kind(arguments[:2]), "if")


CONFD: Mapping[str, Rule] = {
    **_GO,
    **_same(
        STRING,
        """base base64Decode base64Encode camelcase dir getenv getv hostname indent join kebabcase
        lookupIfaceIPV4 lookupIfaceIPV6 nindent nospace quote regexFind regexReplaceAll repeat replace
        sha256sum snakecase squote toJson toLower toPrettyJson toUpper toYaml trimPrefix trimSuffix""",
    ),
    **_same(BOOL, "exists fileExists hasKey parseBool regexMatch"),
    **_same(INT, "atoi div mod"),
    **_same(_STRINGS, "getvs keys lookupIP lookupIPV4 lookupIPV6 ls lsdir sortByLength split"),
    **_same(LIST + ANY, "append jsonArray pluck values"),
    **_same(LIST + "pair", "gets sortKVByLength"),
    **_same(LIST + "record", "lookupSRV"),
    **_same(LIST + INT, "seq"),
    **_same(MAP + ANY, "json"),
    **_same("pair", "get"),
    **_same("time", "datetime"),
    **_same(ANY, "coalesce fromJson"),
    **_same(None, "reverse"),
    "add": _form("{0:sum} + {1:concat}", INT, "sum"),
    "sub": _form("{0:sum} - {1:concat}", INT, "sum"),
    "mul": _form("{0:product} * {1:filter}", INT, "product"),
    "contains": _form("{1:sum} in {0:sum}", BOOL, "compare"),
    "default": _default,
    "dict": _map,
    "empty": _GO["not"],
    "list": _list,
    "map": _map,
    "ternary": _ternary,
    **_refused("the agent does not decrypt values with a PGP keyring: seal them", "cget cgets cgetv cgetvs"),
}
"""The functions of confd 0.16 and of the fork abtreece/confd, except ``include``, which is no expression."""


def _absolute(key: Expression) -> Expression:
    """A key of Consul, whose first slash is optional, as a key of the agent."""
    if key.is_constant and set(key.start) & set("@?"):
        raise Untranslatable("the store has no datacenters, namespaces or partitions")
    if key.is_constant:
        return literal("/" + key.start.strip("/"))
    if key.start.startswith("/"):
        return key
    if key.start and (opening := re.match(r'(printf\()?"', key.code)):
        return replace(key, code=f"{opening[0]}/{key.code[opening.end() :]}")
    rest = f"{key:concat}" if key.start else f'{key.shortened():atom}.lstrip("/")'
    return Expression(f'"/" ~ {rest}', STRING, "concat")


def _with_key(rule: Rule) -> Rule:
    return lambda arguments: rule([*map(_absolute, arguments[:1]), *arguments[1:]])


def _service(arguments: Arguments) -> Expression:
    _count(arguments, 1)
    name, *filters = arguments
    if set(name.start) & set("@|~?") or any(each.start != "passing" for each in filters):
        raise Untranslatable("the store has only healthy services, and no datacenters")
    return called("service", [name], LIST + "instance")


def _loop(arguments: Arguments) -> Expression:
    _count(arguments, 1, 2)
    return called(
        "range", [each if each.kind == INT else called("atoi", [each]) for each in arguments], LIST + INT
    )


def _timestamp(arguments: Arguments) -> Expression:
    layouts = arguments or [literal("2006-01-02T15:04:05Z07:00")]
    if layouts[0].start == "unix":
        return Expression("datetime().Unix() | string", STRING, "filter")
    return called("datetime().UTC().Format", layouts, STRING)


def _in(arguments: Arguments) -> Expression:
    _count(arguments, 2, 2)
    if arguments[0].kind in (STRING, _STRINGS) and arguments[1].kind == STRING:
        return _form("{1:sum} in {0:sum}", BOOL, "compare")(arguments)
    return called("isIn", arguments[::-1], BOOL)


def _by_tag(arguments: Arguments) -> Expression:
    _count(arguments, 1, 1)
    return called("byTag", arguments, MAP + arguments[0].kind)


CONSUL_TEMPLATE: Mapping[str, Rule] = {
    **_GO,
    "key": _with_key(_form("getv({0})", STRING)),
    "keyExists": _with_key(_form("exists({0})", BOOL)),
    "keyOrDefault": _with_key(_form('getv({0}, "") or {1:or}', STRING, "or")),
    "ls": _with_key(_form("children({0})", LIST + "leaf")),
    "safeLs": _with_key(_form("require(children({0}))", LIST + "leaf")),
    "tree": _with_key(_form("tree({0})", LIST + "leaf")),
    "safeTree": _with_key(_form("require(tree({0}))", LIST + "leaf")),
    "service": _service,
    "services": _form("services()", LIST + "service"),
    "scratch": _form("scratch", "scratch"),
    **_same(
        STRING, "base64Decode base64Encode base64URLDecode base64URLEncode md5sum toLower toTitle toUpper"
    ),
    **_same(BOOL, "regexMatch"),
    **_same(MAP + ANY, "explode"),
    **_same(MAP + MAP + "leaf", "byKey"),
    "byTag": _by_tag,
    "contains": lambda arguments: _in(arguments[::-1]),
    "in": _in,
    "containsAll": _form('{0:filter} | reject("in", {1}) | list == []', BOOL, "compare"),
    "containsAny": _form('{0:filter} | select("in", {1}) | list != []', BOOL, "compare"),
    "containsNone": _form('{0:filter} | select("in", {1}) | list == []', BOOL, "compare"),
    "containsNotAll": _form('{0:filter} | reject("in", {1}) | list != []', BOOL, "compare"),
    "env": _form("getenv({0})", STRING),
    "envOrDefault": _form("getenv({0}, {1})", STRING),
    "mustEnv": _form('getenv({0}) or fail("a required environment variable is empty")', STRING, "or"),
    "hmacSHA256Hex": _form("hmacSHA256({0}, {1})", STRING),
    "sha256Hex": _form("sha256sum({0})", STRING),
    "indent": _form("indentLines({0}, {1})", STRING),
    "join": _form("{1:filter} | join({0})", STRING, "filter"),
    "split": _form("splitTrimmed({1}, {0})", _STRINGS),
    "loop": _loop,
    "parseBool": _form('parseBool({0:or} or "false")', BOOL),
    "parseFloat": _form('parseFloat({0:or} or "0")', FLOAT),
    "parseInt": _form('atoi({0:or} or "0")', INT),
    "parseUint": _form('atoi({0:or} or "0")', INT),
    **_same(ANY, "parseJSON parseYAML"),
    "regexReplaceAll": _form("{2:filter} | regexReplaceAll({0}, {1})", STRING, "filter"),
    "replaceAll": _form("{2:filter} | replace({0}, {1})", STRING, "filter"),
    "timestamp": _timestamp,
    "toJSON": _form("toJson({0})", STRING),
    "toJSONPretty": _form("toPrettyJson({0})", STRING),
    "toUnescapedJSON": _form("toJson({0}, escape_html=false)", STRING),
    "toUnescapedJSONPretty": _form("toJson({0}, indent=2, escape_html=false)", STRING),
    **_same(STRING, "toTOML toYAML"),
    "trim": _form("{1:filter} | trim({0})", STRING, "filter"),
    "trimPrefix": _form("trimPrefix({1}, {0})", STRING),
    "trimSpace": _form("{0:filter} | trim", STRING, "filter"),
    "trimSuffix": _form("trimSuffix({1}, {0})", STRING),
    "add": _form("{1:sum} + {0:concat}", None, "sum"),
    "subtract": _form("{1:sum} - {0:concat}", None, "sum"),
    "multiply": _form("{1:product} * {0:filter}", None, "product"),
    "divide": _form("div({1}, {0})", None),
    "modulo": _form("mod({1}, {0})", INT),
    "minimum": _form("[{1}, {0}] | min", None, "filter"),
    "maximum": _form("[{1}, {0}] | max", None, "filter"),
    **{f"sprig_{name}": CONFD[name] for name in ("default", "dict", "empty", "hasKey", "list", "ternary")},
    **_refused("the agent does not read Vault; put the value into a key", "pkiCert secret secrets"),
    **_refused(
        "the store has no catalog of Consul",
        "caLeaf caRoots connect datacenters exportedServices node nodes partitions peerings",
    ),
    **_refused("a template cannot read or write files, or run programs", "file plugin writeToFile"),
}
"""The functions of consul-template 0.41, except ``executeTemplate``, which calls a macro."""
