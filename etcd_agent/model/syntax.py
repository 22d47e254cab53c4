"""Restricts the text that one ``{{ expression }}`` may write into a file, by the file's grammar. Pure.

A plugin names the syntax of each of its templates when it registers them. The template environment then
checks every value that such a template writes. A character with a meaning for the file's parser (white space
between words, quotes, braces, comments, line ends) is refused, even if the check of the single field allowed
it. The text of the template itself is not restricted. Two types of text are treated differently: ``Quoted``
is escaped by the rule of the syntax, and ``Verbatim`` is written as it is. Text that is derived from them is
a plain string, which is checked again.
"""

from __future__ import annotations

import ipaddress
import re
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field

from etcd_agent.errors import RenderError

_SCOPE = re.compile(r"[A-Za-z0-9_.-]+")
_CONTROL = re.compile(r"[\x00-\x1f\x7f-\x9f\u2028\u2029\ud800-\udfff]")


class Quoted(str):
    """One value that may contain any printable character, such as a regular expression."""

    __slots__ = ()


class Verbatim(str):
    """A line of directives that the host's administrator has written, or has allowed keys to write."""

    __slots__ = ()


@dataclass(frozen=True, slots=True)
class Syntax:
    """``value`` matches a whole value without structure; ``expected`` describes it in a message.

    ``quote`` makes one value of any text without control characters; None if the format has no quotes.
    """

    name: str
    value: re.Pattern[str]
    expected: str
    quote: Callable[[str], str] | None = None

    def check(self, value: object) -> str:
        """The text of ``value``. Raises RenderError, without the value, if it could be read as structure."""
        text = str(value)
        if isinstance(value, Verbatim) or self.value.fullmatch(text):
            return text
        if isinstance(value, Quoted) and self.quote is not None and not _CONTROL.search(text):
            return self.quote(text)
        raise RenderError(f"a value holds what {self.name} takes for structure; expected {self.expected}")


@dataclass(frozen=True, slots=True)
class PluginTemplates:
    """The directory of a plugin's templates, and the syntax of those whose values are checked one by one."""

    directory: str
    syntaxes: Mapping[str, Syntax] = field(default_factory=dict)


def _nginx_string(text: str) -> str:
    """Quote a text for nginx.

    nginx has no escape for "$": a directive that expands variables also does so between quotes.
    """
    if re.fullmatch(r"[$/0-9:A-Z_a-z]+", text):
        return text
    return '"' + text.replace("\\", "\\\\").replace('"', '\\"') + '"'


def _haproxy_string(text: str) -> str:
    """Quote a text for HAProxy.

    Between single quotes HAProxy interprets neither backslashes nor variables of its environment.
    """
    return "'" + text.replace("'", "'\\''") + "'"


NGINX = Syntax(
    "nginx",
    re.compile(r"[!%&()*+,./0-9:=?@A-Z\[\]^_a-z|~-]+"),
    "one word without white space, quotes, semicolons, braces, '#', '$' and backslashes",
    _nginx_string,
)
HAPROXY = Syntax(
    "HAProxy",
    re.compile(r"[!%&()*+,./0-9:=?@A-Z\[\]^_a-z|~-]+"),
    "one word without white space, quotes, braces, '#', '$' and backslashes",
    _haproxy_string,
)
HOSTS = Syntax(
    "a hosts file", re.compile(r"[%.0-9:A-Z_a-z-]+"), "one address or name of letters, digits and '.:%_-'"
)
DNSMASQ = Syntax(
    "dnsmasq", re.compile(r"[%.0-9:A-Z_a-z-]+"), "one address or name of letters, digits and '.:%_-'"
)
SYSTEMD = Syntax(
    "systemd",
    re.compile(
        r"(?:[^\x00-\x1f\x7f-\x9f\u2028\u2029\ud800-\udfff]*[^\x00-\x1f\x7f-\x9f\u2028\u2029\ud800-\udfff\\])?"
    ),
    "one line that does not end in a backslash",
)


def ip_address(text: str) -> ipaddress.IPv4Address | ipaddress.IPv6Address:
    """An IP address whose scope, if any, is the name or number of an interface. Raises ValueError.

    ``ipaddress`` accepts any text after "%" as a scope, line feeds included.
    """
    address = ipaddress.ip_address(text)
    scope = getattr(address, "scope_id", None)
    if scope is not None and not _SCOPE.fullmatch(scope):
        raise ValueError("expected the name of an interface after '%'")
    return address
