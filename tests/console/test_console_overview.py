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
from tests.integration.cluster.test_corrupt_members import change_behind_its_back
from tests.live import LiveServer
from tests.live_cluster import LiveCluster


@pytest.fixture
def client(server: LiveServer) -> Iterator[Client]:
    with Client(server.url) as client:
        yield client


def ask_to_undo(site: Site, note: str) -> Page:
    page = site.open("overview")
    button(row(page, note).last, "Revert").click()
    return page


def test_a_change_is_undone_and_so_is_that(site: Site, client: Client) -> None:
    client.txn(success=[ops.put("/u/changed", "1"), ops.put("/u/deleted", "1")])
    before = site.values("/u/")
    change = [ops.put("/u/changed", "2"), ops.delete("/u/deleted"), ops.put("/u/new", "2")]
    revision = client.txn(success=change, note="<b>三个键</b>").revision
    after = site.values("/u/")
    page = ask_to_undo(site, "<b>三个键</b>")
    expect(page.locator(".change")).to_have_count(3)
    confirm(page, "Revert")
    assert site.values("/u/") == before
    button(row(page, f"revert of revision {revision}"), "Revert").click()
    expect(page.locator(".change")).to_have_count(3)
    confirm(page, "Revert", {"Note": "it was right"})
    assert site.values("/u/") == after and next(log(client, "/u/")).note == "it was right"


def test_undo_leaves_leased_keys_and_those_changed_since(site: Site, client: Client) -> None:
    leased = ops.put("/c/leased", "1", lease=client.lease(600))
    client.txn(success=[ops.put("/c/a", "1"), ops.put("/c/b", "1"), leased], note="with obstacles")
    client.put("/c/b", "2")
    page = ask_to_undo(site, "with obstacles")
    expect(page.get_by_text("It was changed since, and stays.")).to_be_visible()
    confirm(page, "Revert only the others")
    assert site.values("/c/") == {b"/c/b": b"2", b"/c/leased": b"1"}


def test_a_large_change_is_undone_at_once(site: Site, client: Client) -> None:
    client.put("/l/small", "1", note="before the large one")
    client.txn(success=[ops.put(f"/l/{n}", "1") for n in range(300)], note="many keys")
    page = ask_to_undo(site, "many keys")
    confirm(page, "Revert")
    assert site.values("/l/") == {b"/l/small": b"1"} and len(next(log(client, "/l/")).events) == 300
    expect(row(page, "before the large one")).to_be_visible()


def test_undo_shows_the_line_that_changes(site: Site, client: Client) -> None:
    lines = [f"setting_{number}: the same as before" for number in range(400)]
    for host in ("db1", "db2"):
        client.put("/d/app.yaml", "\n".join([*lines, f"db: {host}.example.com"]), note=f"to {host}")
    page = ask_to_undo(site, "to db2")
    expect(editor(page, "Afterwards").get_by_text("db1.example.com")).to_be_in_viewport()
    expect(editor(page, "Now").get_by_text("db2.example.com")).to_be_in_viewport()


def test_the_search_ignores_letter_case_and_highlights(site: Site, client: Client) -> None:
    client.txn(success=[ops.put("/q/Needle", "x"), ops.put("/q/a", "hay " * 100 + "NEEDLE, needle")])
    page = site.open("search", text="needle")
    expect(page.get_by_role("mark")).to_have_text(["Needle", "NEEDLE", "needle"])
    page.get_by_label("Match case").check()
    expect(page.get_by_role("mark")).to_have_text(["needle"])


def test_the_latest_changes_say_how_far_back_they_reach(site: Site, client: Client) -> None:
    client.compact(revision := client.put("/r/key", "1").revision)
    expect(site.open("overview").get_by_text(f"reaches back to revision {revision}")).to_be_visible()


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
        assert set(checks) == {"member", "hashes", "alarm", "quota", "access"}
        with Site(browser, [first.url]) as site:
            page = site.open("overview")
            expect(page.get_by_text("Voters that answer: 2 of 3")).to_be_visible()
            button(page, "Compare the members' keys").click()
            expect(page.get_by_text("Members whose keys were compared: 2.")).to_be_visible()
            shown = page.locator("[data-check]").evaluate_all(
                "(all) => all.map((each) => each.dataset.check)"
            )
            assert sorted(shown) == checks
            for each in found:
                expect(page.get_by_text(each["fix"], exact=True).first).to_be_visible()


def test_health_is_not_called_good_when_no_member_answers(site: Site) -> None:
    page = site.new_page()
    page.route("**/v3/maintenance/status", lambda route: route.fulfill(status=500, json={"code": 13}))
    site.open("overview", page=page)
    expect(page.get_by_text("Voters that answer: 0 of 1")).to_be_visible()
    assert page.get_by_text("No findings").count() == 0


def test_a_halt_is_a_finding_and_its_error_stands_once(site: Site, client: Client) -> None:
    error, top = "health check failed: 502 from the upstream", "/_agents/rollout/web"
    incident = json.dumps({"by": "agent", "host": "web1", "resource": "app", "revision": 3, "error": error})
    state = json.dumps({"number": 1, "state": "halted", "reason": f"web1 has rolled back: {error}"})
    records = {"halt": incident, "failed/app/web1": incident, "state/app": state}
    client.txn(success=[ops.put(f"{top}/{key}", value) for key, value in records.items()])
    page = site.open("overview")
    expect(page.get_by_role("article")).to_contain_text(error)
    expect(page.get_by_text("No findings")).to_have_count(0)
    for view, text in (("overview", "Voters that answer"), ("fleet", "web1 rolled back revision 3")):
        site.open(view, page=page)
        expect(page.get_by_text(text)).to_be_visible()
        expect(page.get_by_text(error)).to_have_count(1)
    client.delete_prefix(top)


def test_a_service_that_does_not_run_is_not_up_to_date(site: Site, client: Client) -> None:
    records = {
        "status/web1": {"group": "web"},
        "status/web1/app": {"state": "NOT_RUNNING", "error": "nginx is not running"},
        "rollout/web/state/app": {"number": 2, "state": "done", "author": "alice", "note": "a new upstream"},
    }
    client.txn(success=[ops.put(f"/_agents/{key}", json.dumps(value)) for key, value in records.items()])
    page = site.open("fleet")
    expect(row(page, "NOT_RUNNING")).to_contain_text("nginx is not running")
    for text in ("not up to date", "a new upstream"):
        expect(page.get_by_text(text, exact=True)).to_be_visible()
    client.delete_prefix("/_agents/")
