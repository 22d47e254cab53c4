"""HAProxy's file and maps, from keys.

``fields.py`` checks each value; this module and ``frontend.py`` check how they fit together. ``structure`` is
a hash of everything that only a reload can change. Weights, states and numeric addresses of servers are not
part of it, because the running process accepts them through its socket (``runtime``).
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from dataclasses import dataclass

from etcd_agent import View

from ..common.directives import Directive, Keys, Values, digest, line, parameters, written
from . import clusters, fields
from .fields import is_numeric
from .frontend import Frontend
from .releases import Release, status_pattern

_HTTP_CHECK = ("check_method", "check_host", "check_status", "check_text")


class _Live(str):
    """A word that the running process can change."""

    __slots__ = ()


@dataclass(frozen=True, slots=True)
class Model:
    """Everything that the template writes. A directive with an empty block begins a section."""

    variable: str
    structure: str
    directives: tuple[Directive, ...]


def variable(resource_name: str) -> str:
    """The environment variable of HAProxy that holds the structure's hash; one for each resource."""
    return "ETCD_PY_AGENT_" + re.sub(r"[^A-Z0-9]", "_", resource_name.upper())


def build(view: View) -> Model:
    """The model of the keys. RenderError names the first wrong key and what was expected."""
    keys = Keys(view, fields.PLUGIN, fields.LEVELS)
    keys.refuse_misspelt(
        {"backends": ("servers", *fields.BACKEND), "frontends": ("routes", "rules", *fields.FRONTEND)}
    )
    release = Release(keys)
    backends = set(keys.children("/backends"))
    frontends: list[Directive] = []
    for name in keys.children("/frontends"):
        frontend = Frontend(keys, release, name, lambda each: _entries(keys, f"/maps/{each}").values())
        frontends += frontend.directives()
        backends |= frontend.backends
    found = keys.extra("/global")
    for name in sorted(backends):
        found += _backend(view, keys, release, name)
    found += [*frontends, *keys.extra("/")]
    return Model(
        variable(view.resource.name), digest(found, lambda word: not isinstance(word, _Live)), tuple(found)
    )


def map_entries(view: View, top: str) -> dict[str, str]:
    """The lines of the map whose keys are below ``top``, in the order of their IDs."""
    keys = Keys(view, fields.PLUGIN, fields.LEVELS)
    if view.exists(top):
        keys.fail(top, "expected the entries of a map below this key, and no value")
    return _entries(keys, top)


def _entries(keys: Keys, top: str) -> dict[str, str]:
    found: dict[str, str] = {}
    for name, entry in keys.entries(top, fields.MAP_ENTRY, "value").items():
        if (match := entry.get("match", name)) in found:
            keys.fail(f"{top}/{name}", f"another entry matches {match} already")
        found[match] = entry["value"]
    return found


def _backend(view: View, keys: Keys, release: Release, name: str) -> Iterator[Directive]:
    """The section. Without servers, HAProxy answers 503."""
    top = f"/backends/{name}"
    values = keys.folder(top, fields.BACKEND, ["servers"])
    keys.needs(top, values, {"patroni": ["role"]})
    if "patroni" in values:
        values, servers = clusters.backend(view, keys, top)
    else:
        servers = keys.servers(top, fields.SERVER, fields.MOST_WEIGHT)
    for field in (*fields.BACKEND_HTTP, "header"):
        if values["mode"] != "http" and (field in values or field in values.get("stick", ())):
            keys.fail(top, f"{field} needs mode http")
    release.check(top, values)
    yield line("backend {}", name).around(())
    yield from written(fields.BACKEND, values)
    if values["balance"] in ("source", "uri"):
        yield line("hash-type consistent")
    yield line("option redispatch")
    yield from _http_check(keys, release, top, values)
    if "stick" in values:
        yield from _stick(keys, top, values["stick"])
    if defaults := parameters(fields.SERVER_OPTIONS, values.get("default_server", {})):
        yield line("default-server {}", defaults)
    yield from keys.extra(top)
    for each, server in servers.items():
        yield _server(each, server, values, keys.extra_words(f"{top}/servers/{each}"))


def _http_check(keys: Keys, release: Release, top: str, values: Values) -> Iterator[Directive]:
    if not values["check"].startswith("/"):
        if unused := [name for name in _HTTP_CHECK if name in values]:
            keys.fail(top, f"{unused[0]} needs a path in check")
        return
    request = (values.get("check_method", "GET"), values["check"])
    if values.keys() & {"check_host", "check_status"} and not release.has("2.2"):
        yield from _old_http_check(request, values)
        return
    yield line("option httpchk {}", request)
    if "check_host" in values:
        yield line("http-check send ver HTTP/1.1 hdr Host {}", values["check_host"])
    if "check_status" in values or "check_text" in values:
        yield line("http-check expect status {}", ",".join(values.get("check_status", ["200-399"])))
    if "check_text" in values:
        yield line("http-check expect string {}", values["check_text"])


def _old_http_check(request: tuple[str, str], values: Values) -> Iterator[Directive]:
    """The directives of an HTTP check for old releases.

    Before 2.2, ``status`` takes no range or list, and headers follow the version of HTTP.

    The template writes that version and the header's name before the host: their escapes are no value.
    """
    yield line("option httpchk {} {}", request, values.get("check_host", ()))
    if "check_status" in values:
        yield line("http-check expect rstatus {}", status_pattern(values["check_status"]))


def _stick(keys: Keys, top: str, stick: Values) -> Iterator[Directive]:
    if "cookie" in stick and "header" in stick:
        keys.fail(f"{top}/stick", "expected only one of cookie and header")
    kind = ("string", "len", "128") if "cookie" in stick or "header" in stick else "ipv6"
    yield line("stick-table type {} size {} expire {}", kind, stick["size"], stick["expire"])
    if "cookie" in stick:
        yield line("stick match req.cook({})", stick["cookie"])
        yield line("stick store-response res.cook({})", stick["cookie"])
    else:
        yield line("stick on {}", f"req.hdr({stick['header']})" if "header" in stick else "src")


def _server(name: str, server: Values, backend: Values, extra: tuple[str, ...]) -> Directive:
    """``runtime.wanted`` reads the words up to "disabled" back. Weight 0 drains, also after a restart."""
    address = server["address"]
    return line(
        "server {} {} weight {} {} {} {} {} {}",
        name,
        _Live(address) if is_numeric(address) else address,
        _Live(0 if server["state"] == fields.DRAIN else server["weight"]),
        (_Live("disabled"),) * (server["state"] == fields.MAINT),
        ("check",) * (backend["check"] != "off"),
        parameters(fields.SERVER, server),
        ("cookie", name) * ("cookie" in backend),
        extra,
    )
