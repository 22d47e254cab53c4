"""Gives an ``upstream`` block to each address that a site names directly, as in ``proxy_pass``. Pure.

nginx derives three things from the text of the address: the Host header, the name for TLS, and the rule for
redirects. With the name of an upstream there, all three would change, so each is written out with its old
value. A directive for which that is not possible stays as it is.
"""

from __future__ import annotations

import re
from collections import Counter, defaultdict
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from itertools import count
from pathlib import PurePath

from ..common.key_reader import NAME
from . import access, fields, grammar, references
from .configuration import Configuration, Directive, File
from .grammar import Edit, Statement

_ADOPTABLE = ("proxy_pass", "fastcgi_pass", "uwsgi_pass", "scgi_pass")
_TARGET = re.compile(
    r"""(?P<scheme> [A-Za-z]+:// )?
    (?: unix: (?P<socket> /[^:$]+ ) :? | (?P<host> \[[0-9A-Fa-f:.]+\] | [\w.-]+ ) (?: :(?P<port> [0-9]+ ) )? )
    (?P<uri> (?: / | \$(?:request_)?uri\b ) .* )?""",
    re.VERBOSE | re.DOTALL,
)
_DEFAULT_PORTS = {"http://": 80, "https://": 443}
_IP_ADDRESS = re.compile(r"[0-9.]+|\[.*\]")
_OF_THE_ADDRESS = re.compile(r"\$\{?(proxy_host|proxy_port)\b", re.IGNORECASE)


class CannotMoveError(Exception):
    """The text says why an upstream or an address stays as it is."""


@dataclass(frozen=True, slots=True)
class Target:
    """The argument of ``proxy_pass`` or its like. It has a ``socket``, or else a ``host`` and a ``port``."""

    scheme: str
    socket: str
    host: str
    port: int
    uri: str

    @classmethod
    def of(cls, directive: Directive) -> Target:
        """Raises CannotMoveError."""
        if directive.name not in _ADOPTABLE:
            raise CannotMoveError(f"only {', '.join(_ADOPTABLE)} are adopted")
        if (found := _TARGET.fullmatch(directive.arguments[0])) is None:
            raise CannotMoveError("it is not a fixed address")
        scheme, socket, host, port, uri = found.groups("")
        if "$" in uri and not _IP_ADDRESS.fullmatch(host):
            raise CannotMoveError("with a variable, nginx looks the address up for each request")
        return cls(scheme.lower(), socket, host, int(port or _DEFAULT_PORTS.get(scheme.lower(), 0)), uri)

    @property
    def address(self) -> str:
        """The address as a ``server`` line has it."""
        return f"unix:{re.sub('/+', '/', self.socket)}" if self.socket else f"{self.host}:{self.port}"

    @property
    def host_header(self) -> str:
        """The value of ``$proxy_host``."""
        if self.socket:
            return "localhost"
        return self.host if self.port == _DEFAULT_PORTS.get(self.scheme) else self.address


