"""Placeholders such as `<%= ... %>` and `${NAME}`, and the quotes around them. Pure.

Some programs fill them in before they parse the file. The quotes then decide the type of the result, and
whether a `#` or a backslash in it is text. So a key can record them: `!!str "${NAME}"`. The tag tells them
from quotes that are a part of the text, so that no format takes one for the other.
"""

from __future__ import annotations

import re

CODE = re.compile(
    r"""
      <%(?:(?!<%).)*?%> | \{\{(?:(?!\{\{).)*?\}\} | \{%(?:(?!\{%).)*?%\}
    # A shell's default may have further placeholders, and so may theirs.
    | \$\{\w++\\?:\\?[-=?+] (?: [^{}] | \{ (?: [^{}] | \{[^{}]*+\} )*+ \} )*+ \}
    """,
    re.VERBOSE | re.DOTALL,
)
"""An expression of ERB, Go, Jinja or a shell, also with the escapes of .properties.

Not Spring's `${NAME:default}` and `#{...}`, which are filled in after Java has removed the escapes.
"""
_NAME = re.compile(
    r"""
      [$#]\{[A-Za-z_][^{}$#]*+\} | \$\([A-Za-z_][\w.]*+\)
    # A password or a hash may have a $ or an @ anywhere, so the forms without brackets are narrow.
    | (?<![\w$])\$[A-Z_][A-Z0-9_]++(?!\w) | \A@[\w.-]++@\Z
    """,
    re.VERBOSE,
)
_WORDS_AND_NAMES = re.compile(r"(?:[\w\s':/\\@=?&.,-]|(?<!\w)\$[A-Za-z_])++")
"""A text of words, paths or URLs in which each `$` begins a name. A hash is none, nor are most passwords."""
_STORED = re.compile("!!str (\"\"\"|'''|[\"'|])(.*)\\1", re.DOTALL)


class Quoted(str):
    """A text with a placeholder, and the `quote` that stood around it. That of a block in YAML is `|`."""

    quote = '"'


def quoted(text: str, quote: str) -> str:
    """Return the text as Quoted if it has a placeholder, or else unchanged."""
    if not (_NAME.search(text) or CODE.search(text) or ("$" in text and _WORDS_AND_NAMES.fullmatch(text))):
        return text
    found = Quoted(text)
    found.quote = quote
    return found


def stored(text: Quoted) -> str:
    """Return the value of a key that records the quotes."""
    value = f"!!str {text.quote}{text}{text.quote}"
    # Two quotes at each end of the text would be read back as a part of a triple one.
    return value if restored(value) == text else str(text)


def restored(value: str) -> str:
    """Return the text that the value of a key stands for: the inverse of `stored`."""
    found = _STORED.fullmatch(value)
    text = quoted(found[2], found[1]) if found else value
    return text if isinstance(text, Quoted) else value
