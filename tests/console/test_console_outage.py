"""The console in an outage, as invited people see it, with real agents."""

from __future__ import annotations

import re
import shlex
import shutil
import signal
from collections.abc import Iterator
from pathlib import Path

import pytest
from playwright.sync_api import Browser, Locator, Page, expect

from etcd_agent.disk.locks import is_locked
from tests.console.invited import Invited, invited
from tests.console.site import assert_accessible, button, confirm, row, save, type_value
from tests.waiting import wait_until

STEERING = re.compile("Halt|Resume|Promote|Undo|Restore the keys")


@pytest.fixture
def world(browser: Browser, tmp_path: Path) -> Iterator[Invited]:
    with invited(browser, tmp_path) as world:
        yield world


def assert_usable(page: Page) -> None:
    """The page is accessible, and fits a telephone too."""
    for width in (390, 1280):
        page.set_viewport_size({"width": width, "height": 800})
        assert_accessible(page)


def readers(page: Page, text: str) -> Locator:
    """The lines of a key's page about the hosts that run a value."""
    return page.get_by_role("list", name="What the hosts run").get_by_role("listitem").filter(has_text=text)


def add_to_resources(world: Invited, text: str) -> None:
    for name in world.fleet.names:
        with (world.fleet.folder / name / "conf.d/app.toml").open("a") as file:
            file.write(text)


def test_a_saved_value_is_followed_through_its_stages(world: Invited) -> None:
    world.start()
    world.admin("group set web --waves 2:pause --bake 1h --reload-bake 5s")
    page = world.open("ann", "keys", key="/app/value")
    expect(readers(page, "the stored value")).to_contain_text("Used by app on h00, h01, h02")
    button(page, "Edit").click()
    type_value(page, "second")
    save(page)
    expect(readers(page, "changing")).to_contain_text(re.compile(r"on h0\d \(APPLYING\)changing"))
    expect(readers(page, "the value of revision")).to_contain_text(re.compile(r"h0\d.*h0\d.*first$"))
    expect(readers(page, "the stored value")).to_have_count(0)
    assert_usable(page)

    page.get_by_role("status").get_by_role("link", name="Rollout of group web").click()
    stages = page.get_by_role("list", name="Stages").get_by_role("listitem")
    bake = "bake 1 h, 5 s after a reload"
    expect(stages).to_have_text([f"canaries: 1, {bake}", f"hosts: 2, {bake}, pause", f"all hosts, {bake}"])
    expect(stages.first).to_have_attribute("aria-current", "step")
    left = page.get_by_text(re.compile(r"Bake time left on h0\d: at least \d+ min.* after a restart"))
    expect(left).not_to_have_text(left.inner_text())  # It counts down.
    expect(page.get_by_text("canary 1, waves 2:pause, bake 1h0m0s; 5s after a reload")).to_be_visible()
    expect(page.get_by_role("status")).to_be_empty()
    assert_usable(page)

    button(page, "Undo").click()  # One's own change needs no further answer.
    expect(page.get_by_role("dialog")).to_contain_text("ann · /app/value")
    confirm(page, "Undo")
    world.reach("first", "first", "first")
    expect(page.get_by_text("etcd-pyctl rollout undo web --resource app")).to_be_visible()
    expect(page.get_by_role("main")).not_to_contain_text("etcd-py-agent")
    page.evaluate("location.hash = '#/keys?key=/app/value'")
    expect(readers(page, "the value of revision")).to_contain_text(re.compile("h00.*h01.*h02.*first$"))
    world.admin("secret add /app/value")
    expect(readers(page, "the value of revision")).to_contain_text("***")
    expect(page.get_by_role("main")).not_to_contain_text("first")


