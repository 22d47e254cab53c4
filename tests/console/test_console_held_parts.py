"""Held parts in the console, with three real agents that each configure an nginx with three sites."""

from __future__ import annotations

import json
import os
import subprocess
from collections.abc import Iterator
from contextlib import ExitStack, closing
from pathlib import Path

import pytest
from playwright.sync_api import Browser, expect

from tests.console.invited import Invited, invited
from tests.console.site import assert_accessible, confirm
from tests.plugin_load import NGINX, TEMPORARY
from tests.plugin_support import ended
from tests.servers import free_ports
from tests.waiting import wait_until
from tests.web_origin import Origin

pytestmark = pytest.mark.skipif(not os.path.exists(NGINX), reason="needs nginx")
SITES = ("shop", "wiki", "blog")
SHOP, WIKI, BLOG = KEYS = [f"/app/upstreams/{site}/servers/1" for site in SITES]
MAIN = "daemon off; pid {host}/pid; error_log stderr; events {{}} http {{ access_log off; {http} }}"
SITE = """upstream {site} {{ include {host}/{site}.conf; }}
server {{ listen 127.0.0.1:{port}; location / {{ proxy_pass http://{site}; }} }}
"""
RESOURCE = """[resource]
prefix = "/app"
keys = ["/upstreams"]
[probe]
[plugins.nginx]
conf = "{host}/main.conf"
pid = "{host}/pid"
[health]
interval = "100ms"
"""
UPSTREAM = """[health.upstreams.{site}]
http = "http://127.0.0.1:{port}/health"
[[template]]
contents = '{{% set upstream = "/upstreams/{site}" %}}{{% include "nginx:servers.inc" %}}'
dest = "{host}/{site}.conf"
"""


@pytest.fixture
def servers() -> Iterator[dict[str, str]]:
    """The addresses of two servers that work, of one that answers 500, and of a closed port."""
    with ExitStack() as stack:
        origins = {name: stack.enter_context(closing(Origin(name))) for name in ("old", "new", "bad")}
        origins["bad"].health = 500
        addresses = {name: origin.address for name, origin in origins.items()}
        yield addresses | {"closed": f"127.0.0.1:{free_ports(1)[0]}"}


def start_nginx(stack: ExitStack, host: Path, server: str) -> None:
    http = "".join(f"{name}_temp_path {host}/temp;\n" for name in TEMPORARY)
    resource = RESOURCE.format(host=host)
    for site, port in zip(SITES, free_ports(len(SITES)), strict=True):
        http += SITE.format(host=host, site=site, port=port)
        resource += UPSTREAM.format(host=host, site=site, port=port)
        (host / f"{site}.conf").write_text(f"server {server};\n")
    (host / "main.conf").write_text(MAIN.format(host=host, http=http))
    (host / "conf.d/nginx.toml").write_text(resource)
    stack.callback(ended, [subprocess.Popen([NGINX, "-c", host / "main.conf", "-e", "stderr"])])
    wait_until((host / "pid").exists, "nginx runs")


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

    for person, key, server in (("bob", WIKI, "closed"), ("bob", BLOG, "bad"), ("ann", SHOP, "new")):
        done = world.run(person, f"put {key} {servers[server]} --wait")
        assert (done.returncode == 0) == (server == "new"), done.stdout + done.stderr
    if is_compacted:
        revision = json.loads(world.admin(f"get {SHOP} -w json").stdout)["header"]["revision"]
        assert world.admin(f"compaction {revision}").returncode == 0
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
