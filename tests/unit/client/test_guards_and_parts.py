"""The ranges that guard a large change, and the part that a key belongs to."""

import pytest

from etcd_client import changeset
from etcd_fleet.protocol.changes import PartPattern
from etcd_fleet.protocol.parts import part_of


@pytest.mark.parametrize(
    ("keys", "others", "most", "ranges"),
    [
        ("a b", "", 3, "a-a b-b"),
        ("/a/1 /a/2 /b/1 /b/2", "", 2, "/a/1-/a/2 /b/1-/b/2"),
        ("/a/1 /a/3 /b/1", "/a/2", 2, "/a/1-/a/1 /a/3-/b/1"),
        ("a ab ac é", "0 预", 3, "a-a ab-ac é-é"),
    ],
)
def test_the_guards_of_many_keys(keys, others, most, ranges) -> None:
    found = changeset._ranges(keys.encode().split(), others.encode().split(), most)
    assert [b"-".join(each) for each in found] == [each + b"\0" for each in ranges.encode().split()]


def test_the_part_of_a_key() -> None:
    patterns = (
        PartPattern("/nginx/upstreams/*", "upstream *"),
        PartPattern("/pools/*/entries/*", "entry *"),
        PartPattern("/a[[]1].b/v?/[!x-z]*", "odd"),
    )
    parts = {
        "/nginx/upstreams/shop/servers/1": "upstream shop",
        "/nginx/upstreams": "other keys",
        "/pools/a/entries/b/port": "entry a/b",
        "/a[1].b/v2/key": "odd",
        "/a[1].b/v2/y": "other keys",
    }
    assert {key: part_of(key, patterns) for key in parts} == parts