def test_a_completed_rollout_is_undone_at_once_despite_a_pause(world: Invited) -> None:
    for name in world.fleet.names:  # A second resource has a part of each change.
        folder = world.fleet.folder / name
        (folder / "conf.d/copy.toml").write_text(
            f'[resource]\nkeys = ["/app"]\n[[template]]\nsrc = "app.j2"\ndest = "{folder}/copy.conf"\n'
        )
    world.start()
    for person, value in (("ann", "second"), ("bob", "third"), ("ann", "fourth")):
        world.roll_out(person, value)
    world.admin("group set web --waves 1:pause")

    page = world.open("ann", "overview")
    button(row(page, "/app/value").first, "Revert").click()
    expect(page.get_by_role("dialog")).to_contain_text("through canaries and pauses")
    button(page, "Cancel").click()
    expect(button(page, "Undo")).to_have_count(0)

    page.get_by_role("link", name="Fleet").first.click()
    dialog = page.get_by_role("dialog")
    button(page, "Undo").first.click()
    expect(dialog.get_by_role("heading", level=3)).to_have_text(["app #4", "copy #4"])
    expect(dialog.get_by_role("checkbox")).to_have_count(0)
    button(page, "Cancel").click()

    page.get_by_text("Earlier rollouts").first.click()
    earlier = page.get_by_role("list", name="Earlier rollouts").get_by_role("listitem")
    expect(earlier).to_have_text([re.compile(text) for text in ("#3.*Undo.*bob", "#2.*Undo.*ann", "#1")])
    expect(button(earlier.last, "Undo")).to_have_count(0)  # There is no state before the first.
    assert_usable(page)
    button(earlier.first, "Undo").click()
    expect(dialog.get_by_role("heading", level=3)).to_have_text(["app #3", "app #4", "copy #3", "copy #4"])
    expect(dialog).to_contain_text("bob · /app/value")
    assert_usable(page)
    button(dialog, "Undo").click()
    expect(dialog.get_by_role("checkbox")).to_be_focused()
    assert not world.site.stored("/_agents/rollout/web/undo/")
    dialog.get_by_label("Undo the changes of bob.").check()
    confirm(page, "Undo")
    world.reach("second", "second", "second")
    copies = [world.fleet.folder / name / "copy.conf" for name in world.fleet.names]
    wait_until(lambda: all("second" in path.read_text() for path in copies), "the other resource")


def test_a_promotion_asks_about_a_colleagues_change(world: Invited) -> None:
    add_to_resources(world, '[rollout]\nurgent = ["/app/urgent"]\n')
    world.run("ann", "put /app/urgent old")
    world.start()
    world.admin("group set web --waves 1:pause")
    world.run("bob", "put /app/value second")
    world.reach("first", "first", "second")
    world.run("ann", "put /app/urgent new")

    page = world.open("ann", "keys", key="/app/value")
    expect(readers(page, "the stored value")).to_contain_text(re.compile(r"on h0\dthe stored"))
    expect(readers(page, "the value of revision")).to_contain_text(re.compile(r"h0\d.*h0\d.*first$"))
    page.evaluate("location.hash = '#/keys?key=/app/urgent'")
    expect(readers(page, "the stored value")).to_contain_text(re.compile("h00.*h01.*h02"))

    page.get_by_role("link", name="Rollout of group web").click()
    button(page, "Promote").click()
    dialog = page.get_by_role("dialog")
    expect(dialog).to_contain_text("bob · /app/value")
    button(dialog, "Promote").click()
    expect(dialog.get_by_role("checkbox")).to_be_focused()
    assert not world.site.stored("/_agents/rollout/web/promote/")
    assert_usable(page)
    dialog.get_by_label("Release the changes of bob.").check()
    confirm(page, "Promote")
    world.reach("second", "second", "second")


