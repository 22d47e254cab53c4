"""A secret in each common notation is in no output of a command, and in no view, until it is asked for."""

from __future__ import annotations

import json
import subprocess
import sys
from base64 import b64encode
from collections.abc import Iterator
from pathlib import Path

import click
import pytest
from playwright.sync_api import Page, expect

from etcd_client import Client, ops
from etcd_client.sealing import PrivateKey
from tests.console.site import Site, button, row, type_value
from tests.ctl import run_ctl
from tests.limits import with_agent_limits
from tests.live import LiveServer
from tests.waiting import WAIT_S

SECRET = "hunter"
NOTATIONS = {
    "env/test/token": "§",
    "db/password": "§",
    "spring.datasource.password": "§",
    "app.json": '{"db": {"host": "db1", "Password": "§"}}',
    "app.env": "HOST=db1\nPASSWORD=§",
    "app.ini": "[db]\nPassword = §\nhost = db1",
    "app.yaml": "db:\n  host: db1\n  password: §",
    "block.yaml": "password: |\n  §\nhost: db1",
    "app.toml": '[db]\npassword = "§"',
    "app.properties": "spring.datasource.password=§\nserver.port=80",
    "app.xml": "<db><password>§</password></db>",
    "url": "postgres://app:§@db1/app",
    "dsn": "app:§@tcp(db1)/app",
    "jdbc": "jdbc:mysql://db1/app?user=app&password=§",
    "url.json": '{"url": "postgres://app:§@db1/app"}',
    "libpq.json": '{"dsn": "host=db1 password=§"}',
    "pod.json": '{"env": [{"name": "DB_PASSWORD", "value": "§"}]}',
}


def values(version: int) -> dict[str, str]:
    return {
        f"/shop/{name}": text.replace("§", f"{SECRET}{version}x{number}")
        for number, (name, text) in enumerate(NOTATIONS.items())
    }


def has_secret(text: str) -> bool:
    return SECRET in text or PLANNED[:8] in text


PLANNED = b64encode(f"{SECRET}9".encode()).decode()


@pytest.fixture(scope="module")
def revision(server: LiveServer) -> Iterator[int]:
    """That of the first version of all values; the next has the second."""
    for words in (["/shop/**/token"], ["/shop", "--field", "password"]):
        assert run_ctl(server.url, "secret", "add", *words).returncode == 0
    with Client(server.url) as client:
        request = {"value": PLANNED, "key": b64encode(b"/shop/db/password").decode()}
        client.put("/_agents/plan/request/1", json.dumps(request))
        for version in (1, 2):
            last = client.txn(success=[ops.put(*each) for each in values(version).items()], note="rotated")
        yield last.revision - 1


def test_commands(server: LiveServer, revision: int, tmp_path: Path) -> None:
    (file := tmp_path / "keys.json").write_text(json.dumps(values(3)))
    commands = [
        ["log", "/shop/", "-p"],
        ["log", "/shop/", "-p", "-w", "json"],
        ["log", "/_agents/", "-p"],
        ["grep", "-E", ".", "/shop/"],
        ["grep", SECRET, "-w", "json"],
        ["grep", "value", "/_agents/"],
        ["diff", "/shop/", "--rev", str(revision)],
        ["revert", "/shop/", "--to", str(revision), "-p", "--dry-run"],
        ["apply", str(file), "-p", "--dry-run"],
        *(["history", key] for key in (*values(1), "/_agents/plan/request/1")),
        ["history", "/shop/url", "-w", "json"],
    ]
    for words in commands:
        masked, shown = (run_ctl(server.url, *words, *more) for more in ([], ["--show-secrets"]))
        assert not has_secret(masked.stdout + masked.stderr), (words, masked)
        assert has_secret(shown.stdout) or "json" in words, (words, shown)
    for words in (["tree", "/shop/"], ["secret", "list"], ["doctor"]):
        assert not has_secret("".join(run_ctl(server.url, *words)[1:])), words


def test_the_conflict_of_edit(server: LiveServer, revision: int, monkeypatch: pytest.MonkeyPatch) -> None:
    def edit(filename: str) -> None:
        Path(filename).write_text("mine")
        client.put(key, values(4)[key])

    monkeypatch.setattr(click, "edit", edit)
    with Client(server.url) as client:
        for key in values(4):
            done = run_ctl(server.url, "edit", key)
            client.put(key, values(2)[key])
            Path(done.stderr.rpartition("--file ")[2].partition("`")[0]).unlink()
            assert "a secret has changed" in done.stderr and not has_secret(done.stdout + done.stderr), done


def test_plans_of_the_agent(server: LiveServer, revision: int, tmp_path: Path) -> None:
    (tmp_path / "conf.d").mkdir()
    (tmp_path / "agent.toml").write_text(
        with_agent_limits(
            f'nodes = ["{server.url}"]\nconfdir = "{tmp_path}"\n'
            f'state_dir = "{tmp_path}/state"\nruntime_dir = "{tmp_path}/run"\n'
        )
    )
    lines = "".join(f"{{{{ getv('{key}') }}}}\\n" for key in values(1))
    (tmp_path / "conf.d/shop.toml").write_text(
        f'[resource]\nkeys = ["/shop"]\n[[template]]\ncontents = "{lines}"\ndest = "{tmp_path}/shop.conf"\n'
    )

    def agent(*words: str) -> str:
        command = [sys.executable, "-m", "etcd_agent.cli", "--config", tmp_path / "agent.toml", *words]
        done = subprocess.run(command, capture_output=True, text=True, timeout=WAIT_S, check=False, input="")
        return done.stdout + done.stderr

    assert not has_secret(agent("once"))
    proposal = [word for pair in values(5).items() for word in ("--set", "=".join(pair))]
    assert has_secret(agent("plan", *proposal, "--show-secrets"))
    for words in (["plan", *proposal], ["plan", *proposal, "--json"]):
        assert "***" in (output := agent(*words)) and not has_secret(output), output
    assert not has_secret(agent("explain", "/shop"))


