"""The content of nginx's ``stream`` block: proxies for TCP and UDP, from the keys below /streams."""

from __future__ import annotations

from collections.abc import Iterator

from etcd_agent import View, syntax

from ..common.directives import Directive, Keys, Values, digest, line, written
from . import blocks, fields


def build(view: View) -> list[blocks.Row]:
    """The lines of the file. RenderError names the first wrong key and what was expected."""
    keys = Keys(view, fields.PLUGIN, fields.LEVELS)
    streams = {
        name: keys.folder(f"/streams/{name}", fields.STREAM, ["servers"])
        for name in keys.children("/streams")
    }
    targets: dict[str, Values] = {
        target: {} for values in streams.values() for target in values.get("sni", {}).values()
    }
    found = keys.extra("/streams") + [
        line("upstream {}", name).around(blocks.upstream_body(keys, f"/streams/{name}", values))
        for name, values in sorted({**targets, **streams}.items())
    ]
    for name, values in streams.items():
        values = blocks.with_tls_defaults(keys, f"/streams/{name}", values)
        if "listen" in values or "listen_tls" in values:
            found += _server(keys, name, values)
    return list(blocks.rows(found))


def _server(keys: Keys, name: str, values: Values) -> Iterator[Directive]:
    top = f"/streams/{name}"
    body = [*blocks.listeners(values, "listen"), *blocks.listeners(values, "listen_tls")]
    body += written(fields.STREAM, values)
    if "connections" in values:
        yield line("limit_conn_zone $binary_remote_addr zone=stream_{}:10m", name)
        body.append(line("limit_conn stream_{} {}", name, values["connections"]))
    target = name
    if "sni" in values:
        if "listen_tls" in values:
            keys.fail(top, "sni passes TLS through; expected listen instead of listen_tls")
        target = syntax.Quoted(f"$etcd_py_{digest([line('{}', name)])}")  # a name may contain "." and "-"
        entries = [fields.map_entry(*each) for each in values["sni"].items()]
        yield line("map $ssl_preread_server_name {}", target).around(
            [line("hostnames"), line("default {}", name), *entries]
        )
        body.append(line("ssl_preread on"))
    yield line("server").around([*body, line("proxy_pass {}", target), *keys.extra(top)])
