"""Masks the values of sensitive resources in every text that a person may read.

``ResourceApplier`` runs all of its work for a resource inside ``concealed``. The error or outcome that leaves
it is masked there once; events, log lines, audit, status, endpoints and reports are made from that. Log lines
of the same thread are masked when they are written.

A message rarely quotes a value as it is stored. It may show a password from a JSON document, the middle of a
URL, a truncated line, or base64. So each value is split into the parts that a program would read from it, and
each part is searched in every usual encoding, by pieces of a few characters, also in the text with its
escapes decoded. Names that are not secret (keys,
files) stay readable. Parts of fewer than ``_PIECE`` characters are masked only as whole words, and parts
shorter than ``_SHORTEST`` are not masked: that would hide half of every message and protect nothing.

The fixed text of the agent's own messages stays readable too. A mask in it would garble the message, and
would show everyone who knows the message which word is a secret.
"""

from __future__ import annotations

import base64
import binascii
import html
import itertools
import json
import re
import sys
import threading
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import replace
from functools import cache, cached_property, lru_cache
from types import CodeType
from typing import Any, TypeVar
from urllib.parse import quote, quote_plus, unquote_plus

from etcd_agent.errors import AgentError, Message, ProbeError, SealedValueError, public_part, unexpected
from etcd_agent.model.results import PassOutcome
from etcd_common.display.escapes import readings

MASK = "***"
_SHORTEST = 3
_PIECE = 6
# Longer parts, such as certificates, are searched only as plain text.
_LONG = 1000
_EARLIER_VALUES = 16
_SCHEME = re.compile(r"^[A-Za-z][A-Za-z0-9+.-]*://")
_BASE64 = re.compile(r"[A-Za-z0-9+/_-]{8,}={0,2}")
_VALUE = re.compile(r"[:=]\s*(\S+)")
_SEPARATOR = re.compile(r"[@&;,'\"]")
_START, _END = re.compile(r"(?<!\w)"), re.compile(r"(?!\w)")
_URL_WITH_QUERY = re.compile(r"([^?\s]+)\?((?:[\w.-]+=[^&@\s]*+&?)++)")
_LETTERS = re.compile(r"[^\W\d_]+")
_OWN_PACKAGES = ("etcd_agent", "etcd_agent_plugins")
_PHRASE = re.compile(r"\w[^%\n]* [^%\n]*\w")  # "%" begins a placeholder of a log line
_BEFORE_PHRASE = ": "
_BETWEEN_PHRASES = (" ", "; ", ", ")
_LIST = re.compile(r"[\w+-]+(?:(?:, | or | and )[\w+-]+)+")
_LIST_ITEM = re.compile(r"(?!(?:or|and) )(?<![\w+-])[\w+-]+")
_COMMON = frozenset(("true", "false", "null", "none", "yes", "off"))
_here = threading.local()
Result = TypeVar("Result", bound=AgentError | PassOutcome)


