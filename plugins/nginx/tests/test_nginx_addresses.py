"""``adopt --addresses``: backends get the same requests, and clients the same redirects."""

from __future__ import annotations

import http.client
import socketserver
import threading
from pathlib import Path

import pytest

from tests.plugin_load import NGINX, TEMPORARY
from tests.plugin_support import plugin_module, resource_of, view_of
from tests.servers import free_ports
from tests.service_support import needs, running
from tests.tls import Issuer
from tests.unit.agent.support import write_tree
from tests.waiting import WAIT_S, wait_until
from tests.web_site import LOAD_STREAM

SITES = [
    "location / { proxy_pass http://PLAIN; }",
    "location /a/ {\r\n\tproxy_pass 'http://PLAIN/x/'; # a comment\r\n}",
    "location =/a/b { proxy_pass http://PLAIN/x; }",
    "location ^~ /a { proxy_pass http://PLAIN/; proxy_redirect default; proxy_redirect /y /z; }",
    "location ~ ^/a/(.*) { proxy_pass http://PLAIN/x/$1; }",
    "location / { proxy_pass http://PLAIN$request_uri; }",
    "location / { try_files /none @app; } location @app { proxy_pass http://PLAIN; }",
    "proxy_set_header X-A 'a; b'; location / { proxy_pass http://PLAIN; }",
    "proxy_set_header Host outer; location / { proxy_pass http://PLAIN; proxy_set_header X-A inner; }",
    "location / { include params; proxy_pass http://PLAIN; }",
    "proxy_redirect /y /z; location / { proxy_pass http://PLAIN; }",
    "include params; proxy_redirect off; location / { if ($uri) { proxy_pass http://PLAIN; } }",
    "location / { proxy_pass http://PLAIN; if ($uri) { set $a 1; } }",
    "location / { proxy_pass http://unix:FOLDER/s; }",
    "location /a/ { proxy_pass http://unix:FOLDER/s:/x/; }",
    "proxy_ssl_server_name on; location / { proxy_pass https://localhost:TLS; }",
    "proxy_ssl_server_name on; location / { proxy_pass https://127.0.0.1:TLS; }",
    "proxy_ssl_server_name on; proxy_ssl_name own; location / { proxy_pass https://localhost:TLS; }",
    "location / { proxy_pass http://STREAM; }",
    "location / { uwsgi_param URI $request_uri; uwsgi_pass uwsgi://ECHO; }",
    "location / { scgi_param URI $request_uri; scgi_pass ECHO; }",
    "location / { fastcgi_param URI $request_uri; fastcgi_pass ECHO; }",
]
MAIN = """daemon off; master_process off; pid FOLDER/pid; error_log stderr; events {}
stream { server { listen STREAM; proxy_ssl on; proxy_ssl_server_name on; proxy_pass localhost:TLS; } }
http {
    access_log off; proxy_ssl_session_reuse off; PATHS include sites/*;
    server {
        listen PLAIN; listen unix:FOLDER/s; listen 127.0.0.1:TLS ssl;
        ssl_certificate CHAIN; ssl_certificate_key SECRET;
        add_header X-Got "$http_host $request_uri $ssl_server_name $http_x_a";
        return 302 $scheme://$http_host/x/next;
    }
}"""


class Echo(socketserver.BaseRequestHandler):
    """Returns the bytes of a request of uwsgi, SCGI or FastCGI in a header."""

    def handle(self):
        request = self.request.recv(65536)
        answer = b"Status: 302\r\nX-Got: %b\r\n\r\n" % request.hex().encode()
        is_fastcgi = request[0] == 1
        self.request.sendall(
            b"\1\6\0\1%b\0\0%b" % (len(answer).to_bytes(2), answer) if is_fastcgi else answer
        )


def proposal(folder):
    resource = resource_of("nginx", {"conf": f"{folder}/nginx.conf"})
    return plugin_module("nginx").agent_adopt(resource, view_of(resource, {}), (), addresses=True)


def answers(folder, port):
    found = {}
    for name in ("pid", "s"):
        (folder / name).unlink(missing_ok=True)
    with running(NGINX, "-c", folder / "nginx.conf"):
        wait_until((folder / "pid").exists, "the start")
        for number, site in enumerate(SITES):
            connection = http.client.HTTPConnection("127.0.0.1", port, timeout=WAIT_S)
            connection.request("GET", "/a//b?c=%20", headers={"Host": f"site{number}"})
            answer = connection.getresponse()
            assert answer.status == 302, site
            found[site] = (answer.headers["X-Got"], answer.headers["Location"])
            connection.close()
    return found


