"""The views of keys, changes and leases in Chromium. etcdctl verifies each change in the store.

`tests/packages/booted/test_console_packaged.py` runs these tests again, over TLS and with a user.
"""

from __future__ import annotations

import json
import re
from datetime import UTC, datetime, timedelta

from playwright.sync_api import Page, expect

from tests.console.site import (
    Site,
    assert_accessible,
    button,
    confirm,
    downloaded,
    editor,
    item,
    row,
    save,
    try_to_save,
    type_value,
)
from tests.waiting import wait_until


def upload(page: Page, content: bytes) -> None:
    page.get_by_label("Upload").set_input_files({"name": "file", "mimeType": "text/plain", "buffer": content})


def test_a_key_is_created_edited_and_deleted(site: Site) -> None:
    page = site.open(prefix="/one/")
    expect(page.get_by_text("There are no keys here.")).to_be_visible()
    button(page, "New key").click()
    confirm(page, "Continue", {"Key": "/one/db"})
    written = '{"id":12345678901234567890,"pool":{"max":2}}'
    type_value(page, written)
    page.get_by_role("combobox", name="Lease").select_option("new")
    page.get_by_label("TTL in seconds").fill("600")
    save(page)
    assert site.values("/one/") == {b"/one/db": written.encode()}
    lease = site.stored("/one/")[b"/one/db"]["lease"]
    expect(item(page, "/one/db")).to_be_visible()
    expect(page.get_by_text(f"{lease:x}, expires in")).to_be_visible()
    expect(editor(page)).to_contain_text('"id": 12345678901234567890,')
    page.get_by_title("Fold line").last.click()
    expect(editor(page)).not_to_contain_text("max")

    button(page, "Edit").click()
    type_value(page, '{"id":1}')
    button(page, "Format").click()
    editor(page, "New value").press("Control+Enter")
    expect(editor(page, "Now")).to_contain_text("12345678901234567890")
    expect(editor(page, "Afterwards")).to_contain_text('"id": 1')
    assert_accessible(page)
    page.keyboard.press("Enter")
    expect(page.get_by_role("status")).to_contain_text("Saved at revision")
    expect(editor(page)).to_contain_text('"id": 1')
    assert site.values("/one/") == {b"/one/db": b'{\n  "id": 1\n}'}
    assert site.stored("/one/")[b"/one/db"]["lease"] == lease

    site.put("/one/db", "set: elsewhere\nlist: [1,   2]\n")
    expect(editor(page)).to_contain_text("list: [ 1, 2 ]")
    button(page, "Delete").click()
    confirm(page, "Delete")
    expect(item(page, "/one/db")).to_have_count(0)
    assert site.values("/one/") == {}


def test_two_browsers_edit_one_key(site: Site) -> None:
    site.put("/two/key", "first")
    alice, bob = site.open(key="/two/key"), site.open(key="/two/key")
    for page, text in ((alice, "from alice"), (bob, "from bob")):
        button(page, "Edit").click()
        type_value(page, text)
    save(alice)
    expect(bob.get_by_text("This key has changed in the store.")).to_be_visible()
    try_to_save(bob)
    expect(bob.get_by_role("textbox", name="In the store")).to_have_text("from alice")
    expect(editor(bob, "Your value")).to_have_text("from bob")
    assert site.values("/two/") == {b"/two/key": b"from alice"}
    assert_accessible(bob)
    button(bob, "Edit my value to replace it").click()
    save(bob)
    expect(editor(alice)).to_have_text("from bob")
    assert site.values("/two/") == {b"/two/key": b"from bob"}

    button(alice, "Delete").click()
    site.put("/two/key", "newer")
    button(alice.get_by_role("dialog"), "Delete").click()
    expect(alice.get_by_role("alert")).to_contain_text("Nothing was deleted")
    assert site.values("/two/") == {b"/two/key": b"newer"}


