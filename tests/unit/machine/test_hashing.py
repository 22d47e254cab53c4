"""The hash of the key space depends only on the history, the revision and the compacted revision."""

from __future__ import annotations

import random
from pathlib import Path

import pytest
from google_crc32c import value

from etcd_server.api import errors
from etcd_server.machine import compaction
from etcd_server.machine.hashing import KeySpaceHash
from tests.unit.machine.auth_commands import add_user
from tests.unit.machine.machines import ALL, Lab
from tests.unit.machine.operations import delete, put, txn

MANY = 1 << 30


def hashed(lab: Lab, revision: int = 0, rows: int = MANY, size_bytes: int = MANY) -> int:
    unfinished = lab.machine.hasher.begin_hash(revision)
    while lab.machine.hasher.hash_step(unfinished, rows, size_bytes):
        pass
    return unfinished.value


def change(lab: Lab, draw: random.Random) -> None:
    keys = [b"a", b"b", b"c", b"d"]
    match draw.randrange(4):
        case 0:
            lab.delete(draw.choice(keys), draw.choice([b"", b"", b"\0"]))
        case 1:
            lab.txn(txn(then=[put(b"a", b"1"), put(b"b", b"2", lease=7), delete(b"c")]))
        case _:
            lab.put(draw.choice(keys), bytes(draw.randrange(200)), lease=draw.choice([0, 7]))


def all_hashes(lab: Lab) -> dict[int, int]:
    first = max(lab.machine.compacted_revision, 0)
    return {revision: hashed(lab, revision) for revision in range(first, lab.machine.revision + 1)}


def test_the_hash_equals_that_of_etcds_database(lab: Lab) -> None:
    """The CRC of the content of etcd's database after a put and a deletion."""

    def at(main: int) -> bytes:
        return main.to_bytes(8, "big") + b"_" + bytes(8)

    assert hashed(lab) == value(b"key")
    lab.grant(5)
    lab.put(b"k", b"v", lease=5)
    kept = b"key" + at(2) + b"\x0a\x01k\x10\x02\x18\x02\x20\x01\x2a\x01v\x30\x05"
    assert hashed(lab) == value(kept)
    lab.delete(b"k")
    assert hashed(lab) == value(kept + at(3) + b"t" + b"\x0a\x01k")
    assert hashed(lab, 2) == value(kept)


@pytest.mark.parametrize("seed", range(5))
def test_the_hash_from_before_a_compaction_is_known_at_any_progress(
    lab: Lab, seed: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Also if no key is live, and if the previous compaction is not finished."""
    monkeypatch.setattr(compaction, "HASHED_ROW_BYTES", 50)
    draw, machine = random.Random(seed), lab.machine
    lab.grant(7)
    for _ in range(40):
        lab.put(b"a", b"")
        for _ in range(draw.randrange(12)):
            change(lab, draw)
        revision = draw.randint(max(machine.compacted_revision, 0) + 1, machine.revision)
        expected = (hashed(lab, revision), machine.compacted_revision)
        lab.compact(revision)
        for _ in range(draw.choice([0, 1, 3, 100])):
            machine.compact_step(draw.randint(1, 3))
        for _ in range(draw.randrange(3)):
            found = machine.hasher.begin_hash(revision, as_before=True)
            while machine.hasher.hash_step(found, 2, MANY):
                machine.compact_step(draw.randint(1, 3))
            assert (found.value, found.compacted_revision) == expected
    found = machine.hasher.begin_hash(revision, as_before=True)
    assert machine.hasher.can_continue(found)
    machine.commit()
    machine.reload()
    assert not machine.hasher.can_continue(found)
    assert machine.hasher.begin_hash(revision, as_before=True).compacted_revision == revision


@pytest.mark.parametrize("seed", range(5))
def test_the_hash_does_not_depend_on_steps_and_the_progress_of_a_compaction(lab: Lab, seed: int) -> None:
    draw = random.Random(seed)
    lab.grant(7)
    compacted = 1
    for _ in range(4):
        for _ in range(25):
            change(lab, draw)
        if draw.randrange(3) == 0:
            lab.delete(**ALL)
        compacted = draw.randrange(compacted + 1, lab.machine.revision + 1)
        lab.compact(compacted)
        expected = all_hashes(lab)
        while lab.machine.compaction_pending:
            lab.machine.compact_step(7)
            for revision in draw.choices(sorted(expected), k=3):
                assert (
                    hashed(lab, revision, draw.choice([1, 3, MANY]), draw.choice([1, MANY]))
                    == expected[revision]
                )
        assert all_hashes(lab) == expected


def test_the_hash_does_not_depend_on_crashes_and_replays(lab: Lab, tmp_path: Path) -> None:
    draw = random.Random(1)
    lab.grant(7)
    for number in range(60):
        change(lab, draw)
        if number == 30:
            lab.machine.commit()
            lab.compact(lab.machine.revision - 5)
    expected = all_hashes(lab)
    lab.crash()
    lab.replay()
    assert all_hashes(lab) == expected
    (tmp_path / "other").mkdir()
    other = Lab(tmp_path / "other")
    other.entries = lab.entries
    other.replay()
    assert all_hashes(other) == expected
    other.put(b"a", b"another")
    assert hashed(other) != hashed(lab)
    other.machine.database.close()


def test_the_revisions_that_can_be_hashed(lab: Lab) -> None:
    for number in range(5):
        lab.put(b"k%d" % number)
    lab.compact(4)
    with pytest.raises(errors.Compacted):
        lab.machine.hasher.begin_hash(3)
    with pytest.raises(errors.FutureRevision):
        lab.machine.hasher.begin_hash(7)
    assert hashed(lab, 6) == hashed(lab, 0) != hashed(lab, 5)
    # etcd accepts these revisions, although no data precede them.
    assert hashed(lab, -1) == hashed(lab, -(1 << 63))


def test_the_hash_of_all_replicated_data(lab: Lab) -> None:
    def everything() -> int:
        unfinished: KeySpaceHash = lab.machine.hasher.begin_hash(0, with_small_tables=True)
        while lab.machine.hasher.hash_step(unfinished, MANY, MANY):
            pass
        return unfinished.value

    seen = [everything()]
    lab.grant(7)
    seen.append(everything())
    lab.alarm(1, 1, 3)
    seen.append(everything())
    lab.alarm(2, 1, 3)
    assert everything() == seen[1]
    lab.put(b"k")
    seen.append(everything())
    for command in add_user("eve", "root"):
        lab.do(auth=command)
        seen.append(everything())
    assert len(set(seen)) == 6