@needs(NGINX)
def test_requests_and_redirects_stay_the_same(tmp_path, request):
    port, plain, tls, stream, echo = free_ports(5)
    backend = socketserver.TCPServer(("127.0.0.1", echo), Echo)
    threading.Thread(target=backend.serve_forever, daemon=True).start()
    request.addfinalizer(backend.server_close)
    request.addfinalizer(backend.shutdown)
    chain, secret = Issuer(tmp_path).issue("backend")
    words = {"PLAIN": f"127.0.0.1:{plain}", "STREAM": f"127.0.0.1:{stream}", "ECHO": f"127.0.0.1:{echo}"}
    words["PATHS"] = "".join(f"{name}_temp_path FOLDER/temp;" for name in TEMPORARY)
    words |= {"TLS": tls, "FOLDER": tmp_path, "CHAIN": chain, "SECRET": secret}
    files = {"nginx.conf": LOAD_STREAM + MAIN, "params": "proxy_set_header host $host;"}
    for number, site in enumerate(SITES):
        files[f"sites/{number}"] = f"server {{ listen 127.0.0.1:{port}; server_name site{number}; {site} }}"
    for word, value in words.items():
        files = {name: text.replace(word, str(value)) for name, text in files.items()}
    write_tree(tmp_path, files)
    before = answers(tmp_path, port)

    found = proposal(tmp_path)
    assert found.unmoved == () and len(found.keys) == len(SITES) + 1
    for path, content in found.files.items():
        Path(path).write_bytes(content)
    for key, dest in zip(found.watched, found.templates, strict=True):
        write_tree(tmp_path, {dest: f"server {found.keys[f'{key}/servers/1']};"})
    assert answers(tmp_path, port) == before


def of_site(folder, site, **files):
    write_tree(folder, {"nginx.conf": "http { include site; }", "site": site, **files})
    return proposal(folder)


def test_the_edit_follows_the_layout_of_the_site(tmp_path):
    site = "server {\n  server_name *.a.test a.test;\n  location / {\n    %s # why\n  }\n}\n"
    found = of_site(tmp_path, site % "proxy_pass https://b.test;")
    lines = (
        "proxy_ssl_name b.test;",
        "proxy_set_header Host b.test;",
        "proxy_redirect https://b.test/ /;",
        "proxy_pass https://a.test-443;",
    )
    block = f"upstream a.test-443 {{\n    include {tmp_path}/etcd-py-agent/upstreams/a.test-443.conf;\n}}\n"
    assert found.files[f"{tmp_path}/site"].decode() == block + site % "\n    ".join(lines)
    assert found.keys == {"/upstreams/a.test-443/servers/1": "b.test:443"}


def test_an_address_has_one_upstream_with_a_free_name(tmp_path):
    locations = "".join(f"location / {{ fastcgi_pass {host}:1; }}" for host in "aba")
    found = of_site(tmp_path, f"upstream Backend-1 {{ }} server {{ {locations} }}")
    assert found.keys == {
        "/upstreams/backend-1-2/servers/1": "a:1",
        "/upstreams/backend-1-3/servers/1": "b:1",
    }


@pytest.mark.parametrize(
    ("location", "reason"),
    [
        ("if ($a) { proxy_pass http://a:1; }", "does not allow in `if`"),
        ("proxy_pass http://a:1; location /b { proxy_pass http://b:1; }", "shares inherited settings"),
        ("proxy_pass http://a:1; sub_filter ${proxy_host} x;", "uses $proxy_host"),
        ("proxy_pass http://a:1/$1;", "looks the address up"),
        ("proxy_pass http://127.0.0.1:80$port;", "not a fixed address"),
        ("proxy_pass http://a:1; include redirect;", "in another file"),
        ("include shared; } location /b { include shared;", "included in several places"),
        ("grpc_pass a:1;", "only proxy_pass"),
        ("fastcgi_pass a:99999;", "address"),
    ],
)
def test_what_cannot_be_kept_is_listed_and_left(tmp_path, location, reason):
    site = f"server {{ location / {{ {location} }} }}"
    found = of_site(tmp_path, site, shared="proxy_pass http://a:1;", redirect="proxy_redirect default;")
    assert (found.files, found.keys) == ({}, {}) and reason in found.unmoved[0]


@pytest.mark.parametrize(
    ("address", "other", "stays"),
    [
        ("a:1", "proxy_pass http://A:1/v1/$1;", True),
        ("a:1", "proxy_pass $scheme://a:1$is_args$args;", True),
        ("a:1", "proxy_pass http://a:1?$args;", True),
        ("a:1", "proxy_pass http://a:$arg_port;", True),
        ("a:1", "set $u a:1; proxy_pass http://$u;", True),
        ("a:1", "set $u ''; access_by_lua_file x; proxy_pass http://$u;", True),
        ("a:1", "fastcgi_pass $mapped;", True),
        ("a:1", "proxy_pass $upstream_http_location;", True),
        ("a", "proxy_pass http://a$request_uri;", True),
        ("a:1", "proxy_pass http://a:2/$1;", False),
        ("a:1", "proxy_pass http://a/$1;", False),
        ("b:1", "fastcgi_pass $mapped;", False),
        ("127.0.0.1:1", "proxy_pass http://$arg_to;", False),
        ("unix:/s", "proxy_pass http://$arg_to;", False),
    ],
)
def test_a_host_name_stays_if_a_directive_with_variables_may_need_it(tmp_path, address, other, stays):
    locations = (f"proxy_pass http://{address};", other)
    servers = "".join(f"server {{ location / {{ {location} }} }}\n" for location in locations)
    found = of_site(tmp_path, servers + "map $host $mapped { default a:1; }")
    assert bool(found.files) != stays
    assert any("site:2 may" in line for line in found.unmoved) == stays


def test_a_socket_with_three_slashes_is_adopted(tmp_path):
    found = of_site(tmp_path, "server { location / { uwsgi_pass unix:///run/app.sock; } }")
    assert found.keys == {"/upstreams/backend-app/servers/1": "unix:/run/app.sock"}
    assert b"uwsgi_pass backend-app;" in found.files[f"{tmp_path}/site"]
