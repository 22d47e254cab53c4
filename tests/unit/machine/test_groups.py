"""The commands of one entry, whose rows are written together, have the results of an entry for each."""

from operator import attrgetter
from pathlib import Path
from random import Random

import pytest

from etcd_server.api.proto import command_pb2, rpc_pb2
from tests.unit.machine.auth_commands import READ, WRITE, add_role, add_user, enable
from tests.unit.machine.machines import Lab
from tests.unit.machine.operations import delete, put, read, when

KEYS = [b"k%d" % number for number in range(40)]
LEASE, MISSING_LEASE = 7, 8


def draw_compare(random: Random) -> rpc_pb2.Compare:
    key, sign = random.choice(KEYS), random.choice(("=", ">", "<", "!="))
    if random.random() < 0.05:
        return when("value", key, sign, b"1")
    target = random.choice(("version", "create_revision", "mod_revision", "lease"))
    return when(target, key, sign, random.choice((0, 1, LEASE, 100)), b"l" * (random.random() < 0.05))


def draw_branch(random: Random) -> list[rpc_pb2.RequestOp]:
    branch = []
    sizes, leases = random.choice(((0, 1, 200), (1, 200), (0,))), random.choice(((0, LEASE), (0,), (0,)))
    for key in random.sample(KEYS, random.choice((0, 1, 1, 1, 3, 17))):
        rare = (delete(key), read(key), put(key, prev_kv=True), put(key, lease=MISSING_LEASE))
        usual = put(key, b"1" * random.choice(sizes), lease=random.choice(leases))
        branch.append(random.choice(rare) if random.random() < 0.03 else usual)
    return branch


def draw_commands(random: Random) -> list[command_pb2.Command]:
    """Some commands of one kind."""
    kind = random.choice(("txn", "txn", "put", "put", "delete_range"))
    commands = []
    for _ in range(random.choice((1, 2, 20))):
        if kind == "txn":
            compares = [draw_compare(random) for _ in range(random.randrange(3))]
            request = rpc_pb2.TxnRequest(
                compare=compares, success=draw_branch(random), failure=draw_branch(random)
            )
            commands.append(command_pb2.Command(txn=request))
        elif kind == "put":
            puts = [each.request_put for each in draw_branch(random) if each.HasField("request_put")]
            commands += [command_pb2.Command(put=each) for each in puts]
        else:
            commands.append(command_pb2.Command(delete_range={"key": random.choice(KEYS)}))
    return commands


@pytest.mark.parametrize("has_users", [False, True])
@pytest.mark.parametrize("seed", range(3))
def test_an_entry_equals_its_commands_one_by_one(tmp_path: Path, seed: int, has_users: bool) -> None:
    """Who may use a lease depends on its keys, and so on the puts before: "some" may not write "k9"."""
    random, labs = Random(seed), []
    users = [*add_role("a", (WRITE, b"k", b"k9"), (READ, b"k", b"m")), *add_user("some", "a")]
    for name in ("together", "alone"):
        (tmp_path / name).mkdir()
        labs.append(Lab(tmp_path / name))
        labs[-1].grant(LEASE)
        for change in [*users, *add_user("root", "root"), enable()] if has_users else ():
            labs[-1].do(auth=change)
    together, alone = labs
    commands = [command for _ in range(60) for command in draw_commands(random)]
    for command in commands:
        command.user = random.choice(("root",) * 4 + ("some",) * 4 + ("unknown",))
        command.auth_revision = together.machine.auth.revision
    expected = [outcome for command in commands for outcome in alone.apply(command)]
    assert list(map(repr, together.apply(*commands))) == list(map(repr, expected))
    tables = ("revisions", "current", "history")
    assert together.content(tables) == alone.content(tables) and together.machine.revision > 100
    assert together.machine.take_changes() == alone.machine.take_changes()
    counted = attrgetter("puts", "deletes", "txns", "put_bytes", "keys.changed")
    assert counted(together.machine.operations) == counted(alone.machine.operations)
