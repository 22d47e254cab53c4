"""The guard of writes: one table runs each rule through each writer, with harmful and with good changes."""

from __future__ import annotations

import json
import os
import shlex
import subprocess
import sys
from pathlib import Path
from typing import NamedTuple

import pytest
from click.testing import CliRunner

from etcd_agent.cli.main import cli as agent
from etcd_client import Client, changeset, ops
from etcd_client.proposals import Proposals
from etcd_client.sealing import Keyring, PrivateKey, private_keys
from tests.ctl import run_ctl
from tests.integration.secure_support import protect
from tests.servers import start_server
from tests.waiting import WAIT_S

KEY, PUBLIC_KEY = "/shop/a", "/_secrets/.public-keys/shop/"
OLD, PAIR, NEW = PrivateKey(), PrivateKey(), PrivateKey()
PEM = "key:\n" + PAIR.file_text().split("\n", 1)[1]
SOPS = "ENC[AES256_GCM,data:p673w3E=,iv:YY0ZbDfiKuhd,tag:UQ8yS1kLXzXk3lFzXKm1Wg==,type:str]"
VAULT = "$ANSIBLE_VAULT;1.1;AES256\n" + "62313365" * 10 + "\n"
LFS = f"version https://git-lfs.github.com/spec/v1\noid sha256:{'0' * 64}\nsize 20000\n"


def sealed(pair=PAIR, key=KEY):
    return pair.public.seal(key, "hunter2").decode()


def host(*pairs, **fields):
    report = {"state": "APPLIED", "keys": ["/shop"], "key_pairs": [each.public.id for each in pairs]}
    return {"/_agents/status/web1/shop": json.dumps(report | fields)}


def numbered(count, name="k"):
    return {f"/shop/{name}{number}": "1" for number in range(count)}


def users(names):
    return "\n".join(f"{name}:$apr1$salt$hunter2" for name in names)


class Case(NamedTuple):
    """change: None deletes a key. cause: a part of the refusal; "" if the change is good."""

    before: dict
    change: dict
    cause: str = ""
    override: str = ""
    is_restorable: bool = True


