"""The view of the fleet with real agents; and every view in both colours, both widths and both languages."""

from __future__ import annotations

import json
import re
from collections.abc import Iterator

import pytest
from playwright.sync_api import Browser, expect

from etcd_client._tools.proposal_format import encode
from etcd_client.changeset import KeyChange
from tests.console.showcase import showcase, tour
from tests.console.site import Site, assert_accessible, button, confirm, row, type_value
from tests.integration.fleet_support import AgentFleet
from tests.waiting import wait_until

FITS = """[...document.querySelectorAll(".scroll, header > *")]
    .every((each) => each.scrollWidth <= each.clientWidth + 1)"""


@pytest.fixture(scope="module")
def shown(browser: Browser, tmp_path_factory: pytest.TempPathFactory) -> Iterator[tuple[Site, AgentFleet]]:
    with showcase(browser, tmp_path_factory.mktemp("showcase")) as shown:
        yield shown


@pytest.fixture
def site(shown: tuple[Site, AgentFleet]) -> Iterator[Site]:
    with shown[0] as site:
        yield site


@pytest.mark.parametrize(("colours", "width"), [("light", 1280), ("dark", 390)])
def test_every_view_is_accessible(site: Site, colours: str, width: int) -> None:
    page = site.new_page(color_scheme=colours, viewport={"width": width, "height": 800})
    for _ in tour(site, page):
        assert_accessible(page)
        assert width > 390 or page.evaluate(FITS), "a table scrolls sideways, or the header overlaps"
    assert width == 390 or page.locator("header").bounding_box()["height"] < 60, "the header has two lines"
    background = "getComputedStyle(document.documentElement).backgroundColor"
    backgrounds = {"light": "rgb(245, 246, 248)", "dark": "rgb(20, 23, 28)"}
    assert page.evaluate(background) == backgrounds.pop(colours)
    ((other, wanted),) = backgrounds.items()
    page.get_by_label("Colours").select_option(other)
    expect(page.locator("html")).to_have_css("background-color", wanted)


def test_chinese(site: Site) -> None:
    page = site.new_page(locale="zh-CN")
    page.goto(f"{site.urls[0]}/console")
    expect(page.locator("html")).to_have_attribute("lang", "zh")
    assert_accessible(page)
    confirm(page, "登录", dict(zip(("用户", "密码"), site.login or (), strict=True)))
    expect(page.get_by_role("heading", name="最近的变更")).to_be_visible()
    page.get_by_role("link", name="主机群").click()
    expect(row(page, "等待名额").first).to_contain_text(re.compile(r"\d+ (秒|分钟)"))
    page.get_by_role("link", name="键", exact=True).click()
    expect(button(page, "新建键")).to_be_visible()
    page.get_by_label("语言").select_option("en")
    expect(button(page, "New key")).to_be_visible()


def test_a_plan_changes_nothing(site: Site, shown: tuple[Site, AgentFleet]) -> None:
    fleet = shown[1]
    page = site.open(key="/app/value")
    button(page, "Edit").click()
    type_value(page, "proposed")
    button(page, "Plan").click()
    expect(page.get_by_text("+proposed")).to_have_count(len(fleet.names))
    assert not any("proposed" in fleet.content(name) for name in fleet.names)
    assert site.values("/app/") == {b"/app/value": b"upstream 10.0.0.12:8080"}


def test_a_key_shows_its_author_and_its_readers(site: Site) -> None:
    expect(site.open(key="/shop/database").get_by_text("by alice: db1 is being replaced")).to_be_visible()
    readers = site.open(key="/app/value").get_by_role("list", name="What the hosts run")
    expect(readers).to_contain_text("Used by app on h00the stored value")
    expect(readers).to_contain_text("upstream 10.0.0.11:8080")


def test_save_asks_after_a_plan_with_refusals(site: Site, shown: tuple[Site, AgentFleet]) -> None:
    page = site.open(key="/app/value")
    button(page, "Edit").click()
    button(page, "Hex").click()
    type_value(page, "ff")  # no UTF-8
    button(page, "Plan").click()
    expect(page.get_by_text(f"refusing the value: {len(shown[1].names)}")).to_be_visible()
    button(page, "Close").click()
    button(page, "Save").click()
    expect(page.get_by_role("dialog")).to_contain_text("these hosts refuse it: h00, h01")
    button(page, "Cancel").click()
    assert site.values("/app/") == {b"/app/value": b"upstream 10.0.0.12:8080"}


