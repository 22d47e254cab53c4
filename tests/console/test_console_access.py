"""Signing in, users and roles, what a restricted user receives, and hostile input, in Chromium."""

from __future__ import annotations

import json
import re
from base64 import b64decode
from collections.abc import Iterator
from pathlib import Path

import pytest
from playwright.sync_api import Browser, Page, Route, expect

from etcd_client.types import base64_text
from tests.console.site import (
    Site,
    button,
    chromium,
    confirm,
    editor,
    item,
    row,
    save,
    sign_in,
    type_value,
)
from tests.live import LiveServer

SCRIPT = """<img src=x onerror=alert(1)><script>alert(2)</script>"'><svg/onload=alert(3)>"""


@pytest.fixture(scope="module")
def browser() -> Iterator[Browser]:
    with chromium("--host-resolver-rules=MAP evil.example 127.0.0.1") as browser:
        yield browser


@pytest.fixture
def server(tmp_path: Path) -> Iterator[LiveServer]:
    """Each test has its own, because they turn authentication on."""
    with LiveServer(tmp_path, flags=("--bcrypt-cost", "4", "--audit-log", str(tmp_path / "audit"))) as server:
        yield server


def test_users_and_roles_are_managed(site: Site) -> None:
    page = site.open("access")
    for name in ("root", "alice"):
        button(page, "Add user").click()
        confirm(page, "Save", {"Name": name, "Password; empty: only by certificate": "secret"})
    button(page, "Add role").click()
    confirm(page, "Save", {"Name": "app"})
    button(page, "Grant permission").click()
    confirm(page, "Save", {"Key": "/app/"})
    users = page.get_by_role("region", name="All users").get_by_role("row")
    for name, role in (("root", "root"), ("alice", "app")):
        button(users.filter(has_text=name), "Grant role").click()
        page.get_by_role("dialog").get_by_role("combobox").select_option(role)
        confirm(page, "Save")
    button(page, "Turn on").click()
    confirm(page, "Turn on")
    page.get_by_label("User", exact=True).last.fill("root")
    page.get_by_label("Password", exact=True).fill("wrong")
    button(page, "Sign in").click()
    expect(page.get_by_role("alert")).to_contain_text("authentication failed")
    sign_in(page, "root", "secret")
    site.ctl_flags = ("--user", "root:secret")
    assert "Roles: app" in site.ctl("user", "get", "alice")
    assert "[/app/, /app0)" in site.ctl("role", "get", "app")

    page.get_by_label("Key", exact=True).fill("/app/db")
    expect(page.get_by_text("read: yes, role app grants /app/…")).to_be_visible()
    expect(page.get_by_text("write: no")).to_be_visible()
    button(page, "Revoke /app/…").click()
    confirm(page, "Revoke")
    expect(page.get_by_text("read: no")).to_be_visible()
    assert "/app/" not in site.ctl("role", "get", "app")
    button(users.filter(has_text="alice"), "Delete").click()
    confirm(page, "Delete")
    assert site.ctl("user", "list") == "root\n"

    page.get_by_role("link", name="Audit").click()
    expect(row(page, "Auth/UserDelete")).to_contain_text(re.compile("root.*alice"))
    assert page.context.storage_state() == {"cookies": [], "origins": []}
    button(page, "Sign out").click()
    expect(page.get_by_role("dialog", name="Sign in")).to_be_visible()


def record_traffic(page: Page) -> list[str]:
    """All that the page sends and receives, but its own files."""
    texts: list[str] = []

    def relay(route: Route) -> None:
        response = route.fetch()
        texts.extend([route.request.post_data or "", response.text()])
        route.fulfill(response=response)

    page.route(lambda url: not re.search(r"/console/($|.*\.)", url), relay)
    page.on("websocket", lambda socket: socket.on("framereceived", lambda frame: texts.append(str(frame))))
    return texts


def test_a_user_who_reads_one_prefix_receives_nothing_else(site: Site) -> None:
    site.put("/team/a/key", "visible")
    lease = site.ctl("lease", "grant", "600").split()[1]
    for key in ("/team/classified", "/classified", "/_agents/status/classified", "/services/classified"):
        site.ctl("put", "--lease", lease, key, "classified")
    for command in (
        "user add root:secret", "user grant-role root root", "user add classified:x", "role add classified",
        "user add bob:builder", "role add a", "role grant-permission a --prefix read /team/a/",
        "user grant-role bob a", "auth enable",
    ):  # fmt: skip
        site.ctl(*command.split())
    site.ctl_flags, site.login = ("--user", "root:secret"), ("bob", "builder")
    page = site.new_page()
    texts = record_traffic(page)
    site.open(page=page)
    item(page, "key").click()
    expect(editor(page)).to_have_text("visible")
    expect(page.get_by_role("treeitem")).to_have_text(["/", "team/", "a/", "key"])
    expect(page.get_by_role("button", name=re.compile("Edit|Delete|New key|Import"))).to_have_count(0)
    page.get_by_role("link", name="Watch").click()
    expect(page.get_by_text("Waiting for changes.")).to_be_visible()
    site.put("/team/classified", "classified")
    site.put("/team/a/key", "changed")
    expect(row(page, "changed")).to_be_visible()
    expect(page.get_by_role("link", name=re.compile("Fleet|Leases|Audit"))).to_have_count(0)
    for view, text in {
        "Cluster": "reachable: 1", "Fleet": "permission to read /_agents/status/", "Access": "/team/a/…",
        "Leases": "permission denied", "Audit": "m1: permission denied",
    }.items():  # fmt: skip
        page.evaluate("(view) => (location.hash = view)", f"#/{view.lower()}")
        expect(page.get_by_text(text)).to_be_visible()
        texts.append(page.content())
    page.unroute_all(behavior="wait")
    fields = re.findall(r'"((?:[\w+/]{4})*(?:[\w+/]{2}==|[\w+/]{3}=)?)"', "".join(texts).replace("_", " "))
    everything = "".join(texts).encode() + b" ".join(map(b64decode, fields))
    assert b"/team/a/key" in everything and b"changed" in everything
    assert b"classified" not in everything


