"""The machine of a web server: the agent, restricted by its unit, configures a real nginx from
the cluster's keys.

The store is on another machine. The tests depend on each other and run in the order of this file.
"""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from tests import markdown
from tests.packages.booted.computer import Computer, Make
from tests.packages.booted.network import Network

NGINX = """
[resource]
name   = "nginx"
prefix = "/nginx"
keys   = ["/upstreams", "/servers"]

[[template]]
src  = "nginx:http.conf.j2"
dest = "/etc/nginx/conf.d/etcd-py-agent.conf"
mode = "0644"

[plugins.nginx]
marker = "127.0.0.1:8099"
"""
MOTTO = """
[resource]
name   = "motto"
prefix = "/web"
keys   = ["/motto"]

[[template]]
src   = "motto.conf.j2"
dest  = "/etc/nginx/snippets/motto.conf"
owner = "www-data"
mode  = "0640"

[check]
cmd = ["grep", "-q", "^add_header X-Motto [a-z]*;$", "{{src}}"]

[reload]
unit = "nginx.service"
"""
BACKEND = """
import http.server, sys
class Handler(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        self.send_response(200)
        self.end_headers()
        self.wfile.write(sys.argv[1].encode())
    def log_message(self, *arguments):
        return
http.server.ThreadingHTTPServer(("127.0.0.1", int(sys.argv[2])), Handler).serve_forever()
"""


@pytest.fixture(scope="module")
def network() -> Iterator[Network]:
    network = Network(2)
    yield network
    network.take_down()


@pytest.fixture(scope="module")
def store(network: Network, make: Make) -> Computer:
    host = network.hosts[0]
    computer = make("store", host)
    computer.shell("yum -y install etcd-py")
    urls = f"http://{host.address}:2379,http://127.0.0.1:2379"
    computer.shell(
        f"sed -i -E 's#^(ETCD_(LISTEN|ADVERTISE)_CLIENT_URLS)=.*#\\1={urls}#' /etc/etcd-py/etcd-py.conf"
    )
    computer.shell("systemctl enable --now etcd-py")
    return computer


@pytest.fixture(scope="module")
def web(network: Network, make: Make, store: Computer) -> Computer:
    computer = make("web", network.hosts[1])
    computer.shell("yum -y install etcd-py-agent")
    computer.shell("systemctl enable --now nginx")
    computer.write("/srv/backend.py", BACKEND)
    for name, port in (("one", 8081), ("two", 8082)):
        computer.write(
            f"/etc/systemd/system/{name}.service",
            f"[Service]\nExecStart=/usr/bin/python3 /srv/backend.py {name} {port}\n"
            "[Install]\nWantedBy=multi-user.target\n",
        )
        computer.shell(f"systemctl enable --now {name}")
    assert store.host is not None
    computer.shell(f"sed -i 's,^nodes = .*,nodes = [\"http://{store.host.address}:2379\"],' {AGENT_TOML}")
    computer.write("/etc/etcd-py-agent/conf.d/nginx.toml", NGINX)
    return computer


PERMITS = "What the agent's unit permits"
AGENT_TOML = "/etc/etcd-py-agent/agent.toml"
PAGE = "curl -fs -H 'Host: example.com' http://127.0.0.1/"


def put(store: Computer, key: str, value: str) -> None:
    store.shell(f"etcdctl put {key} '{value}'")


def test_first_keys(store: Computer, web: Computer) -> None:
    put(store, "/nginx/upstreams/app/servers/a", "127.0.0.1:8081")
    put(store, "/nginx/servers/web/listen", "80")
    put(store, "/nginx/servers/web/server_name", "example.com")
    put(store, "/nginx/servers/web/locations/root", '{"path": "/", "upstream": "app"}')
    web.shell("systemctl enable --now etcd-py-agent")
    web.wait_for(f"{PAGE} | grep -x one")
    web.wait_for("systemctl status etcd-py-agent | grep 'Status: .*1/1'")


def test_a_value_that_nginx_rejects(store: Computer, web: Computer) -> None:
    """Only `nginx -t` rejects it: the regular expression is wrong. Traffic and files stay unchanged."""
    before = web.read("/etc/nginx/conf.d/etcd-py-agent.conf")
    put(store, "/nginx/servers/web/locations/bad", '{"regex": "unclosed(", "upstream": "app"}')
    web.wait_for("journalctl -u etcd-py-agent -o cat | grep -F 'unclosed('")
    assert web.shell(PAGE) == "one"
    assert web.read("/etc/nginx/conf.d/etcd-py-agent.conf") == before
    store.shell("etcdctl del /nginx/servers/web/locations/bad")
    web.wait_for("etcd-py-agent status")


def test_a_file_of_another_owner_and_a_reload_by_systemd(store: Computer, web: Computer) -> None:
    """A second resource, loaded by `systemctl reload` of the agent; nginx.service is reloaded by systemd."""
    web.write("/etc/etcd-py-agent/templates/motto.conf.j2", "add_header X-Motto {{ getv('/motto') }};\n")
    web.write("/etc/nginx/conf.d/a-motto.conf", "include /etc/nginx/snippets/motto*.conf;\n")
    web.write("/etc/etcd-py-agent/conf.d/motto.toml", MOTTO)
    put(store, "/web/motto", "festina")
    web.shell("etcd-py-agent check-config && systemctl reload etcd-py-agent")
    web.wait_for(f"{PAGE} -D - | grep 'X-Motto: festina'")
    assert web.shell("stat -c '%U %a' /etc/nginx/snippets/motto.conf") == "www-data 640\n"
    put(store, "/web/motto", "Lente;")
    web.wait_for("journalctl -u etcd-py-agent -o cat | grep -i 'motto.*check'")
    put(store, "/web/motto", "lente")
    web.wait_for(f"{PAGE} -D - | grep 'X-Motto: lente'")