@pytest.mark.parametrize("view", ["watch", "audit"])
def test_the_traffic_of_agents_is_shown_on_request(site: Site, view: str) -> None:
    page = site.open(view, **{"from": "1"})
    expect(row(page, "/app/value").first).to_be_visible()
    expect(row(page, "/_agents/")).to_have_count(0)
    page.get_by_label("Show the agents' own traffic").check()
    expect(row(page, "/_agents/").first).to_be_visible()


def test_the_overview_has_a_halted_rollout(site: Site) -> None:
    page = site.open("overview")
    expect(row(page, "db1 is being replaced")).to_contain_text("alice")
    expect(page.get_by_text("Needs attention")).to_have_count(0)
    site.put("/_agents/rollout/other/halt", json.dumps({"host": "h9", "error": "the reload failed"}))
    expect(page.get_by_text("the reload failed")).to_be_visible()
    site.ctl("del", "/_agents/rollout/other/halt")


def test_a_rollout_is_halted_and_resumed(site: Site, shown: tuple[Site, AgentFleet]) -> None:
    """It completes the rollout, so it is the last test."""
    fleet = shown[1]
    page = site.open("fleet")
    expect(page.get_by_text("h00: APPLIED")).to_be_visible()
    expect(page.get_by_text("1 of 6 hosts")).to_be_visible()
    expect(row(page, "/services/web/h00")).to_contain_text("cmd: passing")
    button(page, "Halt").click()
    confirm(page, "Halt", {"Reason": "looks wrong"})
    (halt,) = site.values("/_agents/rollout/web/halt").values()
    assert (
        json.loads(halt).items() >= {"by": "operator", "host": "root@console", "error": "looks wrong"}.items()
    )
    for path in fleet.hold.iterdir():
        path.unlink()
    expect(page.get_by_text("3 of 6 hosts")).to_be_visible()
    expect(row(page, "WAITING_SLOT")).to_have_count(3)
    button(page, "Resume").click()
    confirm(page, "Resume")
    expect(page.get_by_text("6 of 6 hosts")).to_be_visible()
    assert all("10.0.0.12" in fleet.content(name) for name in fleet.names)

    site.put("/app/value", "BAD")
    expect(page.get_by_text("h00 rolled back revision")).to_be_visible()
    expect(page.get_by_text("Halted by h00")).to_be_visible()
    expect(row(page, "ROLLED_BACK")).to_contain_text("exit status 1")
    expect(page.get_by_text("etcd-pyctl rollout undo web --resource app")).to_be_visible()
    button(page, "Undo").click()
    confirm(page, "Undo")
    reason = "undone by root@console, because h00 rolled it back.*; all hosts are in the last good state"
    expect(page.get_by_text(re.compile(reason))).to_be_visible()
    button(page, "Resume").click()
    expect(page.get_by_role("dialog")).to_contain_text("What was undone or rolled back stays stopped")
    button(page, "Cancel").click()

    site.put("/_proposals/app/1", encode([KeyChange(b"/app/other", b"x")], "").decode())
    number = str(json.loads(site.ctl("get", "/_proposals/app/1", "-w", "json"))["kvs"][0]["mod_revision"])
    review = site.open("overview", proposal=number)
    expect(review.get_by_role("dialog")).to_contain_text("/app/other")
    expect(review.get_by_role("dialog")).not_to_contain_text("go out again")
    review.keyboard.press("Escape")

    page = site.open("fleet", group="web")
    button(page, "Restore the keys").click()
    expect(page.get_by_role("dialog")).to_contain_text("10.0.0.12")
    confirm(page, "Restore the keys")
    assert site.values("/app/") == {b"/app/value": b"upstream 10.0.0.12:8080"}

    expect(page.get_by_text("6 of 6 hosts")).to_be_visible()
    site.put("/app/value", "harmful")
    wait_until(lambda: all("harmful" in fleet.content(name) for name in fleet.names), "the harmful value")
    expect(page.get_by_text("up to date", exact=True)).to_be_visible()
    page.get_by_text("Earlier rollouts").click()
    button(page.get_by_role("list", name="Earlier rollouts"), "Undo").first.click()
    confirm(page, "Undo")
    wait_until(
        lambda: (
            not any(word in fleet.content(name) for name in fleet.names for word in ("harmful", "10.0.0.12"))
        ),
        "the state before both rollouts",
    )
