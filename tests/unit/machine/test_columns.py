"""An entry that is read as columns has the effect of its commands, one by one."""

from collections import Counter
from collections.abc import Callable
from itertools import count
from operator import attrgetter
from pathlib import Path
from random import Random

import pytest
from google.protobuf.message import DecodeError

from etcd_server.api.columns import Puts, read_entry, serialize_common_txns
from etcd_server.api.encoding import message_field
from etcd_server.api.errors import EtcdError
from etcd_server.api.proto import command_pb2, rpc_pb2
from etcd_server.machine.txn import check_txn, is_read_only
from tests.unit.machine.auth_commands import WRITE, add_role, add_user, enable
from tests.unit.machine.machines import Lab
from tests.unit.machine.operations import delete, nested, put, read, txn, when

LEASE, MISSING_LEASE = 7, 8
Command = command_pb2.Command


def entry(commands: list[Command]) -> bytes:
    return command_pb2.Batch(proposal_id=5, commands=commands).SerializeToString()


def plain() -> list[Command]:
    return [Command(put=rpc_pb2.PutRequest(key=b"k%d" % number, value=b"v" * 200)) for number in range(8)]


def txn_of(values: dict[bytes, bytes]) -> rpc_pb2.TxnRequest:
    puts = [rpc_pb2.PutRequest(key=key, value=value) for key, value in values.items()]
    return rpc_pb2.TxnRequest(success=[rpc_pb2.RequestOp(request_put=put) for put in puts])


def plain_txns() -> list[Command]:
    return [Command(txn=txn_of({b"k%d%d" % (txn, put): b"v" * 90 for put in range(4)})) for txn in range(4)]


def draw_puts(random: Random, auth_revision: int) -> list[Command]:
    """Mostly puts of one form, and now and then one that differs."""
    leases = random.choice(((0,),) * 8 + ((LEASE,), (LEASE, MISSING_LEASE)))
    sizes = random.choice(((200,), (1, 127, 128, 16_383, 16_384), (0,)))
    commands = [
        Command(
            put=rpc_pb2.PutRequest(
                key=b"a%0100d" % random.randrange(30),
                value=b"v" * random.choice(sizes),
                lease=random.choice(leases),
            ),
            user="writer" if auth_revision else "",
            auth_revision=auth_revision,
        )
        for _ in range(random.randrange(10, 70))
    ]
    odd = random.choice(commands)
    match random.randrange(16):
        case 0:
            odd.put.prev_kv = True
        case 1:
            odd.put.value = b"" if odd.put.value else b"v"
        case 2:
            odd.put.lease = 0 if odd.put.lease else LEASE
        case 3:
            odd.delete_range.key = odd.put.key
        case 4:
            odd.put.key = b"not permitted"
        case 5:
            odd.user = "unknown"
        case 6:
            odd.auth_revision = 1
    return commands


def draw_txns(random: Random, auth_revision: int) -> list[Command]:
    """Mostly txns that only put different keys, new or live ones, and now and then one that differs."""
    first = random.choice((0, random.randrange(1 << 40), random.randrange(1 << 40)))
    keys = (b"a%0100d" % number for number in count(first))
    sizes = random.choice(((200,), (1, 127, 128, 16_383), (16_383, 16_384), (0,)))
    commands = [
        Command(
            txn=txn_of({next(keys): b"v" * random.choice(sizes) for _ in range(random.randrange(1, 20))}),
            user="writer" if auth_revision else "",
            auth_revision=auth_revision,
        )
        for _ in range(random.randrange(1, 30))
    ]
    odd = random.choice(commands)
    put = random.choice(odd.txn.success).request_put
    match random.randrange(32):
        case 0:
            put.prev_kv = True
        case 1:
            put.value = b"" if put.value else b"v"
        case 2:
            put.lease = LEASE
        case 3:
            put.key = b"not permitted"
        case 4:
            put.key = b"a" * 16_384
        case 5:
            odd.user = "unknown"
        case 6:
            odd.txn.compare.add(key=put.key, version=1000)
        case 7:
            odd.txn.failure.add().request_put.key = b"not permitted"
        case 8:
            odd.txn.success.add().request_delete_range.key = b"a"
        case 9:
            odd.put.key = b"a"
        case 10:
            odd.delete_range.key = b"a"
        case 11:
            commands.append(odd)
    return commands


