"""Proposals through etcd-pyctl, with the roles that `proposal roles` prints, on etcd-py and on etcd."""

from __future__ import annotations

import json
import shlex
from collections.abc import Iterator
from contextlib import ExitStack
from dataclasses import dataclass
from itertools import count

import pytest

from etcd_client import Client, PermissionDenied, ops
from etcd_client._tools.proposal_format import MAX_KEYS, MAX_OPEN, MAX_SIZE_BYTES, encode
from etcd_client.admin.users import Users
from etcd_client.changeset import KeyChange
from etcd_client.errors import FailedPrecondition
from etcd_client.proposals import NotOpen, Proposals
from tests.ctl import Done, run_ctl
from tests.integration.utl.test_restore_etcd import run
from tests.live import LiveServer
from tests.servers import available_servers, start_server

ROLES = {
    "dev": "shop-proposer",
    "dev2": "shop-proposer",
    "ops": "shop-approver",
    "ops2": "shop-approver",
    "teller": "bank-approver",
}
_numbers = count()


@dataclass
class Team:
    """In arguments and output, ~/ stands for `top`, a folder that only this test uses."""

    url: str
    clients: dict[str, Client]
    is_ours: bool
    top: str = ""

    def ctl(self, user: str, *arguments: object, status: int = 0, by_token=False, **options) -> Done:
        words = (str(each).replace("~/", self.top) for each in arguments)
        login = ("--auth-jwt-token", self.token(user)) if by_token else ("--user", f"{user}:secret")
        done = run_ctl(self.url, *login, *words, **options)
        assert done.returncode == status, done
        return Done(status, *(text.replace(self.top, "~/") if self.top else text for text in done[1:]))

    def token(self, user: str) -> str:
        login = {"name": user, "password": "secret"}
        return self.clients["root"]._call("/v3/auth/authenticate", login, dict)["token"]

    def propose(self, user: str, *arguments: object, **options) -> int:
        return int(self.ctl(user, *arguments, "--propose", **options).stdout.splitlines()[-1].split()[1])

    def put(self, key: str, value: str | bytes, user: str = "root", **options) -> int:
        return self.clients[user].put(self.top + key, value, **options).revision

    def values(self) -> dict[str, bytes]:
        kvs = self.clients["root"].get_prefix(self.top).kvs
        return {kv.key.decode().removeprefix(self.top): kv.value for kv in kvs}

    def stored(self) -> list[bytes]:
        return [kv.key for kv in self.clients["root"].get_prefix("/_proposals/").kvs]

    def change(self, key: str, value: bytes | None, revision: int = 0) -> KeyChange:
        return KeyChange(key.replace("~/", self.top).encode(), value, revision)

    def as_library(self, user: str) -> Proposals:
        return Proposals(self.clients[user], user)


def create_roles(url: str, prefix: str) -> None:
    for line in run_ctl(url, "proposal", "roles", prefix).stdout.splitlines():
        assert run_ctl(url, *shlex.split(line)[1:]).returncode == 0, line


def started_team(kind: str, folder) -> Iterator[Team]:
    with start_server(kind, folder, flags=["--bcrypt-cost", "4"]) as server, ExitStack() as stack:
        create_roles(server.url, "/shop/")
        create_roles(server.url, "/bank/")
        users = Users(stack.enter_context(Client(server.url)))
        users.add_user("root", "secret")
        for name, role in ROLES.items():
            users.add_user(name, "secret")
            users.grant_role(name, role)
        users.enable()
        clients = {
            name: stack.enter_context(Client(server.url, user=name, password="secret"))
            for name in ("root", *ROLES)
        }
        yield Team(server.url, clients, kind == "etcd-py")


@pytest.fixture(scope="module", params=available_servers())
def shared(request, tmp_path_factory) -> Iterator[Team]:
    yield from started_team(request.param, tmp_path_factory.mktemp("server"))


@pytest.fixture
def team(shared: Team) -> Team:
    shared.clients["root"].delete_prefix("/_proposals/")
    shared.top = f"/shop/t{next(_numbers)}/"
    return shared


@pytest.fixture
def ours(team: Team) -> Team:
    if not team.is_ours:
        pytest.skip("etcd records no users")
    return team


