"""nginx and HAProxy get the same servers: no wrong one costs a request, and each good change arrives.

Both sites have TLS, a redirect and several servers, which the client's address chooses. nginx also caches.
"""

import json

import pytest

from tests import markdown
from tests.packages.booted.deployments.deployment import MEMBERS, at_once
from tests.packages.booted.first_hour import PAGE, follow_blocks

FOLDERS = {"nginx": "/nginx/upstreams/shop/servers/", "haproxy": "/haproxy/backends/shop/servers/"}
FILES = {
    "nginx": "/etc/nginx/etcd-py-agent/upstreams/shop.conf",
    "haproxy": "/etc/haproxy/conf.d/etcd-py-agent.cfg",
}
V1, V2, V3, BROKEN, OTHER, STARTING, SECURE, CLOSED = range(8101, 8109)
TLS = "ssl_certificate /srv/shop.crt; ssl_certificate_key /srv/shop.key;"
SITE = f"""
server {{ listen {V1}; return 200 v1; }}
server {{ listen {V2}; return 200 v2; }}
server {{ listen {V3}; location = / {{ return 302 /start; }} location / {{ return 200 v3; }} }}
server {{ listen {BROKEN}; location = /healthz {{ return 200; }} location / {{ return 500; }} }}
server {{ listen {OTHER}; return 404; }}
server {{ listen {STARTING}; if (!-f /srv/ready) {{ return 503; }} return 200 late; }}
server {{ listen {SECURE} ssl; {TLS} return 200 secure; }}
upstream shop {{ ip_hash; server 127.0.0.1:{V1}; server 127.0.0.2:{V1}; }}
proxy_cache_path /var/lib/nginx/shop keys_zone=shop:1m;
server {{
    listen 80; listen 443 ssl; server_name shop.example.com; {TLS}
    if ($scheme != https) {{ return 301 https://$host$request_uri; }}
    location / {{ proxy_cache shop; proxy_cache_valid 200 10m; proxy_pass http://shop; }}
}}
"""
HAPROXY = {
    "backends/shop/servers/1": f"127.0.0.1:{V1}",
    "backends/shop/servers/2": f"127.0.0.2:{V1}",
    "backends/shop/balance": "source",
    "backends/shop/check": "/healthz",
    "frontends/web/bind": "8080",
    "frontends/web/bind_tls": "8443",
    "frontends/web/certificate": "shop.pem",
    "frontends/web/redirect_to_https": "true",
    "frontends/web/backend": "shop",
}
SET_UP = """set -e
openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=localhost -days 90 \
    -keyout /srv/shop.key -out /srv/shop.crt
mkdir -p /etc/haproxy/conf.d /etc/haproxy/certificates
cat /srv/shop.crt /srv/shop.key >/etc/haproxy/certificates/shop.pem
echo 'CONFIG="/etc/haproxy/haproxy.cfg -f /etc/haproxy/conf.d"' >>/etc/default/haproxy
systemctl reload nginx
systemctl start haproxy
etcd-py-agent init --plugin haproxy --no-plan
echo 'certificates = "/etc/haproxy/certificates"' >>/etc/etcd-py-agent/conf.d/haproxy.toml
systemctl daemon-reload
systemctl restart etcd-py-agent
"""


def at(port, *hosts, **fields):
    """Servers on this port of several addresses."""
    return [{"address": f"127.0.0.{host}:{port}", **fields} for host in hosts]


USUAL = at(V1, 1, 2)
WRONG = {
    "port": (at(CLOSED, 2), "connection refused"),
    "address": ([{"address": f"10.0.0.9:{V1}"}], f"10.0.0.9:{V1}"),
    "500": (at(BROKEN, 2), "answers 500"),
    "404": (at(OTHER, 2), "answers 404"),
    "scheme": (at(SECURE, 2), "answers 400"),
}
"""A second server, and what `--wait` says about it."""
GOOD = {
    "a further server": at(V1, 1, 2, 3),
    "a weight": at(V1, 1, 2) + at(V1, 3, weight=5),
    "a server moves": at(V1, 1, 2, 4),
    "maintenance": at(V1, 1, 2) + at(V1, 4, down=True),
    "the end of maintenance": at(V1, 1, 2, 4),
    "a server is removed": at(V1, 1, 2),
    "a server that does not run yet, switched off": at(V1, 1, 2) + at(CLOSED, 3, down=True),
    "a new version on one server": at(V1, 1, 2) + at(V2, 3),
    "the new version on all": at(V2, 1, 2, 3),
    "back to the old version": at(V1, 1, 2, 3),
    "a rotation of all servers": at(V1, 5, 6, 7),
    "two servers swap their keys": at(V1, 6, 5, 7),
    "a host name": [*at(V1, 6, 5), {"address": f"localhost:{V1}"}],
    "a single server": at(V1, 6),
    "the only server moves": at(V2, 8),
    "thirty servers": at(V2, *range(1, 31)),
    "half of them leave": at(V2, *range(1, 17)),
    "a version whose front page redirects": at(V3, *range(1, 17)),
    "a rotation of that version": at(V3, *range(21, 31)),
    "a version with a front page again": at(V1, *range(1, 7)),
}