def test_people_see_only_what_they_may_use(world: Invited) -> None:
    world.start()
    world.roll_out("bob", "second")
    world.admin("group set web --waves 1:pause")
    world.run("bob", "put /app/value third")
    for person, buttons in (("ann", ["Promote", "Halt", "Undo", "Undo"]), ("rita", [])):
        page = world.open(person, "fleet")
        menu = page.get_by_role("navigation").get_by_role("link")
        expect(menu).to_have_text(
            ["Overview", "Keys", "Search", "Layers", "Watch", "Cluster", "Fleet", "Access"]
        )
        expect(page.get_by_text("paused", exact=True).first).to_be_visible()
        page.get_by_text("Earlier rollouts").click()
        expect(page.get_by_role("list", name="Earlier rollouts")).to_contain_text("bob")
        expect(page.get_by_role("button", name=STEERING)).to_have_text(buttons)
        assert_usable(page)

        menu.first.click()
        expect(row(page, "/app/value")).to_have_count(3)
        expect(button(page, "Revert")).to_have_count(3 if buttons else 0)
        page.evaluate("location.hash = '#/keys?key=/app/value'")
        expect(readers(page, "the value of revision")).to_contain_text("second")
        if buttons:
            button(page, "Edit").click()
            expect(button(page, "Save")).to_be_visible()
        expect(page.get_by_role("button", name=re.compile("Plan|Edit|Delete"))).to_have_count(0)
        expect(page.get_by_role("alert")).to_have_count(0)


def test_a_change_that_waits_for_its_probe_names_the_command_that_forces_it(world: Invited) -> None:
    add_to_resources(world, "[probe]\ncmd = \"! grep -q down {{src}} || ! echo '10.0.0.9:80 refuses' >&2\"\n")
    world.start()
    world.run("ann", "put /app/value down")
    page = world.open("ann", "overview")
    expect(page.get_by_role("article")).to_contain_text("10.0.0.9:80 refuses")
    expect(page.get_by_role("article").get_by_role("button")).to_have_text("Restore the keys")
    assert_usable(page)
    page.get_by_role("navigation").get_by_role("link", name="Fleet").click()
    command = page.get_by_text("etcd-pyctl rollout force web")
    expect(row(page, "WAITING_PROBE")).to_contain_text("10.0.0.9:80 refuses")
    expect(button(page, "Promote")).to_have_count(0)
    assert_usable(page)
    assert world.values() == ["first"] * 3
    assert world.run("ann", shlex.join(shlex.split(command.inner_text())[1:])).returncode == 0
    world.reach("down", "down", "down")


def test_all_is_well_only_if_the_commands_say_so(world: Invited) -> None:
    fleet = world.fleet
    template = fleet.folder / "h02/templates/app.j2"
    usual = template.read_text()
    template.write_text(f"{usual}more\n")
    world.start()
    world.admin(f"snapshot save {fleet.folder}/backup.db")
    overview, page = world.open("rita", "overview"), world.open("rita", "fleet")

    def expect_well() -> None:
        expect(overview.get_by_text("No findings")).to_be_visible()
        expect(page.get_by_text("up to date", exact=True)).to_be_visible()

    def expect_trouble(text: str) -> None:
        for each in (overview, page):
            expect(each.get_by_text(text).first).to_be_visible()
        expect(overview.get_by_text("No findings")).to_have_count(0)
        expect(page.get_by_text("not up to date", exact=True)).to_be_visible()

    def deploy(text: str) -> None:
        template.write_text(text)
        fleet.signal("h02", signal.SIGHUP)

    expect_trouble("these hosts have other templates for app: h02")
    assert_usable(overview)
    deploy(usual)
    expect_well()

    deploy("{{ broken")
    expect_trouble("these agents have refused their new configuration or templates: h02")
    expect(row(page, "h02")).to_contain_text("reload refused")
    deploy(usual)
    expect_well()

    fleet.signal("h01", signal.SIGTERM)
    expect_trouble("1 of 3 agents are stopped, cut off or locked out: h01")
    expect(page.get_by_text("2 of 3 hosts")).to_be_visible()
    assert_usable(page)
    wait_until(lambda: not is_locked(str(fleet.folder / "h01/state")), "the end of its agent")
    fleet.start("h01")
    expect_well()

    original, clone = fleet.folder / "h00", fleet.folder / "clone"
    shutil.copytree(original, clone, ignore=shutil.ignore_patterns("state", "run", "app.conf"))
    (clone / "run").mkdir()
    for path in (clone / "agent.toml", clone / "conf.d/app.toml"):
        path.write_text(path.read_text().replace(str(original), str(clone)))
    fleet.start("clone")
    expect_trouble("two agents have the same id, and hide each other's reports: h00")
