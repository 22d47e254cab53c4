"""The runner takes only the public tests, and hides no loss of a public name."""

import pytest

import etcd_client
from tests.compatibility import moved_names
from tests.compatibility.selection import Suite

SOURCE = """
from etcd_client import Client
from etcd_server.raft.node import Node
from tests import helpers
from tests.helpers import inner, outer

def node(): return Node()
def test_public(): Client(outer())
def test_private(): Node()
def test_by_a_fixture(node): pass
def test_by_a_helper(): inner()
def test_by_a_module(): helpers.inner()
def test_by_a_patch(monkeypatch): monkeypatch.setattr("etcd_ctl.times._warn", print)
"""


def test_a_test_that_reaches_a_private_name_is_left_out(tmp_path):
    (folder := tmp_path / "tests").mkdir()
    (folder / "test_a.py").write_text(SOURCE)
    (folder / "helpers.py").write_text("from etcd_ctl import times\ndef inner(): times.AT\ndef outer(): pass")
    assert Suite(tmp_path).public_tests(folder / "test_a.py") == ["tests/test_a.py::test_public"]


def test_only_private_names_may_move_or_go(monkeypatch):
    assert moved_names.find("etcd_client.elsewhere", "Compacted") is etcd_client.Compacted
    gone = moved_names.find("etcd_client.errors", "NeverDefined")
    with pytest.raises(ImportError, match="NeverDefined is gone"):
        gone()
    monkeypatch.delattr("etcd_client.errors.Compacted")
    with pytest.raises(AttributeError):
        moved_names.find("etcd_client.errors", "Compacted")