@pytest.mark.parametrize("has_users", [False, True])
@pytest.mark.parametrize("draw", [draw_puts, draw_txns])
def test_columns_have_the_effect_of_their_commands(
    tmp_path: Path, draw: Callable[[Random, int], list[Command]], has_users: bool
) -> None:
    random, labs = Random(1), []
    users = [*add_role("a", (WRITE, b"a", b"b")), *add_user("root", "root"), *add_user("writer", "a")]
    for name in ("together", "alone"):
        (tmp_path / name).mkdir()
        labs.append(Lab(tmp_path / name))
        labs[-1].grant(LEASE)
        for change in [*users, enable()] if has_users else ():
            labs[-1].do(auth=change)
    together, alone = (lab.machine for lab in labs)
    as_columns = 0
    for _ in range(100):
        commands = draw(random, together.auth.revision if has_users else 0)
        read = read_entry(entry(commands))
        as_columns += isinstance(read, Puts)
        assert read.proposal_id == 5
        found = together.apply(together.applied_index + 1, 1, read if isinstance(read, Puts) else commands)
        expected = [outcome for command in commands for outcome in labs[1].apply(command)]
        assert list(map(repr, found)) == list(map(repr, expected))
    assert 40 < as_columns < 100 and together.revision > 1000
    tables = ("revisions", "current", "history")
    assert labs[0].content(tables) == labs[1].content(tables)
    changes = [[(main, list(events)) for main, events in one.take_changes()] for one in (together, alone)]
    assert changes[0] == changes[1]
    counted = attrgetter("puts", "txns", "put_bytes", "keys.changed")
    assert counted(together.operations) == counted(alone.operations)


@pytest.mark.parametrize("commands", [plain(), plain_txns()], ids=["puts", "txns"])
def test_an_alarm_refuses_columns(tmp_path: Path, commands: list[Command]) -> None:
    lab = Lab(tmp_path)
    lab.alarm(rpc_pb2.AlarmRequest.ACTIVATE, rpc_pb2.NOSPACE, 1)
    read = read_entry(entry(commands))
    assert isinstance(read, Puts)
    outcomes = lab.machine.apply(2, 1, read)
    assert len(outcomes) == len(commands) and all(isinstance(outcome, Exception) for outcome in outcomes)


def test_columns_know_each_kind_of_command_and_each_field_of_a_put() -> None:
    def numbers(fields: object) -> dict[str, int]:
        return {field.name: field.number for field in fields}  # type: ignore[attr-defined]

    columns = command_pb2.PutColumns
    others = numbers(columns.Commands.DESCRIPTOR.oneofs_by_name["other"].fields)
    assert {"put": 1, "txn": 3, **others} == numbers(Command.DESCRIPTOR.oneofs_by_name["kind"].fields)
    operations = numbers(command_pb2.TxnColumns.Operations.DESCRIPTOR.fields)
    assert operations == numbers(rpc_pb2.RequestOp.DESCRIPTOR.fields)
    assert numbers(command_pb2.TxnColumns.DESCRIPTOR.fields) == numbers(rpc_pb2.TxnRequest.DESCRIPTOR.fields)
    assert numbers(columns.Put.DESCRIPTOR.fields) == numbers(rpc_pb2.PutRequest.DESCRIPTOR.fields)


@pytest.mark.parametrize("packed", [bytes([LEASE] * 8), b"\x80"])
def test_a_lease_of_the_wrong_wire_type_stays_an_unknown_field(packed: bytes) -> None:
    """Protobuf keeps such a field of a client's put. A list of numbers would take it for packed elements."""
    commands = plain()
    commands[3].put.MergeFromString(message_field(3, packed))
    read = read_entry(entry(commands))
    assert isinstance(read, Puts) and read.keys == [command.put.key for command in commands]


@pytest.mark.parametrize("commands", [plain(), plain_txns()], ids=["puts", "txns"])
@pytest.mark.parametrize("other", [Command(), Command(txn={}), Command(put={}), Command(lease_revoke={})])
def test_a_command_without_a_key_is_not_skipped(commands: list[Command], other: Command) -> None:
    assert isinstance(read_entry(entry([*commands, other])), command_pb2.Batch)


def test_txns_are_read_as_columns_only_if_they_are_valid() -> None:
    """The leader does not check such txns of other members again."""
    commands = plain_txns()
    assert isinstance(read_entry(entry(commands)), Puts)
    for key in (b"", b"k20"):
        commands[2].txn.success[1].request_put.key = key
        assert isinstance(read_entry(entry(commands)), command_pb2.Batch)


@pytest.mark.parametrize("live", [b"k00", b"k20", b"k21x", b"k33", b"l"])
def test_txns_find_a_live_key_at_either_end_of_theirs(tmp_path: Path, live: bytes) -> None:
    lab = Lab(tmp_path)
    lab.apply(Command(put=rpc_pb2.PutRequest(key=live)))
    read = read_entry(entry(plain_txns()))
    assert isinstance(read, Puts)
    lab.machine.apply(lab.machine.applied_index + 1, 1, read)
    kvs = rpc_pb2.RangeResponse.FromString(
        lab.machine.range(rpc_pb2.RangeRequest(key=b"k", range_end=b"m"))
    ).kvs
    assert {kv.key: kv.version for kv in kvs} == Counter([live, *read.keys])