class Secrets:
    """``values``: values from the store, and files made from them. ``public``: names that may be shown.

    Both are only split when there is a text to mask, which is rare. ``index`` may have seen most values.

    ``spares_public``: the public part of a ``Message`` stays as it is. It has none of these values by design,
    and a mask in it would confirm a guess.
    """

    def __init__(
        self,
        values: Callable[[], Iterable[bytes]],
        public: Callable[[], Iterable[str]],
        index: Index | None = None,
        *,
        spares_public: bool = False,
    ) -> None:
        self._spares_public = spares_public
        self._values = values
        self._known = index or Index()
        self._names = public

    def masked(self, text: str) -> str:
        """``text`` with a mask in place of each part of a value."""
        if public := public_part(text):
            return Message(self._masked(text), public if self._spares_public else self._masked(public))
        return self._masked(text)

    def _masked(self, text: str) -> str:
        if not text:
            self._known.note(self._own_values)  # A later text may quote them.
            return text
        hidden = [False] * len(text)
        for reading, positions in ((text, range(len(text) + 1)), *readings(text)):
            for first, last in self._places(reading):
                start, end = positions[first], positions[last]
                hidden[start:end] = [True] * (end - start)
        if not any(hidden):
            return text
        for start, end in list(_fixed_text(text, hidden)):
            hidden[start:end] = [False] * (end - start)
        for start, end in (word.span() for word in _LETTERS.finditer(text)):
            if any(hidden[start:end]):  # the rest of a word would tell its masked part
                hidden[start:end] = [True] * (end - start)
        for start, end in self._public.places(text):
            # A public name inside a longer secret stays masked.
            if not any(hidden[max(0, start - 1) : start] + hidden[end : end + 1]):
                hidden[start:end] = [False] * (end - start)
        runs = itertools.groupby(zip(hidden, text, strict=True), key=lambda pair: pair[0])
        parts = ((is_hidden, "".join(each for _, each in run)) for is_hidden, run in runs)
        return "".join(
            MASK if is_hidden and part not in _BETWEEN_PHRASES else part for is_hidden, part in parts
        )

    def _places(self, text: str) -> Iterator[tuple[int, int]]:
        pieces, words = self._index
        starts = range(len(text) - _PIECE + 1)
        yield from ((at, at + _PIECE) for at in starts if text[at : at + _PIECE] in pieces)
        yield from words.places(text)

    @cached_property
    def _public(self) -> _Words:
        names = set(self._names())
        folders = {name[:at] for name in names for at, each in enumerate(name) if each == "/"}
        return _Words(name for name in names | folders if len(name) >= _SHORTEST)

    @cached_property
    def _index(self) -> tuple[set[str], _Words]:
        return self._known.including(self._own_values)

    @cached_property
    def _own_values(self) -> set[bytes]:
        return set(self._values())


class Index:
    """The parts of values: pieces of ``_PIECE`` characters, and shorter parts as a whole. Thread-safe.

    It also has the values of earlier calls, until those are the majority.
    """

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._values: set[bytes] = set()
        self._unsplit: set[bytes] = set()
        self._pieces: set[str] = set()
        self._words: set[str] = set()

    def note(self, values: set[bytes]) -> None:
        """Add the values, and leave it to ``including`` to find their parts."""
        with self._lock:
            self._note(values)

    def _note(self, values: set[bytes]) -> None:
        if len(self._values) > 2 * len(values) + _EARLIER_VALUES:
            self._values, self._unsplit, self._pieces, self._words = set(), set(), set(), set()
        self._unsplit |= values - self._values
        self._values |= values

    def including(self, values: set[bytes]) -> tuple[set[str], _Words]:
        """Add the values, and return the pieces and the shorter parts."""
        with self._lock:
            self._note(values)
            new = self._unsplit
            parts = {part for value in new for part in _parts(value.decode("utf-8", "replace"))}
            for part in parts.union(*map(_decoded, new)):
                self._add(part)
            self._unsplit = set()
            return self._pieces, _Words(self._words)

    def _add(self, part: str) -> None:
        for form in _forms(part):
            if len(form) >= _PIECE:
                # Encoded text is rarely truncated, so adjacent pieces are enough.
                step = 1 if form == part and len(form) <= _LONG else _PIECE
                last = len(form) - _PIECE
                self._pieces.update(form[at : at + _PIECE] for at in (*range(0, last, step), last))
            elif len(form) >= _SHORTEST and form.lower() not in _COMMON:
                self._words.add(form)


class _Words:
    """Texts to search for. The cost of a search does not grow with their number."""

    def __init__(self, words: Iterable[str]) -> None:
        self._words = set(words)
        self._lengths: dict[str, set[int]] = {}
        for word in self._words:
            self._lengths.setdefault(word[:_SHORTEST], set()).add(len(word))

    def places(self, text: str) -> Iterator[tuple[int, int]]:
        """Their positions in ``text``, except inside a word."""
        for start in (found.start() for found in _START.finditer(text)):
            for length in sorted(self._lengths.get(text[start : start + _SHORTEST], ()), reverse=True):
                end = start + length
                if end <= len(text) and _END.match(text, end) and text[start:end] in self._words:
                    yield start, end


