"""`export` and `apply` with a server: the prefix of the keys, and the server's limits."""

from __future__ import annotations

import json
from collections.abc import Iterator
from pathlib import Path

import pytest

from etcd_client import Client
from etcd_client.admin import gateway
from tests.ctl import Done, run_ctl
from tests.servers import available_servers, start_server

LIMITS = ("--max-txn-ops", "20", "--max-request-bytes", "100000", "--quota-backend-bytes", "3000000")


class Store:
    def __init__(self, url: str, client: Client, folder: Path) -> None:
        self.url, self.client, self.folder = url, client, folder

    def holds(self, keys: dict[bytes, bytes]) -> None:
        self.client.delete_prefix("")
        for key, value in keys.items():
            self.client.put(key, value)

    def keys(self) -> dict[bytes, bytes]:
        return {kv.key: kv.value for kv in self.client.get_prefix("").kvs}

    def apply(self, text: str, *options: str, form: str = "json") -> Done:
        file = self.folder / f"keys.{form}"
        file.write_bytes(text.encode())
        return run_ctl(self.url, "apply", str(file), "--yes", *options)


@pytest.fixture(scope="module", params=available_servers())
def store(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Store]:
    folder = tmp_path_factory.mktemp("server")
    with start_server(request.param, folder, flags=LIMITS) as server, Client(server.url) as client:
        yield Store(server.url, client, folder)


@pytest.mark.parametrize("prefix", ["/app/", "/app", "app/", "/"])
@pytest.mark.parametrize("form", ["yaml", "json", "env"])
def test_an_export_restores_its_keys(store: Store, form: str, prefix: str) -> None:
    top = prefix.rstrip("/").encode() + b"/"
    keys = {top + b"db": b"!one\r\n", top + b"port": b"080", b"other": b"stays"}
    if form != "env":
        keys |= {top + b"\xff": b"\xfe", top + top.lstrip(b"/") + b"db": b"the prefix twice"}
    store.holds(keys)
    text = run_ctl(store.url, "export", prefix, "--as", form).stdout
    for changed in ({**keys, top + b"db": b"two", top + b"extra": b""}, {b"other": b"stays"}):
        store.holds(changed)
        done = store.apply(text, "--prefix", prefix, "--prune", form=form)
        assert (done.returncode, done.stderr) == (0, "")
        assert store.keys() == keys


@pytest.mark.parametrize(
    ("present", "names", "options", "expected"),
    [
        ([], ["db"], "--prefix /app/", ["/app/db"]),
        ([], ["/products", "/db"], "--prefix /prod", ["/prod/db", "/prod/products"]),
        (["/prod/products"], ["/products"], "--prefix /prod", ["/prod/products"]),
        (["/app/app/x"], ["/app/x"], "--prefix /app", ["/app/app/x"]),
        (["/web1"], ["/web1", "/web2"], "--prefix /web", "is not below"),
        ([], ["/products"], "--prefix /prod", ["/prod/products"]),
        (["/prod/db"], ["/products/limit"], "--prefix /prod", ["/prod/products/limit"]),
        (["/prod/db", "/products"], ["/products"], "--prefix /prod", ["/prod/products", "/products"]),
        (["/products"], ["/products", "/db"], "--prefix /prod", ["/prod/db", "/prod/products", "/products"]),
        (["/app/x", "/app/app/x"], ["/app/x"], "--prefix /app", "may or may not"),
        ([], ["/products"], "--prefix /prod --keys whole", "is not below"),
        ([], ["/products"], "--prefix /prod --keys relative", ["/prod/products"]),
        (["/app/a"], ["/app/a", "/other"], "--prefix /app/", "but /other does not"),
        (["/app/a"], ["/app/a", "/other"], "--prefix /app", "but /other does not"),
        (["/app/a"], ["/other"], "--prefix /app/ --keys whole", "is not below"),
    ],
)
def test_whether_keys_have_the_prefix(
    store: Store, present: list[str], names: list[str], options: str, expected: list[str] | str
) -> None:
    store.holds({name.encode(): b"old" for name in present})
    done = store.apply(json.dumps(dict.fromkeys(names, "new")), "--prune", *options.split())
    if isinstance(expected, str):
        assert done.returncode == 1 and expected in done.stderr
        assert store.keys() == {name.encode(): b"old" for name in present}
    else:
        assert store.keys() == {name.encode(): b"old" if name == "/products" else b"new" for name in expected}


@pytest.mark.parametrize("size_bytes", [110_000, 3_000_000])
def test_a_value_above_the_limit_changes_nothing(store: Store, size_bytes: int) -> None:
    store.holds({b"/z/0": b"old"})
    keys = {f"/z/a{number}": "1" for number in range(120)} | {"/z/b": "x" * size_bytes}
    for options in ([], ["--dry-run"]):
        done = store.apply(json.dumps(keys), "--prefix", "/z/", "--prune", *options)
        assert done.returncode == 1 and "/z/b" in done.stderr and "nothing was changed" in done.stderr
    assert store.keys() == {b"/z/0": b"old"}


@pytest.mark.parametrize(
    ("options", "key", "is_doubted"),
    [
        ("--prefix /staging/", "/staging//app/db", True),
        ("--prefix /staging/ --keys relative", "/staging//app/db", False),
        ("--prefix /staging", "/staging/app/db", False),
    ],
)
def test_two_slashes_in_a_row_get_a_warning(store: Store, options: str, key: str, is_doubted: bool) -> None:
    store.holds({})
    done = store.apply('{"/app/db": "1"}', *options.split())
    assert list(store.keys()) == [key.encode()]
    assert (f"/app/db becomes {key}, with two slashes" in done.stderr) == bool(done.stderr) == is_doubted