def test_a_proposer_cannot_write_but_an_approver_makes_the_change(team: Team) -> None:
    team.put("pool", "20")
    assert "permission denied" in team.ctl("dev", "put", "~/pool", "50", status=1).stderr
    number = team.propose("dev", "put", "~/pool", "50", "-m", "more connections")
    assert team.values() == {"pool": b"20"}
    shown = team.ctl("ops", "proposal", "show", number).stdout
    assert "-20\n+50\n" in shown and "note:     more connections\n" in shown
    proposer = "dev" if team.is_ours else "cannot be verified: this server records no users"
    assert f"proposer: {proposer}\n" in shown
    assert "more connections" in team.ctl("dev2", "proposal", "list").stdout
    assert "may not approve" in team.ctl("dev2", "proposal", "approve", number, "--yes", status=1).stderr
    team.ctl("ops", "proposal", "approve", number, status=128)
    team.ctl("ops", "proposal", "approve", number, stdin=b"n\n", terminal=True, status=130)
    assert team.values() == {"pool": b"20"}
    team.ctl("ops", "proposal", "approve", number, "-m", "ok", stdin=b"y\n", terminal=True)
    assert team.values() == {"pool": b"50"} and not team.stored()
    again = team.ctl("ops2", "proposal", "approve", number, "--yes", status=1).stderr
    if team.is_ours:
        record = f"approved proposal {number} of dev (ok): more connections"
        assert f"by ops: {record}\n  ~ ~/pool\n" in team.ctl("dev", "log", "~/").stdout
        assert f"was closed at revision {number + 1} by ops ({record})" in again


def test_each_command_proposes(team: Team, tmp_path) -> None:
    def approve(number: int, **values: bytes) -> None:
        assert team.values() != values
        team.ctl("ops", "proposal", "approve", number, "--yes")
        assert team.values() == values

    approve(team.propose("dev", "put", "~/a", stdin=b"\xff\x00\x1b[2J"), a=b"\xff\x00\x1b[2J")
    revision = team.put("a", "1")
    (editor := tmp_path / "editor").write_text('#!/bin/sh\necho 2 > "$1"\n')
    editor.chmod(0o755)
    approve(team.propose("dev", "edit", "~/a", VISUAL=str(editor)), a=b"2")
    approve(team.propose("dev", "revert", "~/", "--to", revision), a=b"1")
    (file := tmp_path / "keys.json").write_text(json.dumps({f"{team.top}b": ""}))
    team.ctl("dev", "apply", file, "--propose", "--dry-run")
    assert not team.stored()
    approve(team.propose("dev", "apply", file), a=b"1", b=b"")
    number = team.propose("dev", "del", "--prefix", "~/")
    team.put("later", "not reviewed")
    approve(number, later=b"not reviewed")


@pytest.mark.parametrize(
    ("arguments", "text"),
    [
        (("put", "~/a", "1", "--lease", "1f"), "--propose and --lease exclude each other"),
        (("put", "/_secrets/shop", "[]"), "a key of etcd-py itself"),
        (("put", "shop", "1"), "begins with a slash"),
        (("del", "~/nothing"), "no key to delete"),
        (("put", "~/a", "x" * MAX_SIZE_BYTES), f"{MAX_SIZE_BYTES} bytes"),
    ],
    ids=["lease", "internal", "no slash", "no key", "large"],
)
def test_what_cannot_be_proposed_is_refused(team: Team, arguments, text) -> None:
    words = [each.replace("~/", team.top) for each in arguments]
    done = run_ctl(team.url, "--user", "root:secret", *words, "--propose")
    assert done.returncode and text in done.stderr and not team.stored() and not team.values()


def test_a_line_of_a_txn_is_not_written_when_it_asks_to_be_proposed(team: Team) -> None:
    lines = f"\nput {team.top}a 1 --propose\n\n\n".encode()
    assert "cannot be proposed" in team.ctl("ops", "txn", stdin=lines, status=3).stderr
    assert not team.values()


@pytest.mark.parametrize("how", ["changed", "deleted"])
def test_a_key_that_has_changed_stops_the_whole_approval(team: Team, how: str) -> None:
    changes = [team.change("~/a", b"2", team.put("a", "1")), team.change("~/b", b"2")]
    number = team.as_library("dev").propose(changes)
    team.ctl("ops2", *(("put", "~/a", "1") if how == "changed" else ("del", "~/a")), "-m", "incident")
    before = team.values()
    told = f"~/a was {how} at revision {number + 1} by ops2 (incident)" if team.is_ours else "~/a has changed"
    assert told in team.ctl("ops", "proposal", "show", number, status=1).stderr
    assert told in team.ctl("ops", "proposal", "approve", number, "--yes", status=1).stderr
    assert json.loads(team.ctl("ops", "proposal", "list", "-w", "json").stdout)[0]["state"] == "outdated"
    assert team.values() == before