@pytest.fixture(scope="module", autouse=True)
def proxies(deployment):
    deployment.ctl("group set web --bake 0s --reload-bake 0s")  # The probe alone must stop the mistakes.
    deployment.ctl("grant web --read /haproxy/")
    for key, value in HAPROXY.items():
        deployment.ctl(f"put /haproxy/{key} {value}")
    for host in MEMBERS:
        deployment.site[host].write("/etc/nginx/conf.d/shop.conf", SITE)
    at_once(lambda host: deployment.site[host].shell(SET_UP), MEMBERS)
    follow_blocks(deployment.site, markdown.section(PAGE, "4. Let the agents adopt nginx"))
    for host in MEMBERS:
        deployment.start(host, "traffic", "secure_sites.py nginx=443 haproxy=8443")
    wait_for_version(deployment, "v1")


def wait_for_version(deployment, version):
    for host in MEMBERS:
        for proxy in FOLDERS:
            deployment.arrival_s(host, proxy, version)


def run(deployment, command, refusal=None):
    """Run a command with `--wait`. It must succeed, or else wait for its probe with the text `refusal`."""
    done = deployment.site["m1"].run("sh", "-c", f"etcd-pyctl {command} --wait 2>&1")
    is_refused = done.returncode != 0 and "its probe" in done.stdout and str(refusal) in done.stdout
    deployment.expect(is_refused if refusal else done.returncode == 0, f"{command}: {done.stdout}")


def set_servers(deployment, servers, refusal=None):
    def write(proxy):
        off = '"down": true' if proxy == "nginx" else '"state": "maint"'
        values = (json.dumps(server).replace('"down": true', off) for server in servers)
        keys = {f"{FOLDERS[proxy]}{number}": value for number, value in enumerate(values, 1)}
        deployment.site["m1"].write(f"/srv/{proxy}.json", json.dumps(keys))
        run(deployment, f"apply /srv/{proxy}.json --prefix {FOLDERS[proxy]} --prune --yes", refusal)

    at_once(write, FOLDERS)


@pytest.mark.parametrize("mistake", WRONG)
def test_a_wrong_server_beside_a_working_one(deployment, mistake):
    server, refusal = WRONG[mistake]
    with deployment.event(FOLDERS, most_failed_s=0):
        set_servers(deployment, USUAL[:1] + server, refusal)
        set_servers(deployment, USUAL)


@pytest.mark.parametrize(("name", "value"), [("backend", "shp"), ("bind_tls", "8434")])
def test_a_typo_in_the_frontend(deployment, name, value):
    key = f"frontends/web/{name}"
    with deployment.event(FOLDERS, most_failed_s=0):
        run(deployment, f"put /haproxy/{key} {value}", "frontend web")
        run(deployment, f"put /haproxy/{key} {HAPROXY[key]}")


def test_a_slow_start_needs_no_command(deployment):
    with deployment.event(FOLDERS, most_failed_s=0):
        set_servers(deployment, at(STARTING, 1, 2), "answers 503")
        for host in MEMBERS:
            deployment.site[host].write("/srv/ready", "")
        wait_for_version(deployment, "late")
        set_servers(deployment, USUAL)


def test_twenty_good_changes(deployment):
    with deployment.event(FOLDERS, most_failed_s=0):
        for title, servers in GOOD.items():
            set_servers(deployment, servers)
            texts = [deployment.site[host].read(path) for host in MEMBERS for path in FILES.values()]
            has_arrived = all(server["address"] in text for server in servers for text in texts)
            deployment.expect(has_arrived, f"{title}: a host lacks a server")
        wait_for_version(deployment, "v1")
