"""`apply` as the job of a repository: other people's changes, late jobs, overrides, lists, skipped files."""

from __future__ import annotations

import json
import os
import shlex
import subprocess
from hashlib import sha256
from pathlib import Path

import pytest

from etcd_client import Client
from etcd_client.sealing import PrivateKey
from tests.ctl import run_ctl
from tests.servers import start_server
from tests.waiting import WAIT_S

JOBS = {"keys": "production -R --nested", "files": "production --files"}
RECORD = "/_agents/applied/shop/"


def git(line, **variables):
    command = ["git", "-c", "user.name=Ann", "-c", "user.email=ann@example.com", *shlex.split(line)]
    variables["PATH"] = os.environ["PATH"]
    done = subprocess.run(command, check=True, capture_output=True, text=True, timeout=WAIT_S, env=variables)
    return done.stdout.strip()


def write(name, text):
    path = Path("production", name)
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(text)


class Repository:
    """A checkout whose job applies a file of keys, or a file for each key."""

    def __init__(self, client, kind="keys"):
        self.client, self.kind = client, kind

    def commit(self, message="a change", **values):
        for path in Path("production").glob("*" if self.kind == "files" else "app.yaml"):
            path.unlink()
        for name, text in (values if self.kind == "files" else {"app.yaml": json.dumps(values)}).items():
            write(name, str(text))
        git("add -A")
        git(f"commit --allow-empty -m {shlex.quote(message)}")
        return git("rev-parse HEAD")[:12]

    def ctl(self, line, status=0):
        done = run_ctl(self.client.endpoints[0], *shlex.split(line))
        assert done.returncode == status, done
        return done.stdout + done.stderr

    def job(self, options="--prune", status=0, clone="."):
        return self.ctl(f"apply {clone}/{JOBS[self.kind]} --prefix /shop/ --yes {options}", status)

    def merge(self, message="a change", **values):
        self.commit(message, **values)
        return self.job()

    def keys(self):
        return {kv.key.decode()[6:]: kv.value.decode() for kv in self.client.get_prefix("/shop/").kvs}


@pytest.fixture(scope="module")
def url(tmp_path_factory):
    with start_server("etcd-py", tmp_path_factory.mktemp("store")) as server:
        yield server.url


@pytest.fixture(autouse=True)
def checkout(tmp_path, monkeypatch):
    (tmp_path / "checkout").mkdir()
    monkeypatch.chdir(tmp_path / "checkout")
    git("init -b main")


@pytest.fixture
def repository(url):
    with Client(url) as client:
        client.delete_prefix("")
        yield Repository(client)


@pytest.fixture(params=JOBS)
def either(request, repository):
    repository.kind = request.param
    return repository


def test_an_emergency_change_stays_until_a_commit_changes_its_key(either):
    either.merge(db="primary", cache="up", rate=1)
    either.client.put("/shop/db", "standby")
    either.client.put("/shop/maintenance", "up")
    either.client.compact(either.client.delete("/shop/cache").revision)
    for rate in (2, 3):
        told = either.merge(db="primary", cache="up", rate=rate)
        assert either.keys() == {"db": "standby", "maintenance": "up", "rate": str(rate)}
        assert all(
            f"! /shop/{name}  (changed by someone else" in told for name in ("db", "cache", "maintenance")
        )
    plan = json.JSONDecoder().raw_decode(either.job("--prune --dry-run --exit-code -w json", 11))[0]
    assert (plan["changes"], len(plan["staying"])) == ([], 3)
    either.merge(db="new", maintenance="up", rate=3)
    either.merge(db="new", cache="up", rate=3)
    assert either.keys() == {"db": "new", "cache": "up", "rate": "3"}
    either.job("--prune --dry-run --exit-code")


def test_a_commit_can_take_an_emergency_change_back_once(either):
    either.merge(db="primary")
    either.client.put("/shop/db", "standby")
    either.merge("Go back\n\nEtcd-Override: --allow-overwrite", db="primary")
    assert either.keys() == {"db": "primary"}
    either.client.put("/shop/db", "standby")
    either.job()
    assert either.keys() == {"db": "standby"}
    either.job("--allow-overwrite")
    either.client.delete_prefix("/shop/")
    either.job()
    assert either.keys() == {"db": "primary"}


def test_a_single_file_is_a_repair_beside_a_folder_and_a_job_without_one(repository):
    single = "apply production/app.yaml --nested --prefix /shop/ --yes"
    repository.commit(db="primary")
    repository.ctl(single)
    repository.client.put("/shop/db", "standby")
    assert "it stays" in repository.ctl(single)
    repository.job("--allow-overwrite")
    write("app.yaml", "db: repaired")
    repository.ctl(single)
    repository.merge(db="primary", rate=1)
    assert repository.keys() == {"db": "repaired", "rate": "1"}