def test_an_edit_between_show_and_approve_makes_another_proposal_by_its_editor(team: Team) -> None:
    number = team.propose("dev", "put", "~/a", "harmless")
    digest = json.loads(team.ctl("ops", "proposal", "show", number, "-w", "json").stdout)["digest"]
    edited = team.clients["dev2"].put(team.stored()[0], encode([team.change("~/a", b"other")], "")).revision
    refusal = team.ctl("ops", "proposal", "approve", number, "--yes", status=1).stderr
    team.ctl("ops", "proposal", "approve", edited, "--yes", "--digest", digest, status=1)
    assert not team.values()
    if team.is_ours:
        assert f"proposal {number} was replaced by proposal {edited} by dev2" in refusal
        assert "proposer: dev2" in team.ctl("ops", "proposal", "show", edited).stdout


def test_what_a_proposer_writes_by_hand_is_validated(team: Team) -> None:
    good = encode([team.change("~/a", b"1")], "")
    raw = {
        "outside its directory": encode([team.change("~/a", b"1"), team.change("/bank/limit", b"1")], ""),
        "revision after its own": encode([team.change("~/a", b"1", 2**40)], ""),
        "not in the format": good[:-1] + b',"proposer":"ops2"}',
    }
    for text, value in raw.items():
        number = team.clients["dev"].put(f"/_proposals{team.top}x", value).revision
        assert text in team.ctl("root", "proposal", "approve", number, "--yes", status=1).stderr
        team.ctl("ops", "proposal", "reject", number)
    number = team.clients["dev"].txn(success=[ops.put(f"/_proposals/shop/{n}", good) for n in "xy"]).revision
    assert "several proposals" in team.ctl("ops", "proposal", "approve", number, "--yes", status=1).stderr
    assert team.ctl("ops", "proposal", "list").stdout.count("invalid") == 2
    assert not team.values() and not team.clients["root"].get("/bank/limit")


def test_only_the_readers_of_all_its_keys_read_a_proposal(team: Team) -> None:
    number = team.propose("dev", "put", "~/a", "1")
    both = team.as_library("root").propose([team.change("~/b", b"1"), team.change("/bank/b", b"1")])
    assert team.ctl("teller", "proposal", "list").stdout == "no proposal is open\n"
    for user, hidden in (("teller", number), ("teller", both), ("ops", both)):
        assert "no open proposal" in team.ctl(user, "proposal", "show", hidden, status=1).stderr
    for key in team.stored():
        with pytest.raises(PermissionDenied):
            team.clients["teller"].get(key)
    with pytest.raises(PermissionDenied, match="may not propose for all of /bank/"):
        team.as_library("dev").propose([team.change("/bank/b", b"1")])


def test_declared_secrets_are_masked(team: Team) -> None:
    team.ctl("root", "secret", "add", "~/password")
    team.put("password", "old-secret")
    number = team.propose("dev", "put", "~/password", "new-secret")
    for command in (
        ("proposal", "show", number),
        ("proposal", "show", number, "-w", "json"),
        ("log", "/_proposals~/", "-p"),
        ("grep", ".", "/_proposals~/"),
        ("export", "/"),
    ):
        user = "root" if command[0] == "export" else "ops"
        text = run_ctl(
            team.url, "--user", f"{user}:secret", *(str(each).replace("~/", team.top) for each in command)
        ).stdout
        assert "new-secret" not in text and "bmV3LXNlY3JldA" not in text, command
    assert "+new-secret" in team.ctl("ops", "proposal", "show", number, "--show-secrets").stdout
    shown = team.ctl("ops", "proposal", "approve", number, "--yes").stdout
    assert "a secret has changed" in shown and "new-secret" not in shown and "old-secret" not in shown


def test_a_key_keeps_its_lease(team: Team) -> None:
    lease = team.clients["root"].lease(600).lease_id
    team.put("a", "1", lease=lease)
    number = team.propose("dev", "put", "~/a", "2")
    assert "keeps its lease" in team.ctl("ops", "proposal", "approve", number, "--yes").stdout
    assert team.clients["root"].get(f"{team.top}a").lease == lease


def test_approving_ones_own_proposal_is_explicit_and_recorded(ours: Team) -> None:
    number = ours.propose("ops", "put", "~/a", "1")
    assert "--self-approve" in ours.ctl("ops", "proposal", "approve", number, "--yes", status=1).stderr
    by_token = ours.ctl(
        "ops", "proposal", "approve", number, "--prefix", "~/", "--yes", status=1, by_token=True
    )
    assert "your own name is not known" in by_token.stderr
    ours.ctl("ops", "proposal", "approve", number, "--yes", "--self-approve")
    assert f"by ops: approved own proposal {number}\n" in ours.ctl("dev", "log", "~/").stdout