def assert_masked(page: Page) -> None:
    expect(page.get_by_text("***").first).to_be_visible()
    expect(page.get_by_text("Loading…")).to_have_count(0)
    for text in (SECRET, PLANNED[:8]):
        expect(page.get_by_text(text)).to_have_count(0)


def assert_dialog_masked(page: Page, keys: int) -> None:
    dialog = page.get_by_role("dialog")
    if keys > 10:
        dialog.get_by_role("button", name="Show more").click()
    expect(dialog.get_by_role("textbox", name="Afterwards")).to_have_count(keys)
    for each in dialog.locator(".change").all():
        each.scroll_into_view_if_needed()
        expect(each.get_by_text("***").first).to_be_visible()
    expect(dialog.get_by_text(SECRET)).to_have_count(0)
    button(dialog, "Cancel").click()


def test_views(site: Site, revision: int) -> None:
    page = site.open("overview")
    for key in (*values(1), "/_agents/plan/request/1"):
        site.open(page=page, key=key)
        expect(page.get_by_role("heading", name=key, exact=True)).to_be_visible()
        assert_masked(page)
    for view, parameters in (("search", {"text": "/"}), ("watch", {"from": "1", "agents": "1"})):
        site.open(view, page=page, **parameters)
        expect(row(page, "/shop/pod.json").first).to_be_visible()
        assert_masked(page)

    site.open(page=page, key="/shop/app.env", prefix="/shop/")
    button(page, "Delete").click()
    assert_dialog_masked(page, 1)
    button(page, "History").click()
    assert_masked(page)
    button(page, "Restore this one").last.click()
    assert_dialog_masked(page, 1)
    button(page, "Import").click()
    content = json.dumps(values(6)).encode()
    page.get_by_label("Upload").set_input_files(
        {"name": "a.json", "mimeType": "text/plain", "buffer": content}
    )
    expect(button(page, "Remove")).to_be_visible()
    button(page, "Compare").click()
    assert_dialog_masked(page, len(NOTATIONS))

    button(page, "Value").click()
    button(page, "Edit").click()
    type_value(page, f"PASSWORD={SECRET}7\nHOST=db2")
    button(page, "Save").click()
    assert_dialog_masked(page, 1)
    site.put("/shop/app.env", values(8)["/shop/app.env"])
    button(page, "Save").click()
    button(page.get_by_role("dialog"), "Save").click()
    expect(page.get_by_text("This key was changed while you edited it.")).to_be_visible()
    assert_masked(page)
    button(page, "Discard my value").click()
    site.put("/shop/app.env", values(2)["/shop/app.env"])

    with Client(site.urls[0]) as client:
        client.txn(success=[ops.put(*each) for each in values(9).items()], note="to be undone")
    site.open("overview", page=page)
    button(row(page, "to be undone"), "Revert").click()
    assert_dialog_masked(page, len(NOTATIONS))


@pytest.mark.parametrize(
    ("words", "warning"),
    [
        (["/shop/token"], "matches no key"),
        (["/Shop"], "matches no key"),
        (["/shop/app.?son"], "matches no key"),
        (["/shop/app.json", "--field", "passwort"], "has the field passwort"),
        (["/*/**/token"], ""),
        (["/shop/app.ini", "--field", "token, password"], ""),
        (["/shop/app.env", "--field", "password"], ""),
    ],
)
def test_a_declaration_that_masks_nothing(
    server: LiveServer, revision: int, words: list[str], warning: str
) -> None:
    added = run_ctl(server.url, "secret", "add", *words)
    run_ctl(server.url, "secret", "remove", words[0])
    assert added.returncode == 0 and warning in added.stderr and bool(warning) == bool(added.stderr)


def test_an_open_view_obeys_a_new_declaration(site: Site) -> None:
    site.put("/late/shown", f"{SECRET}1")
    key, watch = site.open(key="/late/shown"), site.open("watch", prefix="/late/", **{"from": "1"})
    for page in (key, watch):
        expect(page.get_by_text(f"{SECRET}1")).to_be_visible()
    run_ctl(site.urls[0], "secret", "add", "/late")
    site.put("/late/new", f"{SECRET}2")
    expect(row(watch, "/late/new")).to_be_visible()
    for page in (key, watch):
        assert_masked(page)


def test_an_edit_does_not_replace_a_sealed_value_unawares(site: Site) -> None:
    site.put("/vault/password", PrivateKey().public.seal("/vault/password", SECRET).decode())
    page = site.open(key="/vault/password")
    expect(page.get_by_text("sealed", exact=True)).to_be_visible()
    button(page, "Edit").click()
    type_value(page, "plain")
    button(page, "Save").click()
    expect(page.get_by_role("alert")).to_contain_text("/vault/password is sealed, and would become plain")


def test_the_password_of_a_url_needs_no_declaration(site: Site) -> None:
    site.put("/undeclared/url", f"postgres://app:{SECRET}@db1/app")
    page = site.open(key="/undeclared/url")
    assert_masked(page)
    site.open("search", page=page, text="/undeclared")
    expect(row(page, "/undeclared/url")).to_be_visible()
    assert_masked(page)