def _fixed_text(text: str, hidden: list[bool]) -> Iterator[tuple[int, int]]:
    """The places of phrases from the agent's code, and of lists of its words, such as "one of a, b, c"."""
    modules = frozenset(name for name in list(sys.modules) if name.partition(".")[0] in _OWN_PACKAGES)
    phrases, words = _vocabulary(modules)
    # A phrase that is hidden as a whole may be a secret that happens to be the same.
    for start, end in phrases.places(text):
        if not all(hidden[start:end]):
            yield start - len(_BEFORE_PHRASE) * text.endswith(_BEFORE_PHRASE, 0, start), end
    for listed in _LIST.finditer(text):
        items = _LIST_ITEM.finditer(text, *listed.span())
        # In "expected a, b, not c", the list ends before "not".
        own = list(itertools.takewhile(lambda item: item[0] in words and item[0] != "not", items))
        if len(own) > 1 and not all(hidden[own[0].start() : own[-1].end()]):
            yield own[0].start(), own[-1].end()


@lru_cache(maxsize=1)
def _vocabulary(modules: frozenset[str]) -> tuple[_Words, frozenset[str]]:
    """The phrases and the single words among the string literals of these modules."""
    literals = {literal for name in modules for literal in _literals_of(name)}
    phrases = _Words(phrase for literal in literals for phrase in _PHRASE.findall(literal))
    return phrases, frozenset(literal for literal in literals if " " not in literal)


@cache
def _literals_of(module: str) -> frozenset[str]:
    try:
        return frozenset(_literals(sys.modules[module].__loader__.get_code(module)))  # type: ignore[union-attr]
    except (AttributeError, ImportError, KeyError, OSError, SyntaxError):
        return frozenset()  # its messages are masked like those of other programs


def _literals(constant: object) -> Iterator[str]:
    match constant:
        case str():
            yield constant
        case CodeType():
            yield from _literals(constant.co_consts)
        case tuple() | frozenset():
            yield from (literal for each in constant for literal in _literals(each))


def _decoded(raw: bytes) -> set[str]:
    """The ways in which messages and templates show bytes that are not UTF-8; none for a text."""
    texts = {raw.decode("utf-8", errors) for errors in ("replace", "surrogateescape", "backslashreplace")}
    return texts if len(texts) > 1 else set()


def _parts(text: str, depth: int = 4) -> Iterator[str]:
    """The parts that a program would read from a value.

    These are its lines, the texts and numbers of a JSON document, decoded base64 and percent-encoding, a URL
    without its scheme and in its parts, and what follows ``:`` or ``=``.
    """
    text = text.strip()
    if text.startswith(("{", "[", '"')):
        with suppress(ValueError, RecursionError):  # not JSON after all
            leaves = list(_leaves(json.loads(text)))
            yield from (part for leaf in leaves for part in (_parts(leaf, depth - 1) if depth else [leaf]))
            return  # field names are not secret
    if depth and _SCHEME.match(text) and (url := _URL_WITH_QUERY.fullmatch(text)):
        values = [pair.partition("=")[2] for pair in url[2].split("&")]
        yield from (part for each in (url[1], *values) for part in _parts(each, depth - 1))
        return  # nor are the names of parameters
    yield (text := _SCHEME.sub("", text))
    if depth:
        yield from (part for each in _inner(text) if each != text for part in _parts(each, depth - 1))
        if raw := _from_base64(text):
            # Binary data, such as a keystore, has no lines or fields.
            yield from _decoded(raw) or _parts(raw.decode("utf-8"), depth - 1)


