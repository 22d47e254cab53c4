"""Proposing and approving in the console. The command line makes or checks the other half of each story."""

from __future__ import annotations

import json
from collections.abc import Iterator
from itertools import count

import pytest
from playwright.sync_api import Browser, Page, expect

from etcd_client._tools.proposal_format import encode
from tests.console.site import Site, assert_accessible, button, confirm, editor, row, sign_in, type_value
from tests.integration.ctl.test_proposals import Team, started_team

_numbers = count()


@pytest.fixture(scope="module")
def shared(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Team]:
    yield from started_team("etcd-py", tmp_path_factory.mktemp("server"))


@pytest.fixture
def team(shared: Team) -> Team:
    shared.clients["root"].delete_prefix("/_proposals/")
    shared.top = f"/shop/c{next(_numbers)}/"
    return shared


@pytest.fixture
def site(browser: Browser, team: Team) -> Iterator[Site]:
    with Site(browser, [team.url]) as site:
        yield site


def opened(site: Site, user: str, view: str = "overview", **parameters: str) -> Page:
    page = site.open(view, **parameters)
    sign_in(page, user, "secret")
    return page


def review(page: Page, number: int) -> None:
    listed = page.get_by_role("region", name="Open proposals").get_by_role("row")
    button(listed.filter(has=page.get_by_role("cell", name=str(number), exact=True)), "Review").click()
    expect(page.get_by_role("dialog").get_by_text("Proposer", exact=True)).to_be_visible()


def approve_the_only_one(team: Team) -> dict:
    (listed,) = json.loads(team.ctl("ops", "proposal", "list", "-w", "json").stdout)
    team.ctl("ops", "proposal", "approve", listed["number"], "--yes")
    return listed


def test_a_proposer_proposes_wherever_others_write(site: Site, team: Team) -> None:
    team.put("pool", "20")
    page = opened(site, "dev", "keys", key=f"{team.top}pool")
    button(page, "Edit").click()
    type_value(page, "50")
    page.get_by_label("Note").fill("更多连接")
    expect(button(page, "Save")).to_have_count(0)
    button(page, "Propose").click()
    confirm(page, "Propose")
    expect(page.get_by_text("waits for approval")).to_be_visible()
    assert team.values() == {"pool": b"20"}
    listed = approve_the_only_one(team)
    assert (listed["proposer"], listed["note"], team.values()) == ("dev", "更多连接", {"pool": b"50"})

    expect(editor(page)).to_have_text("50")
    for _ in range(2):  # the same proposal is not opened twice
        button(page, "Delete").click()
        confirm(page, "Propose")
    approve_the_only_one(team)
    assert team.values() == {}

    button(page, "Import").click()
    page.get_by_label("Keys and values").fill(f"{team.top}a: '1'\n{team.top}b: '2'")
    button(page, "Compare").click()
    confirm(page, "Propose", {"Note": "two keys"})
    approve_the_only_one(team)
    assert team.values() == {"a": b"1", "b": b"2"}

    page.get_by_role("link", name="Overview").click()
    button(row(page, "two keys"), "Revert").click()
    confirm(page, "Propose")
    assert team.values() == {"a": b"1", "b": b"2"}
    button(page, "Review").click()
    expect(button(page, "Withdraw")).to_be_visible()
    expect(button(page, "Approve")).to_have_count(0)
    confirm(page, "Withdraw")
    assert not team.stored()


def test_an_approver_approves_what_is_shown_or_nothing(site: Site, team: Team) -> None:
    team.ctl("root", "secret", "add", "~/password")
    changes = [team.change(f"~/k{n:03}", b"1") for n in range(130)]
    large = team.as_library("dev").propose([team.change("~/password", b"hunter2"), *changes], note="all")
    secret = team.propose("dev", "put", "~/password", "hunter2")
    overtaken, edited = (team.propose("dev", "put", f"~/{key}", "1") for key in "ab")
    page = opened(site, "ops")
    dialog = page.get_by_role("dialog")

    review(page, overtaken)
    team.ctl("ops2", "put", "~/a", "0", "-m", "incident")
    button(dialog, "Approve").click()
    expect(dialog.get_by_role("alert")).to_contain_text("by ops2 (incident)")
    button(dialog, "Cancel").click()
    review(page, overtaken)
    expect(dialog.get_by_role("alert")).to_contain_text("outdated")
    expect(button(dialog, "Approve")).to_have_count(0)
    confirm(page, "Reject", {"Comment": "too late"})
    assert (
        f"rejected proposal {overtaken} of dev (too late)" in team.ctl("dev", "log", "/_proposals~/").stdout
    )

    review(page, edited)
    key = team.as_library("dev2").get(edited).key
    team.clients["dev2"].put(key, encode([team.change("~/b", b"other")], ""))
    button(dialog, "Approve").click()
    expect(dialog.get_by_role("alert")).to_contain_text("was replaced by proposal")
    button(dialog, "Cancel").click()
    assert team.values() == {"a": b"0"}

    review(page, secret)
    expect(button(dialog, "Show secrets")).to_be_visible()
    assert "hunter2" not in page.content()
    button(dialog, "Cancel").click()

    review(page, large)
    expect(dialog.get_by_text(f"+ {team.top}password")).to_be_visible()
    confirm(page, "Approve")
    assert len(team.values()) == 132 and team.values()["password"] == b"hunter2"
    expect(row(page, f"approved proposal {large} of dev: all")).to_contain_text("ops")


def test_outdated_and_deleted_proposals_are_called_so(site: Site, team: Team) -> None:
    team.propose("dev", "put", "~/a", "1", "-m", "overtaken")
    team.put("a", "0")
    number = team.propose("dev", "put", "~/b", "1")
    page = opened(site, "ops")
    expect(row(page, "overtaken")).to_contain_text("outdated")
    expect(page.get_by_text("outdated", exact=True)).to_have_count(1)
    review(page, number)
    team.ctl("dev", "proposal", "withdraw", number)
    button(page, "Approve").click()
    expect(page.get_by_role("dialog").get_by_role("alert")).to_contain_text(
        f"{number} was closed at revision"
    )


def test_ones_own_and_invalid_proposals(site: Site, team: Team) -> None:
    own = team.propose("ops", "put", "~/a", "1")
    outside = encode([team.change("/bank/limit", b"0")], "<b>urgent</b>")
    invalid = team.clients["dev"].put(f"/_proposals{team.top}x", outside).revision
    team.propose("teller", "put", "/bank/limit", "1")
    page = site.open("overview", page=site.new_page(viewport={"width": 390, "height": 800}))
    sign_in(page, "ops", "secret")
    expect(button(page, "Review")).to_have_count(2)
    expect(row(page, "<b>urgent</b>")).to_contain_text("invalid")
    review(page, invalid)
    expect(page.get_by_text("It has a key outside its directory.")).to_be_visible()
    expect(button(page, "Approve")).to_have_count(0)
    confirm(page, "Reject")

    review(page, own)
    assert_accessible(page)
    button(page, "Approve").click()
    consent = page.get_by_label("Approve my own proposal")
    expect(consent).to_be_focused()
    assert not team.values()
    consent.check()
    confirm(page, "Approve")
    assert f"by ops: approved own proposal {own}\n" in team.ctl("dev", "log", "~/").stdout
