"""The table of layers, in Chromium."""

from __future__ import annotations

import pytest
from playwright.sync_api import expect

from etcd_client import Client, ops
from tests.console.site import Site, assert_accessible, button, row
from tests.ctl import run_ctl
from tests.live import LiveServer

LAYERS = "/shop/default, /shop/env/%{env}, /shop/host/%H"
KEYS = {
    "/shop/default/db/host": "localhost",
    "/shop/default/limits/rate": "10",
    "/shop/default/title": "<b>Shop</b>",
    "/shop/env/production/db/host": "db1",
    "/shop/env/production/db/password": "hunter1",
    "/shop/env/production/limits/rate": "10",
    "/shop/env/staging/db/password": "hunter2",
    "/shop/env/staging/debug": "",
    "/shop/host/web1/limits/rate": "99",
    "/_secrets/shop/env/production/db/password": "",
}


def fill(server):
    with Client(server.url) as client:
        client.txn(success=[ops.put(*each) for each in KEYS.items()])


@pytest.fixture(scope="module", autouse=True)
def keys(server):
    fill(server)


def expect_row(page, name, *cells):
    expect(row(page, name).get_by_role("cell")).to_have_text(list(cells))


def enter(page, label, text):
    page.get_by_role("textbox", name=label, exact=True).fill(text)
    page.keyboard.press("Enter")


def test_each_value_has_its_layer_and_differences_are_marked(site):
    page = site.open("layers")
    enter(page, "Layers", 'layers = ["/shop/default", "/shop/env/%{env}", "/shop/host/%H"]')
    expect(page.get_by_role("columnheader")).to_have_text(["Key", "production", "staging"])
    expect_row(page, "db/host", "db/host differs", "db1/shop/env/production/", "localhost/shop/default/")
    expect_row(page, "limits/rate", "limits/rate", "10/shop/env/production/", "10/shop/default/")
    expect_row(page, "debug", "debug differs", "not set", "empty value/shop/env/staging/")
    expect_row(page, "title", "title", *["<b>Shop</b>/shop/default/"] * 2)
    expect_row(page, "password", "db/password differs", "***/shop/env/production/", "***/shop/env/staging/")
    assert "hunter" not in page.content()
    assert_accessible(page)
    button(page, "Show secrets").click()
    expect(row(page, "password")).to_contain_text("hunter2")

    enter(page, "Host (optional)", "web1")
    expect_row(page, "limits/rate", "limits/rate", *["99/shop/host/web1/"] * 2)
    page.get_by_label("Only differences").check()
    expect(page.get_by_role("row")).to_have_count(4)
    enter(page, "Environments", "staging, Production")
    expect(page.get_by_text("These layers have no keys: /shop/env/Production/")).to_be_visible()
    enter(page, "Layers", "/shop/%env")
    expect(page.get_by_role("alert")).to_contain_text("not %e")


def test_in_chinese_on_a_telephone(site):
    page = site.new_page(locale="zh-CN", viewport={"width": 390, "height": 800})
    site.open("layers", page=page, layers=LAYERS)
    expect_row(page, "debug", "debug 有差异", "未设置", "空值/shop/env/staging/")
    assert_accessible(page)
    row(page, "db/host").get_by_role("link", name="/shop/default/").click()
    expect(page).to_have_url(f"{site.urls[0]}/console/#/keys?key=/shop/default/db/host")


def test_an_environment_that_may_not_be_read_does_not_show_the_defaults(browser, tmp_path):
    with LiveServer(tmp_path, flags=("--bcrypt-cost", "4")) as server:
        fill(server)
        for line in (
            "user add root:pw",
            "user grant-role root root",
            "user add dev:pw",
            "role add dev",
            "role grant-permission dev read /shop/default/ --prefix",
            "role grant-permission dev read /shop/env/staging/ --prefix",
            "user grant-role dev dev",
            "auth enable",
        ):
            assert run_ctl(server.url, *line.split()).returncode == 0, line
        with Site(browser, [server.url], login=("dev", "pw")) as site:
            page = site.open("layers", layers=LAYERS, names="production, staging")
            expect(page.get_by_text("You may not read all of /shop/env/production/")).to_be_visible()
            expect(page.get_by_role("columnheader")).to_have_text(["Key", "staging"])