def test_jobs_that_share_a_prefix_keep_each_others_records(repository):
    for name in "ab":
        write(f"{name}/app.yaml", f"{name}: 1")
        repository.ctl(f"apply production/{name} --prefix /shop/ --yes")
    repository.client.put("/shop/a", "2")
    for name in "ba":
        repository.ctl(f"apply production/{name} --prefix /shop/ --yes")
    assert repository.keys() == {"a": "2", "b": "1"}


def test_proposed_commits_are_nobody_elses_change(repository):
    repository.merge(db="primary", rate=1)
    repository.client.put("/shop/db", "standby")
    for values in ({"rate": 2, "new": 1}, {"rate": 1}):
        repository.commit(db="primary", **values)
        first, again = (repository.job("--prune --propose -w json").splitlines() for _ in range(2))
        assert first == again
        (number,) = (kv.mod_revision for kv in repository.client.get_prefix("/_proposals/").kvs)
        repository.ctl(f"proposal approve {number} --yes")
        assert repository.keys() == {"db": "standby", **{name: str(value) for name, value in values.items()}}


def test_the_record_of_an_earlier_release_spares_an_emergency_change(repository):
    revision = max(repository.client.put(f"/shop/{name}", "1").revision for name in "ab")
    hashes = " ".join(sha256(key).hexdigest()[:10] for key in (b"/shop/a", b"/shop/b"))
    repository.client.put(RECORD, json.dumps({"revision": revision, "keys": hashes}))
    repository.client.put("/shop/a", "standby")
    repository.merge(a=1, b=2)
    assert repository.keys() == {"a": "standby", "b": "2"}


@pytest.mark.parametrize("depth", ["", "--depth 1"])
def test_a_late_job_is_refused(either, depth):
    commits = []
    for number in range(3):
        commits.append(either.commit(f"Set {number}", rate=number))
        git(f"clone {depth} file://{Path.cwd()} ../{number}")
    for number in (0, 1, 2, 2):
        assert "Warning" not in either.job(clone=f"../{number}")
    assert f"commit {commits[2]}: Set 2\n" in either.ctl("log /shop/")
    for number in (0, 1):
        told = either.job(status=7, clone=f"../{number}")
        assert commits[number] in told and commits[2] in told and "give --allow-older-commit" in told
        either.job("--dry-run", clone=f"../{number}")
    assert either.keys() == {"rate": "2"}
    either.job("--allow-older-commit -m why", clone="../0")
    assert either.keys() == {"rate": "0"} and f"why (commit {commits[0]}" in either.ctl("log /shop/ -n 1")
    either.job(clone="../0")
    either.job(clone="../1")
    assert either.keys() == {"rate": "1"}


@pytest.mark.parametrize("minute", ["{}", "9"], ids=["one by one", "rebased together"])
def test_the_times_of_commits_decide_where_shallow_clones_know_no_order(repository, minute):
    for number in range(5):
        repository.commit(f"Set {number}", rate=number)
        written, committed = (f"2026-01-01T12:0{each}:00Z" for each in (number, minute.format(number)))
        git(f"commit --amend --no-edit --date {written}", GIT_COMMITTER_DATE=committed)
        git(f"clone --depth 1 file://{Path.cwd()} ../{number}")
    repository.job(clone="../2")
    assert "give --allow-older-commit" in repository.job(status=7, clone="../0")
    repository.job(clone="../4")
    assert repository.keys() == {"rate": "4"}


def test_a_job_fails_where_neither_a_shallow_clone_nor_the_times_know_the_order(repository):
    for number in range(4):
        repository.commit(f"Set {number}", rate=number)
        git("commit --amend --no-edit --date 2026-01-01T12:00:00Z", GIT_COMMITTER_DATE="2026-01-01T12:00:00Z")
        git(f"clone --depth 1 file://{Path.cwd()} ../{number}")
    repository.job(clone="../2")
    told = repository.job(status=7, clone="../0")
    assert "git fetch --unshallow" in told and "give --allow-older-commit" in told
    repository.job("--dry-run", clone="../0")
    repository.job(clone="../3")
    assert repository.keys() == {"rate": "3"}


