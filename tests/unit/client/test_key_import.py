"""The warnings of `apply` and of the console's Import about what a file is taken to mean."""

import pytest

from etcd_client._tools.keyimport import Lookup, keys_of, whole_keys


@pytest.mark.parametrize(
    ("name", "content", "prefix", "warning"),
    [
        ("a.env", b'A={"a":"b"}', b"/d/", "quotes within the value are dropped"),
        ("a.env", b"A=['h1','h2']", b"/d/", "quotes within the value are dropped"),
        ("a.env", b"A='{\"a\":\"b\"}'\nB=[1]\nC='it'\"'\"'s'", b"/d/", ""),
        ("a.yaml", b"a: 1", b"/d", "a becomes /da, without a slash"),
        ("a.yaml", "键: 1".encode(), "/库".encode(), "without a slash"),
        ("a.yaml", b"/a: 1", b"/d", ""),
        ("a.yaml", b"a: 1", b"/d.", ""),
        ("a.env", b"A=1", b"/d", "A becomes /dA, without a slash"),
        ("a.env", b"A=1", b"/other", ""),
    ],
)
def test_warnings(name: str, content: bytes, prefix: bytes, warning: str) -> None:
    warnings: list[str] = []
    store = Lookup(has_any=lambda keys: False, has_prefix=lambda prefix: prefix == b"/d/")
    whole_keys({name: keys_of(name, content, warnings.append)}, prefix, None, store, warnings.append)
    assert [warning in each for each in warnings] == [True] * bool(warning)
