"""The hosts that several tables of changes share."""

from __future__ import annotations

from dataclasses import replace

from tests.ordinary.model import DELETED, Keys, Service, Setup
from tests.plugin_load import NGINX as NGINX_PROGRAM
from tests.plugin_load import TEMPORARY

GROUP = '[rollout]\ngroup = "web"\nbake = "0s"\n[report]\nenabled = true\n'
"""The tables of agent.toml for a host in a rollout group."""


def initialised(plugin: str, target: str, prefix: str, keys: Keys, options: str = "", **fields) -> Setup:
    """A host on which `init` has written the resource, for the file `target` below `<files>`."""
    command = f"init --plugin {plugin} --prefix {prefix} --target <files>/{target} --no-plan --yes {options}"
    return Setup(prefix, keys, command=command, **fields)


def in_a_group(setup: Setup) -> Setup:
    return replace(setup, agent=GROUP)


def without_compare(setup: Setup) -> Setup:
    """The host with `[probe]` alone, with which releases before 0.8.0 compare no servers."""
    return replace(setup, settings={**setup.settings, "probe": {}})


def settings_file(name: str) -> Setup:
    """The settings of an application, in the format that the file's name tells."""
    keys = {
        "/port": "8080",
        "/log/level": "info",
        "/log/file": "app.log",
        "/pool/size": "10",
        "/debug": "false",
    }
    return initialised("files", name, "/shop", keys, "--reload app.service")


def database(target: str, url: str, template: str = "") -> Setup:
    """The connection of an application. `template` is for a format that the name `target` does not tell."""
    settings = {"template.0.src": f"database:{template}.j2"} if template else {}
    keys = {"/databases/main": url}
    return initialised("database", target, "/app", keys, "--reload app.service", settings=settings)


# --- nginx --------------------------------------------------------------------------------------------------

NGINX_SERVICE = Service(
    f"{NGINX_PROGRAM} -e stderr -c <files>/nginx.conf -g 'daemon off;'", ["<host>/nginx.pid"]
)
NGINX_CONF = f"""\
pid <host>/nginx.pid;
error_log stderr;
events {{}}
http {{
    access_log off;
    {" ".join(f"{name}_temp_path <host>/{name};" for name in TEMPORARY)}
    include <files>/conf.d/*.conf;
}}
"""
NGINX = initialised(
    "nginx", "conf.d/etcd-py-agent.conf", "/nginx",
    {
        "/upstreams/app/servers/a": "<web1>",
        "/upstreams/app/servers/b": "<web2>",
        "/servers/web/listen": "127.0.0.1:<port>",
        "/servers/web/locations/root": {"path": "/", "upstream": "app"},
    },
    settings={"plugins.nginx.conf": "<files>/nginx.conf", "plugins.nginx.pid": "<host>/nginx.pid"},
    files={"files/nginx.conf": NGINX_CONF},
    service=NGINX_SERVICE,
)  # fmt: skip
_SITE = """\
upstream app {
    server <web1>;
    server <web2>;
}
server {
    listen 127.0.0.1:<port>;
    location / { proxy_pass http://app; }
}
"""
ADOPTED_NGINX = Setup(
    "/nginx",
    {},
    command="adopt nginx --conf <files>/nginx.conf --set pid=<host>/nginx.pid --yes",
    files={"files/nginx.conf": NGINX_CONF, "files/conf.d/site.conf": _SITE},
    service=NGINX_SERVICE,
)
"""`adopt` writes the keys `/upstreams/app/servers/1` and `2`, and a health check."""

# --- HAProxy ------------------------------------------------------------------------------------------------

_HAPROXY_CFG = """\
global
    maxconn 100
    nbthread 1
    stats socket <host>/admin.sock mode 660 level admin expose-fd listeners
defaults
    mode http
    timeout connect 1m
    timeout client 1m
    timeout server 1m
frontend own
    bind <host>/own.sock
"""
HAPROXY = initialised(
    "haproxy", "etcd-py-agent.cfg", "/haproxy",
    {
        "/backends/app/servers/a": "<web1>",
        "/backends/app/servers/b": "<web2>",
        "/frontends/web/bind": "127.0.0.1:<port>",
        "/frontends/web/backend": "app",
    },
    settings={
        "plugins.haproxy.conf": ["<host>/haproxy.cfg", "<files>"],
        "plugins.haproxy.pid": "<host>/haproxy.pid",
        "plugins.haproxy.master_socket": "<host>/master.sock",
    },
    files={"haproxy.cfg": _HAPROXY_CFG},
    service=Service(
        "/usr/sbin/haproxy -W -q -f <host>/haproxy.cfg -f <files> -p <host>/haproxy.pid"
        " -S <host>/master.sock",
        ["<host>/haproxy.pid", "<host>/admin.sock", "<host>/master.sock"],
    ),
)  # fmt: skip

# --- other plugins ------------------------------------------------------------------------------------------

HOSTS = initialised(
    "hosts", "hosts", "/net", {"/hosts/db1.example": "127.0.1.5", "/hosts/web1.example": "127.0.1.6"},
    settings={"plugins.hosts.pid": ""},
    files={"files/hosts": "127.0.0.1 localhost\n"},
)  # fmt: skip
PROMETHEUS = initialised(
    "prometheus", "targets.json", "/scrape", {"/targets/node/a": "<web1>", "/targets/node/b": "<web2>"},
    settings={"plugins.prometheus.api": DELETED},
)  # fmt: skip
ZONES = initialised(
    "zones", "zones.conf", "/dns",
    {"/zones/corp.example/records/web/A": "127.0.1.6", "/zones/corp.example/records/www/CNAME": "web"},
    settings={"plugins.zones.server": DELETED},
)  # fmt: skip
ENVIRONMENT = initialised(
    "environment", "app.env", "/units/app", {"/Environment/LOG_LEVEL": "info", "/Environment/REGION": "eu"},
    settings={"plugins.systemd.settle": "0s", "plugins.systemd.verify": False},
)  # fmt: skip
OWN_TEMPLATE = initialised(
    "none", "app.conf", "/app", {"/port": "8080", "/servers/a": "<web1>", "/servers/b": "<web2>"},
    "--reload app.service",
)  # fmt: skip
CHECKED_POOL = Setup(
    "/app",
    {"/pool": "10"},
    resource="""
[resource]
prefix = "/app"
keys   = ["/"]
[[template]]
contents = "{{ getv('/pool') }}"
dest     = "<files>/pool"
[reload]
cmd = ["cp", "<files>/pool", "<files>/loaded"]
[health]
cmd     = ["grep", "-qx", "[0-9]*", "<files>/loaded"]
retries = 0
""",
)
"""A service that is healthy only with a number."""
