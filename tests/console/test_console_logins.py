"""An undo and a refused write for a user who has only a certificate, and for one behind a reverse proxy."""

from __future__ import annotations

import json
import os
import subprocess
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest
from playwright.sync_api import expect

from etcd_client.sealing import PrivateKey
from tests.console.site import Site, button, certified_chromium, confirm, type_value
from tests.console.story import NGINX, NGINX_CONF
from tests.integration.fleet_support import AgentFleet
from tests.live import LiveServer
from tests.servers import free_ports
from tests.tls import Issuer
from tests.waiting import WAIT_S, wait_until

pytestmark = pytest.mark.skipif(not os.path.exists(NGINX), reason="needs nginx")

PROXY = """server {{
    listen 127.0.0.1:{port} ssl; ssl_certificate {certificate}; ssl_certificate_key {key};
    location / {{
        proxy_pass {url}; proxy_http_version 1.1; proxy_set_header Host $http_host;
        proxy_set_header Upgrade $http_upgrade; proxy_set_header Connection $http_connection;
    }}
}}"""
USERS = (
    "user add root:secret", "user grant-role root root", "user add alice --no-password",
    "user add bob:secret", "role add app", "role grant-permission app --prefix readwrite /app/",
    "role grant-permission app --prefix readwrite /_agents/",
    "user grant-role alice app", "user grant-role bob app", "auth enable",
)  # fmt: skip

World = tuple[Site, AgentFleet, dict[str, Site]]


@pytest.fixture(scope="module")
def world(tmp_path_factory: pytest.TempPathFactory) -> Iterator[World]:
    """The administrator, two hosts, and the site of each user."""
    folder: Path = tmp_path_factory.mktemp("logins")
    issuer, (port, proxy_port) = Issuer(folder), free_ports(2)
    (certificate, key), url = issuer.issue("member"), f"https://127.0.0.1:{port}"
    server = LiveServer(folder, flags=("--bcrypt-cost", "4", "--client-cert-auth"))
    server.add_flags("--listen-client-urls", f"{server.url},{url}", "--advertise-client-urls", url)
    server.add_flags("--cert-file", certificate, "--key-file", key, "--trusted-ca-file", issuer.ca)
    servers = PROXY.format(port=proxy_port, certificate=certificate, key=key, url=server.url)
    (folder / "nginx.conf").write_text(NGINX_CONF.format(folder=folder, servers=servers))
    (folder / "password").write_text("secret")
    (folder / "password").chmod(0o600)
    with ExitStack() as stack:
        stack.enter_context(server)
        proxy = subprocess.Popen([NGINX, "-c", folder / "nginx.conf"])
        stack.callback(proxy.wait, WAIT_S)
        stack.callback(proxy.terminate)
        browser = stack.enter_context(certified_chromium(folder, issuer.ca, *issuer.issue("alice")))
        root = Site(browser, [server.url])
        for command in ("put /app/value first", *USERS):
            root.ctl(*command.split())
        root.ctl_flags = ("--user", "root:secret")
        head = f'username = "root"\npassword_file = "{folder}/password"\n'
        fleet = stack.enter_context(AgentFleet(folder, 2, [server.url], head))
        fleet.start(*fleet.names)
        proxied = Site(browser, [f"https://127.0.0.1:{proxy_port}"], login=("bob", "secret"))
        yield root, fleet, {"alice": Site(browser, [url]), "bob": proxied}


@pytest.mark.parametrize("user", ["alice", "bob"], ids=["certificate", "proxy"])
def test_an_undo_and_a_refused_write(world: World, user: str) -> None:
    root, fleet, sites = world

    def reach(value: str) -> None:
        wait_until(lambda: all(fleet.content(name).startswith(value) for name in fleet.names), value)

    for value in (f"good for {user}", f"harmful for {user}"):
        root.put("/app/value", value)
        reach(value)
        assert fleet.run(fleet.canary, "rollout", "status", "--wait").returncode == 0
    with sites[user] as site:
        page = site.open("fleet")
        button(page, "Undo").click()
        page.get_by_label("Undo the changes of root.").check()
        confirm(page, "Undo")
        reach(f"good for {user}")
        (request,) = root.values("/_agents/rollout/web/undo/").values()
        assert json.loads(request)["by"] == f"{user}@console"

        page.evaluate("location.hash = '#/keys?key=/app/value'")
        button(page, "Edit").click()
        type_value(page, PrivateKey().public.seal("/app/other", "hunter2").decode())
        button(page, "Save").click()
        expect(page.get_by_role("alert")).to_contain_text("Nothing was written.")

        # The name in a question gives no permission.
        fields = {"user": "root", "note": "", "changes": [{"key": "/other", "value": "", "seen": "0"}]}
        send = """(fields) => fetch("/console/ask/write", { method: "POST", body: JSON.stringify(fields) })"""
        assert page.evaluate(f"async (fields) => (await ({send})(fields)).ok", fields) is False
        assert not root.values("/other")
