"""A change set is written whole or not at all, and never over what somebody else wrote after the plan."""

from __future__ import annotations

from collections.abc import Iterator
from functools import partial
from itertools import count
from random import Random

import pytest

from etcd_client import Client, PermissionDenied, changeset, compare, ops
from etcd_client.admin import gateway
from etcd_client.changeset import MAX_CHANGES, MAX_TXN_OPS, KeyChange, KeysChanged, TooLarge
from etcd_client.types import base64_text
from tests.servers import available_servers, start_server

SIZES = [1, 60, 61, 100, 101, MAX_TXN_OPS, MAX_TXN_OPS + 1, 161, MAX_CHANGES - 1, MAX_CHANGES]
_numbers = count()


@pytest.fixture(scope="module", params=available_servers())
def url(request, tmp_path_factory) -> Iterator[str]:
    with start_server(request.param, tmp_path_factory.mktemp("server")) as server:
        yield server.url


@pytest.fixture
def client(url: str) -> Iterator[Client]:
    with Client(url) as found:
        yield found


@pytest.fixture
def top() -> bytes:
    return b"/t%d/" % next(_numbers)


def fill(client: Client, values: dict[bytes, bytes]) -> None:
    puts = [ops.put(key, value) for key, value in values.items()]
    for start in range(0, len(puts), MAX_TXN_OPS):
        client.txn(success=puts[start : start + MAX_TXN_OPS])


def values_of(client: Client, top: bytes) -> dict[bytes, bytes]:
    return {kv.key: kv.value for kv in client.get_prefix(top).kvs}


class Overtaken(Client):
    """Another writer comes first: right before the first request, or right before the one that writes."""

    def overtake(self, action, *, at_the_write: bool) -> None:
        self.action, self.at_the_write = action, at_the_write

    def txn(self, compare=(), success=(), failure=(), *, note=""):
        if self.action and not (self.at_the_write and all(each.repeatable for each in success)):
            action, self.action = self.action, None
            action()
        return super().txn(compare, success, failure, note=note)


@pytest.mark.parametrize("size", SIZES)
def test_a_concurrent_writer_loses_nothing(url: str, client: Client, top: bytes, size: int) -> None:
    random = Random(size)
    keys = [top + b"%04d" % number for number in range(size)]
    fill(client, {key: b"old" for key in keys if random.random() < 0.8})
    for turn in range(8 if size < 1000 else 3):
        before = values_of(client, top)
        wanted = {key: b"ours %d" % turn for key in keys if key not in before or random.random() < 0.8}
        changes = changeset.plan(changeset.stored(client, keys), wanted)
        assert len(changes) == size
        changeset.check(client, changes)
        assert values_of(client, top) == before

        is_ours = turn % 3 != 2
        theirs = random.choice([keys[0], keys[-1], *random.choices(keys, k=4)]) + (
            b"" if is_ours else b"-other"
        )
        deletes = theirs in before and theirs in wanted and random.random() < 0.5
        action = ops.delete(theirs) if deletes else ops.put(theirs, b"theirs")
        expected = {key: value for key, value in before.items() if key != theirs}
        expected |= {} if deletes else {theirs: b"theirs"}
        with Overtaken(url) as writer:
            writer.overtake(lambda action=action: client.txn(success=[action]), at_the_write=turn % 2 == 0)
            if is_ours:
                with pytest.raises(KeysChanged) as refusal:
                    changeset.write(writer, changes)
                assert refusal.value.keys == (theirs,)
            else:
                revision = changeset.write(writer, changes)
                expected = {key: value for key, value in expected.items() if key.endswith(b"-other")} | wanted
                assert {kv.mod_revision for kv in changeset.stored(client, wanted).values()} <= {revision}
        assert values_of(client, top) == expected


def test_past_a_limit_nothing_is_written_and_the_limit_is_named(client: Client, top: bytes) -> None:
    many = [KeyChange(top + b"%d" % number, b"1") for number in range(MAX_CHANGES + 1)]
    large = [KeyChange(top + b"%d" % number, b"x" * 900_000) for number in range(5)]
    for changes, limit in (
        (many, "at most 1500"),
        (large[:2], "max-request-bytes"),
        (large, "max-request-bytes"),
    ):
        for step in (changeset.check, changeset.write):
            with pytest.raises(TooLarge, match=limit):
                step(client, changes)
    assert not values_of(client, top)


@pytest.mark.parametrize("size", [1, MAX_TXN_OPS, 200])
@pytest.mark.parametrize("deleted", [0, 299])
def test_each_condition_counts(client: Client, top: bytes, size: int, deleted: int) -> None:
    read = {top + b"read/%03d" % number: b"1" for number in range(300)}
    fill(client, read)
    conditions = [compare.exists(key) for key in read]
    changes = [KeyChange(top + b"new/%d" % number, b"1") for number in range(size)]
    client.delete(list(read)[deleted])
    with pytest.raises(KeysChanged):
        changeset.write(client, changes, conditions=conditions)
    assert not values_of(client, top + b"new/")
    del conditions[deleted]
    changeset.write(client, changes, conditions=conditions)
    assert len(values_of(client, top + b"new/")) == size


def test_a_key_keeps_its_lease_unless_told(client: Client, top: bytes) -> None:
    lease = client.lease(600).lease_id
    client.put(top, "1", lease=lease)
    for keeps_lease, expected in ((True, lease), (False, 0)):
        changeset.write(client, [KeyChange.of(top, b"2", client.get(top), keeps_lease=keeps_lease)])
        assert client.get(top).lease == expected


@pytest.mark.parametrize("size", [1, 200])
def test_an_unguarded_write_overwrites(client: Client, top: bytes, size: int) -> None:
    client.put(top + b"0", "theirs")
    changeset.write(
        client, [KeyChange(top + b"%d" % number, b"ours") for number in range(size)], guarded=False
    )
    assert list(values_of(client, top).values()) == [b"ours"] * size


@pytest.mark.parametrize("kind", available_servers())
def test_a_large_change_needs_the_permission_for_each_key(kind: str, tmp_path) -> None:
    with start_server(kind, tmp_path) as server, Client(server.url) as anyone:
        for method, body in [
            ("UserAdd", {"name": "root", "password": "r"}),
            ("UserGrantRole", {"user": "root", "role": "root"}),
            ("UserAdd", {"name": "team", "password": "t"}),
            ("RoleAdd", {"name": "team"}),
            ("UserGrantRole", {"user": "team", "role": "team"}),
            ("RoleGrantPermission", {"name": "team", "perm": permission("READ", "/")}),
            ("RoleGrantPermission", {"name": "team", "perm": permission("READWRITE", "/web/")}),
            ("AuthEnable", {}),
        ]:
            gateway.call(anyone, method, body)
        with Client(server.url, user="team", password="t") as team:
            own = [KeyChange(b"/web/%d" % number, b"x") for number in range(200)]
            with_another = [*own, KeyChange(b"/zone", b"x")]
            for attempt in (changeset.check, changeset.write, partial(changeset.write, guarded=False)):
                with pytest.raises(PermissionDenied):
                    attempt(team, with_another)
            assert values_of(team, b"/") == {}
            revision = team.range("/").revision
            changeset.check(team, own)
            assert changeset.write(team, own) == revision + 1
            assert len(values_of(team, b"/")) == 200


def permission(kind: str, prefix: str) -> dict[str, str]:
    key, end = map(base64_text, ops.prefix_of(prefix))
    return {"permType": kind, "key": key, "range_end": end}
