"""The parts of a move that do no I/O: the order of its transactions, its pace, the comparison of users."""

from __future__ import annotations

from base64 import b64decode
from random import Random

import pytest

from etcd_client.copies.changes import Revision
from etcd_client.copies.pace import Pace
from etcd_client.copies.replay import transactions
from etcd_client.copies.users import Access, compare_access
from etcd_client.errors import InputError
from etcd_client.types import Event, EventKind, Json, KeyValue

State = dict[bytes, int]


def history(random: Random) -> tuple[list[State], list[Revision]]:
    """Revisions from 2 on, and the mod_revision of each key before each of them."""
    keys = [bytes([n]) for n in range(1, random.randint(2, 5))]
    states: list[State] = [{key: 1 for key in keys if random.random() < 0.5}]
    revisions = []
    for number in range(2, 20):
        state, events = dict(states[-1]), []
        for key in random.sample(keys, random.randint(1, min(2, len(keys)))):
            is_deleted = state.pop(key, 0) and random.random() < 0.6
            state |= {} if is_deleted else {key: number}
            events.append(
                Event(EventKind.DELETE if is_deleted else EventKind.PUT, KeyValue(key, b"", 0, number, 0))
            )
        states.append(state)
        revisions.append(events)
    return states, revisions


def holds(body: Json, state: State) -> bool:
    def compared(each: Json) -> bool:
        found, given = state.get(b64decode(each["key"]), 0), int(each["mod_revision"])
        return {"EQUAL": found == given, "LESS": found < given, "GREATER": found > given}[each["result"]]

    return all(map(compared, body["compare"]))


def test_a_transaction_applies_only_directly_after_the_one_before() -> None:
    sent = 0
    for seed in range(300):
        states, revisions = history(Random(seed))
        for number, body in enumerate(transactions(revisions, 128)):
            assert [at for at in range(number + 2) if holds(body, states[at])] == [number], seed
            sent += 1
    assert sent > 2000


def test_a_copy_that_stays_behind_ends_with_both_rates() -> None:
    lines: list[str] = []
    pace = Pace(lines.append)
    for second in range(20):
        pace.note(second, 300 * second, 100 * second)
    assert len(lines) == 3 and lines[0].endswith("falling behind")
    with pytest.raises(
        InputError, match="clients write 300 revisions a second, and 100 are copied; 4000 are"
    ):
        pace.note(20, 6000, 2000)


def test_a_burst_and_an_outage_do_not_end_a_move() -> None:
    lines: list[str] = []
    pace = Pace(lines.append)
    pace.note(0, 10, 0)
    for second in range(5, 60):
        pace.note(second, 100_000, 100 * second)
    assert lines[-1].endswith("about 945 s")
    for second in range(60, 120):
        pace.interrupt()
        pace.note(second, 2000 * second, 6000)


APP: dict[str, frozenset[object]] = {"user 'app'": frozenset()}


@pytest.mark.parametrize(
    ("source", "copy", "outcome"),
    [
        (Access(True, 5, APP), Access(True, 5, APP), ""),
        (Access(True, 5, APP), Access(False, 5, APP), "error: enabled only at the source"),
        (Access(True, 5, {}), Access(True, 5, APP), "error: 'app' exists only at the destination"),
        (Access(False, 5, APP), Access(True, 5, APP), "warning: enabled only at the destination"),
        (Access(False, 1, {}), Access(True, 4, APP), "warning: 'app' exists only at the destination"),
        (Access(None, None, APP), Access(True, 5, APP), "warning: passwords cannot be compared"),
        (Access(None, None, {}), Access(False, 2, APP), "error: 'app' exists only at the destination"),
    ],
)
def test_users(source: Access, copy: Access, outcome: str) -> None:
    said = []
    try:
        compare_access(source, copy, lambda text: said.append(("warning", text)))
    except InputError as error:
        said.append(("error", str(error)))
    kind, _, text = outcome.partition(": ")
    assert [(each, text in line) for each, line in said] == ([(kind, True)] if outcome else [])
