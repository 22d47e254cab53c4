"""The administrator's own files beside the agent's: upstreams that they name, and files that they use."""

from __future__ import annotations

import os
import re
import signal
import socket
from collections.abc import Mapping
from dataclasses import replace
from pathlib import Path

import pytest

from etcd_agent import Applied, CheckError, Staged, StagedFile
from etcd_agent.model.omissions import collected
from tests.plugin_load import NGINX, TEMPORARY
from tests.plugin_support import plugin_module, rendered, resource_of, snapshot_of
from tests.servers import free_ports
from tests.service_support import running
from tests.tls import Issuer
from tests.unit.agent.support import write_tree
from tests.waiting import wait_until

HEADER = "# Written by etcd-py-agent; changes made here are overwritten.\n"
needs_nginx = pytest.mark.skipif(not os.path.exists(NGINX), reason="nginx is not installed")


class Host:
    """An nginx with an own site. Each pass has the file of the pass before on disk."""

    def __init__(self, folder: Path, site: str, context: str = "http", **settings: object) -> None:
        write_tree(folder, {"nginx.conf": f"{context} {{ include conf.d/*; {site} }}"})
        self.resource = resource_of("nginx", {"conf": f"{folder}/nginx.conf", **settings})
        self.context, self.dest, self.text = context, f"{folder}/conf.d/keys.conf", b""
        self.warnings: tuple[str, ...] = ()
        self.registered: dict[str, str] = {}

    def upstreams_after(self, *names: str) -> list[str]:
        folder = "/upstreams" if self.context == "http" else "/streams"
        keys = {f"{folder}/{name}/servers/a": "10.0.0.1:80" for name in names}
        text = rendered("nginx", self.resource, keys, f"{self.context}.conf.j2").encode()
        adapted = plugin_module("nginx").agent_adapt(
            self.resource, {self.dest: text}, {self.dest: self.text}, snapshot_of(self.registered)
        )
        self.text, self.warnings = adapted.files.get(self.dest, text), adapted.warnings
        return re.findall(r"^upstream (\S+)", self.text.decode(), re.MULTILINE)


@pytest.fixture
def dns(monkeypatch: pytest.MonkeyPatch) -> dict[str, int]:
    """Each name is a host, except those that get an error here."""
    errors: dict[str, int] = {}

    def addresses(name: str) -> tuple[str, ...] | OSError:
        return socket.gaierror(errors[name], "no") if name in errors else ("192.0.2.1",)

    monkeypatch.setattr(plugin_module("common.resolver"), "_addresses", addresses)
    return errors


@pytest.mark.usefixtures("dns")
@pytest.mark.parametrize(
    ("context", "site"),
    [
        ("http", "proxy_pass http://shop;"),
        ("http", "if ($a) { proxy_pass 'https://SHOP/a b'; }"),
        ("http", "fastcgi_pass shop;"),
        ("http", "grpc_pass grpc://shop;"),
        ("http", "uwsgi_pass shop;"),
        ("http", "proxy_pass http://shop$request_uri;"),
        ("http", "set $to http://shop; proxy_pass $to;"),
        ("http", "map $host $a { default blog; x op; } proxy_pass $scheme://sh${a}/x;"),
        ("http", "split_clients $a $to { 5% shop; * blog; } proxy_pass http://$to;"),
        ("http", "resolver 127.0.0.1; proxy_pass http://s$arg_x;"),
        ("stream", "proxy_pass shop;"),
        ("stream", "map $ssl_preread_server_name $to { a shop; } proxy_pass $to;"),
    ],
)
def test_a_named_upstream_stays_and_comes_back(tmp_path: Path, context: str, site: str) -> None:
    host = Host(tmp_path, site, context)
    host.upstreams_after("blog", "gone", "shop")
    first = host.text
    for _ in range(2):
        assert host.upstreams_after("blog") == ["blog", "shop"]
        assert host.text.endswith(b"upstream shop {\n    server 127.0.0.1:1 down;\n}\n")
        assert host.warnings == ("upstream shop has no servers; its clients are refused",)
    host.upstreams_after("blog", "gone", "shop")
    assert (host.text, host.warnings) == (first, ())


@pytest.mark.usefixtures("dns")
@pytest.mark.parametrize(
    "site",
    [
        "# proxy_pass http://shop;\n",
        "proxy_pass http://shop:80;",
        "proxy_pass http://shop.example.com; proxy_pass http://10.0.0.1; proxy_pass http://unix:/a.sock;",
        "proxy_pass http://$host;",
        "set $a $a; resolver 127.0.0.1; proxy_pass http://x$a;",
        "upstream Shop { server 10.0.0.9; } proxy_pass http://shop;",
        "} stream { proxy_pass shop;",
    ],
)
def test_another_upstream_goes(tmp_path: Path, site: str) -> None:
    host = Host(tmp_path, site)
    host.upstreams_after("shop")
    assert host.upstreams_after() == []