def test_a_draft_outlives_a_changed_password(site: Site) -> None:
    for command in ("put /key old", "user add root:old", "user grant-role root root", "auth enable"):
        site.ctl(*command.split())
    site.ctl_flags, site.login = ("--user", "root:old"), ("root", "old")
    page = site.open(key="/key")
    button(page, "Edit").click()
    type_value(page, "typed")
    site.ctl("user", "passwd", "root", "--interactive=false", given=b"new\n")
    button(page, "Save").click()
    signing_in = page.get_by_role("dialog", name="Sign in")
    signing_in.get_by_label("Password").fill("new")
    button(signing_in, "Sign in").click()
    expect(editor(page, "New value")).to_have_text("typed")
    save(page)
    site.ctl_flags = ("--user", "root:new")
    assert site.values("/key") == {b"/key": b"typed"}


def test_hostile_text_is_shown_and_never_runs(browser: Browser, tmp_path: Path) -> None:
    server = LiveServer(tmp_path, flags=("--audit-log", str(tmp_path / "audit")))
    server.add_flags(
        "--name", name := SCRIPT.replace("=", " "), "--initial-cluster", f"{name}={server.peer_url}"
    )
    fields = ("state", "hash", "error", "group", "host", "resource", "Addr", "Metadata", "revision", "since")
    report = dict.fromkeys(fields, SCRIPT) | {"drift": [SCRIPT, {"type": "img"}], "keys": [""], "plans": True}
    report["services"] = [dict.fromkeys(("name", "key", "address"), SCRIPT) | {"checks": [SCRIPT]}, None]
    host = SCRIPT.replace("/", "%2F")
    with server, Site(browser, [server.url]) as site:
        site.put(f"key{SCRIPT}", "old")
        site.ctl("put", "--lease", site.ctl("lease", "grant", "600").split()[1], f"key{SCRIPT}", SCRIPT)
        for key in (
            f"status/{host}",
            f"status/{host}/{host}",
            f"rollout/{host}/halt",
            f"rollout/{host}/slot/0",
        ):
            site.put(f"/_agents/{key}", json.dumps(report))
        site.put("/_agents/status/broken/report", b"\xff[")
        site.put("/services/web/a", json.dumps(report))
        site.ctl("role", "add", SCRIPT)
        page = site.new_page()
        page.on("dialog", lambda dialog: site.faults.append(f"alert: {dialog.message}"))

        def assert_only_text(text: str = SCRIPT) -> None:
            expect(page.get_by_text(text).locator("visible=true").first).to_be_visible()
            assert page.locator("main img, main script, main svg").count() == 0

        for view in ("watch", "fleet", "access", "leases", "audit"):
            site.open(view, page=page, **{"from": "1"})
            expect(page.get_by_role("heading", level=1)).to_have_text(view.title())
            assert_only_text()
        site.open("cluster", page=page)
        expect(page.get_by_role("figure").first).to_contain_text(name)
        assert_only_text(name)
        site.open(page=page, key=f"key{SCRIPT}")
        expect(editor(page)).to_have_text(SCRIPT)
        button(page, "Edit").click()
        button(page, "Plan").click()
        expect(page.get_by_text("Waiting for")).to_contain_text(SCRIPT)
        ((request, asked),) = site.values("/_agents/plan/request/").items()
        assert json.loads(asked) == {"key": base64_text(f"key{SCRIPT}"), "value": base64_text(SCRIPT)}
        answer = {"resources": [dict.fromkeys(("name", "diff", "error"), SCRIPT), 7]}
        site.put(f"/_agents/plan/answer/{host}/".encode() + request.rpartition(b"/")[2], json.dumps(answer))
        expect(page.get_by_text("refusing the value: 1")).to_be_visible()
        assert_only_text()
        assert site.faults == []

        # The listener works, and the policy would stop markup if a bug let it in.
        with pytest.raises(Exception, match="TrustedHTML"):
            page.evaluate("(text) => { document.body.innerHTML = text }", SCRIPT)
        with page.expect_console_message(lambda message: "example.com" in message.text):
            page.evaluate("fetch('http://example.com/').catch(() => {})")
        page.evaluate("new Promise((resolve) => setTimeout(() => violated('end').then(resolve)))")
        assert [fault.split()[1] for fault in site.faults] == [
            "require-trusted-types-for",
            "connect-src",
            "end",
        ]
        site.faults.clear()


def test_pages_of_other_origins_cannot_write(site: Site, server: LiveServer) -> None:
    write = """async ([url, body]) => {
        await fetch(`${url}/v3/kv/put`, { method: "POST", mode: "no-cors", body });
        const socket = new WebSocket(`${url.replace("http", "ws")}/v3/kv/put`);
        socket.onopen = () => socket.send(body);
        await new Promise((resolve) => (socket.onclose = resolve));
    }"""
    rebound = f"http://evil.example:{server.client_port}"
    page = site.new_page()
    page.goto(f"{rebound}/version")
    for target in (server.url, rebound):
        page.evaluate(write, [target, json.dumps({"key": base64_text("/forged")})])
    page.goto(f"{rebound}/console/")
    expect(page.locator("body")).to_contain_text("--host-whitelist")
    page.goto(f"{server.url}/version")
    page.evaluate(write, [server.url, json.dumps({"key": base64_text("/own")})])
    assert site.stored("/").keys() == {b"/own"}
    assert site.stored("/")[b"/own"]["version"] == 2
