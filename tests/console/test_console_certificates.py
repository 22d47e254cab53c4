"""Signing in with a client certificate, over TLS, in Chromium."""

from __future__ import annotations

from pathlib import Path

import requests
from playwright.sync_api import expect

from tests.console.site import Site, button, certified_chromium, editor, row, save, type_value
from tests.live import LiveServer
from tests.servers import free_ports
from tests.tls import Issuer
from tests.waiting import WAIT_S


def test_a_certificate_names_the_user(tmp_path: Path) -> None:
    issuer = Issuer(tmp_path)
    (certificate, key), alice = issuer.issue("member"), issuer.issue("alice")
    url = f"https://127.0.0.1:{free_ports(1)[0]}"
    server = LiveServer(tmp_path, flags=("--bcrypt-cost", "4", "--client-cert-auth"))
    server.add_flags("--listen-client-urls", f"{server.url},{url}", "--advertise-client-urls", url)
    server.add_flags("--cert-file", certificate, "--key-file", key, "--trusted-ca-file", issuer.ca)
    with server, certified_chromium(tmp_path, issuer.ca, *alice) as browser, Site(browser, [url]) as site:
        administrator = Site(browser, [server.url])
        for command in (
            "put /app/key old", "put /other hidden", "user add root:secret", "user grant-role root root",
            "user add alice --no-password", "role add app",
            "role grant-permission app --prefix readwrite /app/",
            "user grant-role alice app", "auth enable",
        ):  # fmt: skip
            administrator.ctl(*command.split())
        administrator.ctl_flags = ("--user", "root:secret")
        page = site.open(key="/app/key")
        expect(page.get_by_role("banner")).to_contain_text("alice @")
        expect(page.get_by_role("treeitem")).to_have_text(["/", "app/", "key"])
        button(page, "Edit").click()
        type_value(page, "new")
        save(page)
        expect(editor(page)).to_have_text("new")
        assert administrator.values("/app/") == {b"/app/key": b"new"}
        button(page, "History").click()
        expect(row(page, "Restore")).to_be_visible()
        page.get_by_role("link", name="Cluster").click()
        expect(row(page, url)).to_contain_text("99 days")

    # For other clients of the gateway the certificate does not count, as in etcd; nor for pages of --cors.
    server.add_flags("--cors", "*")
    with server:
        for origin, status in (("", 400), ("https://evil.example", 400), (url, 200)):
            request = {"json": {"key": "L2FwcC9rZXk="}, "headers": {"Origin": origin}, "timeout": WAIT_S}
            answer = requests.post(f"{url}/v3/kv/range", cert=alice, verify=issuer.ca, **request)
            assert answer.status_code == status, origin
