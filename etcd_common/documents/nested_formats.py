"""YAML, JSON, TOML and Java's .properties as nested keys. Pure.

What `write` returns, `read` turns into keys with the same meaning if it keeps quotes. Messages quote no
value, because it may be a secret. Importing this module imports PyYAML, which is slow.
"""

from __future__ import annotations

import codecs
import json
import re
import tomllib
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from contextlib import suppress
from typing import Any, NamedTuple

import javaproperties
import tomli_w
import yaml

from etcd_common import limits, textfiles
from etcd_common.documents import nested, placeholders
from etcd_common.documents.nested import EMPTY, Entry, Literal, Node, Quotes
from etcd_common.documents.placeholders import Quoted
from etcd_common.documents.profiles import Document, combined
from etcd_common.textfiles import TextError
from etcd_common.textfiles.counting import refuse_deep_toml_keys, refuse_too_many_values
from etcd_common.textfiles.toml_text import numbered_values, parse_toml
from etcd_common.textfiles.yaml_text import TAG, Slip, compose_documents, may_be_typed, needs_double_quotes

Warn = Callable[[TextError], object]
IsLiteral = Callable[[str], bool]

_JSON_LITERAL = re.compile(r"true|false|null|-?(0|[1-9][0-9]*)(\.[0-9]+)?([eE][-+]?[0-9]+)?")
_JSON_TOKEN = re.compile(r'"(?:[^"\\]++|\\.)*+"|[\[{\n]|[^\s,:\]}]+')
_JSON_STRING = r'("(?:[^"\\\n]++|\\.)*+"?)'
_JSON_COMMENT = re.compile(rf"{_JSON_STRING}|//.*|/\*(?s:.*?)\*/|(/\*(?s:.*))")
_JSON_LAST_COMMA = re.compile(rf"{_JSON_STRING}|([\[{{]\s*+,)|,(?=\s*+[\]}}])")
_TOML_WORD = re.compile(r"[\w+:.-]+( [\w+:.-]+)?", re.ASCII)
_NEEDLESS_ESCAPE = re.compile(r"(\\\\)|\\([=:#!])")
_YAML_LITERALS = {f"{TAG}{name}" for name in ("int", "float", "bool", "null", "timestamp")}
YAML_1_2_NUMBER = re.compile(r"0o[0-7]+|[-+]?(\.[0-9]+|[0-9]++(\.[0-9]*)?)([eE][-+]?[0-9]+)?")
"""PyYAML knows YAML 1.1, in which 008 and 1e3 are strings. Other programs read them as numbers."""
_RESOLVER: Any = yaml.resolver.Resolver()


def read(
    form: str, content: bytes, quotes: str | None, warn: Warn, profiles: Collection[str] = ()
) -> dict[bytes, bytes]:
    """The keys of a file, without a prefix. Raises TextError.

    quotes: the choice of `Quotes`. profiles: they choose among several documents.
    """
    if form == "properties":
        return combined(_read_properties(_properties_text(content, warn), warn), profiles, form)
    syntax = _SYNTAXES[form]
    text = textfiles.text_of(content)
    if form != "yaml":  # Its reader counts the values, because of the aliases.
        refuse_too_many_values(form, text)
    if form == "toml":
        refuse_deep_toml_keys(text)
    try:
        roots = syntax.read(text, warn)
    except RecursionError:
        raise TextError(limits.TOO_DEEP) from None
    values, names = syntax.quotes(quotes)
    documents: list[Document] = []
    for root in roots:
        documents.append(Document(nested.keys_of(nested.entries_of(root, values, names)), root.line))
        if sum(len(document.keys) for document in documents) > limits.MAX_KEYS:
            raise TextError(f"{limits.TOO_MANY_KEYS} in a file", root.line)

    def warn_of(places: Iterable[nested.Entry], reason: str, cure: str) -> None:
        if lines := sorted(place.line for place in places):
            warn(TextError(f"{reason}{nested.further_lines(lines)}; {cure}", lines[0]))

    warn_of(
        (*values.symbols, *names.symbols),
        "Ruby would read this string back as a symbol",
        "--quotes keep prevents that",
    )
    warn_of(
        values.templated,
        "an export may lack the quotes around this placeholder",
        "give --quotes keep if it is filled in before the file is parsed, or else --quotes drop",
    )
    warn_of(
        names.templated,
        "an export may lack the quotes around this name",
        "those of a placeholder are kept only in a value",
    )
    warn_of(
        values.fragile,
        "this value is stored with !!plain before it, to keep its type",
        "give --quotes drop if your own programs read the keys, or else --quotes keep",
    )
    warn_of(names.fragile, "this name comes back as a string", "put it in quotes if that is meant")
    return combined(documents, profiles, form)


