"""YAML, and the places where it means something else than what a person has probably meant.

Without quotes, a value that begins with `!`, `&` or `#` is a tag, an anchor or a comment, and curly quotes
are a part of the value. Importing this module imports PyYAML, which is slow.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from itertools import cycle, repeat
from typing import Any, NamedTuple

import yaml

from etcd_common import limits
from etcd_common.textfiles import (
    STRAIGHT_QUOTES,
    TextError,
    error_at,
    is_in_curly_quotes,
    is_invisible,
    look_alike,
    refuse_fence,
)
from etcd_common.textfiles.counting import Amount

TAG = "tag:yaml.org,2002:"
_TAGS = {f"{TAG}{name}" for name in ("str", "binary", "int", "float", "bool", "null", "timestamp")}
_COMMENT_WITHOUT_SPACE = re.compile(r"[ \t]+#+[^\s#]")
_TYPED_FOR_SOME_READER = re.compile(
    r"""
      y | n | yes | no | true | false | on | off | null | [-+]?\.(inf|nan)
    | [-+]? (0b[01_,]+ | 0o[0-7_,]+ | 0x[0-9a-f_,]+)
    | [-+]? ([0-9][0-9_,]*+ (\.[0-9_]*+)? | \.[0-9_]++ | \.(?=e)) (e[-+]?[0-9]+)?
    | [-+]? [0-9][0-9_]*+ (:[0-5]?[0-9])+ (\.[0-9_]*)?
    | -?[0-9]{4}-[0-9]{1,2}-[0-9]{1,2} ((t|\s+) [0-9]{1,2}:[0-9].*)?
    | : (?![a-z_]\w*[?!]?\Z) .+
    """,
    re.VERBOSE | re.IGNORECASE,
)
_CURE = "if that is text, put it in 'single quotes'"


class Slip(NamedTuple):
    """A place where YAML means something else than was probably intended.

    `loses_text`: what was written is not in the value at all. `is_comment`: a # without a space after it.
    """

    error: TextError
    loses_text: bool
    is_comment: bool = False


class Document(NamedTuple):
    """Parsed YAML, with its slips. `root` is None for a text without a document."""

    root: yaml.Node | None
    slips: list[Slip]


class _Loader(yaml.SafeLoader):
    """Notes the slips while it composes."""

    def __init__(self, text: str) -> None:
        super().__init__(text)
        self.text = text
        self.slips: list[Slip] = []
        self.unused_anchors: dict[str, Slip] = {}

    def all_slips(self) -> list[Slip]:
        return sorted([*self.slips, *self.unused_anchors.values()], key=lambda slip: slip.error.line)

    def scan_line_break(self) -> str:
        """Keeps U+0085, which PyYAML writes as it is, and would read as a space."""
        is_next_line = self.peek() == "\x85"
        found: str = super().scan_line_break()  # type: ignore[no-untyped-call]
        return "\x85" if is_next_line else found

    def get_event(self) -> Any:
        event = super().get_event()  # type: ignore[no-untyped-call]
        if isinstance(event, yaml.AliasEvent):
            self.unused_anchors.pop(str(event.anchor), None)
        elif isinstance(event, yaml.ScalarEvent):
            if event.anchor:
                self.unused_anchors[event.anchor] = _slip(event, f"& begins an anchor; {_CURE}", True)
            if found := _doubt(event, self.text):
                self.slips.append(_slip(event, *found))
            elif comment := _comment_after(event, self.text):
                self.slips.append(comment)
        return event


def _slip(event: Any, reason: str, loses_text: bool) -> Slip:
    return Slip(TextError(reason, event.start_mark.line + 1, event.start_mark.column + 1), loses_text)


def _doubt(event: Any, text: str) -> tuple[str, bool] | None:
    """What is doubtful about a key or value, and whether text is lost by it."""
    value = event.value
    if event.tag is not None and event.tag not in _TAGS:
        return f"! begins a tag; {_CURE}", True
    if event.style in ("|", ">") and not value:
        header = text[event.start_mark.index : event.end_mark.index].partition("#")[0]
        return f"{event.style} begins a block, which is empty; {_CURE}", any(map(str.isdigit, header))
    if event.style is not None:
        return None
    if is_in_curly_quotes(value):
        return f"the curly quotes are a part of the text; {STRAIGHT_QUOTES}", False
    if edge := next(filter(is_invisible, value[:1] + value[-1:]), None):
        return f"the text begins or ends with {look_alike(edge)}", False
    return None


def _comment_after(event: Any, text: str) -> Slip | None:
    """A comment that may have been meant as text. Chinese and Japanese ones rarely begin with a space."""
    found = _COMMENT_WITHOUT_SPACE.match(text, event.end_mark.index)
    if event.style is not None or not found or (event.value and not found[0].isascii()):
        return None
    loses_text = not event.value and found[0].isascii()
    return _slip(event, f"# begins a comment; {_CURE}", loses_text)._replace(is_comment=True)


def may_be_typed(text: str) -> bool:
    """Whether a reader of YAML 1.1 or 1.2, or Ruby's, could take the text without quotes for no string.

    `:name` does not count: in the files of Ruby programs it is meant as a symbol.
    """
    return bool(_TYPED_FOR_SOME_READER.fullmatch(text))


class _Dumper(yaml.SafeDumper):
    """Also quotes the strings that only other readers would misread."""

    def represent_scalar(self, tag: str, value: Any, style: str | None = None) -> yaml.ScalarNode:
        return super().represent_scalar(
            tag, value, "'" if tag == f"{TAG}str" and may_be_typed(value) else style
        )


def dump_yaml(data: Any) -> str:
    """Write data in block style and in its own order, with strings that stay strings for each reader."""
    return yaml.dump(data, Dumper=_Dumper, allow_unicode=True, sort_keys=False, default_flow_style=False)


def needs_double_quotes(text: str) -> bool:
    """Whether the text would otherwise be warned of, or be folded by other readers of YAML."""
    is_doubtful = is_in_curly_quotes(text) or any(map(is_invisible, text[:1] + text[-1:]))
    return is_doubtful or bool(re.search("[\x85\u2028\u2029]", text))


class _Open(NamedTuple):
    """A YAML map or list that the scan has entered and not yet left, with the running totals at its start."""

    anchor: str | None
    places: Iterator[bool]
    """Tells for each child whether it is a value, and not a name."""
    values: int
    characters: int


def scan_yaml(text: str) -> Amount:
    """Return a lower bound for the number of values in a YAML text and for their size, without building its
    data.

    Raises TextError for too many values or too deep nesting. For those limits, an alias counts as all that it
    stands for.

    The result does not count aliases, because a map may override what it merges. It is zero for a text with
    several documents, because a profile may leave some out. This uses libyaml, which is ten times as fast as
    `_Loader`, and leaves syntax errors to the latter.
    """
    values = characters = written_values = written_bytes = documents = 0
    anchors: dict[str | None, tuple[int, int]] = {}
    parents = [_Open(None, repeat(True), 0, 0)]
    events: Iterator[Any] = yaml.parse(text, yaml.CSafeLoader)
    with suppress(yaml.YAMLError, UnicodeError):
        for event in events:
            line = event.start_mark.line + 1
            if isinstance(event, yaml.ScalarEvent):
                is_value, length = next(parents[-1].places), len(event.value)
                anchors[event.anchor] = (1, length)
                values, characters = values + is_value, characters + length
                written_values += is_value
                written_bytes += is_value * (length // 2 if event.tag else length)  # !!binary is base64
            elif isinstance(event, yaml.AliasEvent):
                more_values, more_characters = anchors.get(event.anchor, (0, 0))
                values += more_values * next(parents[-1].places)
                characters += more_characters
            elif isinstance(event, yaml.DocumentStartEvent):
                documents += 1
            elif isinstance(event, yaml.CollectionStartEvent):
                next(parents[-1].places)
                places = cycle((False, True)) if isinstance(event, yaml.MappingStartEvent) else repeat(True)
                parents.append(_Open(event.anchor, places, values, characters))
            elif isinstance(event, yaml.CollectionEndEvent):
                ended = parents.pop()
                values = max(values, ended.values + 1)  # An empty one is a value itself.
                anchors[ended.anchor] = (values - ended.values, characters - ended.characters)
            if len(parents) > limits.MAX_DEPTH + 2:
                raise TextError(limits.TOO_DEEP, line)
            if values > limits.MAX_KEYS or characters > limits.MAX_TOTAL_BYTES:
                raise TextError(f"{limits.TOO_MANY_KEYS} in a file", line)
    return Amount(written_values, written_bytes) if documents == 1 else Amount()


def compose_yaml(text: str) -> Document:
    """The nodes of the only document, whose values are still text. Raises TextError."""
    refuse_fence(text)
    scan_yaml(text)
    with _errors_of(text):
        loader = _Loader(text)
        root = loader.get_single_node()
    return Document(root, loader.all_slips())


def compose_documents(text: str) -> tuple[list[yaml.Node], list[Slip]]:
    """As `compose_yaml`, for any number of documents."""
    refuse_fence(text)
    scan_yaml(text)
    roots = []
    with _errors_of(text):
        loader = _Loader(text)
        while loader.check_node() and (root := loader.get_node()):
            roots.append(root)
    return roots, loader.all_slips()


def parse_yaml(text: str, warn: Callable[[TextError], object]) -> Any:
    """As `yaml.safe_load`; `warn` gets each slip. Raises TextError."""
    root, slips = compose_yaml(text)
    if root is None:
        return None
    with _errors_of(text):
        loader = _Loader("")
        for doubt in (*(slip.error for slip in slips), *_changed(root, loader, set())):
            warn(doubt)
        return loader.construct_document(root)


def _changed(node: yaml.Node, loader: _Loader, seen: set[int]) -> Iterator[TextError]:
    """Keys that replace earlier ones, and digits that become other ones: 010 is 8, and 1.10 is 1.1."""
    if id(node) in seen:
        return
    seen.add(id(node))
    if isinstance(node, yaml.MappingNode):
        names = set()
        for key, value in node.value:
            if str(key.value) in names:
                yield TextError("the key is there twice; the last one counts", key.start_mark.line + 1)
            names.add(str(key.value))
            yield from _changed(value, loader, seen)
    elif node.tag in (f"{TAG}int", f"{TAG}float"):
        is_plain = re.fullmatch(r"[0-9.:]+", str(node.value))
        if is_plain and str(loader.construct_object(node)) != node.value:
            reason = f"YAML reads this as a number with other digits; {_CURE}"
            yield TextError(reason, node.start_mark.line + 1)


@contextmanager
def _errors_of(text: str) -> Iterator[None]:
    try:
        yield
    except yaml.MarkedYAMLError as error:
        raise _explained(error, text) from None
    except yaml.reader.ReaderError as error:
        reason = f"unacceptable character #x{error.character:04x} for YAML, at position {error.position}"
        raise error_at(text, error.position, reason) from None
    except RecursionError:
        raise TextError(limits.TOO_DEEP) from None
    except (ValueError, KeyError, AttributeError, OverflowError):  # such as the date 2026-13-01
        raise TextError(f"a date, a number or an escape is not valid; {_CURE}") from None


def _explained(error: Any, text: str) -> TextError:
    """The error at its cause: for an open quote or key, that is where it began."""
    context, problem = error.context or "", error.problem or "not YAML or JSON"
    mark = error.problem_mark
    if "quoted scalar" in context and "escape" not in problem:
        mark, problem = error.context_mark, "the quote is not closed"
    elif "simple key" in context:
        mark, problem = error.context_mark, "expected KEY: VALUE, with a space after the colon"
    elif "flow" in context and "stream end" in problem:
        mark, problem = error.context_mark, "the bracket is not closed"
    elif "undefined alias" in problem:
        problem = f"* begins an alias; {_CURE}"
    elif "tag" in problem or "tag" in context:
        problem = f"! begins a tag; {_CURE}"
    elif "'\\t'" in problem:
        problem = "a tab; expected spaces"
    elif "single document" in context:
        problem = "expected one document, but --- begins another"
    lines = text.split("\n")
    # A line whose colon is not recognized is noticed only at the colon of the next one.
    for number in (mark.line, mark.line - 1)[: 2 if "mapping values" in problem else 1]:
        if cause := look_alike("".join(lines[number : number + 1])):
            problem = f"{problem}; line {number + 1} has {cause}"
            break
    return TextError(problem, mark.line + 1, mark.column + 1)
