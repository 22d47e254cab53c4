"""The console's Import has the results of `etcd-pyctl apply`, and guards its writes in the same way."""

from __future__ import annotations

import json
import re
from collections.abc import Iterator
from pathlib import Path

import pytest
from playwright.sync_api import Page, Route, expect

from etcd_client import Client, ops
from tests.console.site import Site, button, confirm, downloaded
from tests.ctl import run_ctl
from tests.live import LiveServer

FILES = [
    ("a.yaml", b"/f/password: !Qaz2wsx\n", ""),
    ("a.json", b'{"/f/a": null}', ""),
    ("export.yaml", b"/f/old: new\n/f/b: 1.10\n", "/f/"),
    ("a.yaml", "\ufeff/f/a: \u201cx\u201d\r\n".encode(), ""),
    ("a.yaml", "/f/a: 预发布\n".encode("gbk"), ""),
    (".env", b"A='x\r\ny'\n", "/f/"),
    ("a.yaml", b"/f/old: 1\n/f/new: 2\n", "/f"),
    ("a.yaml", b"/files/a: 1\n", "/f"),
]


@pytest.fixture(scope="module")
def server(tmp_path_factory: pytest.TempPathFactory) -> Iterator[LiveServer]:
    """With the default limits."""
    with LiveServer(tmp_path_factory.mktemp("server")) as server:
        yield server


@pytest.fixture
def client(server: LiveServer) -> Iterator[Client]:
    with Client(server.url) as client:
        yield client


def compare(page: Page, name: str, content: bytes, prefix: str = "") -> None:
    button(page, "Import").click()
    page.get_by_label("Upload").set_input_files({"name": name, "mimeType": "text/plain", "buffer": content})
    expect(button(page, "Remove")).to_be_visible()
    page.get_by_label("Put before each key").fill(prefix)
    button(page, "Compare").click()
    expect(
        page.get_by_role("alert").or_(page.get_by_text(re.compile("that change|values already")))
    ).to_be_visible()


def test_files_have_the_results_of_apply(
    site: Site, client: Client, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def take_values() -> dict[bytes, bytes]:
        found = {kv.key: kv.value for kv in client.get_prefix("/f").kvs}
        client.delete_prefix("/f")
        client.put("/f/old", "old")
        return found

    monkeypatch.chdir(tmp_path)
    page = site.open()
    take_values()
    for name, content, prefix in FILES:
        Path(name).write_bytes(content)
        done = run_ctl(site.urls[0], "apply", name, "--prefix", prefix, "--yes")
        applied = take_values()
        compare(page, name, content, prefix)
        messages = page.get_by_role("dialog").locator(".note:is(.bad, .warn)").all_inner_texts()
        assert messages == [line.partition(": ")[2] for line in done.stderr.splitlines()]
        confirm(page, "Cancel" if done.returncode else "Write")
        assert take_values() == applied, content


def test_a_pasted_text_with_its_own_secrets_stays_hidden(site: Site, client: Client) -> None:
    page = site.open()
    button(page, "Import").click()
    page.get_by_label("as one mapping").fill("/_secrets/n/token: '[]'\n/n/token: hunter2\n")
    button(page, "Compare").click()
    expect(page.get_by_text("***")).to_be_visible()
    expect(page.get_by_text("hunter2")).to_have_count(0)
    client.put("/n/token", "theirs")
    button(page, "Write").click()
    expect(page.get_by_role("alert")).to_contain_text("Changed since the comparison")
    expect(page.get_by_label("as one mapping")).to_have_count(0)
    button(page, "Edit").click()
    expect(page.get_by_label("as one mapping")).to_have_value(re.compile("hunter2"))


def test_an_export_is_imported_as_it_was(site: Site, client: Client) -> None:
    values = {b"/e/bytes": b"\xff\0", b"/e/null": b"null", b"/e/lines": b"!a\r\n", "/e/预".encode(): b""}
    client.txn(success=[ops.put(*each) for each in values.items()])
    client.put("/e/leased", "up", lease=client.lease(600))
    page = site.open(prefix="/e/")
    button(page, "Export").click()
    exported = downloaded(page, button(page.get_by_role("dialog"), "Download"))
    expect(page.get_by_role("status")).to_contain_text("are left out: /e/leased")
    client.delete_prefix("/e/")
    compare(page, "keys.json", exported, "/e/")
    confirm(page, "Write")
    assert site.values("/e/") == values


@pytest.mark.parametrize("size", [128, 1500])
def test_many_keys_are_one_transaction_with_every_key_guarded(site: Site, client: Client, size: int) -> None:
    """Each other write arrives after the comparison."""
    keys = [f"/{size}/{number:04}" for number in range(size)]
    content = json.dumps(dict.fromkeys(keys, "new")).encode()
    client.put(keys[-2], "old")
    meanwhile: list[ops.Operation] = []

    def interfere(route: Route) -> None:
        if meanwhile:
            client.txn(success=[meanwhile.pop()])
        route.continue_()

    page = site.open()
    page.route("**/ask/write", interfere)
    for other, key in ((ops.put(keys[-1], "theirs"), keys[-1]), (ops.delete(keys[-2]), keys[-2])):
        compare(page, "keys.json", content)
        meanwhile.append(other)
        button(page, "Write").click()
        expect(page.get_by_role("alert")).to_contain_text(f"Changed since the comparison: {key}.")
        assert b"new" not in site.values(f"/{size}/").values()
        button(page, "Cancel").click()
    compare(page, "keys.json", content)
    meanwhile.append(ops.put(f"{keys[-4]}/beside", "theirs"))
    confirm(page, "Write")
    written = [kv.mod_revision for kv in client.get_prefix(f"/{size}/").kvs if kv.value == b"new"]
    assert len(written) == size and len(set(written)) == 1


def test_more_keys_need_several_transactions_as_with_apply(site: Site, tmp_path: Path) -> None:
    (path := tmp_path / "keys.json").write_text(json.dumps({f"/m/{number}": "" for number in range(1501)}))
    assert (
        "need 16 transactions" in run_ctl(site.urls[0], "apply", str(path), "--dry-run", "--in-parts").stderr
    )
    page = site.open()
    compare(page, path.name, path.read_bytes())
    expect(page.get_by_text("need 16 transactions")).to_be_visible()
    confirm(page, "Write")
    assert len(site.values("/m/")) == 1501
