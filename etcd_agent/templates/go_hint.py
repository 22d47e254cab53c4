"""Recognises Go's template language in a text that Jinja2 has refused. Pure."""

from __future__ import annotations

import re

from jinja2 import TemplateSyntaxError

# What cannot begin an expression of Jinja2: Go's keywords, a comment, a variable or a field; or a name that
# is followed by an argument without parentheses.
_GO = re.compile(
    r"""\{\{-?\s*(?:(?:if|else|with|define|template|block)\s+[\w$."(]|(?:end|else)\s*-?\}\}|/\*|[$.]"""
    r"""|\(*(?!not\b)\w+\s+(?:["`$.0-9]|\(\w+\s+["`$.])|range\s+[\w(])"""
)
_HINT = "this is a Go template, as confd uses them; `etcd-py-agent convert` translates it to Jinja2"


def explained(error: TemplateSyntaxError) -> str:
    """The message of the error, with a hint if its line is written in Go's syntax."""
    line = "".join((error.source or "").split("\n")[error.lineno - 1 : error.lineno])
    return f"{_HINT} ({error.message})" if _GO.search(line) else str(error.message)
