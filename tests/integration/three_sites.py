"""An nginx with three sites for each host of an `AgentFleet`, and servers for their upstreams."""

from __future__ import annotations

import subprocess
from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager
from pathlib import Path

from tests.plugin_load import NGINX, TEMPORARY
from tests.plugin_support import ended
from tests.servers import free_ports
from tests.waiting import wait_until
from tests.web_origin import Origin

SITES = ("shop", "wiki", "blog")
SHOP, WIKI, BLOG = KEYS = [f"/app/upstreams/{site}/servers/1" for site in SITES]
MAIN = "daemon off; pid {host}/pid; error_log stderr; events {{}} http {{ access_log off; {http} }}"
SITE = """upstream {site} {{ include {host}/{site}.conf; }}
server {{ listen 127.0.0.1:{port}; location / {{ proxy_pass http://{site}; }} }}
"""
RESOURCE = """[resource]
prefix = "/app"
keys = ["/upstreams/shop", "/upstreams/wiki", "/upstreams/blog"]
[probe]
[plugins.nginx]
conf = "{host}/main.conf"
pid = "{host}/pid"
[health]
interval = "100ms"
"""
UPSTREAM = """[health.upstreams.{site}]
http = "http://127.0.0.1:{port}/health"
[[template]]
contents = '{{% set upstream = "/upstreams/{site}" %}}{{% include "nginx:servers.inc" %}}'
dest = "{host}/{site}.conf"
"""


@contextmanager
def started_servers(origins: dict[str, Origin] | None = None) -> Iterator[dict[str, str]]:
    """The addresses of three servers that work, of one that answers 500, and of a closed port."""
    with ExitStack() as stack:
        origins = {} if origins is None else origins
        origins |= {
            name: stack.enter_context(closing(Origin(name))) for name in ("old", "new", "bad", "mortal")
        }
        origins["bad"].health = 500
        addresses = {name: origin.address for name, origin in origins.items()}
        yield addresses | {"closed": f"127.0.0.1:{free_ports(1)[0]}"}


def start_nginx(stack: ExitStack, host: Path, server: str) -> None:
    http = "".join(f"{name}_temp_path {host}/temp;\n" for name in TEMPORARY)
    resource = RESOURCE.format(host=host)
    for site, port in zip(SITES, free_ports(len(SITES)), strict=True):
        http += SITE.format(host=host, site=site, port=port)
        resource += UPSTREAM.format(host=host, site=site, port=port)
        (host / f"{site}.conf").write_text(f"server {server};\n")
    (host / "main.conf").write_text(MAIN.format(host=host, http=http))
    (host / "conf.d/nginx.toml").write_text(resource)
    stack.callback(ended, [subprocess.Popen([NGINX, "-c", host / "main.conf", "-e", "stderr"])])
    wait_until((host / "pid").exists, "nginx runs")
