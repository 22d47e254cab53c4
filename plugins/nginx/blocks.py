"""The parts that nginx's ``http`` and ``stream`` have in common: upstreams, listeners, rows."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator
from functools import partial

from etcd_agent import View, follows_keys, refuse_change, warn

from ..common.directives import Directive, Keys, Values, line, parameters
from ..common.key_reader import NAME, shown
from ..common.versions import Program
from . import fields

Row = tuple[int, tuple[str, ...], str]
# nginx refuses an upstream without servers. It never connects to this one, which is marked as down.
NO_SERVER = "127.0.0.1:1"


def rows(directives: Iterable[Directive], depth: int = 0) -> Iterator[Row]:
    """The lines for the template: depth, words, and one of "simple", "extra", "open" and "close"."""
    for each in directives:
        if each.block is None:
            yield depth, each.words, "extra" if each.is_extra else "simple"
        else:
            yield depth, each.words, "open"
            yield from rows(each.block, depth + 1)
            yield depth, (), "close"


def upstream_body(keys: Keys, top: str, values: Values) -> list[Directive]:
    """The method of balancing and the servers of ``top``. Without servers, nginx answers 502."""
    method = values.get("method", "round_robin")
    if "hash" in values and "method" in values:
        keys.fail(top, "expected only one of method, hash and sticky")
    program = Program("nginx", keys.setting("binary", fields.BINARY))
    if method == "random" and (lack := program.lacks("1.15.1")):
        keys.fail(f"{top}/method", f"random {lack}")
    found = keys.servers(top, fields.UPSTREAM_SERVER, fields.MOST_WEIGHT).values()
    servers = _servers(found)
    if not found:
        return servers
    if "hash" in values:
        return [line("hash {} {}", values["hash"], ("consistent",) * values["consistent"]), *servers]
    return [line("{}", method), *servers] if method != "round_robin" else servers


@follows_keys
def included_servers(view: View, top: str) -> list[Row]:
    """The servers of ``top``, such as "/upstreams/app", for an ``upstream`` block of the administrator."""
    keys = Keys(view, fields.PLUGIN, fields.LEVELS)
    folder, _, name = str(top).rpartition("/")
    if folder not in fields.FOLDERS.values() or not NAME.fullmatch(name):
        raise ValueError(f'upstream: expected "/upstreams/NAME" or "/streams/NAME", not {shown(top)}')
    keys.refer(top, top)
    found = keys.servers(top, fields.UPSTREAM_SERVER, fields.MOST_WEIGHT).values()
    if not found:
        warn(f"upstream {name} has no servers; its clients are refused")
    if view.resource.covers(top):
        for child in (each for each in view.ls(top) if each != "servers"):
            key = view.absolute(top if view.exists(top) and child == name else f"{top}/{child}")
            # Another host may generate the whole block from the same keys. No host reads an unknown name.
            is_known = child in (fields.UPSTREAM if folder == "/upstreams" else fields.STREAM)
            object_to = partial(warn, unread=key) if is_known else refuse_change
            object_to(f"key {key} has no effect on the block of {name} in your own file; only servers/ID has")
    return list(rows([*_servers(found), *(keys.extra(top) if folder == "/upstreams" else ())], depth=1))


def server_lines(view: View, top: str) -> list[str]:
    """The ``server`` lines of ``top`` as text. The fields allow no word that would need quotes."""
    found = Keys(view, fields.PLUGIN, fields.LEVELS).servers(top, fields.UPSTREAM_SERVER, fields.MOST_WEIGHT)
    return [f"{' '.join(server.words)};" for server in _servers(found.values())]


def _servers(found: Collection[Values]) -> list[Directive]:
    servers = [line("server {}", parameters(fields.UPSTREAM_SERVER, server)) for server in found]
    if all(server.get("backup") for server in found):  # nginx does not count these
        servers.append(line("server {} down", NO_SERVER))
    return servers


def with_tls_defaults(keys: Keys, top: str, values: Values) -> Values:
    """Check the fields of ``fields.LISTENER``. The private key is in the certificate's file by default."""
    tls = ("certificate", "certificate_key", "client_ca", "tls_protocols", "tls_ciphers")
    keys.needs(
        top, values, {"listen_tls": (*tls, "http2", "redirect_to_https"), "certificate": ["listen_tls"]}
    )
    if "listen_tls" not in values:
        return values
    if "client_ca" in values and "listen" in values and not values.get("redirect_to_https"):
        keys.fail(top, "client_ca does not protect the addresses of listen; expected listen_tls only")
    return {"certificate_key": values["certificate"], "tls_protocols": ("TLSv1.2", "TLSv1.3"), **values}


def listeners(values: Values, name: str) -> list[Directive]:
    """The directives for the addresses of the field ``name``: "listen" or "listen_tls"."""
    tls = name == "listen_tls"
    flags = {
        "default_server": values.get("default"),
        "udp": values.get("udp"),
        "ssl": tls,
        "http2": tls and values.get("http2"),
        "proxy_protocol": values.get("proxy_protocol"),
    }
    words = tuple(word for word, wanted in flags.items() if wanted)
    return [line("listen {} {}", address, words) for address in values.get(name, ())]