def test_a_name_that_never_had_keys_is_an_upstream_while_it_is_no_host(
    tmp_path: Path, dns: dict[str, int]
) -> None:
    host = Host(tmp_path, "proxy_pass http://api; fastcgi_pass php;")
    assert host.upstreams_after() == ["php"]
    for error, expected in (
        (socket.EAI_AGAIN, ["php"]),
        (socket.EAI_NONAME, ["api", "php"]),
        (socket.EAI_AGAIN, ["api", "php"]),
    ):
        dns["api"] = error
        assert host.upstreams_after() == expected and len(host.warnings) == len(expected)
    dns.clear()
    assert host.upstreams_after() == ["php"]


@pytest.mark.usefixtures("dns")
def test_a_name_among_the_keys_of_the_resource_is_never_a_host(tmp_path: Path) -> None:
    host = Host(tmp_path, "proxy_pass http://shop; proxy_pass http://api;")
    host.resource = replace(host.resource, keys=("/upstreams", "/upstreams/shop"))
    assert host.upstreams_after() == ["shop"]


def test_a_new_name_is_left_to_the_keys_if_two_resources_could_define_it(tmp_path: Path) -> None:
    write_tree(tmp_path, {"conf.d/other.conf": HEADER})
    assert Host(tmp_path, "fastcgi_pass php;").upstreams_after() == []


def test_an_upstream_without_keys_has_its_extra_lines_and_another_marker(tmp_path: Path) -> None:
    plain = Host(tmp_path, "")
    plain.upstreams_after()
    host = Host(tmp_path, "fastcgi_pass php;", extra={"/upstreams/*": "server 10.0.0.9:80 backup;"})
    host.upstreams_after()
    assert host.text.endswith(b" down;\n    server 10.0.0.9:80 backup;\n}\n")
    assert not host.text.startswith(plain.text)


def test_an_adopted_block_replaces_the_block_of_its_keys(tmp_path: Path) -> None:
    write_tree(tmp_path, {"servers": f"{HEADER}    server 10.0.0.1:80;\n"})
    host = Host(tmp_path, "upstream shop { include servers; } fastcgi_pass shop;")
    assert host.upstreams_after("blog", "shop", "wiki") == ["blog", "wiki"]


def test_an_include_of_a_missing_file_is_a_fault(tmp_path):
    write_tree(
        tmp_path,
        {"nginx.conf": "http {\ninclude keys.conf; include none/*;\ninclude gone; }", "keys.conf": ""},
    )
    resource = resource_of("nginx", {"conf": f"{tmp_path}/nginx.conf"})
    with pytest.raises(CheckError, match=r"nginx.conf:3 includes \S+/gone, which is missing"):
        plugin_module("nginx").agent_observe(resource, Applied(1, (f"{tmp_path}/keys.conf",), ()))


def test_a_file_of_whole_upstreams_that_is_no_longer_included_is_a_fault(tmp_path: Path) -> None:
    write_tree(tmp_path, {"nginx.conf": "http { }", "keys.conf": HEADER})
    resource = resource_of("nginx", {"conf": f"{tmp_path}/nginx.conf"})
    with pytest.raises(CheckError, match=r"nginx does not read \S+/keys.conf: nothing includes it"):
        plugin_module("nginx").agent_observe(resource, Applied(1, (f"{tmp_path}/keys.conf",), ()))


def problem(folder: Path, server: str, files: Mapping[str, str], removed: tuple[str, ...] = ()) -> str:
    """What the check says of these staged files."""
    temporary = "".join(f"{name}_temp_path {folder}/temp;" for name in TEMPORARY)
    main = f"pid {folder}/pid; error_log stderr; events {{}}\nhttp {{ access_log off; {temporary}\n"
    listen = f"listen 127.0.0.1:{free_ports(1)[0]}{' ssl' * ('ssl_' in server)};"
    write_tree(folder, {"etc/nginx.conf": f"{main}server {{ {listen}\n{server}\n}} }}"})
    write_tree(folder / "stage", files)
    staged = tuple(StagedFile(f"{folder}/etc/{name}", f"{folder}/stage/{name}", True) for name in files)
    resource = resource_of("nginx", {"conf": f"{folder}/etc/nginx.conf"})
    gone = tuple(f"{folder}/etc/{name}" for name in removed)
    return str(plugin_module("nginx").agent_validate(resource, Staged(f"{folder}/stage", staged, gone)) or "")


