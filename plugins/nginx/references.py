"""Keeps an upstream defined while any of nginx's files names it. Reads these files, and asks the resolver.

An upstream whose only keys were its servers vanishes with the last of them. nginx then takes its name for
that of a host: it refuses its whole configuration, or sends the clients to port 80 of that host. The file on
disk records which names were upstreams. Such an upstream gets the registered instances of its name.
"""

from __future__ import annotations

import ipaddress
import re
from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence

from etcd_agent import Adapted, View, warn

from ..common import resolver, undefined
from ..common.extra_lines import Extra
from ..common.registered import Instances
from . import blocks, fields, grammar, inclusion, names
from .configuration import Configuration, Directive, File

PASSES = ("proxy_pass", "fastcgi_pass", "uwsgi_pass", "scgi_pass", "grpc_pass", "memcached_pass")
# These mark a name that never had keys. It may be a host after all, so it is looked up again in each pass.
_NO_HOST = " # neither keys nor a host"
_UNRESOLVED = " # registered instances; the DNS lookup of this name failed"
_UPSTREAM = re.compile(rf"^upstream (\S+) {{({_NO_HOST}|{_UNRESOLVED})?\n(?: .*\n|\n)*?}}\n", re.MULTILINE)
_VARIABLE = re.compile(r"\$\{(\w+)\}|\$(\w+)")
_PATH_VARIABLES = ("uri", "request_uri", "document_uri")
_TABLES = ("map", "geo", "split_clients")
_MOST_VALUES = 10_000
_UNKNOWN = "\0"
"""Stands for a part of a name that comes from the request."""


def host_of(target: str) -> str:
    """The host and port in an argument of ``proxy_pass``; "unix:" for a socket."""
    return re.sub(r"\A(?!unix:)[\w\0]+://", "", target).partition("/")[0]


def adapt(
    view: View, configuration: Configuration | None, files: Mapping[str, bytes], previous: Mapping[str, bytes]
) -> Adapted:
    """The hook ``agent_adapt``: completes the upstreams, and resolves the names of servers.

    ``configuration`` has ``files`` in it. Without it, no upstream is completed.
    """
    texts = dict(_completed(view, configuration, files, previous)) if configuration else {}
    completed = resolver.contents(texts)
    adapted = names.adapt(
        {**files, **completed},
        previous,
        view.resource.check.timeout_s,
        keeps_missing=view.resource.probe is not None,
    )
    return Adapted({**completed, **adapted.files}, adapted.warnings)


def _completed(
    view: View, configuration: Configuration, files: Mapping[str, bytes], previous: Mapping[str, bytes]
) -> Iterator[tuple[str, str]]:
    real = configuration.real_on_host
    dests = {
        real(dest): dest
        for dest, each in files.items()
        if each.startswith(resolver.HEADER) and inclusion.servers_key(each) is None
    }
    directives = list(configuration.directives()) if dests else []
    for context in fields.FOLDERS:
        inside = [each for each in directives if each.context == context]
        whole = [
            file
            for each in inside
            if len(each.blocks) == 1
            for file in each.file.includes.get(each.statement, ())
            if file.is_of_plugin
        ]
        for file in (each for each in whole if each.real in dests):
            before = previous.get(dests[file.real], b"").decode(errors="surrogateescape")
            text = _without_adopted(file, inside)
            for name, comment in _missing(view, context, inside, before, is_alone=len(whole) == 1):
                text += _upstream(view, f"{fields.FOLDERS[context]}/{name}", comment)
            if text != file.text:
                yield dests[file.real], names.with_new_marker(text)
            break


def _without_adopted(file: File, directives: Sequence[Directive]) -> str:
    """An own ``upstream`` block that includes its servers from keys replaces the block of these keys."""
    adopted = {
        each.blocks[-1].arguments[0]
        for each in directives
        if each.file.is_of_plugin and each.blocks[-1].is_upstream and not each.blocks[-1].file.is_of_plugin
    }
    return _UPSTREAM.sub(lambda block: "" if block[1] in adopted else block[0], file.text)


