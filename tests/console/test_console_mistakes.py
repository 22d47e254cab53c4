"""Everyday jobs on single keys and files, and their mistakes, as invited people make them over TLS."""

from __future__ import annotations

import json
from collections.abc import Iterator

import pytest
from playwright.sync_api import Browser, Locator, Page, expect

from etcd_client.sealing import PrivateKey
from tests.console.invited import Invited, invited
from tests.console.site import button, confirm, downloaded, editor, row, save, type_value

PEM = b"-----BEGIN PRIVATE KEY-----\nMIGHAgEAMBMGByqGSM49AgEGCCqGSM49\n-----END PRIVATE KEY-----\n"
PAIR = PrivateKey().public
FILES = {"site.key": b"0\x82\x04 HUNTER der", "tickets.key": b"HUNTER session tickets"}


@pytest.fixture(scope="module")
def shared(browser: Browser, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Invited]:
    with invited(browser, tmp_path_factory.mktemp("world")) as world:
        world.start()
        world.admin("grant ann --plans --write /vault/ --write /files/")
        world.site.put("/_secrets/.public-keys/vault/", str(PAIR))
        yield world


@pytest.fixture
def world(shared: Invited) -> Iterator[Invited]:
    with shared.site:
        yield shared


def upload(within: Page | Locator, name: str, content: bytes) -> None:
    within.get_by_label("Upload").set_input_files({"name": name, "mimeType": "text/plain", "buffer": content})


def expect_refusal(page: Page, cause: str) -> None:
    expect(page.get_by_text("Nothing was written.").filter(has_text=cause)).to_be_visible()


def test_a_sealed_value_that_hosts_could_not_open_is_refused(world: Invited) -> None:
    own, other = (PAIR.seal(f"/vault/{name}", "hunter2").decode() for name in ("db", "other"))
    world.site.put("/vault/db", PrivateKey().public.seal("/vault/db", "of a removed key pair"))
    world.site.put("/vault/db", own)
    page = world.open("ann", "keys", key="/vault/db")
    expect(page.get_by_text("sealed", exact=True)).to_be_visible()
    button(page, "Edit").click()
    for text, cause in (
        (other, "/vault/other"),
        (own[:-9], "truncated"),
        (f"{own.strip()}\nhunter3", "among other text"),
        ("hunter3", "would become plain text"),
    ):
        type_value(page, text)
        button(page, "Save").click()
        expect_refusal(page, cause)
    button(page, "Discard").click()

    button(page, "Import").click()
    upload(page, "keys.json", json.dumps({"/vault/db": own}).encode())
    page.get_by_label("Put before each key").fill("/vault/copy/")
    button(page, "Compare").click()
    expect_refusal(page, "/vault/copy/db")
    button(page, "Cancel").click()

    button(page, "History").click()
    button(page, "Restore this one").click()
    expect_refusal(page, "seal it again")
    assert world.site.values("/vault/") == {b"/vault/db": own.encode()}

    world.site.put("/vault/db", other)  # Another client can still store it.
    button(page, "Value").click()
    expect(page.get_by_text("cannot be opened", exact=True)).to_be_visible()
    expect(page.get_by_text("sealed", exact=True)).to_have_count(0)


def test_a_plan_does_not_store_a_private_key(world: Invited) -> None:
    page = world.open("ann", "keys", key="/vault/tls.pem")
    button(page, "Create").click()
    upload(page, "tls.pem", PEM)
    expect(editor(page, "New value")).to_contain_text("PRIVATE KEY")
    button(page, "Plan").click()
    expect_refusal(page, "has a private key")
    assert "/plan/" not in world.admin("log /_agents/plan/ --include-internal").stdout


def test_what_the_commands_mask_is_masked_in_each_view(world: Invited, tmp_path) -> None:
    for version in (b"1", b"2"):
        for name, content in FILES.items():
            (tmp_path / name).write_bytes(content + version)
        assert world.run("ann", f"apply --files {tmp_path} --prefix /files/tls/ --yes").returncode == 0
    world.site.put("/files/tls/db_password", "HUNTER by the key's name")
    world.site.put("/files/tls/app.ini", "api_token = HUNTER\n")

    def expect_masked(count: int) -> None:
        expect(page.get_by_text("***")).to_have_count(count)
        assert not any(text in page.get_by_role("main").inner_text() for text in ("HUNTER", "48 55 4e"))

    page = world.open("ann", "keys", key="/files/tls/site.key")
    expect_masked(1)
    button(page, "History").click()
    expect_masked(2)
    for view, count in (
        ("search?text=/files/tls/", 4),
        ("watch?prefix=/files/tls/&from=1", 6),
        ("layers?layers=/files/tls", 4),
    ):
        page.evaluate("(view) => (location.hash = view)", f"#/{view}")
        expect_masked(count)
    button(page, "Show secrets").click()
    expect(row(page, "tickets.key")).to_contain_text("HUNTER")


def test_an_export_is_imported_into_another_folder(world: Invited) -> None:
    for key in ("a", "sub/b"):
        world.site.put(f"/files/src/{key}", key)
    page = world.open("ann", "keys", prefix="/files/src/")
    button(page, "Export").click()
    content = downloaded(page, button(page.get_by_role("dialog"), "Download"))
    for prefix, source, keys in (("/files/dst/", "", "a sub/b"), ("/files/all", "/files", "src/a src/sub/b")):
        button(page, "Import").click()
        upload(page, "keys.json", content)
        page.get_by_label("Put before each key").fill(prefix)
        page.get_by_label("In place of the directory").fill(source)
        button(page, "Compare").click()
        confirm(page, "Write")
        assert [*world.site.values(prefix)] == [
            f"{prefix.rstrip('/')}/{key}".encode() for key in keys.split()
        ]


@pytest.mark.parametrize(
    ("before", "after"),
    [(b"a=1\r\nb=2\r\n", b"a=10\r\nc=\xc3\xa9\r\nb=2\r\n"), (b"a=1\nb=\xfc\n", b"a=10\nc=\xe9\nb=\xfc\n")],
    ids=["CRLF", "Latin-1"],
)
def test_a_file_keeps_its_line_ends_and_its_encoding(world: Invited, before: bytes, after: bytes) -> None:
    world.site.put("/files/app.conf", before)
    page = world.open("ann", "keys", key="/files/app.conf")
    for mode, text in (("Text", "a=1"), ("Hex", "61 3d 31"), ("Text", "a=1")):
        button(page, mode).click()
        expect(editor(page)).to_contain_text(text)
    button(page, "Edit").click()
    editor(page, "New value").click()
    for key in ("Control+Home", "End", "0", "Enter"):
        page.keyboard.press(key)
    page.keyboard.insert_text("c=é")
    save(page)
    assert world.site.values("/files/app.conf") == {b"/files/app.conf": after}


def test_a_reader_sees_the_member_and_only_what_an_export_has(world: Invited) -> None:
    page = world.open("rita", "keys")
    address = page.get_by_title("The member that this page uses")
    expect(address).to_contain_text(world.site.urls[0].removeprefix("https://"))
    assert address.evaluate("(each) => each.scrollWidth <= each.clientWidth")
    button(page, "Export").click()
    listed = page.get_by_role("dialog").get_by_role("region", name="Keys")
    expect(listed).to_contain_text("/app/")
    expect(listed).not_to_contain_text("/_proposals/")
    expect(listed).not_to_contain_text("/_agents/")
