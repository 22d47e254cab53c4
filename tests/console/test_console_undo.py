"""Taking changes back without those of colleagues, with invited agents and people, over TLS."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest
from playwright.sync_api import Browser, expect

from tests.console.invited import Invited, invited
from tests.console.site import assert_accessible, button, confirm, row, save, type_value

KEYS = ("value", "db", "color", "size")


@pytest.fixture
def world(browser: Browser, tmp_path: Path) -> Iterator[Invited]:
    with invited(browser, tmp_path) as world:
        template = "".join(f"{{{{ getv('/app/{key}', '') }}}}" for key in KEYS) + " on {{ host }}\n"
        for name in world.fleet.names:
            (tmp_path / name / "templates/app.j2").write_text(template)
        world.start()
        yield world


def test_an_undone_change_stays_undone_when_a_colleague_saves_another_key(world: Invited) -> None:
    for key in ("db", "color"):
        assert world.run("ann", f"put /app/{key} +{key} --wait").returncode == 0
    page = world.open("ann", "fleet")
    page.get_by_text("Earlier rollouts").click()
    button(page.get_by_role("listitem").filter(has_text="/app/db"), "Undo").click()
    confirm(page, "Undo")
    world.reach(*["first"] * 3)

    expect(row(page, "runs the last good version")).to_have_count(3)
    expect(page.get_by_text("0 not up to date")).to_be_visible()
    first = world.site.stored("/app/value")[b"/app/value"]["mod_revision"]
    expect(row(page, "h00").locator("[data-head=Revision]")).to_have_text(str(first))
    expect(page.locator(".course .grow").first).to_have_text("all hosts are in the last good state")
    expect(page.get_by_role("article").get_by_role("heading")).to_have_text("web · app #3")
    assert_accessible(page)
    overview = world.open("ann", "overview")
    expect(overview.get_by_text("Voters that answer")).to_be_visible()
    expect(overview.get_by_text("Not up to date")).to_have_count(0)
    expect(overview.get_by_text("No findings")).to_have_count(0)

    colleague = world.open("bob", "keys", key="/app/size")
    button(colleague, "Create").click()
    type_value(colleague, "+size")
    save(colleague)
    world.reach(*["first+size"] * 3)
    expect(page.get_by_text("parts are held")).to_be_visible()
    page.get_by_label("Language").select_option("zh")
    expect(page.get_by_role("main")).not_to_contain_text("a write")


def test_of_several_writes_the_user_chooses_which_keys_are_restored(world: Invited) -> None:
    page = world.open("ann", "fleet")
    button(page, "Halt").click()
    confirm(page, "Halt")
    world.run("ann", "put /app/color +good")
    world.run("bob", "put /app/db +BAD")
    expect(page.get_by_role("article")).to_contain_text("bob · /app/db")
    button(page, "Resume").click()
    confirm(page, "Resume")
    button(page, "Restore the keys").click()
    dialog = page.get_by_role("dialog")
    expect(dialog.get_by_label("ann · /app/color")).not_to_be_checked()
    expect(button(dialog, "Restore the keys")).to_have_count(0)
    dialog.get_by_label("bob · /app/db").check()
    assert_accessible(page)
    confirm(page, "Restore the keys")
    assert world.site.values("/app/") == {b"/app/value": b"first", b"/app/color": b"+good"}
    # Writes that a host has rolled back together stay stopped until a person retries them.
    retry = "put --retry --ignore-value --ignore-lease -- /app/color"
    expect(page.get_by_role("article")).to_contain_text(retry)
    assert world.run("ann", retry.replace(" -- ", " ")).returncode == 0
    world.reach(*["first+good"] * 3)