@pytest.mark.parametrize(
    "line",
    [
        "Etcd-Override: --allow-deletion",
        "Etcd-Override: allow-deletions",
        "Etcd-Override: --allow-plain --alow-deletions",
        "Etcd-Override: --allow-older-commit",
        "Etcd-Override:",
        "Etcd-Overide: --allow-deletions",
        "Etcd-Override --allow-deletions",
    ],
)
def test_a_mistyped_override_fails_the_job_of_its_commit_alone(repository, line):
    repository.merge(rate=1)
    repository.commit(f"Clean up\n\n{line}", rate=2)
    told = repository.job("--dry-run", 7)
    assert line in told and "--allow-deletions, --allow-overwrite" in told
    repository.job(status=7)
    assert repository.keys() == {"rate": "1"}
    repository.merge("etcd overrides: explain them\n\netcd-override: --allow-plain (see ticket-7)", rate=3)
    assert repository.keys() == {"rate": "3"}


def test_a_commit_that_only_seals_anew_leaves_an_emergency_password(repository):
    old, new = PrivateKey().public, PrivateKey().public
    repository.merge(password=old.seal("/shop/password", "stolen").decode())
    repository.client.put("/shop/password", emergency := new.seal("/shop/password", "fresh"))
    assert "it stays" in repository.merge(password=new.seal("/shop/password", "stolen").decode())
    assert repository.keys() == {"password": emergency.decode()}
    repository.merge(password=(later := new.seal("/shop/password", "later").decode()))
    assert repository.keys() == {"password": later}


def listed(items):
    """Return the list for a short form. In "a1 b1" the items are maps of a host and a weight."""
    return [{"host": each[0], "weight": int(each[1])} if each[1:] else each for each in items.split()]


def change_by_hand(repository, before, changes):
    repository.merge(x=listed(before))
    for name, value in changes.items():
        repository.ctl(f"put /shop/x/{name} {value}" if value else f"del /shop/x/{name}")


@pytest.mark.parametrize(
    ("before", "changes", "after"),
    [
        ("a b c", {"1": "e"}, "n a b c"),
        ("a b c", {"1": "e"}, "b c"),
        ("a b c", {"2": "e"}, "b c"),
        ("a b c", {"1": "e"}, "b c n"),
        ("a b c", {"1": "e"}, "b a c"),
        ("a b c", {"1": "a"}, "n a b c"),
        ("a b c", {"2": ""}, "b c"),
        ("a b c", {"1": ""}, "n a b c"),
        ("a b", {"1": ""}, "a b n"),
        ("a b", {"2": "e"}, "a b n"),
        ("a b", {"2": "e"}, "a"),
        ("a1 b1", {"0/weight": "0"}, "n1 a1 b1"),
        ("a1 b1", {"0/backup": "on"}, "b1 a1"),
        ("a1 b1", {"1/weight": "0"}, "n2 a2 b2"),
    ],
)
def test_a_commit_that_shifts_an_emergency_change_is_refused(repository, before, changes, after):
    change_by_hand(repository, before, changes)
    stored = repository.keys()
    repository.commit(x=listed(after))
    told = repository.job("--prune --dry-run", 7)
    assert f"/shop/x/{next(iter(changes))} was changed" in told and "give --allow-overwrite" in told
    repository.job("", 7)
    assert repository.keys() == stored
    repository.merge("Shift\n\nEtcd-Override: --allow-overwrite", x=listed(after))
    repository.job("--prune --dry-run --exit-code")


@pytest.mark.parametrize(
    ("before", "changes", "after", "result"),
    [
        ("a b c", {"0": "e"}, "a n b c", "e n b c"),
        ("a b c", {"0": "e"}, "a c", "e c"),
        ("a b c", {"1": "e"}, "n b m", "n e m"),
        ("a b c", {"1": "e"}, "a n c", "a n c"),
        ("a b c", {"1": "e"}, "a c", "a c"),
        ("a b c", {"1": "e"}, "n a e c", "n a e c"),
        ("a b c", {"2": ""}, "n a b", "n a b"),
        ("a b c", {"0": "b", "1": "c", "2": ""}, "b c n", "b c n"),
        ("a b", {"2": "e"}, "a b n e", "a b n e"),
        ("a b", {"2": "e"}, "n b", "n b e"),
        ("a b", {"1": "b"}, "n a b", "n a b"),
        ("a1 b1", {"0/weight": "0"}, "a1 b1 n1", "a0 b1 n1"),
        ("a1 b1", {"0/weight": "0"}, "n1 a0 b1", "n1 a0 b1"),
        ("a1 b1", {"0/weight": "0"}, "b1", "b1"),
    ],
)
def test_a_commit_passes_if_it_spares_takes_over_or_changes_the_item(
    repository, before, changes, after, result
):
    change_by_hand(repository, before, changes)
    repository.merge(x=listed(after))
    assert list(repository.keys().values()) == list(result.replace(" ", ""))


