"""Parses a template of Go's text/template, as of Go 1.23, into a tree. Pure. It knows no function."""

from __future__ import annotations

import math
import re
from collections.abc import Iterator
from dataclasses import dataclass
from typing import NamedTuple, NoReturn

from etcd_agent.convert.go_lexer import DELIMITERS, GoAction, SourceError, Token, pieces, unquoted

_MAX_DEPTH = 80
_CONSTANTS = {"true": True, "false": False, "nil": None}
_END = Token("end", "the end of the action", is_joined=False)


class Literal(NamedTuple):
    value: str | int | float | None


class Variable(NamedTuple):
    """``$name``, ``$`` or the dot, "."."""

    name: str


class Function(NamedTuple):
    name: str


class Fields(NamedTuple):
    """``target.a.b``; the last name may be that of a method."""

    target: Operand
    names: tuple[str, ...]


@dataclass(frozen=True, eq=False)
class Pipeline:
    """``$a, $b := command | command``. A command is its operands. ``sign`` is ":=", "=" or ""."""

    variables: tuple[str, ...]
    sign: str
    commands: list[list[Operand]]


Operand = Literal | Variable | Function | Fields | Pipeline


class Statement(NamedTuple):
    """One action of a template, with the nodes that it encloses.

    ``word``: if, with, range, template, break, continue, comment, or "" for a pipeline alone.

    ``name`` is that of the called template.
    """

    word: str
    action: GoAction
    pipeline: Pipeline | None = None
    body: tuple[Node, ...] = ()
    otherwise: tuple[Node, ...] = ()
    name: str = ""


Node = str | Statement


class ParsedTemplate(NamedTuple):
    """A parsed template. ``defined``: the bodies of ``define`` and ``block``, by name."""

    body: tuple[Node, ...]
    defined: dict[str, tuple[Node, ...]]


def parse(source: str, delimiters: tuple[str, str] = DELIMITERS) -> ParsedTemplate:
    """Parse the text of a Go template. Raises SourceError."""
    parser = _GoParser(pieces(source, delimiters))
    body, end = parser.body(0)
    if end is not None:
        end.fail(f"{end.action.tokens[0].text} has no if, with or range")
    return ParsedTemplate(body, parser.defined)


class _Tokens:
    """Reads one action."""

    def __init__(self, action: GoAction) -> None:
        self.action = action
        self._at = 0

    def fail(self, reason: str) -> NoReturn:
        raise SourceError(self.action.line, reason)

    def peek(self, ahead: int = 0) -> Token:
        at = self._at + ahead
        return self.action.tokens[at] if at < len(self.action.tokens) else _END

    def next(self) -> Token:
        self._at += 1
        return self.peek(-1)

    def take(self, *texts: str) -> str:
        return self.next().text if self.peek().text in texts else ""

    def finish(self) -> None:
        if self.peek() is not _END:
            self.fail(f"unexpected {self.peek().text}")

    def name(self) -> str:
        if self.peek().kind != "string":
            self.fail("expected the name of a template in quotes")
        return str(self._literal(self.next()))

    def rest(self, most_variables: int = 1) -> Pipeline:
        """The pipeline up to the end of the action."""
        pipeline = self._pipeline(0, most_variables)
        self.finish()
        return pipeline

    def _pipeline(self, depth: int, most_variables: int = 1) -> Pipeline:
        if depth > _MAX_DEPTH:
            self.fail("the parentheses are nested too deeply")
        variables, sign = [], ""
        while not sign and self.peek().kind == "variable" and self.peek(1).text in (",", ":=", "="):
            variables.append(self.next().text)
            sign = self.next().text.strip(",")
        if len(variables) > most_variables or (variables and not sign):
            self.fail("expected one variable before :=, or two in a range")
        commands = [self._command(depth)]
        while self.take("|") and self.peek() is not _END:
            commands.append(self._command(depth))
        return Pipeline(tuple(variables), sign, commands)

    def _command(self, depth: int) -> list[Operand]:
        operands = [self._operand(depth)]
        while self.peek() is not _END and self.peek().text not in ("|", ")"):
            if self.peek().is_joined:
                self.fail(f"expected a space before {self.peek().text}")
            operands.append(self._operand(depth))
        return operands

    def _operand(self, depth: int) -> Operand:
        names = [self.next().text[1:]] if self.peek().kind == "field" else []
        term = Variable(".") if names else self._term(depth)
        while self.peek().kind == "field" and self.peek().is_joined:
            names.append(self.next().text[1:])
        return Fields(term, tuple(names)) if names else term

    def _term(self, depth: int) -> Operand:
        token = self.next()
        if token.kind == "variable" or token.text == ".":
            return Variable(token.text)
        if token.kind == "name":
            return Literal(_CONSTANTS[token.text]) if token.text in _CONSTANTS else Function(token.text)
        if token.kind in ("string", "character", "number"):
            return Literal(self._literal(token))
        if token.text != "(":
            self.fail(f"expected a value, not {token.text}")
        inner = self._pipeline(depth + 1)
        if not self.take(")"):
            self.fail("expected )")
        return inner

    def _literal(self, token: Token) -> str | int | float:
        try:
            if token.kind == "number":
                return _number(token.text)
            return unquoted(token.text) if token.kind == "string" else ord(unquoted(token.text))
        except (ValueError, TypeError, OverflowError):
            self.fail(f"{token.text} is not a valid {token.kind}")