def test_an_overlay_needs_a_drop_in(store: Computer, web: Computer) -> None:
    """`nginx -t` needs the files at their final places: not allowed by the unit, but with the manual's
    drop-in."""
    overlay = MOTTO.replace('cmd = ["grep", "-q", "^add_header X-Motto [a-z]*;$", "{{src}}"]',
                            'cmd = ["nginx", "-t"]\nmode = "overlay"')  # fmt: skip
    assert overlay != MOTTO
    web.write("/etc/etcd-py-agent/conf.d/motto.toml", overlay)
    web.shell("systemctl reload etcd-py-agent")
    put(store, "/web/motto", "first")
    web.wait_for("journalctl -u etcd-py-agent -o cat | grep 'motto.*failed.*unshare'")
    blocks = markdown.blocks(markdown.section(markdown.read("docs/how-to/install.md"), PERMITS))
    (drop_in,) = (block.text for block in blocks if "RestrictNamespaces" in block.text)
    web.write("/etc/systemd/system/etcd-py-agent.service.d/overlay.conf", drop_in)
    web.shell("systemctl daemon-reload && systemctl restart etcd-py-agent")
    web.wait_for(f"{PAGE} -D - | grep 'X-Motto: first'")
    put(store, "/web/motto", "Lente {")
    web.wait_for("journalctl -u etcd-py-agent -o cat | grep -i 'motto.*failed.*nginx'")
    put(store, "/web/motto", "lente")
    web.wait_for(f"{PAGE} -D - | grep 'X-Motto: lente'")
    web.shell("rm -r /etc/systemd/system/etcd-py-agent.service.d && systemctl daemon-reload")
    web.write("/etc/etcd-py-agent/conf.d/motto.toml", MOTTO)
    web.shell("systemctl restart etcd-py-agent")


def test_the_unit_restricts_the_agent(web: Computer) -> None:
    """Its process has only the capabilities that it needs, and can only write to its own directories."""
    main = web.shell("systemctl show -p MainPID --value etcd-py-agent").strip()
    status = web.shell(f"cat /proc/{main}/status")
    assert "NoNewPrivs:\t1" in status and "Seccomp:\t2" in status
    # CAP_CHOWN, CAP_DAC_OVERRIDE, CAP_FOWNER, CAP_NET_BIND_SERVICE
    assert f"CapBnd:\t{1 << 0 | 1 << 1 | 1 << 3 | 1 << 10:016x}" in status
    for path in ("/usr/x", "/etc/x", "/var/lib/x", "/home/x"):
        assert "Read-only" in web.refuses(f"nsenter -t {main} -m touch {path}")


def test_a_start_without_the_store(store: Computer, web: Computer) -> None:
    """nginx serves as before, and the agent runs and reports the missing store. Later it follows
    the store again."""
    web.shut_down()
    store.cut_power()
    web.start()
    web.wait_for(f"{PAGE} | grep -x one")
    web.wait_for("systemctl is-active etcd-py-agent")
    shown = web.shell("systemctl status etcd-py-agent")
    assert "degraded" in shown, shown
    assert store.host is not None
    store.host.plug_in()
    store.start()
    store.wait_for("systemctl is-active etcd-py")
    put(store, "/nginx/upstreams/app/servers/a", "127.0.0.1:8082")
    web.wait_for(f"{PAGE} | grep -x two")
    assert "Traceback" not in web.shell("journalctl -u etcd-py-agent -o cat")


def test_init_writes_what_the_restricted_unit_needs(web: Computer) -> None:
    """The commands that it prints make the agent write a file in a new folder."""
    printed = web.shell("etcd-py-agent init --plugin none --target /srv/app/app.conf")
    web.shell("set -e\n" + printed.partition("Next:\n")[2].replace("etcd-py-agent status", ""))
    web.wait_for("grep 'server a = 10.0.0.1:80' /srv/app/app.conf")
    web.wait_for("etcd-py-agent status")


def test_the_files_that_the_samples_name_are_installed(web: Computer) -> None:
    named = web.shell("grep -rho '/usr/share/[^ ]*' /etc/etcd-py-agent | sort -u").split()
    assert "/usr/share/doc/etcd-py-agent/docs/reference/plugins/nginx.md" in named
    packaged = web.shell("rpm -ql etcd-py-agent").split()
    assert {*named, "/usr/share/doc/etcd-py-agent/docs/reference/agent.md"} <= set(packaged)
    assert "/usr/share/doc/etcd-py-libs/html/index.html" in web.shell("rpm -ql etcd-py-libs").split()
    web.shell("grep -q marker /usr/share/etcd-py-agent/schemas/resource.json")


def test_a_service_stays_registered_through_a_restart_but_not_a_stop(store: Computer, web: Computer) -> None:
    web.write("/etc/etcd-py-agent/services.d/one.toml", '[service]\naddress = "127.0.0.1:8081"\n')
    created = "etcdctl get --prefix /services/one/ -w fields | grep CreateRevision"
    web.shell("systemctl reset-failed; systemctl restart etcd-py-agent")
    store.wait_for(created)
    before = store.shell(created)
    for verb in ("restart", "try-restart"):  # An upgrade of the package uses the second.
        web.shell(f"systemctl {verb} etcd-py-agent")
        web.wait_for("etcd-py-agent status | grep 'one: registered'")
        assert store.shell(created) == before
    web.shell("systemctl stop etcd-py-agent")
    store.refuses(created)