def test_the_history_spans_a_deletion_and_ends_at_a_compaction(site: Site) -> None:
    first = site.put("/past/key", "one")
    second = site.put("/past/key", "two")
    site.ctl("del", "/past/key")
    last = site.put("/past/key", "three")
    page = site.open(prefix="/past/", key="/past/key")
    button(page, "History").click()
    expect(page.get_by_role("row")).to_contain_text(["Revision", "Latest", "Deleted", "Restore", "Restore"])
    page.get_by_label(f"From {first}", exact=True).check()
    page.get_by_label(f"To {second}", exact=True).check()
    expect(page.get_by_role("textbox", name="Revision")).to_have_text(["one", "two"])
    button(page, "Restore this one").last.click()
    expect(editor(page, "Now")).to_have_text("three")
    expect(editor(page, "Afterwards")).to_have_text("one")
    confirm(page, "Restore")
    assert site.values("/past/") == {b"/past/key": b"one"}

    button(page, "Value").click()
    button(page, "Past").click()
    confirm(page, "Show", {"Revision": str(second)})
    expect(editor(page)).to_have_text("two")
    expect(button(page, "Edit")).to_have_count(0)
    button(page, "Past").click()
    confirm(page, "Show", {"Revision": str(second + 1)})
    expect(page.get_by_text("There are no keys here.")).to_be_visible()
    button(page, "Back to the present").click()

    site.ctl("compact", str(last))
    button(page, "History").click()
    expect(page.get_by_text(f"The history reaches back to revision {last}")).to_be_visible()
    expect(page.get_by_role("textbox", name="Revision")).to_have_text(["three", "one"])


def test_the_tree_at_a_time(site: Site) -> None:
    revision = site.put("/time/key", "then")
    page = site.open(page=site.new_page(timezone_id="UTC"), prefix="/time/", key="/time/key")

    def is_recorded() -> bool:
        button(page, "Past").click()
        confirm(
            page, "Show", {"or time": f"{datetime.now(UTC) + timedelta(seconds=1):%FT%T}".removesuffix(":00")}
        )
        return int(page.url.partition("at=")[2]) >= revision

    wait_until(is_recorded, "the member has recorded the time")
    site.put("/time/key", "now")
    expect(editor(page)).to_have_text("then")
    button(page, "Past").click()
    page.get_by_label("or time").fill("2001-01-01T00:00")
    button(page, "Show").click()
    expect(page.get_by_role("alert")).to_contain_text("has not recorded the times")


def test_import_export_and_deleting_several_keys_by_keyboard(site: Site) -> None:
    site.put("/bulk/a/x", "old")
    page = site.open()
    expect(button(page, "Import")).to_be_visible()
    page.keyboard.press("/")
    page.keyboard.type("/bulk/\n")
    button(page, "Import").click()
    upload(page, b"a/x: 1.10\na/y: !!binary /wA=\nb: 'yes'\nc: ''\n")
    expect(button(page, "Remove")).to_be_visible()
    page.get_by_label("Put before each key").fill("/bulk/")
    button(page, "Compare").click()
    expect(page.locator(".change").filter(has_text="/bulk/a/x")).to_contain_text("replaced")
    assert site.values("/bulk/") == {b"/bulk/a/x": b"old"}
    confirm(page, "Write")
    wanted = {b"/bulk/a/x": b"1.10", b"/bulk/a/y": b"\xff\0", b"/bulk/b": b"yes", b"/bulk/c": b""}
    assert site.values("/bulk/") == wanted

    button(page, "Export").click()
    exported = json.loads(downloaded(page, button(page.get_by_role("dialog"), "Download")))
    assert exported == {"/bulk/a/x": "1.10", "/bulk/a/y": {"base64": "/wA="}, "/bulk/b": "yes", "/bulk/c": ""}

    expect(item(page, "/bulk/c")).to_be_visible()
    page.get_by_role("tree").focus()
    for key in ("Home", "ArrowRight"):
        page.keyboard.press(key)
    expect(item(page, "y")).to_be_visible()
    for key in ("Home", "ArrowDown", "Enter"):
        page.keyboard.press(key)
    expect(editor(page)).to_have_text("1.10")
    for key in ("ArrowLeft", "ArrowLeft", "Space", "End", "Space"):
        page.keyboard.press(key)
    button(page, "Delete marked").click()
    expect(page.get_by_text("Keys to delete: 3")).to_be_visible()
    confirm(page, "Delete")
    assert site.values("/bulk/") == {b"/bulk/b": b"yes"}

    site.put("/bulk/b:c:d", "")
    page.get_by_label("Separator").fill(":")
    page.get_by_label("Separator").press("Enter")
    item(page, "/bulk/b:").click()
    expect(item(page, "d")).to_be_visible()
    page.keyboard.press("?")
    expect(page.get_by_role("dialog", name="Keyboard")).to_be_visible()


