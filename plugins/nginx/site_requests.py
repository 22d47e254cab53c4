"""Derives from nginx's sites the requests that reach each upstream, for the health checks of ``adopt``. Pure.

A request that nginx answers itself, as with a redirect or a login, says nothing about the upstream's servers.
So this module follows nginx's choice of a server and of a location, and leaves such requests out.
"""

from __future__ import annotations

import re
from collections import defaultdict
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass, replace
from functools import cached_property
from urllib.parse import quote, unquote, urlsplit

from etcd_agent import UpstreamCheck

from ..common.path_examples import matches, paths_matching
from . import access, references
from .configuration import Configuration, Directive

_APPLICATION_PASSES = ("fastcgi_pass", "uwsgi_pass", "scgi_pass")
_PASSES = ("proxy_pass", *_APPLICATION_PASSES)
_CHOICES_OF_FILES = ("root", "alias", "try_files", "rewrite", "return", "internal", *_PASSES)
_HIDING_STATUSES = ("404", "410", "444")
_LISTEN = re.compile(
    r"(?P<host>\[[0-9A-Fa-f.]*(?::[0-9A-Fa-f.]*){2,7}\]|\*|[\w.-]+)(?::(?P<port>[0-9]{1,5}))?"
)
_LOCATION = re.compile(r"(=|\^~|~\*|~|) ?(.*)", re.DOTALL)
_PROXIED = re.compile(r"(?P<scheme>https?)://(?P<upstream>[^/$]+)(?P<path>/.*)?")
_HOST_NAME = re.compile(r"[A-Za-z0-9][\w.-]*", re.ASCII)
_FIXED_START = re.compile(r"\^(/[\w/-]*)")
_FIXED_FOLDER = re.compile(r"/[^$]*")
_ANY_IPV4, _ANY_IPV6 = "0.0.0.0", "[::]"
_REDIRECTS = ("redirect", "permanent")
_MOST_JUMPS = 10  # nginx's limit of internal redirects
_NO_FILE = "etcd-py-agent-health"


@dataclass(frozen=True, slots=True)
class Listener:
    """A ``listen`` line of a ``server`` block."""

    server: Directive
    host: str
    port: int
    options: Sequence[str]


def by_upstream(configuration: Configuration) -> dict[str, list[UpstreamCheck]]:
    """Return the requests that reach each upstream, by its name in lower case. Short paths come first."""
    sites = configuration.derived(SiteMap)
    found: dict[str, list[tuple[str, UpstreamCheck]]] = defaultdict(list)
    for listener in sites.listeners:
        origin, host = sites.origin(listener), sites.host_header(listener)
        if origin is None or host is None:
            continue
        for path in sites.sample_paths(listener.server):
            if (passing := sites.pass_for(listener.server, path)) is not None:
                name = references.host_of(passing.arguments[0]).partition("$")[0]
                url = origin + quote(path, errors="surrogateescape")
                check = UpstreamCheck(name, url, host or None, sites.statuses_of_limits(passing))
                found[name.lower()].append((path, check))
    return {
        name: list(dict.fromkeys(check for _, check in sorted(pairs, key=lambda pair: len(pair[0]))))
        for name, pairs in found.items()
    }


def passed_on(
    configuration: Configuration, checks: Iterable[UpstreamCheck]
) -> dict[UpstreamCheck, UpstreamCheck]:
    """Return each check with the scheme, path and Host that the servers get, if they speak HTTP."""
    sites = configuration.derived(SiteMap)
    return {check: request for check in checks if (request := sites.passed_on(check))}


