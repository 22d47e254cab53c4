"""The generated pages of docs/reference are current, and their generators notice a missing description."""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from typing import Any

import pytest

from etcd_agent import errors as agent_errors
from etcd_agent.cli import support as agent_support
from etcd_ctl import commandline
from etcd_server import cli as server_cli
from etcd_server.config.settings import ConfigError, UsageError
from tests.markdown import code, read, rows, section
from tests.plugin_support import plugin_module, rendered, resource_of
from tools.reference import findings, markup, pages
from tools.reference.descriptions import Mismatch, load


def test_the_generated_pages_are_current() -> None:
    assert list(pages.outdated()) == [], "run `make reference`"


def test_a_description_must_match_the_code(monkeypatch: pytest.MonkeyPatch) -> None:
    described = load("etcd_ctl/cluster")
    monkeypatch.setattr(findings, "load", lambda _: described)
    described["disks"] = described["disk"]
    with pytest.raises(Mismatch, match="the code does not have disks"):
        findings.checks()
    del described["disk"]
    with pytest.raises(Mismatch, match=r"cluster/descriptions\.toml: expected a description of disk$"):
        findings.checks()


def test_the_text_of_a_help_stays_text() -> None:
    help_text = "Reads *.yaml or <file> with --as-is, ``a_b`` and /_x/a_b; see docs/upgrading.md."
    assert markup.table(["a"], [[markup.plain(f"{help_text} a|b")]]).splitlines()[2] == (
        r"| Reads \*.yaml or \<file> with `--as-is`, `a_b` and /\_x/a_b; "
        r"see [docs/upgrading.md](/docs/upgrading.md). a\|b |"
    )


def test_the_exit_statuses_are_those_of_the_code() -> None:
    documented: dict[str, set[int]] = {}
    for program, status, _ in rows(read("docs/reference/exit-statuses.md")):
        documented.setdefault(code(program)[0], set()).add(int(status))
    of_errors = {each.exit_status for each in vars(agent_errors).values() if hasattr(each, "exit_status")}
    of_agent = {agent_support.USAGE, agent_support.CHANGES, agent_support.INTERRUPTED}
    of_ctl = {value for name, value in vars(commandline).items() if name.isupper() and isinstance(value, int)}
    assert documented["etcd-py"] == {
        0,
        ConfigError.exit_status,
        UsageError.exit_status,
        server_cli.INTERRUPTED,
    }
    assert documented["etcd-py-agent"] == {0} | of_agent | of_errors
    assert documented["etcd-pyctl"] == {0} | of_ctl


RECORDS = {
    "database": ("json.j2", {"/databases/a": '{"user": "a"}'}),
    "hosts": (
        "dnsmasq.conf.j2",
        {"/hosts/a": '{"addresses": "10.0.0.1"}', "/services/_a._tcp.example/a": '{"address": "a:1"}'},
    ),
    "keepalived": (
        "keepalived.conf.j2",
        {
            "/scripts/a": '{"script": "a"}',
            "/instances/a": '{"virtual_router_id": 1, "interface": "eth0"}',
            "/instances/b": '{"virtual_router_id": 2, "interface": "eth0"}',
            "/instances/b/hosts/other": "{}",
            "/groups/a": '{"group": "a"}',
            "/services/a": '{"address": "10.0.0.1:80"}',
            "/services/a/servers/a": '{"address": "10.0.0.2:80"}',
        },
    ),
    "logrotate": ("logrotate.conf.j2", {"/logs/a": '{"paths": "a.log"}'}),
    "prometheus": ("file_sd.json.j2", {"/targets/a/a": '{"address": "a:1"}'}),
    "rsyslog": (
        "rsyslog.conf.j2",
        {
            "/inputs/a": '{"protocol": "udp", "port": 514}',
            "/files/a": '{"path": "a.log"}',
            "/rules/a": '{"file": "a.log"}',
        },
    ),
    "zones": ("dnsmasq.conf.j2", {"/zones/a.example/records/a/A": '{"values": ["10.0.0.1"]}'}),
}
"""For the plugins without tables of fields: a template, and one key of each kind that has fields."""


@pytest.mark.parametrize("plugin", RECORDS)
def test_each_field_that_a_plugin_reads_is_described(plugin: str, monkeypatch: pytest.MonkeyPatch) -> None:
    fields: set[str] = set()

    def note(reader: Any, key: str, given: Mapping[str, Any], known: Sequence[str]) -> None:
        fields.update(known)

    monkeypatch.setattr(plugin_module("common.key_reader").Reader, "names", note)
    template, keys = RECORDS[plugin]
    settings = {"scripts": {"a": "/bin/true"}} if plugin == "keepalived" else {}
    rendered(plugin, resource_of(plugin, settings), keys, template)
    described = set(re.findall(r"`(\w+)`", section(read(f"docs/reference/plugins/{plugin}.md"), "Keys")))
    assert fields and fields - described == set()