def test_a_compaction_does_not_open_a_way_to_approve_ones_own(ours: Team) -> None:
    number = ours.propose("ops", "put", "~/a", "1")
    ours.ctl("root", "compaction", ours.put("other", "1"))
    refusal = ours.ctl("ops", "proposal", "approve", number, "--yes", status=1).stderr
    assert f"cannot be verified: revision {number} is compacted" in refusal
    ours.ctl("ops", "proposal", "approve", number, "--yes", "--unverified")
    assert f"approved proposal {number} of an unverified proposer" in ours.ctl("dev", "log", "~/").stdout


def test_closing_without_a_change_is_in_the_log(ours: Team) -> None:
    first, second = (ours.propose("dev", "put", "~/a", value, "-m", "try") for value in "12")
    assert "only its proposer" in ours.ctl("dev2", "proposal", "withdraw", first, status=1).stderr
    assert "may not reject" in ours.ctl("dev2", "proposal", "reject", first, status=1).stderr
    ours.ctl("dev", "proposal", "withdraw", first)
    ours.ctl("ops", "proposal", "reject", second, "-m", "too low")
    log = ours.ctl("dev2", "log", "/_proposals~/").stdout
    assert f"by dev: withdrew own proposal {first}: try" in log
    assert f"by ops: rejected proposal {second} of dev (too low): try" in log
    assert not ours.stored() and not ours.values()


def test_the_largest_proposal_is_one_transaction_and_is_not_made_after_its_rejection(team: Team) -> None:
    value = b"x" * (MAX_SIZE_BYTES // MAX_KEYS - len(team.top) - 4)
    changes = [team.change(f"~/{n:04}", value) for n in range(MAX_KEYS)]
    dev, approver = team.as_library("dev"), team.as_library("ops")
    rejected = approver.review(approver.get(dev.propose(changes[:200])))
    approver.reject(rejected.proposal)
    with pytest.raises(NotOpen):
        approver.approve(rejected)
    revision = approver.approve(approver.review(approver.get(dev.propose(changes))))
    kvs = team.clients["ops"].get_prefix(team.top, keys_only=True).kvs
    assert [kv.mod_revision for kv in kvs] == [revision] * MAX_KEYS


def test_the_number_of_open_proposals_is_limited(team: Team) -> None:
    value = encode([team.change("~/a", b"1")], "")
    team.clients["dev"].txn(success=[ops.put(f"/_proposals/shop/{n}", value) for n in range(MAX_OPEN - 1)])
    team.propose("dev", "put", "~/a", "1")
    with pytest.raises(FailedPrecondition, match=f"{MAX_OPEN} proposals are open"):
        team.as_library("dev").propose([team.change("~/a", b"2")])
    team.propose("teller", "put", "/bank/a", "1")


def test_without_authentication_the_proposer_is_said_to_be_unknown(tmp_path) -> None:
    with start_server("etcd-py", tmp_path) as server:
        made = json.loads(run_ctl(server.url, "put", "/a", "1", "--propose", "-w", "json").stdout)
        done = run_ctl(server.url, "proposal", "approve", str(made["number"]), "--yes")
        assert done.returncode == 0 and "cannot be verified: the store recorded no user" in done.stdout
        assert "of an unverified proposer" in run_ctl(server.url, "log", "/a").stdout


def test_after_a_restore_the_digest_tells_two_proposals_with_one_number_apart(tmp_path) -> None:
    def propose(value: str) -> dict:
        number = run_ctl(server.url, "put", "/a", value, "--propose").stdout.split()[1]
        return json.loads(run_ctl(server.url, "proposal", "show", number, "-w", "json").stdout)

    def approve(shown: dict) -> Done:
        return run_ctl(
            server.url, "proposal", "approve", str(shown["number"]), "--yes", "--digest", shown["digest"]
        )

    with LiveServer(tmp_path) as server:
        saved = propose("in the backup")
        assert run_ctl(server.url, "snapshot", "save", str(tmp_path / "backup.db")).returncode == 0
        lost = propose("shown")
    (tmp_path / "restored").mkdir()
    server = LiveServer(tmp_path / "restored")
    place = ("--data-dir", server.data_dir, "--name", "m1", "--initial-cluster", f"m1={server.peer_url}")
    run(
        "snapshot",
        "restore",
        tmp_path / "backup.db",
        *place,
        "--initial-advertise-peer-urls",
        server.peer_url,
    )
    with server:
        assert propose("never shown")["number"] == lost["number"]
        assert "nothing was written" in approve(lost).stderr
        assert approve(saved).returncode == 0
        assert run_ctl(server.url, "get", "/a", "--print-value-only").stdout == "in the backup\n"