PUBLISHED = {PUBLIC_KEY: str(PAIR.public)}
RESTORED = PUBLISHED | host(PAIR, NEW, replaced_pairs={PAIR.public.id: NEW.public.id})
CASES = {
    "most keys": Case(numbered(7), dict.fromkeys(numbered(4)), "4 of the 7 keys", "--allow-deletions"),
    "most keys, for new ones": Case(
        numbered(5), dict.fromkeys(numbered(5)) | numbered(9, "n"), "5 of the 5 keys", "--allow-deletions"
    ),
    "half of the keys": Case(numbered(8), dict.fromkeys(numbered(4))),
    "three keys": Case(numbered(4), dict.fromkeys(numbered(3))),
    "a subfolder": Case(numbered(5) | numbered(4, "old/"), dict.fromkeys(numbered(4, "old/"))),
    "all users": Case({KEY: users("ab")}, {KEY: users("c")}, "2 of its 2 users", "--allow-deletions"),
    "the only user": Case({KEY: users("a")}, {KEY: users("b")}, "its only user", "--allow-deletions"),
    "most users": Case({KEY: users("abcde")}, {KEY: users("e")}, "4 of its 5 users", "--allow-deletions"),
    "some users": Case({KEY: users("abcd")}, {KEY: users("de")}),
    "a new password": Case({KEY: users("a")}, {KEY: "a:{SHA}other"}),
    "no password file": Case({KEY: "db:{PORT}x\nimage: a"}, {KEY: "other"}),
    "plain for sealed": Case({KEY: sealed()}, {KEY: "hunter2"}, "would become plain text", "--allow-plain"),
    "empty for sealed": Case({KEY: sealed()}, {KEY: ""}, "would become empty", "--allow-plain"),
    "renamed to plain": Case(
        {"/shop/b": sealed(key="/shop/b")}, {"/shop/b": None, "/shop/db_password": "hunter2"},
        "/shop/db_password would be plain text", "--allow-plain",
    ),
    "moved to plain": Case(
        {"/shop/b": sealed(key="/shop/b")}, {"/shop/b": None, "/shop/db/b": "hunter2"},
        "/shop/db/b would be plain text", "--allow-plain",
    ),
    "removed beside a new setting": Case(
        {"/shop/password": sealed(key="/shop/password")},
        {"/shop/password": None, "/shop/password_file": "/run/password", "/shop/pool": "5"},
    ),
    "sealed for sealed": Case(PUBLISHED | host(PAIR) | {KEY: sealed()}, {KEY: sealed()}),
    "sealed for plain": Case(PUBLISHED | {KEY: "plain"}, {KEY: sealed()}),
    "private key": Case(PUBLISHED, {KEY: PEM}, "private key that is not sealed", "--allow-plain"),
    "private key without a pair": Case({}, {KEY: PEM}),
    "key file": Case({}, {KEY: PAIR.file_text()}, "private half of a key pair", "--allow-plain"),
    "damaged": Case({}, {KEY: sealed()[:-9]}, "truncated or damaged", "--force", False),
    "further text": Case({}, {KEY: f"pw={sealed()}"}, "among other text", "--force", False),
    "other name": Case({}, {KEY: sealed(key="/b")}, "was sealed for /b", "--force", False),
    "replaced pair": Case(PUBLISHED | host(OLD, PAIR), {KEY: sealed(OLD)}, PAIR.public.id, "--force"),
    "restored pair": Case(RESTORED, {KEY: sealed()}, f"{NEW.public.id} has replaced", "--force"),
    "newest pair after a restore": Case(RESTORED, {KEY: sealed(NEW)}),
    "missing pair": Case(PUBLISHED | host(OLD), {KEY: sealed()}, "on web1", "--force", False),
    "sops": Case({}, {KEY: f"password: {SOPS}"}, "SOPS", "--allow-ciphertext"),
    "ansible-vault": Case({}, {KEY: VAULT}, "ansible-vault", "--allow-ciphertext"),
    "git-crypt": Case({}, {KEY: "\0GITCRYPT\0abc"}, "git-crypt", "--allow-ciphertext"),
    "git-lfs": Case({}, {KEY: LFS}, "Git LFS", "--allow-ciphertext"),
    "ciphertext on purpose": Case({KEY: VAULT}, {KEY: VAULT + "00"}),
    "text about ciphertext": Case({}, {KEY: "no ENC[AES256_GCM,data:] or $ANSIBLE_VAULT;1.1;AES256!"}),
    "old faults": Case(PUBLISHED | {"/shop/b": PEM, "/shop/c": sealed(OLD), "/shop/d": SOPS}, {KEY: "1"}),
}  # fmt: skip