class Sites:
    """The sites of one configuration, and the edits that move their addresses into upstreams."""

    def __init__(self, configuration: Configuration) -> None:
        directives = access.real_directives(configuration)
        self._uses = Counter(directive.statement for directive in directives)
        self._bodies: dict[Directive, list[Directive]] = defaultdict(list)
        for directive in directives:
            if directive.blocks:
                self._bodies[directive.blocks[-1]].append(directive)
        self._passes = [found for found in directives if found.name in references.PASSES and found.arguments]
        self._computed = [found for found in self._passes if "$" in found.arguments[0]]
        with_map_rows = list(configuration.directives())
        self._variables = {
            context: references.Uses([found for found in with_map_rows if found.context == context])
            for context in fields.FOLDERS
        }
        self._upstreams = {
            (found.context, found.arguments[0].lower()) for found in directives if found.is_upstream
        }
        self._readers = [
            found
            for found in directives
            if found.name != "log_format"
            and any(_OF_THE_ADDRESS.search(word.text) for word in found.statement.words)
        ]
        self._taken = self._upstreams | {(found.context, _host(found)) for found in self._passes}
        self._names: dict[tuple[File, str, str], str] = {}

    def direct_passes(self) -> list[Directive]:
        """Return the administrator's directives that name no upstream, each once."""
        direct = {
            found.statement: found
            for found in self._passes
            if len(found.blocks) > 1
            and not found.file.is_of_plugin
            and _host(found)
            and (found.context, _host(found)) not in self._upstreams
        }
        return list(direct.values())

    def name_for(self, directive: Directive, target: Target) -> str:
        """Return the name of the upstream, such as "shop.example.com-8001".

        Each file gets its own, so that a site can still be switched off without breaking another.
        """
        server = directive.blocks[1]
        place = (server.file, directive.context, target.address)
        if place not in self._names:
            given = (word for line in self._in(server, "server_name") for word in line.arguments)
            site = next((word for word in given if word[:1].isalpha() and NAME.fullmatch(word)), "backend")
            end = re.sub(r"[^A-Za-z0-9_.-]", "_", PurePath(target.socket).stem) or str(target.port)
            stem = f"{site[:40]}-{end[:16]}".lower()
            names = (stem if number == 1 else f"{stem}-{number}" for number in count(1))
            self._names[place] = next(name for name in names if (directive.context, name) not in self._taken)
            self._taken.add((directive.context, self._names[place]))
        return self._names[place]

    def edits(self, directive: Directive, target: Target, name: str) -> list[Edit]:
        """Return the edits of the directive's file that lead it to the upstream. Raises CannotMoveError."""
        statement = directive.statement
        if self._uses[statement] > 1:
            raise CannotMoveError("its file is included in several places")
        self._refuse_shared_name(directive, target)
        word = statement.words[1]
        edits = [(word.start, word.end, _word(f"{target.scheme}{name}{target.uri}"))]
        added = list(self._tls_name(directive, target))
        if directive.name == "proxy_pass" and directive.context == "http":
            self._refuse_readers(directive)
            added += self._host_header(directive, target)
            rules = self._in_force(directive, "proxy_redirect")
            if not rules and "$" not in target.uri:
                added.append(_default_redirect(directive, target))
            for rule in self._in(directive.blocks[-1], "proxy_redirect"):
                if rule.arguments == ["default"]:
                    if rule.file is not directive.file:
                        raise CannotMoveError(f"proxy_redirect default is in another file, {rule.where}")
                    edits.append(
                        (rule.statement.start, rule.statement.end, _default_redirect(directive, target))
                    )
        if added:
            self._require_own_block(directive, added[-1])
            edits.append(_lines_before(directive.file.text, statement, added))
        return edits

    def warnings(self, directive: Directive) -> Iterator[str]:
        """Yield what the administrator should know about the edit of a directive."""
        if directive.name != "proxy_pass":
            return
        is_cached = any(line.arguments != ["off"] for line in self._in_force(directive, "proxy_cache"))
        if is_cached and not self._in_force(directive, "proxy_cache_key"):
            yield f"{directive.where}: the cache starts empty, because its default key contains the address"
        if copied := self._headers_to_copy(directive):
            yield f"{directive.where}: gets a copy of the headers of {copied[0].where}; edit both from now on"

    def _in(self, block: Directive, name: str) -> list[Directive]:
        return [line for line in self._bodies[block] if line.name == name and line.arguments]

    def _in_force(self, directive: Directive, name: str) -> list[Directive]:
        """Return the lines of this name in the innermost block that has any: they hide all outer ones."""
        return next(filter(None, (self._in(block, name) for block in reversed(directive.blocks))), [])

    def _sets_host(self, directive: Directive) -> bool:
        return any(
            line.arguments[0].lower() == "host" for line in self._in_force(directive, "proxy_set_header")
        )

    def _headers_to_copy(self, directive: Directive) -> list[Directive]:
        """Return the inherited headers, which a new line for Host would hide."""
        if self._sets_host(directive) or self._in(directive.blocks[-1], "proxy_set_header"):
            return []
        return self._in_force(directive, "proxy_set_header")

    def _host_header(self, directive: Directive, target: Target) -> Iterator[str]:
        for line in self._headers_to_copy(directive):
            yield line.file.text[line.statement.start : line.statement.end]
        if not self._sets_host(directive):
            yield f"proxy_set_header Host {_word(target.host_header)};"

    def _tls_name(self, directive: Directive, target: Target) -> Iterator[str]:
        setting = f"{directive.name.removesuffix('_pass')}_ssl_name"
        in_stream = any(line.arguments[0].lower() == "on" for line in self._in_force(directive, "proxy_ssl"))
        if (in_stream or target.scheme in ("https://", "suwsgi://")) and not self._in_force(
            directive, setting
        ):
            if target.socket:
                raise CannotMoveError(f"TLS to a socket needs {setting}")
            yield f"{setting} {_word(target.host)};"

    def _refuse_shared_name(self, directive: Directive, target: Target) -> None:
        """Raise CannotMoveError if a directive with variables may depend on this one.

        A fixed host name defines an implicit upstream, which nginx prefers to its resolver in all sites.
        """
        if target.socket or _IP_ADDRESS.fullmatch(target.host):
            return
        for other in (found for found in self._computed if found.context == directive.context):
            if self._variables[other.context].may_become(other.arguments[0], target.address):
                raise CannotMoveError(
                    f"{other.name} {other.arguments[0]} in {other.where} may need this line to resolve "
                    f"{target.host}; write an IP address or the name of an upstream in both"
                )

    def _refuse_readers(self, directive: Directive) -> None:
        for reader in self._readers:
            around = [block for block in reader.blocks if block.name in ("server", "location")]
            if not around or around[-1] in directive.blocks:
                raise CannotMoveError(f"{reader.where} uses $proxy_host or $proxy_port, which would change")

    def _require_own_block(self, directive: Directive, line: str) -> None:
        """Raise CannotMoveError if the line is not allowed here, or inheritance would change its effect."""
        block = directive.blocks[-1]
        if block.name not in ("location", "server"):
            raise CannotMoveError(f"it needs `{line}`, which nginx does not allow in `{block.name}`")
        for other in self._passes:
            is_nested = block in other.blocks or (other.blocks and other.blocks[-1] in directive.blocks)
            if is_nested and other is not directive and other.name == directive.name:
                raise CannotMoveError(f"it needs `{line}`, but shares inherited settings with {other.where}")