def _number(text: str) -> int | float:
    if re.fullmatch(r"[-+]?0[0-9_]+", text):
        return int(text, 8)
    is_hexadecimal = "x" in text.lower()
    if not re.search("[.pP]" if is_hexadecimal else "[.eE]", text):
        return int(text, 0)
    number = float.fromhex(text) if is_hexadecimal else float(text)
    if not math.isfinite(number):
        raise ValueError(text)
    return number


class _GoParser:
    def __init__(self, source: Iterator[str | GoAction]) -> None:
        self.defined: dict[str, tuple[Node, ...]] = {}
        self._pieces = source

    def body(self, depth: int) -> tuple[tuple[Node, ...], _Tokens | None]:
        """The nodes up to an ``else`` or ``end``, and that action; None at the end of the file."""
        nodes: list[Node] = []
        for piece in self._pieces:
            if isinstance(piece, str):
                nodes.append(piece)
            elif not piece.tokens:
                nodes.append(Statement("comment", piece))
            elif piece.tokens[0].text in ("else", "end"):
                return tuple(nodes), _Tokens(piece)
            elif (statement := self._statement(_Tokens(piece), depth)) is not None:
                nodes.append(statement)
        return tuple(nodes), None

    def _statement(self, tokens: _Tokens, depth: int) -> Statement | None:
        if depth > _MAX_DEPTH:
            tokens.fail("the blocks are nested too deeply")
        word = tokens.take("if", "with", "range", "define", "block", "template", "break", "continue")
        if word in ("if", "with", "range"):
            return self._branches(word, tokens, depth)
        if word in ("break", "continue"):
            tokens.finish()
            return Statement(word, tokens.action)
        if not word:
            return Statement("", tokens.action, tokens.rest())
        name = tokens.name()
        argument = None if word == "define" or tokens.peek() is _END else tokens.rest()
        tokens.finish()
        if word != "template":
            body = self._last_body(word, tokens, depth)
            if name not in self.defined or any(not isinstance(node, str) or node.strip() for node in body):
                self.defined[name] = body
        return None if word == "define" else Statement("template", tokens.action, argument, name=name)

    def _branches(self, word: str, tokens: _Tokens, depth: int) -> Statement:
        pipeline = tokens.rest(2 if word == "range" else 1)
        body, end = self.body(depth + 1)
        otherwise: tuple[Node, ...] = ()
        if end is None or not end.take("else"):
            _expect_end(word, tokens, end)
        elif word != "range" and end.peek().text == word:
            chained = self._statement(end, depth + 1)
            assert chained is not None
            otherwise = (chained,)
        else:
            end.finish()
            otherwise = self._last_body(word, tokens, depth)
        return Statement(word, tokens.action, pipeline, body, otherwise)

    def _last_body(self, word: str, opening: _Tokens, depth: int) -> tuple[Node, ...]:
        body, end = self.body(depth + 1)
        _expect_end(word, opening, end)
        return body


def _expect_end(word: str, opening: _Tokens, end: _Tokens | None) -> None:
    if end is None:
        opening.fail(f"this {word} has no end")
    if not end.take("end"):
        end.fail("expected end, not else")
    end.finish()
