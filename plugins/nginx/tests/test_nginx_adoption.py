"""What the plugin proposes to ``adopt``: keys, edits of the sites, and what stays."""

from __future__ import annotations

import json
import os
from collections.abc import Mapping
from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from etcd_agent import Adoption, CheckError
from etcd_agent.adopt import main_file
from etcd_agent.errors import ConfigError
from tests.plugin_support import plugin_module, resource_of, view_of


def proposal(
    folder: Path, site: str, keys: Mapping[str, str] = {}, generated: tuple[str, ...] = (), **files: Any
) -> Adoption:
    for name, text in {"nginx.conf": "http { include site; }", "site": site, **files}.items():
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        (folder / name).write_bytes(os.fsencode(text))
    resource = resource_of("nginx", {"conf": f"{folder}/nginx.conf"})
    real = [f"{folder}/{name}" for name in generated]
    found: Adoption = plugin_module("nginx").agent_adopt(resource, view_of(resource, keys), real)
    return found


@pytest.mark.parametrize(
    ("body", "expected"),
    [
        ("server a:1;server b:1; keepalive 8;", "INCLUDEkeepalive 8;"),
        (
            "\r\n\tleast_conn;\r\n\tserver a:1; # caf\udce9\r\n\t#server c:1;\r\n\tserver b:1;  \r\n\r\n",
            "\r\n\tleast_conn;\r\n\tINCLUDE # caf\udce9\r\n\t#server c:1;\r\n\r\n",
        ),
        ("\n  server a:1;\n  server b:1;  # spare\n", "\n  INCLUDE\n  # spare\n"),
        ("\n  server a:1 # big\n    weight=2;\n  'server' \"b:1\"\n    down;\n", "\n  # big\n  INCLUDE\n"),
    ],
)
def test_only_the_servers_change(tmp_path: Path, body: str, expected: str) -> None:
    before, after = (
        "# upstream old { server x:1; }\nupstream app {",
        "}\nserver { return 200 'server a:1;'; }",
    )
    include = f"include {tmp_path}/etcd-py-agent/upstreams/app.conf;"
    assert proposal(tmp_path, before + body + after).files == {
        f"{tmp_path}/site": os.fsencode(before + expected.replace("INCLUDE", include) + after)
    }


def test_servers_keep_their_parameters_and_their_order(tmp_path: Path) -> None:
    first = "10.0.0.1:1 weight=3 max_fails=0 fail_timeout=0 max_conns=9 backup down"
    addresses = ["app.example.com", "[::1]", "unix:///run/app.sock", *(f"10.0.1.{n}:1" for n in range(8))]
    servers = "".join(f"server {each};" for each in (first, *addresses))
    found = proposal(tmp_path, f"upstream app {{ {servers} }}")
    values = [found.keys[key] for key in sorted(found.keys)]
    assert json.loads(values[0]) == {
        "address": "10.0.0.1:1", "weight": 3, "max_fails": 0, "fail_timeout": "0", "max_conns": 9,
        "backup": True, "down": True,
    }  # fmt: skip
    assert values[1:] == ["app.example.com:80", "[::1]:80", "unix:/run/app.sock", *addresses[3:]]
    assert found.settings == {"server_sockets": ["/run/app.sock"]}


@pytest.mark.parametrize(
    ("site", "reason"),
    [
        ("upstream a { server b:1; server c:1 resolve; }", "keys have no field for 'resolve' in line 1"),
        ("upstream a { server b:1 weight=70000; }", "weight: expected an integer from 1 to 65535"),
        ("upstream a@b { server b:1; }", "a key needs a name"),
        ("upstream a { balancer_by_lua_block { } }", "it has no server line"),
        ("upstream a { hash $uri consistent; server b:1; }", "a consistent hash depends on the text 'b:1'"),
        ("upstream a { include shared; } upstream b { include shared; }", "another upstream also includes"),
        ("upstream a { include ours; }", "a resource of the agent writes"),
        (
            "server { proxy_pass http://127.0.0.1:8001; }",
            "http://127.0.0.1:8001 (FOLDER/site:1): names no up",
        ),
    ],
)
def test_what_cannot_move_stays_and_is_listed(tmp_path: Path, site: str, reason: str) -> None:
    found = proposal(tmp_path, site, generated=("ours",), shared="server b:1;", ours="server b:1;")
    assert (found.files, found.keys, found.templates) == ({}, {}, {})
    assert reason.replace("FOLDER", str(tmp_path)) in found.unmoved[0]


