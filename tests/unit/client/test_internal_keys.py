"""Which of the product's own keys a prefix leaves out."""

from itertools import product

import pytest

from etcd_agent.config.agent_file import load
from etcd_client import internal_keys
from etcd_client.admin.permissions import Span
from etcd_client.internal_keys import PREFIXES, left_out
from etcd_client.ops import prefix_of
from etcd_ctl.data.selection import without
from etcd_server.services.rpc.history import SECRETS


@pytest.mark.parametrize("prefix", [b"", b"/", b"/_"])
def test_a_wide_prefix_leaves_all_out(prefix: bytes) -> None:
    assert left_out(prefix) == sorted(PREFIXES)


@pytest.mark.parametrize("prefix", [b"/_agents", b"/_agents/", b"/_agents/rollout/web", b"/app/"])
def test_a_prefix_that_names_them_leaves_none_out(prefix: bytes) -> None:
    assert left_out(prefix) == []


def test_exactly_the_internal_keys_are_cut_from_a_span() -> None:
    keys = [
        each[:-1] + end for each in (*PREFIXES, b"/fleet/") for end in (b"", b".", b"/", b"/x", b"0", b"2/x")
    ]
    for prefix, key in product([b"", b"/", b"/_", b"/_s", b"/f"], [b"\0", b"/", b"/app", b"\xff", *keys]):
        spans = without([Span(*prefix_of(prefix))], left_out(prefix, [*PREFIXES, b"/fleet"]))
        is_wanted = key.startswith(prefix) and not key.startswith((*PREFIXES, b"/fleet/"))
        assert sum(key in span for span in spans) == is_wanted, (prefix, key)


def test_the_server_means_the_same_secrets() -> None:
    assert f"{internal_keys.SECRETS}/".encode() == SECRETS


def test_each_place_where_an_agent_writes_by_default_is_declared(tmp_path) -> None:
    (path := tmp_path / "agent.toml").write_text("")
    config = load(str(path))
    for place in (
        config.report.prefix,
        config.plan.prefix,
        config.rollout.prefix,
        config.rollout.last_good_prefix,
    ):
        assert f"{place}/".encode().startswith(internal_keys.RECORDS)