def new_block(directive: Directive, name: str, dest: str) -> Edit:
    """Return the edit that puts the upstream before the directive's ``server`` block, in its file."""
    server = directive.blocks[1]
    lines = [f"upstream {name} {{", f"    include {grammar.quoted(dest)};", "}"]
    return _lines_before(server.file.text, server.statement, lines)


def _default_redirect(directive: Directive, target: Target) -> str:
    """Return the line that does what ``proxy_redirect default`` does with the old address."""
    url = directive.arguments[0]
    if not target.uri:
        return f"proxy_redirect {_word(f'{url}/')} /;"
    location = "".join(directive.blocks[-1].arguments[-1:]).removeprefix("=")
    if "$" in location:
        raise CannotMoveError("proxy_redirect cannot name a location with a $")
    return f"proxy_redirect {_word(url)} {_word(location)};"


def _lines_before(text: str, statement: Statement, lines: Sequence[str]) -> Edit:
    """Return the edit that adds lines, with the indentation and the line ends of the statement."""
    indent = text[text.rfind("\n", 0, statement.start) + 1 : statement.start]
    line_end = "\r\n" if "\r\n" in text else "\n"
    separator = " " if indent.strip(" \t") else line_end + indent
    return statement.start, statement.start, "".join(line + separator for line in lines)


def _host(directive: Directive) -> str:
    """Return what may be the name of an upstream; "" if a variable gives it."""
    target = directive.arguments[0]
    return references.host_of(target).partition("$")[0].lower()


def _word(text: str) -> str:
    return text if re.fullmatch(r"[\w./+:$\[\]-]+", text) else grammar.quoted(text)
