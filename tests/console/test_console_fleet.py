"""The view of the fleet with real agents; and every view in both colours, both widths and both languages."""

from __future__ import annotations

import json
from collections.abc import Iterator

import pytest
from playwright.sync_api import Browser, expect

from tests.console.showcase import showcase, tour
from tests.console.site import Site, assert_accessible, button, confirm, row, type_value
from tests.integration.fleet_support import AgentFleet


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
    expect(page.get_by_text("etcd-py-agent rollout undo web --resource app")).to_be_visible()
    button(page, "Undo").click()
    confirm(page, "Undo")
    expect(page.get_by_text("undone by root@console; all hosts are in the last good state")).to_be_visible()
