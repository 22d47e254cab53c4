"""What needs a person, from records that the tests write."""

from __future__ import annotations

import json
from collections.abc import Iterator

import pytest
from playwright.sync_api import expect

from etcd_client import Client
from tests.console.site import Site, assert_accessible, button, confirm, editor
from tests.live import LiveServer

WIKI = "/nginx/upstreams/wiki/servers/1"
REFUSED = "upstream wiki: 10.0.0.9:80: connection refused"
COMPLETED = {"number": 4, "state": "done", "result": "completed"}


@pytest.fixture
def client(server: LiveServer) -> Iterator[Client]:
    with Client(server.url) as client:
        yield client
        client.delete_prefix("/")


def write(client: Client, folder: str, records: dict[str, object]) -> None:
    for key, record in records.items():
        client.put(f"/_agents/{folder}/{key}", json.dumps(record))


def change(client: Client, author: str, key: str, value: str) -> dict[str, object]:
    return {"revision": client.put(key, value).revision, "keys": [key], "author": author}


def test_a_stopped_rollout_comes_first_and_only_its_suspects_are_reverted(site: Site, client: Client) -> None:
    client.put("/shop/cache", "64")
    good = change(client, "ann", "/shop/currency", "USD")
    wrong = [change(client, "bob", "/shop/cache", value) for value in ("6400", "3200")]
    stopped = {
        "number": 7,
        "state": "halted",
        "is_undone": True,
        "exposed": ["m3"],
        "changes": [good, *wrong],
    }
    stopped |= {"cause": "shop.service has ended", "suspects": [each["revision"] for each in wrong]}
    waiting = {"number": 2, "state": "halted", "reason_code": "group halted"}
    records = {
        "halt": {"by": "agent", "host": "m3", "resource": "shop"},
        "state/app": {**COMPLETED, "result": "undone", "is_undone": True},
        "state/dns": {**waiting, "changes": [change(client, "eve", "/dns/a", "1")]},
        "state/shop": stopped,
    }
    write(client, "rollout/web", records)
    page = site.new_page()
    for view in ("overview", "fleet"):
        site.open(view, page=page)
        expect(page.get_by_role("heading", level=2).first).to_have_text("Needs attention")
        at_fault, behind = page.get_by_role("article").inner_text().split("wait behind it")
        assert all(text in at_fault for text in ("shop.service has ended", "bob · /shop/cache"))
        assert all(text in behind for text in ("ann · /shop/currency", "eve · /dns/a"))
    expect(page.locator(".course .badge")).to_have_text(["halted", "undone", "undone"])
    expect(page.get_by_role("main")).not_to_contain_text("Has reached")
    assert_accessible(page)
    page.get_by_role("article").get_by_role("button").click()
    confirm(page, "Revert")
    assert site.values("/shop/") == {b"/shop/cache": b"64", b"/shop/currency": b"USD"}


def test_a_held_part_whose_old_value_fails_too_is_edited(site: Site, client: Client) -> None:
    part = {"name": "upstream wiki", "cause": REFUSED, "rollout": 2, "old_value_fails": True}
    records = {
        "state/nginx": COMPLETED,
        "log/nginx": {"holds": [{**part, "changes": [change(client, "bob", WIKI, "10.0.0.9:80")]}]},
        "history/nginx/3": {**COMPLETED, "number": 3, "rushed_by": "ann"},
    }
    write(client, "rollout/web", records)
    write(client, "status", {"m1": {"group": "web"}, "m1/nginx": {"state": "APPLIED"}})
    page = site.open("fleet")
    expect(page.get_by_text("parts are held")).to_be_visible()
    page.get_by_text("Earlier rollouts").click()
    expect(page.get_by_text("Sent to all hosts at once by ann")).to_be_visible()
    card = page.get_by_role("article", name="web · nginx · upstream wiki")
    expect(card).to_contain_text(REFUSED)
    expect(card).not_to_contain_text("undo")
    button(card, "Edit the key").click()
    expect(editor(page, "New value")).to_have_text("10.0.0.9:80")


def test_hosts_without_a_group_report_their_held_parts(site: Site, client: Client) -> None:
    held = {"name": "upstream wiki", "keys": [WIKI], "authors": ["bob"], "cause": REFUSED}
    report = {"state": "WAITING_PROBE", "other_parts": "APPLIED", "held": [held]}
    for host in ("a", "b"):
        write(client, "status", {host: {}, f"{host}/nginx": report})
    page = site.open("fleet", page=site.new_page(viewport={"width": 390, "height": 800}))
    for text in (REFUSED, "Seen on a, b", f"bob · {WIKI}"):
        expect(page.get_by_role("article")).to_contain_text(text)
    expect(page.get_by_text("2 not up to date")).to_be_visible()
    assert_accessible(page)
