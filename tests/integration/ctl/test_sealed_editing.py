"""The holder of a private key opens, edits and renames sealed values, in the store and in files."""

import re
import stat
from pathlib import Path

import pytest

from etcd_client import Client
from etcd_client.sealing import Keyring, read_key_file
from tests.ctl import run_ctl
from tests.live import LiveServer

KEY, OWN = "/shop/password", ("--private-key", "shop.key")


@pytest.fixture
def shop(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    (tmp_path / "tmp").mkdir()
    monkeypatch.setenv("TMPDIR", str(tmp_path / "tmp"))
    monkeypatch.setattr("tempfile.tempdir", None)
    with LiveServer(tmp_path) as server, Client(server.url) as client:
        client.ctl = lambda *words: run_ctl(server.url, "secret", *words)
        assert client.ctl("keygen", "/shop/", "--output", "shop.key").returncode == 0
        client.public = read_key_file("shop.key")[0].public
        client.put(KEY, client.public.seal(KEY, "hunter2"))
        yield client


@pytest.fixture
def editor(tmp_path, monkeypatch):
    def runs(script):
        (tmp_path / "editor").write_text(script)
        monkeypatch.setenv("VISUAL", f"sh {tmp_path}/editor")

    return runs


def secret_of(shop, key):
    value = shop.get(key).value
    assert value.startswith(b"etcd-py-sealed-")
    return Keyring("shop.key").open(key, value)


def test_keygen_never_replaces_its_file(shop):
    content, stored = Path("shop.key").read_bytes(), shop.get_prefix("/_secrets/").kvs
    for words in (["/shop/"], ["/shop/", "--replace"], ["/other/"]):
        assert shop.ctl("keygen", *words, "--output", "shop.key").returncode == 1
    assert Path("shop.key").read_bytes() == content and shop.get_prefix("/_secrets/").kvs == stored
    assert stat.S_IMODE(Path("shop.key").stat().st_mode) == 0o600


def test_a_value_is_opened_edited_and_renamed(shop, editor):
    assert shop.ctl("open", KEY, *OWN).stdout == "hunter2"
    before = shop.get(KEY)
    for script, status in (('echo >>"$1"', 0), (': >"$1"', 1), ('echo new >"$1"; exit 1', 128)):
        editor(script)
        assert shop.ctl("edit", KEY, *OWN).returncode == status and shop.get(KEY) == before
    editor('cp "$1" "$1~"; echo " and more" >>"$1"')
    assert shop.ctl("edit", KEY, *OWN).returncode == 0 and secret_of(shop, KEY) == b"hunter2 and more"
    assert list(Path("tmp").iterdir()) == []
    shop.put("/shop/taken", "1")
    assert "exists already" in shop.ctl("rename", KEY, "/shop/taken", *OWN).stderr
    assert "is not sealed" in shop.ctl("open", "/shop/taken", *OWN).stderr
    assert shop.ctl("rename", KEY, "/shop/new", *OWN).returncode == 0
    assert shop.get(KEY) is None and secret_of(shop, "/shop/new") == b"hunter2 and more"


def test_another_key_file_opens_nothing(shop):
    shop.ctl("keygen", "/other/", "--output", "other.key")
    done = shop.ctl("open", KEY, "--private-key", "other.key")
    assert done.returncode and not done.stdout and "is sealed for the key pair" in done.stderr


def test_an_edit_that_is_overtaken_is_kept_sealed(shop, monkeypatch):
    def edit(filename):
        Path(filename).write_text("mine")
        shop.put(KEY, shop.public.seal(KEY, "theirs"))

    monkeypatch.setattr("click.edit", edit)
    done = shop.ctl("edit", KEY, *OWN)
    assert done.returncode == 1 and secret_of(shop, KEY) == b"theirs"
    kept = re.search(r"your text is in (\S+),", done.stderr)[1]
    assert b"mine" not in Path(kept).read_bytes().split(b":")
    assert shop.ctl("open", KEY, *OWN, "--files", kept).stdout == "mine"


@pytest.mark.parametrize("form", ["%b\n", "# ours\r\nuser: app\r\npassword: '%b'  # sealed\r\n"])
def test_a_file_keeps_its_other_bytes(shop, editor, form):
    file, stored, form = Path("app.yaml"), shop.get(KEY), form.encode()
    file.write_bytes(form % shop.public.seal(KEY, "one\ntwo\n"))
    files = (*OWN, "--files", "app.yaml")
    editor('echo three >>"$1"')
    assert shop.ctl("edit", KEY, *files).stdout == "~ app.yaml\n"
    assert shop.ctl("rename", KEY, "/shop/new", *files).returncode == 0
    assert shop.ctl("open", "/shop/new", *files).stdout == "one\ntwo\nthree\n"
    assert "it has values of /shop/new" in shop.ctl("open", KEY, *files).stderr
    assert re.sub(rb"etcd-py-sealed[^'\n]*", b"%b", file.read_bytes()) == form and shop.get(KEY) == stored