def test_no_byte_of_a_value_changes(site: Site) -> None:
    text, huge = "\ufeffone\r\ntwo\rthree\n".encode(), bytes(range(256)) * 5600
    site.put("/bytes/value", text)
    page = site.open(key="/bytes/value")
    button(page, "Edit").click()
    editor(page, "New value").press("Control+End")
    page.keyboard.type("4")
    button(page, "Hex").click()
    expect(editor(page, "New value")).to_contain_text("ef bb bf 6f 6e 65 0d 0a")
    save(page)
    assert site.values("/bytes/") == {b"/bytes/value": text + b"4"}

    button(page, "Edit").click()
    upload(page, huge)
    expect(editor(page, "New value")).to_contain_text("00 01 02 03")
    save(page)
    assert site.values("/bytes/") == {b"/bytes/value": huge}
    expect(page.get_by_text("1.4 MiB")).to_be_visible()
    assert downloaded(page, button(page, "Download")) == huge

    button(page, "Edit").click()
    upload(page, b"long line " * 200_000)
    expect(editor(page, "New value")).to_contain_text("long line")
    try_to_save(page)
    expect(page.get_by_role("alert")).to_contain_text("too large")
    button(page, "Cancel").click()
    expect(editor(page, "New value")).to_contain_text("long line")


def test_unusual_keys(site: Site) -> None:
    shown = {
        b"\xff\xfe": r"\xff\xfe",
        b"\"'`\\x41": "\"'`\\\\x41",
        b"a b?#&%+=": "a b?#&%+=",
        "שלום".encode(): "שלום",
        "a\u202etxt.exe".encode(): r"a\xe2\x80\xaetxt.exe",
        b"line\nfeed": r"line\x0afeed",
    }
    for key in (*shown, b"__proto__//"):
        site.put(b"/odd/" + key, "old")
    page = site.open(prefix="/odd/")
    for key, name in shown.items():
        item(page, f"/odd/{name}").click()
        expect(page.get_by_role("heading", level=2)).to_have_text(f"/odd/{name}")
        button(page, "Edit").click()
        type_value(page, key.hex())
        save(page)
    item(page, "/odd/__proto__/").click()
    item(page, "/odd/__proto__//").click()
    expect(editor(page)).to_have_text("old")
    assert site.values("/odd/") == {b"/odd/__proto__//": b"old"} | {
        b"/odd/" + key: key.hex().encode() for key in shown
    }


def test_a_watch_resumes_without_a_gap(site: Site) -> None:
    page = site.open("watch", prefix="/live/")
    expect(page.get_by_text("Waiting for changes.")).to_be_visible()
    site.put("/live/1", "a")
    site.put("/elsewhere", "b")
    expect(row(page, "/live/1")).to_be_visible()
    button(page, "Pause").click()
    site.put("/live/2", "c")
    site.ctl("del", "/live/1")
    expect(page.get_by_role("row")).to_have_count(2)
    button(page, "Resume").click()
    expect(page.get_by_role("row")).to_contain_text(["Key", "DELETE/live/1", "PUT/live/2c", "PUT/live/1a"])
    expect(page.get_by_text("Changes: 3;")).to_be_visible()

    button(page, "Pause").click()
    site.put("/live/3", "d")
    site.ctl("compact", str(site.put("/live/4", "e")))
    button(page, "Resume").click()
    expect(page.get_by_role("alert")).to_contain_text("have been compacted")


def test_leases(site: Site) -> None:
    lease = site.ctl("lease", "grant", "3600").split()[1]
    site.ctl("put", "--lease", lease, "/leased/key", "value")
    page = site.open("leases")
    own = row(page, "/leased/key")
    expect(own).to_contain_text(re.compile(rf"{lease.lstrip('0')}(59 min|1 h)"))
    button(own, "Renew").click()
    expect(page.get_by_role("status")).to_have_text("Renewed.")
    button(own, "Revoke").click()
    confirm(page, "Revoke")
    assert site.values("/leased/") == {}
    button(page, "New lease").click()
    confirm(page, "Create", {"TTL in seconds": "7200"})
    created = row(page, "2 h").get_by_role("cell").first.inner_text()
    assert "granted with TTL(7200s)" in site.ctl("lease", "timetolive", created)
