"""A small installation in which each view has something to show: three members, users, keys, six agents."""

from __future__ import annotations

import json
import re
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from playwright.sync_api import Browser, Locator, Page, expect

from etcd_client import Client
from etcd_client.changeset import KeyChange
from etcd_client.proposals import Proposals
from tests.console.site import Site, button, editor, row, type_value
from tests.integration.fleet_support import AgentFleet
from tests.limits import STEADY
from tests.live_cluster import LiveCluster
from tests.waiting import wait_until

ROOT_USER = ("root", "correct horse")
DATABASE = {
    "host": "db1.example.net",
    "port": 5432,
    "pool": {"min": 2, "max": 20},
    "replicas": ["db2", "db3"],
}
KEYS = {
    "/app/value": "upstream 10.0.0.11:8080",
    "/shop/database": json.dumps(DATABASE),
    "/shop/features.yaml": "checkout: true\nsearch:\n  engine: v2\n",
    "/shop/log/level": "info",
    "/nginx/upstreams/shop/a": "10.0.0.11:8080",
    "/nginx/upstreams/shop/b": "10.0.0.12:8080",
}
SERVICE = '[service]\nname = "web"\naddress = "%H:8080"\nttl = "2m"\n[check]\ncmd = ["true"]\nrise = 1\n'


@contextmanager
def showcase(browser: Browser, folder: Path) -> Iterator[tuple[Site, AgentFleet]]:
    """The rollout of a new value is under way: the canary has it, two hosts apply it, the others wait."""
    with LiveCluster(folder, flags=("--bcrypt-cost", "4", "--auth-token-ttl", "3600", *STEADY)) as cluster:
        for member in cluster.members:
            member.add_flags("--audit-log", str(member.folder / "audit.log"))
        cluster.start()
        urls = [member.url for member in cluster.members]
        site = Site(browser, urls, ("--user", ":".join(ROOT_USER)), ROOT_USER)
        _fill(Site(browser, urls))
        with site, _fleet(folder, urls) as fleet:
            fleet.start(*fleet.names)
            # A file is there before its reload, which the holds below must not catch.
            wait_until(lambda: all(("stop", name) in fleet.events for name in fleet.names), "the reloads")
            wait_until(lambda: not site.stored("/_agents/rollout/web/slot/"), "all slots are free")
            for name in fleet.names[1:]:
                (fleet.hold / name).touch()
            with Client(urls, user="alice", password="wonderland") as alice:
                moved = DATABASE | {"host": "db4.example.net", "port": 6432}
                alice.put("/shop/database", json.dumps(moved), note="db1 is being replaced")
            site.put("/app/value", "upstream 10.0.0.12:8080")
            with Client(urls, user="bob", password="builder") as bob:
                change = KeyChange.of(b"/app/value", b"upstream 10.0.0.14:8080", bob.get("/app/value"))
                Proposals(bob, "bob").propose([change], note="move to the new backend")
            yield site, fleet


def _fill(site: Site) -> None:
    for key, value in KEYS.items():
        site.put(key, value)
    for command in (
        ("user", "add", ":".join(ROOT_USER)),
        ("user", "grant-role", "root", "root"),
        ("role", "add", "shop"),
        ("role", "grant-permission", "shop", "--prefix", "readwrite", "/shop/"),
        ("role", "grant-permission", "shop", "--prefix", "read", "/services/"),
        ("user", "add", "alice:wonderland"),
        ("user", "grant-role", "alice", "shop"),
        ("role", "add", "app-proposer"),
        ("role", "grant-permission", "app-proposer", "--prefix", "read", "/app/"),
        ("role", "grant-permission", "app-proposer", "--prefix", "readwrite", "/_proposals/app/"),
        ("user", "add", "bob:builder"),
        ("user", "grant-role", "bob", "app-proposer"),
        ("auth", "enable"),
    ):
        site.ctl(*command)


def _fleet(folder: Path, urls: list[str]) -> AgentFleet:
    password = folder / "password"
    password.write_text(ROOT_USER[1])
    password.chmod(0o600)
    fleet = AgentFleet(
        folder, 6, urls, f'username = "root"\npassword_file = "{password}"\nplan.enabled = true\n'
    )
    for name in fleet.names:
        # No lease ends on a busy machine.
        fleet.config(name).write_text(re.sub(r'ttl = "\d+s"', 'ttl = "2m"', fleet.config(name).read_text()))
        resource = folder / name / "conf.d/app.toml"
        resource.write_text(resource.read_text().replace("[reload]", '[reload]\ntimeout = "10m"'))
        (folder / name / "templates/app.j2").write_text("# managed by etcd-py\n{{ getv('/app/value') }}\n")
    for name in fleet.names[:3]:
        (folder / name / "services.d").mkdir()
        (folder / name / "services.d/web.toml").write_text(SERVICE)
    return fleet


def tour(site: Site, page: Page) -> Iterator[str]:
    """Show one view after the other; yields its name when it is complete."""

    def visit(view: str, complete: Locator) -> None:
        page.evaluate("(view) => (location.hash = view)", f"#/{view}")
        expect(complete.first).to_be_visible()

    site.open(page=page, key="/shop/database")
    expect(editor(page)).to_contain_text("db4.example.net")
    expect(page.get_by_role("treeitem", name="features.yaml")).to_be_visible()
    yield "keys"
    button(page, "History").click()
    expect(page.get_by_role("textbox", name="Revision")).to_have_count(2)
    yield "history"
    visit("keys?key=/app/value", button(page, "Edit"))
    button(page, "Edit").click()
    type_value(page, "upstream 10.0.0.13:8080")
    button(page, "Plan").click()
    expect(page.get_by_text("Hosts that have answered: 6")).to_be_visible()
    yield "plan"
    button(page, "Close").click()
    button(page, "Discard").click()
    visit("overview", row(page, "/shop/database"))
    expect(page.get_by_text("Voters that answer: 3 of 3")).to_be_visible()
    expect(row(page, "move to the new backend")).to_be_visible()
    yield "overview"
    button(page, "Review").click()
    button(page, "Ask the hosts").click()
    expect(page.get_by_text("Hosts that have answered: 6")).to_be_visible()
    expect(page.get_by_text("+upstream 10.0.0.14:8080").first).to_be_visible()
    yield "proposals"
    button(page, "Cancel").click()
    visit("search?text=10.0.0.1", row(page, "/nginx/upstreams/shop/a"))
    yield "search"
    visit("watch?prefix=/shop/&from=1", row(page, "db4.example.net"))
    yield "watch"
    visit("fleet", row(page, "WAITING_SLOT"))
    expect(page.get_by_text("has been applying")).to_have_count(2)
    yield "fleet"
    visit("access", row(page, "alice"))
    page.get_by_label("Key", exact=True).fill("/services/web/h00")
    yield "access"
    visit("leases", row(page, "/services/web/"))
    yield "leases"
    visit("audit", row(page, "KV/Put"))
    yield "audit"
    visit("cluster", page.get_by_text("reachable: 3"))
    yield "cluster"
