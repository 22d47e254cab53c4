"""Held parts in the console, with three real agents that each configure an nginx with three sites."""

from __future__ import annotations

import json
import os
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest
from playwright.sync_api import Browser, expect

from tests.console.invited import Invited, invited
from tests.console.site import assert_accessible, confirm
from tests.integration.three_sites import BLOG, KEYS, SHOP, WIKI, start_nginx, started_servers
from tests.plugin_load import NGINX

pytestmark = pytest.mark.skipif(not os.path.exists(NGINX), reason="needs nginx")


@pytest.fixture
def servers() -> Iterator[dict[str, str]]:
    with started_servers() as addresses:
        yield addresses


@pytest.fixture
def world(browser: Browser, tmp_path: Path, servers: dict[str, str]) -> Iterator[Invited]:
    with ExitStack() as stack, invited(browser, tmp_path) as world:
        for key in KEYS:
            world.admin(f"put {key} {servers['old']}")
        for name in world.fleet.names:
            start_nginx(stack, tmp_path / name, servers["old"])
        world.start()
        yield world


@pytest.mark.parametrize("is_compacted", [False, True], ids=["with history", "compacted"])
def test_each_button_takes_back_only_its_part(
    world: Invited, servers: dict[str, str], is_compacted: bool
) -> None:
    def stored() -> list[str]:
        names = {address.encode(): name for name, address in servers.items()}
        return [names[world.site.values(key)[key.encode()]] for key in KEYS]

    def compact() -> None:
        revision = json.loads(world.admin(f"get {SHOP} -w json").stdout)["header"]["revision"]
        assert world.admin(f"compaction {revision}").returncode == 0

    compact()
    for person, key, server in (("bob", WIKI, "closed"), ("bob", BLOG, "bad"), ("ann", SHOP, "new")):
        done = world.run(person, f"put {key} {servers[server]} --wait")
        assert (done.returncode == 0) == (server == "new"), done.stdout + done.stderr
    if is_compacted:
        compact()
        # The copies of the last good keys are closed to invited people.
        assert world.admin("user grant-role ann root").returncode == 0

    page = world.open("ann", "keys", key=WIKI)
    expect(page.get_by_role("list", name="What the hosts run")).to_contain_text("the last good value")
    page.get_by_role("navigation").get_by_role("link", name="Fleet").click()
    expect(page.get_by_role("article")).to_have_count(2)
    assert_accessible(page)
    for site, key, cause, afterwards in (
        ("wiki", WIKI, "connection refused", ["new", "old", "bad"]),
        ("blog", BLOG, "500", ["new", "old", "old"]),
    ):
        card = page.get_by_role("article", name=f"web · nginx · upstream {site}")
        expect(card).to_contain_text(cause)
        expect(card).to_contain_text(f"bob · {key}")
        expect(card).to_contain_text("The last good value stays in use.")
        card.get_by_role("button").click()
        confirm(page, "Restore the keys")
        assert stored() == afterwards
        expect(card).to_have_count(0)
    expect(page.get_by_text("Needs attention")).to_have_count(0)
    expect(page.get_by_text("up to date", exact=True)).to_be_visible()


def test_a_correction_is_compared_with_the_last_good_value(world: Invited, servers: dict[str, str]) -> None:
    world.run("bob", f"put {WIKI} {servers['closed']} --wait")
    assert world.run("ann", f"put {SHOP} {servers['new']} --wait").returncode == 0
    world.admin("group set web --waves 1:pause")
    world.run("bob", f"put {WIKI} {servers['new']}")
    page = world.open("ann", "fleet")
    card = page.get_by_role("article").filter(has_text="paused")
    for name in ("old", "new"):
        expect(card).to_contain_text(servers[name])
    expect(page.get_by_role("main")).not_to_contain_text(servers["closed"])

    assert world.run("bob", "rollout promote web --now").returncode == 0
    expect(page.get_by_text("Sent to all hosts at once by bob")).to_be_visible()
    expect(page.get_by_text("up to date", exact=True)).to_be_visible()
