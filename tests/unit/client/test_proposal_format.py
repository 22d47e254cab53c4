"""The stored form of proposals."""

import json
from pathlib import Path
from random import Random

import pytest

from etcd_client._tools import proposal_format
from etcd_client._tools.proposal_format import (
    Proposal,
    caveat_of,
    closing_note,
    decode,
    encode,
    folder_of,
    problem_of,
)
from etcd_client.changeset import KeyChange
from etcd_client.types import KeyValue

CASES = json.loads((Path(__file__).parents[2] / "data/proposals.json").read_text())
NUMBER = CASES["number"]


def decoded(key: bytes, value: bytes) -> Proposal:
    return decode(KeyValue(key, value, NUMBER, NUMBER, 1))


def name(member) -> str | None:
    return member and member.name


@pytest.mark.parametrize("case", CASES["stored"], ids=lambda case: case["name"])
def test_what_is_stored(case) -> None:
    found = decoded(case["key"].encode(), case["value"].encode())
    rows = [[each.key.decode(), each.mod_revision, each.value] for each in found.changes]
    wanted = [
        [key, seen, None if new is None else new.encode()] for key, seen, new in case.get("changes", ())
    ]
    assert (name(found.problem), rows) == (case["problem"], wanted)
    if not found.problem:
        assert (found.folder.decode(), found.note) == (case["folder"], case["note"])


def test_folders_and_limits() -> None:
    assert {limit: getattr(proposal_format, limit) for limit in CASES["limits"]} == CASES["limits"]
    for keys, folder in CASES["folders"]:
        assert folder_of([key.encode() for key in keys]) == folder.encode()
    for count, size, problem in CASES["sizes"]:
        changes = [KeyChange(b"/shop/%03d" % n, b"x" * size) for n in range(count)]
        assert name(problem_of(changes, b"/shop/")) == problem


def test_what_the_approver_accepts_and_the_log_says() -> None:
    for proposer, user, caveat in CASES["caveats"]:
        assert name(caveat_of(proposer, user)) == caveat
    for verb, proposer, user, comment, note, text in CASES["notes"]:
        assert closing_note(verb, Proposal(NUMBER, b"", "", note), proposer, user, comment) == text
    letter, given, kept = CASES["long_note"].values()
    text = closing_note("approved", Proposal(NUMBER, b"", "", letter * given), "dev", "ops")
    assert text == f"approved proposal {NUMBER} of dev: {letter * kept}"


def test_any_bytes_are_invalid_or_exactly_what_they_decode_to() -> None:
    random = Random(48)
    for _ in range(2000):
        keys = sorted({b"/shop/" + random.randbytes(random.randint(0, 3)) for _ in range(3)})
        changes = tuple(KeyChange(key, random.choice([None, random.randbytes(4)]), 5) for key in keys)
        value = encode(changes, "why")
        assert decoded(b"/_proposals/shop/x", value).changes == changes
        at = random.randrange(len(value))
        inserted = random.choice([b"", random.randbytes(1), b"[", b"null", b"1e999", b'"', b"A", b","])
        damaged = value[:at] + inserted + value[at + random.randint(0, 3) :]
        found = decoded(b"/_proposals/shop/x", damaged)
        assert not found.changes if found.problem else encode(found.changes, found.note) == damaged
        assert all(each.key.startswith(b"/shop/") for each in found.changes)