@pytest.mark.parametrize(
    ("file", "before", "key", "after"),
    [
        ("a.yaml", "x: [{y: [a, b]}]", "x/0/y/1", "x: [{y: [n, a, b]}]"),
        ("a.properties", "x[0]=a\nx[1]=b", "x[1]", "x[0]=n\nx[1]=a\nx[2]=b"),
    ],
)
def test_lists_within_lists_and_in_properties_shift_too(repository, file, before, key, after):
    write(file, before)
    repository.job()
    repository.client.put(f"/shop/{key}", "emergency")
    write(file, after)
    assert f"/shop/{key} was changed" in repository.job(status=7)


def test_the_refusal_of_a_shift_names_what_its_override_would_take_back(repository):
    repository.merge(x=["a", "b"], rate=1)
    repository.client.put("/shop/x/1", "emergency")
    repository.client.put("/shop/rate", "2")
    repository.commit(x=["b"], rate=1)
    assert "also take back their change of /shop/rate" in repository.job(status=7)


def test_a_job_fails_if_another_has_run_since_its_plan(repository, monkeypatch):
    repository.merge(rate=1)
    repository.commit(rate=2)
    monkeypatch.setattr(
        "etcd_ctl.data.confirmation.confirm", lambda *_, yes: repository.client.put(RECORD, "")
    )
    assert "run the command again" in repository.job(status=1)
    assert repository.keys() == {"rate": "1"}


def test_a_commit_message_overrides_for_that_commit_alone(either):
    many = dict.fromkeys("abcde", 1)
    either.merge(**many)
    git("checkout -b cleanup")
    either.commit(a=1)
    assert "`Etcd-Override: --allow-deletions`" in either.job("--prune --dry-run", 7)
    either.commit("Clean up\n\nEtcd-Override: --allow-deletions", a=1)
    either.commit("Say more", a=1, note=1)
    either.job("--prune --dry-run")
    git("checkout main")
    git("merge --no-ff --no-edit cleanup")
    either.merge(a=2)
    assert either.keys() == {"a": "2"}
    either.merge(**many)
    either.commit(a=1)
    either.job(status=7)


@pytest.mark.parametrize(
    ("file", "before", "after", "left"),
    [
        ("a.yaml", "x: [a, b, c]", "x: [a, b]", {"x/0": "a", "x/1": "b"}),
        ("a.yaml", "x: [a]", "x: []", {"x": "[]"}),
        ("a.yaml", "x: []", "x: [a]", {"x/0": "a"}),
        ("a.yaml", "x: [{a: 1, b: 1}, {a: 2}]", "x: [{a: 1}]", {"x/0/a": "1"}),
        (
            "a.yaml",
            "{x: [a], x2: [a], y: {a: 1, b: 1}}",
            "{x: [a], y: {a: 1}}",
            {"x/0": "a", "x2/0": "a", "y/a": "1", "y/b": "1"},
        ),
        ("db/a.toml", "x = [1, 2]", "x = [1]", {"db/x/0": "1"}),
        ("a.properties", "x[0]=a\nx[1].b=b", "x[0]=a", {"x[0]": "a"}),
    ],
)
def test_a_list_replaces_the_stored_list_without_prune(repository, file, before, after, left):
    for text in (before, after):
        write(file, text)
        repository.job("")
    assert repository.keys() == left


def test_a_list_keeps_leased_items_and_gets_no_gap(repository):
    repository.merge(x=["a", "b"])
    repository.client.put("/shop/x/2", "appended")
    repository.client.put("/shop/x/own", "up", lease=repository.client.lease(600))
    repository.commit(x=["A", "b"])
    repository.job("")
    assert repository.keys() == {"x/0": "A", "x/1": "b", "x/2": "appended", "x/own": "up"}
    repository.commit(x=["A"])
    repository.job("", 7)
    repository.job("--allow-overwrite")
    assert repository.keys() == {"x/0": "A", "x/own": "up"}


@pytest.mark.parametrize("example", ["app.yaml.example", ".examples/app.yaml", ".old.yaml"])
def test_a_removed_key_goes_although_an_example_names_it(repository, example):
    write(example, "ann: 1\nbob: 1")
    repository.merge(ann=1, bob=1)
    repository.merge(ann=1)
    assert repository.keys() == {"ann": "1"}


