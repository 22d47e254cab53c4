"""The demo's story from the packages, with systemd's nginx and SELinux enforcing. The tests run in order.

The kernel is the oracle: what the agent names must fail before its commands have run, and work afterwards.
"""

import re

import pytest

from tests.limits import REQUEST_S
from tests.selinux.guest import SLOW_S

pytestmark = pytest.mark.timeout(4 * SLOW_S)

ADDRESS = "/nginx/upstreams/app/servers/1"
SITE = """\
upstream app { server 127.0.0.1:9101; }
server { listen 8080; location / { proxy_pass http://app; } }
"""
# Each line needs something that the policy does not give.
SHOP = """\
proxy_cache_path /srv/cache/shop keys_zone=shop:1m;
server {
    listen 8098;
    listen 8081;
    root "/srv/my shop";
    access_log /srv/logs/shop.log;
    include /etc/nginx/moved.inc;
}
"""
BACKENDS = """\
import http.server, threading

class Handler(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        self.wfile.write(b"HTTP/1.0 200 OK\\r\\n\\r\\n%d" % self.server.server_port)

for port in (9101, 9102, 9103):
    threading.Thread(target=http.server.HTTPServer(("127.0.0.1", port), Handler).serve_forever).start()
"""


def commands_in(output):
    return re.findall(r"^    ((?:setsebool|semanage|restorecon) .*)", output, re.MULTILINE)


def follow(guest, commands):
    """An emulated rebuild of the policy takes minutes: so there is one, and booleans are not saved."""
    rules = [each.removeprefix("semanage ").partition("  #")[0] for each in commands if "semanage " in each]
    if rules:
        guest.run("semanage import <<'END'\n" + "\n".join(rules) + "\nEND")
    guest.run("\n".join(each.replace(" -P ", " ") for each in commands if "semanage " not in each))


def wait_in(guest, condition):
    guest.run(f"for _ in $(seq 200); do if {condition}; then exit 0; fi; sleep 1; done; exit 1")


def wait_for_page(guest, text, port=8080):
    wait_in(guest, f"curl -s http://127.0.0.1:{port}/ | grep -q '{text}'")


def put(guest, key, value):
    guest.run(f"etcd-pyctl --command-timeout {REQUEST_S:g}s put {key} '{value}'")


def type_at(guest, path):
    return guest.run(f"stat -c %C {path}").split(":")[2]


def test_the_server_starts_and_nginx_is_confined(guest):
    assert guest.run("getenforce") == "Enforcing\n"
    guest.write("/etc/nginx/conf.d/web.conf", SITE)
    guest.write("/opt/backends.py", BACKENDS)
    guest.run("setsid python3 /opt/backends.py >/dev/null 2>&1 &\nsystemctl start etcd-py nginx")
    assert ":httpd_t:" in guest.run("cat /proc/$(cat /run/nginx.pid)/attr/current")
    wait_for_page(guest, "502 Bad Gateway")


def test_adopt_names_the_boolean_that_ends_the_502(guest):
    commands = commands_in(guest.run("etcd-py-agent adopt nginx --yes"))
    assert commands == ["setsebool -P httpd_can_network_connect 1"]
    assert guest.run("getsebool httpd_can_network_connect").endswith("--> off\n")
    follow(guest, commands)
    wait_for_page(guest, "9101")
    # By a rule of make_image.sh; the kernel would have given them the label of /etc/nginx.
    assert type_at(guest, "/etc/nginx/etcd-py-agent/upstreams") == "cert_t"
    assert type_at(guest, "/etc/nginx/etcd-py-agent/upstreams/app.conf") == "cert_t"


def test_a_key_moves_the_traffic_and_a_bad_value_does_not(guest):
    guest.write(
        "/etc/etcd-py-agent/services.d/app.toml",
        '[service]\naddress = "127.0.0.1:9103"\nkey = "/nginx/upstreams/app/servers/registered"\n'
        '[check]\ncmd = "test -e /run/healthy"\ninterval = "5s"\ntimeout = "5s"\n',
    )
    guest.run("systemctl daemon-reload; systemctl start etcd-py-agent")
    put(guest, ADDRESS, "127.0.0.1:9102")
    wait_for_page(guest, "9102")
    put(guest, ADDRESS, "127.0.0.1:80; } server { listen 1;")
    wait_in(guest, "etcd-py-agent status | grep -q FAILED")
    assert guest.run("curl -s http://127.0.0.1:8080/") == "9102"
    put(guest, ADDRESS, "127.0.0.1:9101")
    wait_for_page(guest, "9101")


def test_a_backend_registers_itself(guest):
    guest.run("touch /run/healthy")
    wait_for_page(guest, "9103")
    guest.run("rm /run/healthy")
    wait_in(guest, "! grep -q 9103 /etc/nginx/etcd-py-agent/upstreams/app.conf")


def test_the_v2_api_answers(guest):
    guest.run("curl -sf -X PUT -d value=www.example.com http://127.0.0.1:2379/v2/keys/site")
    assert '"value":"www.example.com"' in guest.run("curl -sf http://127.0.0.1:2379/v2/keys/site")


def test_the_server_is_killed_and_comes_back(guest):
    guest.run("systemctl kill --signal KILL etcd-py")
    wait_for_page(guest, "9101")
    wait_in(guest, "curl -sf http://127.0.0.1:2379/health")
    put(guest, ADDRESS, "127.0.0.1:9102")
    wait_for_page(guest, "9102")


def test_nginx_starts_after_a_check_in_the_agents_unit(guest):
    guest.run("systemctl stop nginx; rm -rf /run/nginx.pid /var/lib/nginx/* /var/log/nginx/*")
    put(guest, ADDRESS, "127.0.0.1:9101")
    wait_in(guest, "grep -q 9101 /etc/nginx/etcd-py-agent/upstreams/app.conf")
    guest.run("test ! -e /run/nginx.pid && test ! -e /var/lib/nginx/proxy")
    guest.run("systemctl start nginx")
    wait_for_page(guest, "9101")


def test_the_commands_of_check_config_make_an_own_site_work(guest):
    guest.run(
        "systemctl stop etcd-py-agent nginx\n"
        "mkdir -p '/srv/my shop' /srv/logs /srv/cache; echo shop >'/srv/my shop/index.html'\n"
        "touch ~/moved.inc; mv ~/moved.inc /etc/nginx\n"
        "echo 'worker_rlimit_nofile 4096;' >>/etc/nginx/nginx.conf"
    )
    guest.write("/etc/nginx/conf.d/shop.conf", SHOP)
    guest.run("nginx -t; rm /run/nginx.pid")
    guest.run("systemctl start nginx", status=1)
    commands = commands_in(guest.run("etcd-py-agent check-config"))
    assert "semanage port -a -t http_port_t -p tcp 8098" in commands
    follow(guest, commands)
    assert "SELinux" not in guest.run("etcd-py-agent plan")
    guest.run("systemctl start nginx")
    wait_for_page(guest, "shop", 8098)
    wait_for_page(guest, "shop", 8081)
    wait_in(guest, "test -s /srv/logs/shop.log")
    assert guest.run("grep 'open files' /proc/$(pgrep -n nginx)/limits").split()[3] == "4096"


def test_haproxy_is_not_confined_by_this_policy_and_gets_no_advice(guest):
    output = guest.run("etcd-py-agent init --plugin haproxy")
    assert "+    bind " in output and "SELinux:" not in output