class Shop:
    """A store, and a method for each writer that prepares a change and returns its command."""

    def __init__(self, url, client, monkeypatch):
        self.url, self.client, self.monkeypatch = url, client, monkeypatch

    def write(self, values):
        operations = [
            ops.delete(key) if value is None else ops.put(key, value) for key, value in values.items()
        ]
        return self.client.txn(success=operations).revision

    def keys(self):
        return {kv.key.decode(): kv.value.decode() for kv in self.client.get_prefix("/shop/").kvs}

    def after(self, change):
        return {key: value for key, value in (self.keys() | change).items() if value is not None}

    def run(self, words):
        if words[0] != "agent":
            done = run_ctl(self.url, *words)
            return done.returncode, done.stdout, done.stderr
        Path("agent.toml").write_text(f'nodes = ["{self.url}"]\nstate_dir = "{Path("state").absolute()}"\n')
        done = CliRunner().invoke(agent, ["--config", str(Path("agent.toml").absolute()), *words[1:]])
        status = getattr(done.exception, "exit_status", done.exit_code)
        return {3: 7}.get(status, status), done.stdout, f"{done.stderr}{done.exception or ''}"

    def put(self, change):
        return ["put", KEY, change[KEY]]

    def put_and_check(self, change):
        return [*self.put(change), "--check"]

    def set(self, change):
        return ["set", KEY, change[KEY]]

    def edit(self, change):
        self.monkeypatch.setattr("click.edit", lambda filename: Path(filename).write_text(change[KEY] + "\n"))
        self.monkeypatch.setattr("etcd_ctl.data.edit.edited", lambda old, content: content[:-1])
        self.monkeypatch.setattr("tempfile.tempdir", os.getcwd())
        return ["edit", KEY]

    def apply(self, change):
        Path("shop.json").write_text(json.dumps(self.after(change)))
        return ["apply", "shop.json", "--prefix", "/shop/", "--prune", "--patch", "--yes"]

    def apply_files(self, change):
        for key, value in self.after(change).items():
            Path(key[1:]).parent.mkdir(parents=True, exist_ok=True)
            Path(key[1:]).write_text(value)
        return ["apply", "shop", "--files", "--prefix", "/shop/", "--prune", "--yes"]

    def copy(self, change):
        self.write({f"/staging{key}": value for key, value in self.after(change).items()})
        return ["copy", "/staging/shop/", "/shop/", "--prune", "--patch", "--yes"]

    def _earlier(self, change):
        present = self.keys()
        revision = self.write(change)
        self.write({key: present.get(key) for key in change})
        return revision

    def revert_to(self, change):
        return ["revert", "/shop/", "--to", str(self._earlier(change)), "--patch", "--yes"]

    def revert_change(self, change):
        return ["revert", "--change", str(self._earlier(change) + 1), "--yes"]

    def approve_revert(self, change):
        assert self.run([*self.revert_change(change), "--propose", "--force"])[0] == 0
        return ["proposal", "approve", str(self.client.get_prefix("").revision), "--yes"]

    def propose_put(self, change):
        return [*self.put(change), "--propose"]

    def propose_apply(self, change):
        return [*self.apply(change), "--propose"]

    def approve(self, change):
        present = changeset.stored(self.client, map(str.encode, change))
        changes = [
            changeset.KeyChange.of(
                key.encode(), None if value is None else value.encode(), present.get(key.encode())
            )
            for key, value in change.items()
        ]
        return ["proposal", "approve", str(Proposals(self.client).propose(changes)), "--yes"]

    def agent_put(self, change):
        return [
            "agent",
            "put",
            *(f"--delete={key}" if value is None else f"{key}={value}" for key, value in change.items()),
        ]

    def adopt(self, change):
        self.apply_files(change)
        return ["agent", "adopt", "folder", "shop", "--prefix", "/shop/", "--dry-run"]


OF_ONE_KEY = ("put", "put_and_check", "set", "edit", "propose_put")
WRITERS = (
    *OF_ONE_KEY, "apply", "apply_files", "copy", "revert_to", "revert_change", "propose_apply", "approve",
    "approve_revert", "agent_put", "adopt",
)  # fmt: skip


def is_possible(writer, case):
    if writer == "adopt":  # It only creates keys, and seals private keys itself.
        return (
            bool(case.cause)
            and not any(key.startswith("/shop/") for key in case.before)
            and case.change[KEY] != PEM
        )
    if writer == "put_and_check":  # Without hosts, only a refusal can precede the check.
        return bool(case.cause) and KEY in case.change
    if writer == "edit" and "sealed-1" in case.before.get(KEY, ""):
        return False
    return writer not in OF_ONE_KEY or KEY in case.change


@pytest.fixture(scope="module")
def url(tmp_path_factory):
    with start_server("etcd-py", tmp_path_factory.mktemp("store")) as server:
        yield server.url