@pytest.mark.parametrize(
    ("name", "status"), [("main.yam", 7), (".git", 7), ("README.md", 0), (".gitkeep", 0)]
)
def test_the_job_fails_if_the_file_of_a_key_is_no_longer_read(repository, name, status):
    write("db/main.yaml", "host: db1")
    repository.merge(rate=1)
    Path("production/db/main.yaml").unlink()
    write(f"db/{name}", "host: db1" * (name == "main.yam"))
    told = repository.job(status=status)
    if status:
        assert "/shop/db/host would be deleted, but may be in" in told and repository.keys()["db/host"]
        repository.job("--prune --allow-deletions")
    assert repository.keys() == {"rate": "1"}


@pytest.mark.parametrize(
    ("name", "text"),
    [
        ("a.yaml", "a: !vault |\n  $ANSIBLE_VAULT;1.1;AES256\n  6231336539666234306139\n"),
        ("a.yaml", "$ANSIBLE_VAULT;1.1;AES256\n6231336539666234306139\n"),
        ("a.properties", "$ANSIBLE_VAULT;1.2;AES256;prod\n6231336539666234306139\n"),
        ("a.properties", "version https://git-lfs.github.com/spec/v1\noid sha256:00\nsize 1\n"),
        ("a.properties", "\0GITCRYPT\0abc"),
        ("a.env", "\0GITCRYPT\0abc"),
        ("a.env", "A=ENC[AES256_GCM,data:YQ==,iv:YQ==,tag:YQ==,type:str]"),
    ],
)
def test_a_file_that_is_not_the_real_one_writes_no_key(repository, name, text):
    write(name, text)
    done = run_ctl(repository.client.endpoints[0], *f"apply {JOBS['keys']} --prefix /shop/ --yes".split())
    assert done.returncode in (1, 7) and not repository.keys()


def test_a_prefix_is_a_key_and_its_folder(repository):
    for key in ("/shop", "/shop/old", "/shop-staging/a", "/shop.a", "/shop2"):
        start = repository.client.put(key, "old").revision
    Path("a.yaml").write_text("a: new")
    assert not any("staging" in repository.ctl(f"{each} /shop") for each in ("export", "grep old", "tree"))
    repository.ctl("apply a.yaml --prefix /shop --prune --yes")
    repository.client.put("/shop2", "new")

    def names():
        return [kv.key.decode() for kv in repository.client.get_prefix("/shop").kvs]

    assert names() == ["/shop-staging/a", "/shop.a", "/shop/a", "/shop2"]
    assert "/shop2" not in repository.ctl("log /shop -n 2") + repository.ctl(f"diff /shop --rev {start}")
    repository.ctl(f"revert /shop --to {start} --yes")
    assert names()[0] == "/shop" and repository.client.get("/shop2").value == b"new"


LINES = {
    "yaml": ("", "k{}: {}\n", ""),
    "json": ("{", '"k{}": "{}",', "}"),
    "toml": ("", 'k{} = "{}"\n', ""),
    "properties": ("", "k{}={}\n", ""),
    "env": ("", "k{}={}\n", ""),
}


def write_many(suffix, numbers, value):
    start, line, end = LINES[suffix]
    write(f"{numbers[0]}.{suffix}", start + "".join(line.format(each, value) for each in numbers) + end)


@pytest.mark.parametrize("suffix", LINES)
@pytest.mark.parametrize(
    ("files", "keys", "value_bytes", "told"),
    [
        (1, 9000, 1, "do not fit into one transaction"),
        (1, 250, 50_000, "do not fit into one transaction"),
        (3, 40_000, 1, "at most 100000 keys and 64 MiB in all files"),
    ],
    ids=["changes", "bytes", "keys"],
)
def test_too_much_is_refused_before_it_is_parsed(
    repository, monkeypatch, suffix, files, keys, value_bytes, told
):
    for first in range(0, files * keys, keys):
        write_many(suffix, range(first, first + keys), "v" * value_bytes)
    for reader in ("read", "_read_nested"):
        monkeypatch.setattr(f"etcd_ctl.data.transfer.{reader}", None)
    assert told in repository.job(status=1) and not repository.keys()


@pytest.mark.parametrize("suffix", LINES)
def test_large_files_with_few_changes_are_applied(repository, suffix):
    write_many(suffix, range(2500), "v" * 1000)
    repository.job("--in-parts")
    write_many(suffix, range(4000), "v" * 1000)
    assert "1500 changes made" in repository.job()


def test_what_does_not_become_a_key_is_no_change(repository):
    many = "".join(f"  k{number}: value\n" for number in range(7000))
    write("a.yaml", f"a: 1\nof_programs:\n{many}")
    repository.job("--exclude of_programs")
    write("a.yaml", f"a: 2\n---\nspring.config.activate.on-profile: test\nb:\n{many}")
    repository.job("--spring-profile default")
    assert repository.keys() == {"a": "2"}
