"""The overview, undo, search and secrets."""

from __future__ import annotations

import json
from collections.abc import Iterator
from pathlib import Path

import pytest
from playwright.sync_api import Browser, Page, expect

from etcd_client import Client, ops
from etcd_client.changelog import log
from tests.console.site import Site, button, confirm, editor, row, save, type_value
from tests.ctl import run_ctl
from tests.integration.test_corrupt_members import change_behind_its_back
from tests.live import LiveServer
from tests.live_cluster import LiveCluster


@pytest.fixture
def client(server: LiveServer) -> Iterator[Client]:
    with Client(server.url) as client:
        yield client


def ask_to_undo(site: Site, note: str) -> Page:
    page = site.open("overview")
    button(row(page, note).last, "Undo").click()
    return page


def test_a_change_is_undone_and_so_is_that(site: Site, client: Client) -> None:
    client.txn(success=[ops.put("/u/changed", "1"), ops.put("/u/deleted", "1")])
    before = site.values("/u/")
    change = [ops.put("/u/changed", "2"), ops.delete("/u/deleted"), ops.put("/u/new", "2")]
    revision = client.txn(success=change, note="<b>三个键</b>").revision
    after = site.values("/u/")
    page = ask_to_undo(site, "<b>三个键</b>")
    expect(page.get_by_role("dialog").get_by_role("row")).to_have_count(4)
    confirm(page, "Undo")
    assert site.values("/u/") == before
    button(row(page, f"revert of revision {revision}"), "Undo").click()
    expect(page.get_by_role("dialog").get_by_role("row")).to_have_count(4)
    confirm(page, "Undo", {"Note": "it was right"})
    assert site.values("/u/") == after and next(log(client, "/u/")).note == "it was right"


def test_undo_leaves_leased_keys_and_those_changed_since(site: Site, client: Client) -> None:
    leased = ops.put("/c/leased", "1", lease=client.lease(600))
    client.txn(success=[ops.put("/c/a", "1"), ops.put("/c/b", "1"), leased], note="with obstacles")
    client.put("/c/b", "2")
    page = ask_to_undo(site, "with obstacles")
    expect(page.get_by_text("It was changed since, and stays.")).to_be_visible()
    confirm(page, "Undo only the others")
    assert site.values("/c/") == {b"/c/b": b"2", b"/c/leased": b"1"}


def test_a_large_change_names_the_command(site: Site, client: Client) -> None:
    client.put("/l/small", "1", note="before the large one")
    revision = client.txn(success=[ops.put(f"/l/{n}", "1") for n in range(300)], note="many keys").revision
    page = ask_to_undo(site, "many keys")
    expect(page.get_by_role("alert")).to_contain_text(f"etcd-pyctl revert --change {revision}")
    button(page, "Close").click()
    expect(row(page, "before the large one")).to_be_visible()


def test_secrets_are_masked_until_asked(site: Site, client: Client) -> None:
    assert run_ctl(site.urls[0], "secret", "add", "/s/*/db", "--field", "password").returncode == 0
    first = client.put("/s/a/db", json.dumps({"host": "db1.example.com", "password": "hunter1"})).revision
    client.put("/s/a/db", json.dumps({"host": "db2.example.com", "password": "hunter2"}), note="rotated")
    history = site.open(key="/s/a/db")
    button(history, "History").click()
    expect(row(history, "rotated")).to_be_visible()
    for page in (
        site.open(key="/s/a/db"),
        history,
        site.open("search", text="db2.example"),
        site.open("watch", prefix="/s/", **{"from": str(first)}),
        ask_to_undo(site, "rotated"),
    ):
        expect(page.locator("main").get_by_text("***").first).to_be_visible()
        expect(page.get_by_text("hunter")).to_have_count(0)
        button(page, "Show secrets").click()
        expect(page.get_by_text("hunter2").first).to_be_visible()


def test_a_masked_value_is_edited_as_it_is_stored(site: Site, client: Client) -> None:
    run_ctl(site.urls[0], "secret", "add", "/e/token")
    client.put("/e/token", "old token")
    page = site.open(key="/e/token")
    button(page, "Edit").click()
    expect(editor(page, "New value")).to_have_text("old token")
    type_value(page, "new token")
    page.get_by_label("Note").fill("100 % new")
    save(page)
    assert next(log(client, "/e/")).note == "100 % new"


def test_the_findings_are_those_of_doctor(browser: Browser, tmp_path: Path) -> None:
    with LiveCluster(tmp_path, flags=("--quota-backend-bytes", "1000000")) as cluster:
        cluster.start()
        first, second, third = cluster.members
        with Client(first.url) as client:
            client.put("/large", "v" * 750_000)
            client.put("/small", "v")
            cluster.catch_up()
            change_behind_its_back(second)
            cluster.start(second)
            third.kill()
            cluster.leader()
            client.refuse_changes()
        found = json.loads(run_ctl(first.url, "doctor", "--json").stdout)["findings"]
        checks = sorted(each["check"] for each in found)
        assert set(checks) == {"member", "hashes", "alarm", "quota", "backup", "access"}
        with Site(browser, [first.url]) as site:
            page = site.open("overview")
            expect(page.get_by_text("Voters that answer: 2 of 3")).to_be_visible()
            button(page, "Compare the members' keys").click()
            expect(page.get_by_text("Members whose keys were compared: 2.")).to_be_visible()
            shown = page.locator("[data-check]").evaluate_all(
                "(all) => all.map((each) => each.dataset.check)"
            )
            assert sorted(shown) == checks
