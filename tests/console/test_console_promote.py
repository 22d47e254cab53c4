"""A paused rollout in the console, with real agents and a second author."""

from __future__ import annotations

from playwright.sync_api import expect

from tests.console.site import button, confirm
from tests.integration.fleet_support import AgentFleet
from tests.waiting import wait_until

WAVES = 'waves = [{ hosts = "1", pause = true }, "100%"]'


def test_promote_releases_what_the_diff_shows(site, server, tmp_path):
    with AgentFleet(tmp_path, 2, [server.url]) as fleet:
        canary, other = fleet.names

        def rollout(*words):
            return fleet.run(canary, "rollout", *words)

        def has_first_files():
            rollout("promote", "--all")
            return all(map(fleet.content, fleet.names)) and rollout("status", "--wait").returncode == 0

        for config in map(fleet.config, fleet.names):
            config.write_text(config.read_text().replace("[rollout]", f"[rollout]\n{WAVES}"))
        site.put("/app/value", "original")
        fleet.start(canary, other)
        wait_until(has_first_files, "the first files")

        site.put("/app/value", "reviewed")
        page = site.open("fleet", group="web")
        shown = page.get_by_role("main", include_hidden=True)
        expect(shown).to_contain_text("original")
        expect(shown).to_contain_text("reviewed")

        button(page, "Promote").click()
        expect(button(page.get_by_role("dialog"), "Promote")).to_be_visible()
        site.put("/app/value", "unseen")
        expect(shown).to_contain_text("unseen")
        button(page.get_by_role("dialog"), "Promote").click()
        expect(page.get_by_text("A newer change has replaced this rollout")).to_be_visible()
        button(page, "Cancel").click()
        assert "original" in fleet.content(other)

        button(page, "Promote").click()
        confirm(page, "Promote")
        wait_until(lambda: "unseen" in fleet.content(other), "the promoted change")
