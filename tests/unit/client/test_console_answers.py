"""The parts of the console's answers that need no store."""

import json
import re

import pytest

from etcd_client import KeyValue
from etcd_ctl.console.asking import for_page
from etcd_ctl.console.readers import _returning
from etcd_ctl.console.serving import answerer
from etcd_ctl.console.situations import situations_of, without_errors
from etcd_fleet.protocol.paths import Paths
from etcd_fleet.protocol.reports import HostReports
from etcd_fleet.protocol.wording import Wording, listed
from etcd_fleet.state.group import Group
from etcd_server.transport.http.console.lanes import LANES
from tests.markdown import read

PATHS = Paths("/fleet", "web")
PATTERNS = [{"pattern": "/nginx/*", "name": "upstream *"}]
UNDONE = {"resource": "nginx", "number": 3, "state": "halted", "is_undone": True, "roots": ["/nginx"]}


def group_of(records):
    keys = {(PATHS.top + key).encode(): json.dumps(record).encode() for key, record in records.items()}
    return Group(PATHS, [KeyValue(key, value, 1, 1, 1) for key, value in keys.items()])


def held(name, state="ROLLED_BACK"):
    changes = [{"revision": 5, "keys": [f"/nginx/{name}/1"]}]
    return {"name": f"upstream {name}", "changes": changes, "rollout": 2, "state": state}


def test_each_question_of_the_member_has_an_answer():
    assert all(answerer(name) for names in LANES.values() for name in names)


def test_each_code_has_a_chinese_sentence_with_the_same_values():
    chinese = json.loads(read("console/src/phrases.json"))
    assert {code: set(re.findall(r"\{\w+\}", text)) for code, text in chinese.items()} == {
        each.name: set(re.findall(r"\{\w+\}", each.value)) for each in Wording
    }


def test_a_sentence_keeps_the_codes_of_its_parts():
    phrase = for_page(Wording.FAILED(names=listed([Wording.ON_HOST(name="app", host="{h}")])))
    assert (phrase["code"], phrase["text"]) == ("FAILED", "failed or rolled back: app on {h}")
    assert phrase["values"]["names"]["values"]["names"][0]["values"] == {"name": "app", "host": "{h}"}


@pytest.mark.parametrize(
    ("text", "error", "rest"),
    [
        ("undone by ann; all hosts are back", "undone by ann", "all hosts are back"),
        ("h1 rolled it back: 502; all are back", "502", "h1 rolled it back; all are back"),
        (f"h1: {'x' * 300}; the rest", "x" * 400, "h1; the rest"),
        ("1502 hosts", "502", "1502 hosts"),
    ],
)
def test_a_reason_loses_the_error_that_it_quotes(text, error, rest):
    assert without_errors(text, [error]) == rest


def test_only_a_waiting_value_goes_out_with_a_write_to_its_part():
    holds = [held("blog", "FAILED") | {"rollout": 3}, held("wiki", "WAITING_PROBE"), held("docs")]
    log = {"number": 1, "holds": holds, "patterns": PATTERNS}
    group = group_of({"state/nginx": UNDONE, "log/nginx": log, "base/nginx/%2Fnginx": {}})
    for name, keys in (("shop", []), ("docs", []), ("blog", ["/nginx/blog/1"]), ("wiki", ["/nginx/wiki/1"])):
        assert list(_returning(group, [f"/nginx/{name}/2"])) == keys


def test_separate_writes_of_one_rollout_are_restored_separately():
    found = situations_of([group_of({"log/nginx": {"holds": [held("wiki"), held("blog")]}})], [])
    assert [each.remedy["only"] for each in found] == [["/nginx/wiki/1"], ["/nginx/blog/1"]]


def test_the_failure_of_a_host_is_shown_unless_its_rollout_tells_it():
    reports = {
        "a": ("ROLLED_BACK", "answers 500"),
        "b": ("FAILED", "disk full"),
        "c": ("FAILED", "disk full"),
    }
    hosts = [
        HostReports(name, {"group": "web"}, {"nginx": {"state": state, "error": error}})
        for name, (state, error) in reports.items()
    ]
    found = situations_of([group_of({"state/nginx": {**UNDONE, "cause": "answers 500"}})], hosts)
    assert [(each.kind, each.hosts) for each in found] == [("hosts", ["b", "c"]), ("rollout", [])]