def test_transactions_adapt_to_lower_limits(store: Store) -> None:
    store.holds({})
    keys = {f"/z/{number}": "x" * 6000 for number in range(50)}
    refused = store.apply(json.dumps(keys))
    assert refused.returncode == 1 and "give --in-parts" in refused.stderr
    assert store.apply(json.dumps(keys), "--dry-run", "--in-parts").returncode == 0 and not store.keys()
    assert store.apply(json.dumps(keys), "--in-parts").stdout.endswith("50 changes made\n")
    assert len(store.keys()) == 50


def test_keys_above_the_quota_change_nothing(store: Store) -> None:
    if not gateway.call(store.client, "Status")["dbSizeQuota"]:
        pytest.skip("etcd before 3.6 does not tell its quota")
    store.holds({})
    done = store.apply(json.dumps({f"/z/{number}": "x" * 90_000 for number in range(40)}), "--in-parts")
    assert "of the quota are free; nothing was changed" in done.stderr
    assert store.keys() == {}


def test_a_mark_is_no_part_of_a_password(store: Store) -> None:
    """With authentication, `apply` also writes nothing unless it may write all."""
    store.holds({})
    (store.folder / "password").write_bytes(b"\xef\xbb\xbfsecret\r\n")
    access = store.folder / "access.toml"
    access.write_bytes(
        b'\xef\xbb\xbf[roles.app]\r\nread = [{prefix = "/"}]\r\nwrite = [{prefix = "/a"}]\r\n'
        b'[users.app]\r\nroles = ["app"]\r\npassword_file = "password"\r\n'
    )
    assert run_ctl(store.url, "auth", "apply", "--yes", str(access)).stderr == ""
    run_ctl(store.url, "user", "add", "root", "--interactive=false", stdin=b"\xef\xbb\xbfroot\r\n")
    assert run_ctl(store.url, "auth", "enable").returncode == 0
    try:
        keys = {f"/a{number}": "1" for number in range(120)} | {"/b": "1"}
        done = store.apply(json.dumps(keys), "--in-parts", "--user", "app:secret")
        assert done.stderr.startswith("Error: /b ") and "permission denied" in done.stderr
        done = store.apply(json.dumps(keys), "--in-parts", "--user", "app:secret", "--dry-run")
        assert done.returncode == 0 and done.stdout.endswith("+ /b\n")
        assert done.stderr == "Warning: this user may not make all of these changes\n"
        done = store.apply(json.dumps({"/b": "1", "/c": "x" * 110_000}), "--user", "app:secret", "--dry-run")
        assert done.returncode == 1 and done.stderr.startswith("Error: /c ")
    finally:
        assert run_ctl(store.url, "--user", "root:root", "auth", "disable").returncode == 0
    assert store.keys() == {}


def test_files_that_are_not_read_are_named(store: Store, tmp_path: Path) -> None:
    for name, text in (
        ("a.yaml", "a: 1"),
        ("sub/c.yaml", "c: 1"),
        (".env", "D=1"),
        (".github/ci.yml", "on: 1"),
    ):
        (tmp_path / name).parent.mkdir(exist_ok=True)
        (tmp_path / name).write_text(text)
    told = run_ctl(store.url, "apply", str(tmp_path), "--prefix", "/d/", "--prune", "--dry-run").stderr
    assert all(f"{tmp_path}/{name} is not read" in told for name in (".env", "sub/c.yaml", ".github"))


def test_keys_with_a_lease_are_neither_exported_nor_pruned(store: Store) -> None:
    store.holds({b"/l/config": b"1", b"/l/old": b"1"})
    store.client.put("/l/service", "up", lease=store.client.lease(600).lease_id)
    exported = run_ctl(store.url, "export", "/l/")
    assert "running programs: /l/service; they are left out" in exported.stderr
    assert "/l/old" in exported.stdout and "service" not in exported.stdout
    told = store.apply('{"config": "2"}', "--prefix", "/l/", "--prune").stderr
    assert "running programs: /l/service; --prune keeps" in told
    assert list(store.keys()) == [b"/l/config", b"/l/service"]


@pytest.mark.parametrize(("count", "size_bytes"), [(1600, 1), (5, 50_000), (1, 9_000_000)])
@pytest.mark.parametrize("options", [["--files"], ["--patch"]], ids=str)
def test_a_large_commit_is_refused_before_its_diff(
    store: Store, tmp_path, options, count, size_bytes
) -> None:
    store.holds({})
    for number in range(count):
        (tmp_path / f"{number}.json").write_text(json.dumps({f"k{number}": "x" * size_bytes}))
    done = run_ctl(store.url, "apply", str(tmp_path), "--prefix", "/edge/", "--yes", *options)
    assert (done.returncode, done.stdout, store.keys()) == (1, "", {})
    assert ("/edge/" if count == 1 else "one transaction") in done.stderr and done.stderr.count("\n") == 1


@pytest.mark.parametrize("command", ["copy /from/ /to/", "revert /to/ --to {before}"])
def test_a_large_copy_or_revert_is_refused_before_its_diff(store: Store, command: str) -> None:
    store.holds(
        {b"/%s/%d" % (side, number): b"x" * 50_000 for side in (b"from", b"to") for number in range(5)}
    )
    before = store.client.put("/other", "1").revision
    for number in range(5):
        store.client.put(f"/to/{number}", "small")
    held = store.keys()
    done = run_ctl(store.url, *command.format(before=before).split(), "--patch", "--yes")
    assert (done.returncode, done.stdout, store.keys()) == (1, "", held)
    assert "nothing was changed" in done.stderr