def write(
    form: str, keys: Mapping[bytes, bytes], quotes: str | None = None, *, allows_dots: bool = False
) -> str:
    """Write keys as a nested document.

    keys: without their prefix. allows_dots: in names of .properties, which an import would split there.
    Raises TextError with the key that the format cannot hold.
    """
    entries, syntax = list(nested.paths_of(keys)), _SYNTAXES.get(form)
    values, names = syntax.quotes(quotes) if syntax else _quotes(_is_never, _is_never, quotes)
    if quotes is None:
        nested.refuse_foreign_quotes(entries, values, names)
    if syntax:
        return syntax.write(nested.document_of(entries, values, names))
    entries = [Entry(tuple(map(names.written, path)), values.written(text), 0) for path, text, _ in entries]
    if allows_dots:
        entries = [entry._replace(path=tuple(".".join(entry.path).split("."))) for entry in entries]
    nested.keys_of(entries)  # refuses two names that differed only by their quotes or dots
    return "".join(map(_property_line, entries))


def _is_never(text: str) -> bool:
    return False


def _quotes(is_literal: IsLiteral, is_literal_name: IsLiteral, choice: str | None) -> tuple[Quotes, Quotes]:
    """The rules of quoting for values, and for names."""
    syntaxes = _SYNTAXES.values()
    return (
        Quotes(is_literal, choice, lambda text: any(each.is_literal(text) for each in syntaxes)),
        Quotes(is_literal_name, choice, lambda name: any(each.is_literal_name(name) for each in syntaxes)),
    )


def _plain_tag(text: str) -> str:
    """The type that YAML gives a text without quotes."""
    return str(_RESOLVER.resolve(yaml.ScalarNode, text, (True, False)))


def _is_yaml_literal(text: str) -> bool:
    is_typed = text.isprintable() and _plain_tag(text) in _YAML_LITERALS
    return (
        is_typed
        or text in EMPTY
        or bool(YAML_1_2_NUMBER.fullmatch(text) or nested.RUBY_SYMBOL.fullmatch(text))
    )


def _report(slips: list[Slip], warn: Warn) -> None:
    """Raise the first slip that loses text, and warn of the others. All comments share one warning."""
    comments = [slip.error for slip in slips if slip.is_comment]
    for slip in slips:
        if slip.is_comment:
            continue
        if slip.loses_text:
            raise slip.error
        warn(slip.error)
    if comments:
        also = nested.further_lines(comment.line for comment in comments)
        warn(TextError(comments[0].reason + also, comments[0].line))


def _read_yaml(text: str, warn: Warn) -> list[Node]:
    roots, slips = compose_documents(text)
    _report(slips, warn)
    done: dict[int, Node | None] = {}  # an alias shares the node of its anchor

    def node_of(node: Any) -> Node:
        line = node.start_mark.line + 1
        if id(node) not in done:
            done[id(node)] = None
            done[id(node)] = Node(content_of(node, line), line)
        if (found := done[id(node)]) is None:
            raise TextError("this anchor contains its own alias", line)
        return found

    def content_of(node: Any, line: int) -> Any:
        if node.id == "sequence" and node.tag == f"{TAG}seq":
            return [node_of(item) for item in node.value]
        if node.id == "mapping" and node.tag == f"{TAG}map":
            return pairs_of(node)
        if node.id == "scalar" and node.style is None and node.tag == _plain_tag(node.value):
            return Literal(node.value) if _is_yaml_literal(node.value) else node.value
        if node.id == "scalar" and node.tag == f"{TAG}str":
            return _yaml_string(node.value, node.style)
        raise TextError("a key cannot hold a tag (!); remove it", line)

    def pairs_of(node: Any) -> tuple[tuple[Node, Node], ...]:
        pairs = [(node_of(key), node_of(value)) for key, value in node.value if key.tag != f"{TAG}merge"]
        names = {key.content for key, _ in pairs if isinstance(key.content, str)}
        merges = [
            (node_of(key).line, node_of(value)) for key, value in node.value if key.tag == f"{TAG}merge"
        ]
        if len(merges) > 1:  # libraries disagree on which one wins
            raise TextError("<< is there twice; write <<: [*first, *second]", merges[1][0])
        for line, merged in merges:
            for source in merged.content if isinstance(merged.content, list) else [merged]:
                if not isinstance(source.content, tuple):
                    raise TextError("expected a map, or a list of maps, after <<", line)
                pairs += [
                    (key, value)
                    for key, value in source.content
                    if not (isinstance(key.content, str) and key.content in names)
                ]
                names |= {key.content for key, _ in source.content if isinstance(key.content, str)}
        return tuple(pairs)

    return [node_of(root) for root in roots if root.value != ""]


