"""The console has its own copy of these rules; console/tests/ runs the same cases."""

import json
from pathlib import Path

import pytest

from etcd_client import changeset, internal_keys
from etcd_fleet.protocol.parts import part_of
from etcd_fleet.protocol.records import PartPattern

CASES = json.loads((Path(__file__).parents[2] / "data/change_sets.json").read_text())


def test_the_limits_and_the_internal_keys() -> None:
    assert CASES["limits"] == {
        "MAX_CHANGES": changeset.MAX_CHANGES,
        "MAX_TXN_OPS": changeset.MAX_TXN_OPS,
        "NESTED_OPS": changeset._NESTED_OPS,
        "RANGES": changeset._RANGES,
    }
    assert sorted(each.decode() for each in internal_keys.PREFIXES) == CASES["internal"]
    assert sorted(each.decode() for each in internal_keys.RECORDS) == CASES["records"]
    for prefix, count in CASES["left_out"].items():
        assert len(internal_keys.left_out(prefix.encode(), internal_keys.PREFIXES)) == count


@pytest.mark.parametrize("case", CASES["guards"])
def test_the_guards_of_many_keys(case) -> None:
    keys, others = ([each.encode() for each in case[name]] for name in ("keys", "others"))
    found = changeset._ranges(keys, others, case["most"])
    assert [[part.decode() for part in each] for each in found] == case["ranges"]


def test_the_part_of_a_key() -> None:
    cases = json.loads((Path(__file__).parents[2] / "data/parts.json").read_text())
    patterns = tuple(PartPattern(**each) for each in cases["patterns"])
    assert {key: part_of(key, patterns) for key in cases["parts"]} == cases["parts"]