@pytest.mark.parametrize(
    ("body", "differs"),
    [
        ("server b:80 fail_timeout=1m; server unix:/a.sock;", False),
        ("server unix:/a.sock weight=1; server B fail_timeout=60 max_conns=0;", False),
        ("ip_hash; server unix:/a.sock; server b:80 fail_timeout=1m;", True),
        ("server b:80; server unix:/a.sock;", True),
        ("server b:80 fail_timeout=1m; server unix:/a.sock backup;", True),
        ("server unix:/a.sock;", True),
    ],
)
def test_existing_keys_are_compared_by_their_meaning(tmp_path: Path, body: str, differs: bool) -> None:
    keys = {
        "/upstreams/app/servers/x": '{"address": "b:80", "fail_timeout": "60s"}',
        "/upstreams/app/servers/y": "unix:/a.sock",
    }
    found = proposal(tmp_path, f"upstream app {{ {body} }}", keys)
    assert (found.keys, len(found.conflicts), len(found.files)) == ({}, differs, 1)


def test_an_interrupted_adoption_goes_on_from_the_written_servers(tmp_path: Path) -> None:
    name = "etcd-py-agent/upstreams/app.conf"
    lines = "".join(f"    server 10.0.0.{n}:80 weight=2; # app:80\n" for n in (1, 2))
    files: dict[str, Any] = {name: f"# Written by etcd-py-agent; changes made here are overwritten.\n{lines}"}
    site = f"upstream app {{ include {name}; }}"
    found = proposal(tmp_path, site, **files)
    assert found.keys == {"/upstreams/app/servers/1": '{"address": "app:80", "weight": 2}'}
    assert (found.files, list(found.templates)) == ({}, [f"{tmp_path}/{name}"])
    assert proposal(tmp_path, site, generated=(name,)).unmoved[0].endswith(": follows keys already")


def test_warnings(tmp_path: Path) -> None:
    site = "upstream app { server a:1; } # managed by Certbot\n"
    (not_running,) = proposal(tmp_path, site).warnings
    assert "there is no reload" in not_running
    assert "a tool writes it" in proposal(tmp_path, f"#\n# Ansible managed\n{site}").warnings[1]


def test_the_usual_file_is_not_adopted_while_nginx_runs_with_another(monkeypatch: pytest.MonkeyPatch) -> None:
    nginx = plugin_module("nginx.process").Nginx
    monkeypatch.setattr(nginx, "master", lambda _: None)
    monkeypatch.setattr(nginx, "running_confs", lambda _: ["/srv/nginx.conf"])
    resource = resource_of("nginx")
    with pytest.raises(CheckError, match=r"but with /srv/nginx\.conf: name the file with --conf"):
        plugin_module("nginx").agent_adopt(resource, view_of(resource, {}), ())


def test_a_resource_without_conf_stays_with_the_usual_file(tmp_path, monkeypatch) -> None:
    resource = resource_of("nginx")
    assert main_file.USUAL["nginx"] == plugin_module("nginx").settings_of(resource).conf
    (usual := tmp_path / "nginx.conf").touch()
    (tmp_path / "link").symlink_to(usual)
    monkeypatch.setitem(main_file.USUAL, "nginx", str(usual))
    template: Any = SimpleNamespace(dest=f"{tmp_path}/conf.d/keys.conf")
    resource = replace(resource, templates=(template,))
    main_file.refuse_other(resource, "nginx", f"{tmp_path}/link")
    with pytest.raises(ConfigError, match="choose another --name"):
        main_file.refuse_other(resource, "nginx", f"{tmp_path}/second.conf")