def _yaml_string(text: str, style: str | None) -> str:
    """Return a string with the quotes that its placeholders need. Several lines become a block anyway."""
    if style in ("'", '"'):
        return placeholders.quoted(text, style)
    return placeholders.quoted(text, "|") if style and "\n" not in text else text


def _write_yaml(document: Mapping[str, Any]) -> str:
    def node_of(content: Any) -> yaml.Node:
        content = _expanded(content)
        if isinstance(content, dict):
            return yaml.MappingNode(f"{TAG}map", [(node_of(k), node_of(v)) for k, v in content.items()])
        if isinstance(content, list):
            return yaml.SequenceNode(f"{TAG}seq", list(map(node_of, content)))
        if isinstance(content, Literal):
            return yaml.ScalarNode(_plain_tag(content), content)
        if isinstance(content, Quoted) and not needs_double_quotes(content):
            return yaml.ScalarNode(f"{TAG}str", content, style=content.quote[0])
        is_quoted = _is_yaml_literal(content) or may_be_typed(content) or needs_double_quotes(content)
        style = '"' if is_quoted else "|" if "\n" in content else None
        return yaml.ScalarNode(f"{TAG}str", content, style=style)

    return str(yaml.serialize(node_of(document), None, yaml.SafeDumper, allow_unicode=True, width=1 << 30))


def _expanded(content: Any) -> Any:
    """An empty map or list for its Literal."""
    return json.loads(content) if isinstance(content, Literal) and content in EMPTY else content


def _plain_json(text: str) -> str:
    """Turn comments and trailing commas, which .NET accepts, into spaces. All else keeps its place."""

    def blanked(found: re.Match[str]) -> str:
        return found[1] or found[2] or re.sub(".", " ", found[0])

    return _JSON_LAST_COMMA.sub(blanked, _JSON_COMMENT.sub(blanked, text))


def _read_json(text: str, warn: Warn) -> list[Node]:
    text = _plain_json(text)
    document = textfiles.parse_json(text, object_pairs_hook=tuple, parse_int=Literal, parse_float=Literal)
    lines = _json_lines(text)

    def node_of(content: Any) -> Node:
        line = next(lines)
        if isinstance(content, tuple):
            return Node(tuple((node_of(name), node_of(value)) for name, value in content), line)
        if isinstance(content, list):
            return Node(list(map(node_of, content)), line)
        if isinstance(content, float):
            raise TextError("not JSON: it has no NaN or Infinity", line)
        return Node(content if isinstance(content, str) else Literal(json.dumps(content)), line)

    return [node_of(document)]


def _json_lines(text: str) -> Iterator[int]:
    """The line of each name and value of valid JSON, in order. The module `json` does not tell them."""
    line = 1
    for token in _JSON_TOKEN.finditer(text):
        if token[0] == "\n":
            line += 1
        else:
            yield line


def _write_json(content: Any, indent: str = "\n") -> str:
    """As `json.dumps`, which cannot write a number as it is given."""
    if isinstance(content, str):
        return content if isinstance(content, Literal) else json.dumps(content, ensure_ascii=False)
    inner = f"{indent}  "
    if isinstance(content, list):
        return f"[{','.join(inner + _write_json(item, inner) for item in content)}{indent}]"
    pairs = (f"{inner}{_write_json(name)}: {_write_json(value, inner)}" for name, value in content.items())
    return f"{{{','.join(pairs)}{indent}}}"


def _is_toml_literal(text: str) -> bool:
    try:
        return text in EMPTY or bool(_TOML_WORD.fullmatch(text) and tomllib.loads(f"value = {text}"))
    except ValueError:
        return False


def _toml_string(written: str) -> str:
    """Parse a string, with the quotes that its placeholders need. An export writes `"` anyway."""
    text: str = tomllib.loads(f"value = {written}")["value"]
    quote = written[:3] if written.startswith(('"""', "'''")) else written[0]
    return text if quote == '"' else placeholders.quoted(text, quote)


def _in_own_quotes(text: Quoted) -> str:
    """Return the text as a Literal of TOML with its quotes, or unchanged if they cannot hold it."""
    body = text.replace("\\", "\\\\") if text.quote[0] == '"' else text
    written = text.quote + ("\n" if "\n" in text else "") + body + text.quote
    with suppress(ValueError):
        if _toml_string(written) == text:
            return Literal(written)
    return text


