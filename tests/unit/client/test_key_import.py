"""The warnings of `apply` and of the console's Import about what a file is taken to mean."""

import pytest

from etcd_client._tools.keyimport import Lookup, keys_of, whole_keys


@pytest.mark.parametrize(
    ("name", "content", "prefix", "warning"),
    [
        ("a.env", b'A={"a":"b"}', b"/d/", "quotes within the value are dropped"),
        ("a.env", b"A=['h1','h2']", b"/d/", "quotes within the value are dropped"),
        ("a.env", b"A='{\"a\":\"b\"}'\nB=[1]\nC='it'\"'\"'s'", b"/d/", ""),
        ("a.yaml", b"/a: 1", b"/d/", "with two slashes"),
    ],
)
def test_warnings(name: str, content: bytes, prefix: bytes, warning: str) -> None:
    warnings: list[str] = []
    store = Lookup(has_any=lambda keys: False, has_prefix=lambda prefix: prefix == b"/d/")
    whole_keys({name: keys_of(name, content, warnings.append)}, prefix, None, store, warnings.append)
    assert [warning in each for each in warnings] == [True] * bool(warning)


@pytest.mark.parametrize(
    ("name", "key", "prefix", "whole"),
    [
        ("a.yaml", "a", "/d", "/d/a"),
        ("a.yaml", "键", "/库", "/库/键"),
        ("a.yaml", "/a", "/d", "/d/a"),
        ("a.yaml", "a", "/d.", "/d.a"),
        ("a.env", "A", "/d", "/d/A"),
        ("a.env", "A", "APP_", "APP_A"),
    ],
)
def test_a_relative_key_lies_below_its_prefix(name, key, prefix, whole):
    store = Lookup(has_any=lambda keys: False, has_prefix=lambda prefix: False)
    found = whole_keys({name: {key.encode(): b"1"}}, prefix.encode(), None, store, pytest.fail)
    assert list(found) == [whole.encode()]