def _missing(
    view: View, context: str, directives: Sequence[Directive], before: str, *, is_alone: bool
) -> list[tuple[str, str]]:
    """The names to define, each with a comment. ``is_alone``: no other resource may get keys for a name."""
    resource, uses = view.resource, Uses(directives)
    defined = {each.arguments[0].lower() for each in directives if each.is_upstream}

    def is_missing(name: str) -> bool:
        return name.lower() not in defined and undefined.could_get_servers(
            resource, fields.PLUGIN, fields.FOLDERS[context], name
        )

    known = {name: comment for name, comment in _UPSTREAM.findall(before) if is_missing(name)}
    found = {
        name.lower(): (name, "") for name, comment in known.items() if not comment and uses.may_use(name)
    }
    named = {*uses.literal, *uses.computed}
    services = Instances(view, fields.PLUGIN).services()
    registered = {name.lower(): name for name in services if name.lower() in named}
    candidates = {
        lower: name for lower, name in uses.literal.items() if is_alone or name in known
    } | registered
    new = [name for lower, name in candidates.items() if lower not in found and is_missing(name)]
    folder = f"{fields.FOLDERS[context]}/"
    watched = {key.removeprefix(folder).partition("/")[0] for key in resource.keys if key.startswith(folder)}
    hosts = [name for name in new if name.lower() not in uses.without_default_port and name not in watched]
    answers = resolver.resolve(hosts, (), resource.check.timeout_s)
    for name in new:
        is_registered = name.lower() in registered
        if name not in answers or (is_registered and answers[name].is_unknown):
            found[name.lower()] = (name, "")
        # While DNS fails, nginx still serves with the address that it has for a real host.
        elif answers[name].is_unknown or (answers[name].problem and (name in known or is_registered)):
            found[name.lower()] = (name, _UNRESOLVED if is_registered else _NO_HOST)
        elif is_registered:  # whoever may register a service must not get the traffic of a real host
            warn(
                f"{name} is a host in DNS, so the instances of the service {name} are not used; "
                f'to use them, add "{folder}{name}" to the resource\'s keys'
            )
    return sorted(found.values())


def _upstream(view: View, place: str, comment: str) -> str:
    """Return the block of an upstream that has no keys of its own."""
    extra = Extra(View(view.resource, undefined.NO_KEYS), fields.PLUGIN, fields.LEVELS)
    # The extra lines of a stream are for its server, not for its upstream.
    lines = [*blocks.server_lines(view, place), *(extra.at(place) if place.startswith("/upstreams/") else ())]
    body = "".join(f"    {line}\n" for line in lines)
    return f"\nupstream {grammar.quoted(place.rpartition('/')[2])} {{{comment}\n{body}}}\n"


class Uses:
    """The names to which the directives of ``http``, or of ``stream``, pass clients. Case does not count."""

    def __init__(self, directives: Sequence[Directive]) -> None:
        self.literal: dict[str, str] = {}
        self.without_default_port: set[str] = set()  # these cannot be hosts
        self._values: dict[str, list[str]] = defaultdict(list)
        self._expanded: dict[str, set[str]] = {}
        computed: set[str] = set()
        for each in (each for each in directives if each.arguments):
            block, target = each.blocks[-1], each.arguments[-1]
            if block.name in _TABLES and block.arguments:
                self._values[block.arguments[-1][1:].lower()].append(target)
            elif each.name == "set":
                self._values[each.arguments[0][1:].lower()].append(target)
            elif each.name in PASSES and "$" in target:
                computed.add(target)
            elif each.name in PASSES and not _is_address(name := host_of(target)):
                self.literal.setdefault(name.lower(), name)
                if each.name != "proxy_pass" or each.context == "stream":
                    self.without_default_port.add(name.lower())
        hosts = {host_of(each).lower() for target in computed for each in self._expand(target)}
        self.computed = {each.partition(":")[0] for each in hosts}
        # Without a resolver nginx answers 502 for a computed name that is no upstream.
        has_resolver = any(each.name == "resolver" for each in directives)
        self._patterns = [_pattern(host) for host in self.computed if _UNKNOWN in host and has_resolver]

    def may_use(self, name: str) -> bool:
        name = name.lower()
        is_named = name in self.literal or name in self.computed
        return is_named or any(pattern.fullmatch(name) for pattern in self._patterns)

    def may_become(self, target: str, address: str) -> bool:
        """Whether an argument with variables may name this host and port."""
        # An empty variable is usually one that a script sets.
        hosts = {host_of(text).partition("?")[0].lower() or _UNKNOWN for text in self._expand(target)}
        spellings = {address.lower(), re.sub(r":(?:80|443)\Z", "", address.lower())}
        return any(_pattern(host).fullmatch(spelling) for host in hosts for spelling in spellings)

    def _expand(self, text: str) -> set[str]:
        """The texts that ``text`` can become with the values that the files give to its variables."""
        found, position = {""}, 0
        for variable in _VARIABLE.finditer(text):
            values = self._values_of((variable[1] or variable[2]).lower())
            if len(found) * len(values) > _MOST_VALUES:
                values = {_UNKNOWN}
            found = {head + text[position : variable.start()] + value for head in found for value in values}
            position = variable.end()
        return {head + text[position:] for head in found}

    def _values_of(self, variable: str) -> set[str]:
        if variable not in self._expanded:
            self._expanded[variable] = {
                "/" if variable in _PATH_VARIABLES else _UNKNOWN
            }  # also ends a circle
            if given := self._values.get(variable):
                self._expanded[variable] = {each for value in given for each in self._expand(value)}
        return self._expanded[variable]


def _pattern(host: str) -> re.Pattern[str]:
    return re.compile(".*".join(map(re.escape, host.split(_UNKNOWN))))


def _is_address(host: str) -> bool:
    try:
        ipaddress.ip_address(host)
    except ValueError:
        return ":" in host
    return True