def _read_toml(text: str, warn: Warn) -> list[Node]:
    parse_toml(text)
    document, values = numbered_values(text)

    def node_of(content: Any) -> Node:
        if isinstance(content, int):
            written, line = values[content]
            return Node(_toml_string(written) if written.startswith(("'", '"')) else Literal(written), line)
        items = list(map(node_of, content if isinstance(content, list) else content.values()))
        line = next((item.line for item in items if item.line), 0)
        if isinstance(content, list):
            return Node(items, line)
        return Node(
            tuple((Node(name, item.line), item) for name, item in zip(content, items, strict=True)), line
        )

    return [node_of(document)]


class _Verbatim(int):
    """tomli-w writes an int with `str`, so this writes a Literal as it is."""

    text = ""

    def __str__(self) -> str:
        return self.text


def _write_toml(document: Mapping[str, Any]) -> str:
    def typed(content: Any) -> Any:
        content = _in_own_quotes(content) if isinstance(content, Quoted) else _expanded(content)
        if isinstance(content, dict):
            return {name: typed(value) for name, value in content.items()}
        if isinstance(content, list):
            return list(map(typed, content))
        if isinstance(content, Literal):
            verbatim = _Verbatim()
            verbatim.text = content
            return verbatim
        return content

    return tomli_w.dumps(typed(document))


def _properties_text(content: bytes, warn: Warn) -> str:
    """Decode a file of properties as Java does: as UTF-8, or else as ISO-8859-1."""
    try:
        return textfiles.text_of(content)
    except TextError as error:
        text = textfiles.text_of(content.removeprefix(codecs.BOM_UTF8).decode("latin-1").encode())
        warn(TextError("not UTF-8, so the file is read as ISO-8859-1, as Java does", error.line))
        return text


def _read_properties(text: str, warn: Warn) -> list[Document]:
    textfiles.refuse_fence(text)
    refuse_too_many_values("properties", text)
    documents: list[list[Entry]] = [[]]
    line = 1
    try:
        for element in javaproperties.parse(text):
            if isinstance(element, javaproperties.KeyValue):
                if doubt := _doubt_about(element):
                    warn(TextError(doubt, line))
                documents[-1].append(Entry(tuple(element.key.split(".")), element.value, line))
            elif element.source.rstrip() in ("#---", "!---"):  # as Spring Boot reads it
                documents.append([])
            line += element.source.count("\n")
    except javaproperties.InvalidUEscapeError:
        raise TextError(
            "expected four hexadecimal digits after \\u; write \\\\ for a backslash", line
        ) from None
    return [Document(nested.keys_of(entries), entries[0].line) for entries in documents if entries]


def _doubt_about(setting: javaproperties.KeyValue) -> str | None:
    if any(each.isalnum() and each not in "tnrfu" for each in re.findall(r"\\(.)", setting.source)):
        return "a single backslash is dropped, as in Java; write \\\\ for a backslash"
    if re.fullmatch(r"""(["']).*\1""", setting.value):
        return "the quotes are a part of the value, as in Java"
    if setting.source.isascii():
        return None
    if textfiles.is_in_curly_quotes(setting.value):
        return "the curly quotes are a part of the value"
    found = textfiles.look_alike(setting.key)
    return found and f"the name has {found}"


def _property_line(entry: Entry) -> str:
    if any("." in name for name in entry.path):
        reason = "a dot within a name would be read back as a slash; choose another format"
        raise TextError(f"{nested.shown(entry.path)}: {reason}")
    name = javaproperties.escape(".".join(entry.path))
    value = javaproperties.join_key_value("", entry.value).removeprefix("=")
    # Java does not need these escapes in a value, and they would break the code: <%\= is no tag of ERB.
    value = placeholders.CODE.sub(lambda code: _NEEDLESS_ESCAPE.sub(r"\1\2", code[0]), value)
    return f"{name}={value}\n"


class _Syntax(NamedTuple):
    """How one format is read and written.

    is_literal_name: only YAML has names that are no strings, such as 404.
    """

    read: Callable[[str, Warn], list[Node]]
    write: Callable[[Mapping[str, Any]], str]
    is_literal: IsLiteral
    is_literal_name: IsLiteral = _is_never

    def quotes(self, choice: str | None) -> tuple[Quotes, Quotes]:
        return _quotes(self.is_literal, self.is_literal_name, choice)


_SYNTAXES = {
    "yaml": _Syntax(
        _read_yaml,
        _write_yaml,
        _is_yaml_literal,
        lambda name: name not in ("", *EMPTY) and _is_yaml_literal(name),
    ),
    "json": _Syntax(
        _read_json,
        lambda document: f"{_write_json(document)}\n",
        lambda text: text in EMPTY or bool(_JSON_LITERAL.fullmatch(text)),
    ),
    "toml": _Syntax(_read_toml, _write_toml, _is_toml_literal),
}