def _inner(text: str) -> Iterator[str]:
    if "\n" in text:
        yield from text.splitlines()
        return
    yield from _VALUE.findall(text)
    yield from _SEPARATOR.split(text)
    if "%" in text or "+" in text:
        yield unquote_plus(text)


def _from_base64(text: str) -> bytes:
    """The bytes that the text encodes; none if it is not base64."""
    if _BASE64.fullmatch(text):
        plain = text.rstrip("=").translate(str.maketrans("-_", "+/"))
        with suppress(binascii.Error):  # not base64 after all
            return base64.b64decode(plain + "=" * (-len(plain) % 4), validate=True)
    return b""


def _leaves(document: Any) -> Iterator[str]:
    match document:
        case dict():
            yield from (leaf for inner in document.values() for leaf in _leaves(inner))
        case list():
            yield from (leaf for inner in document for leaf in _leaves(inner))
        case str():
            yield document
        case bool() | None:
            return
        case _:
            yield str(document)


def _forms(part: str) -> set[str]:
    """The part in the encodings of messages, documents and URLs."""
    written = {part, json.dumps(part)[1:-1], json.dumps(part, ensure_ascii=False)[1:-1], repr(part)[1:-1]}
    if len(part) > _LONG or len(part) < _PIECE:
        return written
    raw = part.encode("utf-8", "replace")
    written |= {part.upper(), part.lower()}
    written |= {quote(part, errors="replace"), quote(part, safe="", errors="replace"), raw.hex()}
    written |= {quote_plus(part, errors="replace")}
    for before in range(3):  # its base64 depends on the number of bytes before it
        encoded = base64.b64encode(bytes(before) + raw).decode("ascii").rstrip("=")
        own = encoded[(0, 2, 3)[before] : len(encoded) - bool((before + len(raw)) % 3)]
        written |= {own, own.translate(str.maketrans("+/", "-_"))}
    return written


def spellings(secret: bytes) -> set[str]:
    """Return the strings by which a secret may appear in a file: plain, and in the usual encodings and
    escapes.

    They cover the whole secret and each of its lines, or each value if it is JSON. Very short and common
    strings are left out.
    """
    text = secret.decode("utf-8", "surrogateescape").strip()
    parts = {text, *text.splitlines()}
    if text.startswith(("{", "[")):
        with suppress(ValueError, RecursionError):  # not JSON after all
            parts = set(_leaves(json.loads(text)))
    parts = {part for part in map(str.strip, parts) if len(part) >= _SHORTEST and part.lower() not in _COMMON}
    return {form for part in parts for form in (*_forms(part), html.escape(part))}


def current_secrets() -> Secrets | None:
    """Return the secrets of the resource that this thread works on, if it has any."""
    return getattr(_here, "secrets", None)


def masked(text: str) -> str:
    """``text`` without the secrets of the resource that this thread works on."""
    secrets = current_secrets()
    return text if secrets is None else secrets.masked(text)


def cleaned(result: Result) -> Result:
    """The error or outcome, without the secrets of the resource that this thread works on."""
    # These have addresses or keys, but no secret. Others read them, and a mask would confirm a guess.
    if current_secrets() is None or isinstance(result, ProbeError | SealedValueError):
        return result
    if isinstance(result, AgentError):
        return type(result)(masked(str(result)))
    findings = replace(result.findings, unhealthy=masked(result.findings.unhealthy))
    return replace(result, detail=masked(result.detail), error=masked(result.error), findings=findings)


@contextmanager
def concealed(secrets: Secrets | None) -> Iterator[None]:
    """Mask ``secrets`` in all log records of this thread, and in the error that ends the context.

    Nested calls, which are for the same resource, have no effect.
    """
    if secrets is None or current_secrets() is not None:
        yield
        return
    _here.secrets = secrets
    try:
        yield
    except Exception as error:
        raise cleaned(error if isinstance(error, AgentError) else unexpected(error)) from None
    finally:
        _here.secrets = None