@pytest.fixture
def shop(url, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr("etcd_fleet.operator.guarding._REPORT_S", 0)
    with Client(url) as client:
        client.delete_prefix("")
        yield Shop(url, client, monkeypatch)


@pytest.mark.parametrize(
    ("writer", "name"),
    [(writer, name) for writer in WRITERS for name in CASES if is_possible(writer, CASES[name])],
)
def test_each_rule_through_each_writer(shop, writer, name):
    case = CASES[name]
    shop.write(case.before)
    wanted, command = shop.after(case.change), getattr(shop, writer)(case.change)
    revision = shop.client.get_prefix("").revision
    if case.cause and not (writer in ("revert_change", "approve_revert") and case.is_restorable):
        status, output, errors = shop.run(command)
        assert (status, output) == (7, ""), errors
        assert case.cause in errors and f"give {case.override}" in errors and "/shop/" in errors
        assert "hunter2" not in errors and shop.client.get_prefix("").revision == revision
        command.append(case.override)
    if writer == "put_and_check":
        return
    status, _, errors = shop.run(command)
    if writer == "adopt":  # Its later steps have checks of their own.
        assert "If you mean it" not in errors
    elif writer.startswith("propose"):
        assert status == 0 and shop.client.get_prefix("/_proposals/").count == 1, errors
    else:
        assert status == 0 and shop.keys() == wanted, errors


def test_an_override_leaves_the_other_rules_in_force(shop):
    shop.write(numbered(5) | {KEY: sealed()})
    command = shop.apply(dict.fromkeys(numbered(5)) | {KEY: "plain"})
    assert "give --allow-deletions --allow-plain" in shop.run([*command, "--force"])[2]
    assert shop.run([*command, "--allow-deletions", "--dry-run"])[0] == 7


def test_leased_and_excluded_keys_do_not_hide_a_mass_deletion(shop):
    shop.write(numbered(5))
    command = shop.apply(dict.fromkeys(numbered(5)) | {KEY: "1"})
    shop.write(numbered(9, "of-programs/"))
    lease = shop.client.lease(600)
    for key in numbered(9, "instances/"):
        shop.client.put(key, "up", lease=lease)
    assert "5 of the 5 keys" in shop.run([*command, "--exclude", "of-programs"])[2]


def test_del_txn_and_put_mean_what_they_mean_in_etcd(shop):
    shop.write(numbered(9) | {KEY: sealed()})
    assert run_ctl(shop.url, "txn", stdin=f"\nput {KEY} plain\n\n\n".encode()).returncode == 0
    assert run_ctl(shop.url, "put", "/shop/b", stdin=b"line\n").returncode == 0
    assert shop.keys() == numbered(9) | {KEY: "plain", "/shop/b": "line\n"}
    assert shop.run(["del", "--prefix", "/shop/", "--propose"])[0] == 7
    assert shop.run(["del", "--prefix", "/shop/"])[:2] == (0, "11\n")


def test_a_line_from_a_pipe_loses_its_line_break_and_a_file_does_not(shop):
    Path("shop.key").write_text(run_ctl(shop.url, "secret", "keygen", "/shop/").stdout)
    for piped, secret in ((b"pw\n", b"pw"), (b"pw\r\n", b"pw"), (b"a\nb\n", b"a\nb\n"), (b"pw ", b"pw ")):
        assert run_ctl(shop.url, "put", KEY, "--seal", stdin=piped).returncode == 0
        assert Keyring("shop.key").open(KEY, shop.keys()[KEY]) == secret
    assert run_ctl(shop.url, "put", KEY, "--seal", stdin=b"\n").returncode == 128
    for command in (["put", KEY, "--seal"], ["secret", "seal", KEY]):
        assert run_ctl(shop.url, *command, stdin=VAULT.encode()).returncode == 7
    Path("users").write_text("ann:x\n")
    with open("users") as file:
        command = [sys.executable, "-m", "etcd_ctl", "--endpoints", shop.url, "secret", "seal", KEY]
        line = subprocess.run(command, stdin=file, capture_output=True, check=True, timeout=WAIT_S).stdout
    assert Keyring("shop.key").open(KEY, line) == b"ann:x\n"


def test_nothing_is_sealed_for_a_pair_that_a_restore_has_brought_back(shop):
    shop.write(PUBLISHED)
    (new,) = private_keys(run_ctl(shop.url, "secret", "keygen", "/shop/", "--replace").stdout.encode(), "")
    assert private_keys(new.file_text().encode(), "")[0].replaces == PAIR.public.id
    shop.write(RESTORED)
    for command in (["put", KEY, "--seal"], ["secret", "seal", KEY]):
        done = run_ctl(shop.url, *command, stdin=b"hunter2")
        assert done[:2] == (7, "") and "secret keygen /shop/ --replace" in done.stderr


def test_rules_are_skipped_for_keys_that_the_user_may_not_read(tmp_path):
    with start_server("3.5", tmp_path) as server:
        protect(server, "/shop/")
        login = shlex.split('--user "app:app\'s password"')
        for value in (PEM, sealed()):
            assert run_ctl(server.url, *login, "put", "--", KEY, value)[::2] == (0, "")
        assert run_ctl(server.url, *login, "put", KEY, "plain").returncode == 7