@needs_nginx
def test_an_included_file_is_checked_whatever_stands_before_it(tmp_path: Path) -> None:
    site = """location ~ ^/([^/'"]+)#}$ { include part; }\r\nlocation ~ ^/x[^'"]$ { }"""
    assert problem(tmp_path, site, {"part": "expires 1h;"}) == ""
    assert problem(tmp_path, site, {"part": "\nexpire 1h;"}).endswith(f'"expire" in {tmp_path}/etc/part:2')


@needs_nginx
@pytest.mark.parametrize("names", [("site.crt", "site.key"), ("tls/chain", "secret")])
def test_a_certificate_is_checked_with_its_key(tmp_path: Path, names: tuple[str, str]) -> None:
    issuer = Issuer(tmp_path)
    old, new = ([Path(each).read_text() for each in issuer.issue(name)] for name in ("old", "new"))
    write_tree(tmp_path / "etc", dict(zip(names, old, strict=True)))
    site = f"ssl_certificate {tmp_path}/etc/{names[0]}; ssl_certificate_key '{names[1]}';"
    assert problem(tmp_path, site, dict(zip(names, new, strict=True))) == ""
    refusal = problem(tmp_path, site, {names[0]: old[0], names[1]: new[1]})
    assert f"{tmp_path}/etc/{names[1]}" in refusal and "mismatch" in refusal
    assert "cannot load certificate" in problem(tmp_path, site, {}, removed=names[:1])


@needs_nginx
@pytest.mark.parametrize(
    ("site", "content", "is_read"),
    [
        ("auth_basic_user_file a/file;", "me:{PLAIN}x", True),
        ("auth_basic_user_file a/$host;", "me:{PLAIN}x", True),
        ("root FOLDER/etc/a;", "<p>Closed", True),
        ("root FOLDER/etc/a;", HEADER, False),
        ("include a/*.conf; # include a/file;", "", False),
    ],
)
def test_a_file_that_nginx_would_not_read_is_refused(
    tmp_path: Path, site: str, content: str, is_read: bool
) -> None:
    said = problem(tmp_path, site.replace("FOLDER", str(tmp_path)), {"a/file": content})
    assert said.partition(":")[0] == ("" if is_read else f"nginx would not read {tmp_path}/etc/a/file")


@needs_nginx
def test_an_edit_of_the_including_site_causes_a_warning_until_nginx_loads_it(tmp_path: Path) -> None:
    temporary = "".join(f"{name}_temp_path {tmp_path}/temp;" for name in TEMPORARY)
    main = (
        f"daemon off; pid {tmp_path}/pid; error_log stderr; events {{}} http {{ access_log off; {temporary}"
    )
    write_tree(tmp_path, {"nginx.conf": main + "include site; }", "site": "include keys;", "keys": HEADER})
    resource = resource_of("nginx", {"conf": f"{tmp_path}/nginx.conf"})
    files = {f"{tmp_path}/keys": HEADER.encode()}

    def warnings(previous: Mapping[str, bytes] = files) -> str:
        return " ".join(plugin_module("nginx").agent_adapt(resource, files, previous).warnings)

    def warns_after_an_edit() -> bool:
        os.utime(tmp_path / "site", (0, 0))  # as after `mv` of an old copy
        return f"older than {tmp_path}/site" in warnings()

    with running(NGINX, "-c", tmp_path / "nginx.conf") as master:
        wait_until(warns_after_an_edit, "the warning")
        assert warnings(previous={}) == ""
        master.send_signal(signal.SIGHUP)
        wait_until(lambda: not warnings(), "the end of the warning")


@pytest.mark.parametrize(
    ("context", "site"),
    [
        ("http", "proxy_pass http://SHOP;"),
        ("http", "set $a shop; proxy_pass http://$a;"),
        ("stream", "proxy_pass shop;"),
    ],
)
def test_a_site_gets_the_registered_instances_of_its_name(tmp_path, dns, context, site):
    dns["shop"] = socket.EAI_NONAME
    host = Host(tmp_path, site, context, services="/services")
    host.registered = {f"/services/{name}/a": '{"Addr": "app:81"}' for name in ("shop", "other")}
    for _ in range(2):
        assert host.upstreams_after() == ["shop"] and host.warnings == ()
        assert b"\n    server 192.0.2.1:81 weight=1" in host.text
    host.registered = {}
    assert host.upstreams_after() == ["shop"] and host.text.endswith(b" down;\n}\n")


@pytest.mark.usefixtures("dns")
def test_a_registration_does_not_take_the_traffic_of_a_real_host(tmp_path):
    host = Host(tmp_path, "proxy_pass https://pay.example.com;", services="/services")
    host.registered = {"/services/pay.example.com/a": '{"Addr": "10.0.0.1:81"}'}
    with collected() as warnings:
        assert host.upstreams_after() == []
    assert 'add "/upstreams/pay.example.com"' in warnings[0]