UPDATE = txn(when("mod_revision", b"k", "=", 5), then=[put(b"k", b"v", lease=LEASE)], otherwise=[read(b"k")])
DELETION = txn(when("mod_revision", b"k", "=", 5), then=[delete(b"k")], otherwise=[read(b"k"), read(b"l")])
CREATION = txn(when("create_revision", b"k", "=", 0), then=[put(b"k")])


@pytest.mark.parametrize(
    ("usual", "changed"),
    [(plain_txns()[0].txn, plain_txns()[1].txn), (DELETION, UPDATE), (CREATION, DELETION)],
    ids=["puts", "update", "deletion"],
)
def test_txns_that_are_checked_together_pass_the_check_of_each(
    usual: rpc_pb2.TxnRequest, changed: rpc_pb2.TxnRequest
) -> None:
    random, data = Random(4), changed.SerializeToString()
    framing = [position for position, byte in enumerate(data) if byte != ord("v")]
    accepted = 0
    for _ in range(20_000):
        damaged = bytearray(data)
        for position in random.sample(framing, random.randrange(1, 3)):
            damaged[position] = random.choice((random.randrange(64), random.choice(b"\x0a\x12\x1a0123")))
        try:
            requests = [usual, rpc_pb2.TxnRequest.FromString(bytes(damaged)), usual]
        except DecodeError:
            continue
        if serialized := serialize_common_txns(requests, 4):
            accepted += 1
            check_txn(requests[1], 4)
            assert not is_read_only(requests[1])
            assert serialized == [request.SerializeToString() for request in requests]
    assert accepted > 100


@pytest.mark.parametrize(
    "invalid",
    [
        txn(when("version", b"", "=", 0), then=[put(b"k")]),
        txn(*[when("version", b"k", "=", 0)] * 5, then=[put(b"k")]),
        txn(then=[put(b"")]),
        txn(then=[delete(b"")]),
        txn(then=[rpc_pb2.RequestOp()]),
        txn(then=[put(b"k", b"v", ignore_value=True)]),
        txn(then=[put(b"k", lease=LEASE, ignore_lease=True)]),
        txn(then=[put(b"k"), put(b"k")]),
        txn(then=[put(b"k"), delete(b"a", b"z")]),
        txn(then=[nested(then=[put(b"")])]),
        txn(then=[put(b"k")], otherwise=[read(b"")]),
        txn(then=[put(b"k")], otherwise=[read(b"k")] * 5),
        txn(then=[put(b"k")], otherwise=[read(b"k", sort_order=9)]),
        txn(then=[put(b"k")], otherwise=[read(b"k", sort_target=9)]),
        txn(then=[put(b"k")], otherwise=[put(b"k"), put(b"k")]),
    ],
)
def test_one_invalid_txn_has_all_checked_one_by_one(invalid: rpc_pb2.TxnRequest) -> None:
    with pytest.raises(EtcdError):
        check_txn(invalid, 4)
    for usual in (UPDATE, DELETION, CREATION):
        assert serialize_common_txns([usual, UPDATE, usual], 4)
        assert not serialize_common_txns([usual, invalid, usual], 4)


def test_damaged_txns_that_are_read_as_columns_have_the_same_keys_as_messages() -> None:
    random, data = Random(3), entry(plain_txns())
    framing = [position for position, byte in enumerate(data) if byte != ord("v")]
    as_columns = 0
    for _ in range(20_000):
        damaged = bytearray(data)
        for position in random.sample(framing, random.randrange(1, 4)):
            damaged[position] = random.randrange(128)
        try:
            read = read_entry(bytes(damaged))
        except DecodeError:
            continue
        if isinstance(read, Puts):
            as_columns += 1
            puts = [each.request_put for command in read.commands() for each in command.txn.success]
            assert [(put.key, put.value) for put in puts] == list(zip(read.keys, read.values, strict=True))
    assert as_columns > 100


def test_damaged_data_are_read_as_columns_only_if_they_are_a_batch_of_as_many_puts() -> None:
    random, data = Random(2), entry(plain())
    for _ in range(20_000):
        damaged = bytearray(data)
        for _ in range(random.randrange(1, 4)):
            # The tags and lengths are at the beginning of each command.
            damaged[2 + random.randrange(8) * 213 + random.randrange(14)] = random.randrange(128)
        try:
            read = read_entry(bytes(damaged))
        except DecodeError:
            continue
        if isinstance(read, Puts):
            assert len(read.keys) == len(read.values) == len(read.commands())