class SiteMap:
    """The ``server`` blocks in ``http``."""

    def __init__(self, configuration: Configuration) -> None:
        directives = [
            found for found in configuration.derived(access.real_directives) if found.context == "http"
        ]
        self._bodies: dict[Directive, list[Directive]] = defaultdict(list)
        self._named: dict[tuple[Directive, str], list[Directive]] = {}
        for directive in directives:
            self._bodies[directive.blocks[-1]].append(directive)
            self._named.setdefault((directive.blocks[-1], directive.name), []).append(directive)
        servers = (found for found in directives if found.name == "server" and found.statement.is_block)
        self.listeners = [listener for server in servers for listener in self._listeners(server)]
        self._by_address: dict[tuple[str, int], list[Listener]] = {}
        self._options: dict[tuple[str, int], set[str]] = defaultdict(set)
        for listener in self.listeners:
            self._by_address.setdefault((listener.host, listener.port), []).append(listener)
            self._options[listener.host, listener.port].update(listener.options)

    def _lines(self, block: Directive, name: str) -> list[Directive]:
        """Return the directives of this name in the block itself."""
        return self._named.get((block, name), [])

    def _words(self, blocks: Sequence[Directive], name: str) -> list[str]:
        """Return the arguments of a directive in the innermost block that has it: it hides the outer ones."""
        lines = next(filter(None, (self._lines(block, name) for block in reversed(blocks))), [])
        return [word for line in lines for word in line.arguments]

    # The choice of the server.

    def _listeners(self, server: Directive) -> Iterator[Listener]:
        """Yield the TCP addresses of a server."""
        lines = [line.arguments for line in self._lines(server, "listen") if line.arguments]
        for address, *options in lines or [["80"]]:
            found = _LISTEN.fullmatch(f"*:{address}" if address.isdecimal() else address)
            if found and "quic" not in options and 0 < (port := int(found["port"] or 80)) < 2**16:
                yield Listener(server, found["host"].replace("*", _ANY_IPV4), port, options)

    def _sharing(self, host: str, port: int) -> list[Listener]:
        """Return the listeners on one address, in nginx's order."""
        return self._by_address.get((host, port), [])

    def has_tls(self, listener: Listener) -> bool:
        """Whether a listener speaks TLS. An option in one server's line holds for all on that address."""
        around = (*listener.server.blocks, listener.server)
        return "ssl" in self._options[listener.host, listener.port] or self._words(around, "ssl") == ["on"]

    def options_of(self, listener: Listener) -> set[str]:
        """Return the options of all ``listen`` directives with the address and port of ``listener``."""
        return self._options[listener.host, listener.port]

    def address_of(self, listener: Listener) -> str | None:
        """Return the address at which this host can reach ``listener``; None if there is none.

        For a wildcard, that is a loopback address that no other ``listen`` directive names.
        """
        hosts = [listener.host]
        if loopbacks := {_ANY_IPV4: ("127.0.0.1", "127.0.0.2"), _ANY_IPV6: ("[::1]",)}.get(listener.host):
            # A server that names the address itself gets all its requests.
            hosts = [host for host in loopbacks if not self._sharing(host, listener.port)]
        return next(iter(hosts), None)

    def origin(self, listener: Listener) -> str | None:
        """Return the scheme, address and port for a plain client on this host; None if it gets no answer."""
        around, is_tls = (*listener.server.blocks, listener.server), self.has_tls(listener)
        needs_certificate = is_tls and self._words(around, "ssl_verify_client") == ["on"]
        address = self.address_of(listener)
        if address is None or needs_certificate or "proxy_protocol" in self.options_of(listener):
            return None
        return f"{'https' if is_tls else 'http'}://{address}:{listener.port}"

    def reached_at(self, address: str, port: int) -> list[Listener]:
        """Return the listeners that get a connection to an IP address and port: exact ones, or wildcards.

        An IPv6 ``address`` is given without brackets.
        """
        own, wildcard = (f"[{address}]", _ANY_IPV6) if ":" in address else (address, _ANY_IPV4)
        return self._sharing(own, port) or self._sharing(wildcard, port)

    def default_among(self, sharing: Sequence[Listener]) -> Directive:
        """Return the ``server`` block that gets unknown host names, among listeners on one address."""
        defaults = (other for other in sharing if {"default_server", "default"} & set(other.options))
        return next(defaults, sharing[0]).server

    def host_header(self, listener: Listener) -> str | None:
        """Return the Host header that selects the server; "" if it needs none, None if none is known."""
        return next(iter(self.host_headers(listener)), None)

    def names_of(self, server: Directive) -> list[str]:
        return self._words([server], "server_name")

    def host_headers(self, listener: Listener) -> list[str]:
        """Return all Host headers that are known to select the server, as ``host_header`` does."""
        names = self.names_of(listener.server)
        plain = (name.removeprefix(".") for name in names)
        domains = (name.removeprefix("*") for name in names if name.startswith(("*.", ".")))
        wildcards = (f"any{each}" if f"www{each}" in self._by_name else f"www{each}" for each in domains)
        if found := list(filter(_HOST_NAME.fullmatch, (*plain, *wildcards))):
            return found
        is_default = self.default_among(self._sharing(listener.host, listener.port)) is listener.server
        return [""] if is_default else []

    # The choice of the location.

    def sample_paths(self, block: Directive) -> Iterator[str]:
        """Yield paths that may lead to the locations in a block, also to nested ones."""
        for location in self._lines(block, "location"):
            modifier, pattern = _pattern_of(location)
            if modifier.startswith("~"):
                yield from ("/", "/index.php", *_FIXED_START.findall(pattern)[:1])
            elif pattern.startswith("/"):
                yield pattern
                if self._lines(location, "try_files"):
                    yield f"{pattern.rstrip('/')}/{_NO_FILE}"
            yield from self.sample_paths(location)

    def _locations(self, block: Directive) -> Iterator[tuple[str, str, Directive]]:
        """Yield (modifier, pattern, directive) for each ``location`` in a block, including nested ones."""
        for location in self._lines(block, "location"):
            yield *_pattern_of(location), location
            yield from self._locations(location)

    def refused_patterns(self, server: Directive) -> Iterator[tuple[Directive, list[str]]]:
        """Yield each regex location in ``server`` that may answer 401 or 403, with example URL paths."""
        for modifier, pattern, location in self._locations(server):
            if modifier.startswith("~") and self._may_refuse(location):
                yield location, paths_matching(pattern)

    def rule_paths(self, server: Directive) -> Iterator[str]:
        """Yield example URL paths for a ``server`` block's rewrites and ^-anchored regex locations."""
        locations = list(self._locations(server))
        patterns = [pattern for modifier, pattern, _ in locations if "~" in modifier and pattern[:1] == "^"]
        for block in (server, *(each for *_, each in locations)):
            patterns += (line.arguments[0] for line in self._lines(block, "rewrite") if line.arguments)
        return (path for pattern in patterns for path in paths_matching(pattern))

    def file_paths(self, server: Directive, stem: str) -> Iterator[str]:
        """Yield URL paths that request a file named ``stem`` from the locations of a ``server`` block.

        For the stem "x", they are "/x", "/img/x" for ``location /img``, and "/x.php" for a location that
        matches that extension. Locations for which no such URL path can be made are skipped.
        """
        yield f"/{stem}"
        for modifier, pattern, _ in self._locations(server):
            for path in paths_matching(pattern)[:1] if modifier.startswith("~") else [f"{pattern}/"]:
                folder, _, name = path.rpartition("/")
                if modifier != "=" and path.startswith("/") and name.partition(".")[0] in ("", "file"):
                    yield f"{folder.rstrip('/')}/{stem}{name.removeprefix('file')}"

    def file_for(self, server: Directive, path: str) -> str | None:
        """Return the path of the file that nginx serves for the URL path ``path``, by ``root`` or ``alias``.

        Returns "" if a backend or a ``return`` answers instead, and None if only nginx can tell which file it
        is.
        """
        location = self._location_for(server, path) or server
        if self._needs_no_file(server, location, path):
            return ""
        if self._changes_path(server, location, path):
            return None
        for block in reversed((*location.blocks, location)):
            for folder in self._words([block], "root"):
                return folder + path if _FIXED_FOLDER.fullmatch(folder) else None
            for folder in self._words([block], "alias"):
                modifier, start = _pattern_of(block)
                is_fixed = modifier in ("", "^~") and _FIXED_FOLDER.fullmatch(folder)
                return folder + path.removeprefix(start) if is_fixed else None
        return f"html{path}"

    def opens_file(self, server: Directive, path: str) -> bool:
        """Whether nginx first looks for a file under this URL path as it is, without rewriting it."""
        location = self._location_for(server, path) or server
        return not (self._needs_no_file(server, location, path) or self._changes_path(server, location, path))

    def _needs_no_file(self, server: Directive, location: Directive, path: str) -> bool:
        is_passed = any(line.name.endswith("_pass") for line in self._bodies[location])
        return is_passed or self._redirects(server, path) or self._redirects(location, path)

    def _changes_path(self, server: Directive, location: Directive, path: str) -> bool:
        rewrites = (line for each in (server, location) for line in self._lines(each, "rewrite"))
        is_rewritten = any(matches(word, path) for line in rewrites for word in line.arguments[:1])
        return is_rewritten or self._words([location], "try_files")[:1] not in ([], ["$uri"])

    def withholding_modifier(self, server: Directive, path: str) -> str | None:
        """Return the modifier, such as "~", of the location for a URL path, if that location sends no files.

        That is so if it hides them or passes them to an application server. Otherwise the result is None.
        """
        location = self._location_for(server, path)
        return _pattern_of(location)[0] if location and self._withholds_files(location) else None

    def withholding_rules(self, server: Directive) -> list[object]:
        """Return the rules that decide which files a ``server`` block sends, to compare two versions.

        The result is empty unless a location hides its files or passes them to an application server.
        """
        blocks = [server, *(each for *_, each in self._locations(server))]
        if not any(map(self._withholds_files, blocks[1:])):
            return []
        return [
            (
                block.arguments,
                [[it.arguments for it in self._lines(block, name)] for name in _CHOICES_OF_FILES],
            )
            for block in blocks
        ]

    def _withholds_files(self, location: Directive) -> bool:
        """Whether a location keeps visitors from downloading its files.

        It does if it passes requests to FastCGI, uWSGI or SCGI, returns 404, 410 or 444, or is ``internal``.
        """
        blocks = (location, *self._lines(location, "if"))
        is_run = any(self._lines(block, name) for block in blocks for name in _APPLICATION_PASSES)
        is_hidden = any(status in _HIDING_STATUSES for status in self._words([location], "return")[:1])
        return is_run or is_hidden or bool(self._lines(location, "internal"))

    def bypassing_paths(self, server: Directive) -> Iterator[str]:
        """Yield example URL paths in a protected part of a site that another regex location takes over.

        Such a request may bypass the protection. An example is "/admin/file.php", if ``location /admin`` asks
        for a login and a separate location handles PHP files.
        """
        locations = list(self._locations(server))
        expressions = [(pattern, each) for modifier, pattern, each in locations if modifier.startswith("~")]
        folders = [(pattern, each) for modifier, pattern, each in locations if modifier in ("", "^~")]
        for pattern, each in expressions:
            folders += ((it, each) for it in paths_matching(pattern) if pattern[:1] == "^" or it[-1] == "/")
        for folder, block in (("/", server), *folders):
            if folder.startswith("/") and self._may_refuse(block):
                for pattern, location in (each for each in expressions if each[1] is not block):
                    paths = paths_matching(pattern, folder.rstrip("/"))
                    yield from (it for it in paths if self._location_for(server, it) is location)

    def looks_for_file(self, server: Directive, path: str) -> bool:
        """Whether an anonymous visitor would get the file for a URL path, if that file existed."""
        location = self._location_for(server, path) or server
        is_answered = self._redirects(server, path) or self._redirects(location, path)
        conditions = " ".join(self._words([location], "if"))
        tests_file = "=404" in self._words([location], "try_files") or re.search("!-[fe] ", conditions)
        is_answered = is_answered or (self.pass_for(server, path) is not None and not tests_file)
        return not (is_answered or self._refuses(location) or self._lines(location, "internal"))

    def pass_for(self, server: Directive, path: str) -> Directive | None:
        """Return the ``proxy_pass`` or its like that gets a request; None if nginx answers it itself."""
        location = None if self._redirects(server, path) else self._location_for(server, path)
        if location is not None and self._lines(location, "internal"):
            return None
        for _ in range(_MOST_JUMPS):
            if location is None or self._redirects(location, path) or self._refuses(location):
                return None
            for line in self._bodies[location]:
                if line.name in _PASSES and line.arguments:
                    return line
            tried = self._words([location], "try_files")
            if not tried or ("$uri/" in tried and path.endswith("/")):  # a folder may exist
                return None
            path = re.split(r"[?$]", tried[-1])[0]
            location = self._location_for(server, path)
        return None

    def _location_for(self, block: Directive, path: str) -> Directive | None:
        """Return the location for a path or @name: an exact one, a regular expression, the longest prefix."""
        locations = [(*_pattern_of(line), line) for line in self._lines(block, "location")]
        for modifier, pattern, location in locations:
            if pattern == path and (modifier == "=" or path.startswith("@")):
                return location
        prefixes = [found for found in locations if found[0] in ("", "^~") and path.startswith(found[1])]
        modifier, _, longest = max(prefixes, key=lambda found: len(found[1]), default=("", "", None))
        nested = self._location_for(longest, path) if longest else None
        if modifier == "^~" or (nested and _pattern_of(nested)[0] in ("=", "~", "~*")):
            return nested or longest
        for modifier, pattern, location in locations:
            if modifier.startswith("~") and matches(pattern, path, ignores_case=modifier == "~*"):
                return self._location_for(location, path) or location
        return nested or longest

    def _redirects(self, block: Directive, path: str) -> bool:
        """Whether ``return`` or ``rewrite`` in the block answers the request."""
        rewrites = (line.arguments for line in self._lines(block, "rewrite") if len(line.arguments) > 1)
        return bool(self._lines(block, "return")) or any(
            (words[-1] in _REDIRECTS or "://" in words[1]) and matches(words[0], path) for words in rewrites
        )

    def _refuses(self, location: Directive) -> bool:
        """Whether nginx asks this host for a login, or denies it the location."""
        around = (*location.blocks, location)
        has_login = any(
            self._words(around, name) not in ([], ["off"]) for name in ("auth_basic", "auth_request")
        )
        is_allowed = any(word.startswith("127.") for word in self._words(around, "allow"))
        if is_allowed and self._words(around, "satisfy") == ["any"]:
            return False
        return has_login or ("all" in self._words(around, "deny") and not is_allowed)

    def _may_refuse(self, block: Directive) -> bool:
        """Whether a ``server`` or ``location`` block may answer an anonymous visitor with 401 or 403."""
        statuses = {word for it in (block, *self._lines(block, "if")) for word in self._words([it], "return")}
        is_denied = "all" in self._words((*block.blocks, block), "deny")
        return is_denied or self._refuses(block) or not statuses.isdisjoint(("401", "403"))

    def may_refuse_at(self, server: Directive, path: str) -> bool:
        """Whether an anonymous visitor may get 401 or 403 for a URL path in this ``server`` block."""
        return self._may_refuse(self._location_for(server, path) or server)

    def limits_at(self, server: Directive, path: str) -> tuple[int, ...]:
        """Return the 5xx statuses with which ``limit_req`` or ``limit_conn`` may reject a URL path."""
        location = self._location_for(server, path) or server
        return self._statuses_of_limits((*location.blocks, location))

    def passed_on(self, check: UpstreamCheck) -> UpstreamCheck | None:
        """Return the request that ``proxy_pass`` makes of a check; None if no such line gets the check."""
        url = urlsplit(check.http)
        path, host = unquote(url.path or "/"), check.host or url.hostname or ""
        for server in (*self._by_name.get(host, ()), *(listener.server for listener in self.listeners)):
            line = self.pass_for(server, path)
            target = _PROXIED.match(line.arguments[0]) if line and line.name == "proxy_pass" else None
            if line is None or target is None or target["upstream"].lower() != check.upstream.lower():
                continue
            if target["path"] and "$" not in line.arguments[0]:
                path = target["path"] + path.removeprefix(_pattern_of(line.blocks[-1])[1])
            words = self._words(line.blocks, "proxy_set_header")
            headers = dict(zip(map(str.lower, words[::2]), words[1::2], strict=False))
            sent = headers.get("host", "$proxy_host").replace("$proxy_host", target["upstream"])
            passed = url._replace(scheme=target["scheme"], netloc=check.upstream, path=quote(path))
            return replace(check, http=passed.geturl(), host=host if "$" in sent else sent)
        return None

    @cached_property
    def _by_name(self) -> dict[str, list[Directive]]:
        """The ``server`` blocks that have each name."""
        found: dict[str, list[Directive]] = defaultdict(list)
        for listener in self.listeners:
            for name in self._words([listener.server], "server_name"):
                found[name].append(listener.server)
        return found

    def statuses_of_limits(self, passing: Directive) -> tuple[int, ...]:
        """Return the statuses from 500 with which nginx refuses too many requests here."""
        return self._statuses_of_limits(passing.blocks)

    def _statuses_of_limits(self, blocks: Sequence[Directive]) -> tuple[int, ...]:
        limits = (name for name in ("limit_req", "limit_conn") if self._words(blocks, name))
        words = ((self._words(blocks, f"{name}_status") or ["503"])[0] for name in limits)
        return tuple(sorted({int(word) for word in words if re.fullmatch("5[0-9][0-9]", word)}))


def _pattern_of(location: Directive) -> tuple[str, str]:
    """Return the modifier and the pattern of a location. nginx needs no space between them."""
    found = _LOCATION.fullmatch(" ".join(location.arguments))
    assert found is not None
    return found[1], found[2]
