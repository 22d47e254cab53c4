"""The values that other frameworks register."""

from __future__ import annotations

import json
import re
from contextlib import suppress

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from etcd_client._discovery.drain import marks_in
from etcd_client._discovery.formats import is_override
from etcd_client.registry import Endpoint, parse
from tests import markdown


def test_the_formats_of_the_manual():
    section = markdown.section(markdown.read("docs/reference/services.md"), "Services of other frameworks")
    values = re.findall(r"`([^`]+)` \|$", section, re.MULTILINE)
    assert [parse("a", value).address for value in values] == ["10.0.0.7:80"] * 6
    assert not any(map(is_override, values))


@pytest.mark.parametrize(
    ("document", "address", "metadata"),
    [
        (
            {"endpoints": ["grpc://[::1]:9?isSecure=false"], "metadata": None},
            "[::1]:9",
            {"endpoints": ["grpc://[::1]:9?isSecure=false"]},
        ),
        (
            {
                "version": "2",
                "endpoints": [{"name": "Call"}],
                "nodes": [{"address": "a", "port": 1, "metadata": {"k": "v"}}],
            },
            "a:1",
            {"version": "2", "k": "v"},
        ),
        ({"network": "tcp", "address": "a:1", "weight": 0, "tags": {"k": "v"}}, "a:1", {"k": "v"}),
        ({"Host": "::1", "Port": 1, "weight": 5}, "[::1]:1", {"weight": 5}),
        ({"host": "a.example.", "port": 1, "weight": 0}, "a.example:1", {}),
    ],
)
def test_variants(document, address, metadata):
    assert parse("a", f"\ufeff{json.dumps(document)}\r\n") == Endpoint("a", address, metadata)


FIELDS = st.sampled_from(
    [
        "Addr",
        "Metadata",
        "nodes",
        "address",
        "port",
        "endpoints",
        "network",
        "tags",
        "weight",
        "host",
        "drained",
    ]
)
VALUES = st.recursive(
    st.sampled_from([None, True, 0, 80, 1e99, "", "a", "a:1", "http://a:1", "http://["]),
    lambda inner: st.lists(inner, max_size=2) | st.dictionaries(FIELDS, inner, max_size=3),
    max_leaves=4,
)


@settings(max_examples=200, deadline=None, derandomize=True)
@given(st.dictionaries(FIELDS, VALUES).map(json.dumps) | st.text())
def test_any_value_is_an_endpoint_or_a_value_error(text):
    with suppress(ValueError):
        endpoint = parse("a", text)
        assert endpoint.host and 0 < endpoint.port < 65536 and isinstance(endpoint.metadata, dict)
    assert [mark.instance for mark in marks_in([("web/_drained/a", text)])] == ["web/a"]
