"""Which parts the plugins name, and how held parts show in the status, the reports and `doctor`."""

from __future__ import annotations

import json
from dataclasses import replace
from types import SimpleNamespace

import pytest

from etcd_agent.apply.pass_versions import PassVersions
from etcd_agent.daemon import status as statuses
from etcd_agent.daemon.scheduler import Scheduler
from etcd_agent.fleet.report import document_of
from etcd_agent.model.results import APPLIED, PassOutcome, State
from etcd_agent.model.settings import Retry, Template
from etcd_ctl.cluster import examination, findings
from etcd_ctl.cluster.observed import Cluster
from etcd_fleet.protocol.bundles import wanted_with_write
from etcd_fleet.protocol.changes import Change, HeldPart, PartPattern
from etcd_fleet.protocol.entries import Entry
from etcd_fleet.protocol.parts import OTHER_KEYS, part_of
from etcd_fleet.protocol.reports import HostReports, held_in, held_of
from etcd_fleet.views.hosts import held_lines, rows
from tests.plugin_support import plugin_module, resource_of

ADOPTED = '{% set upstream = "/upstreams/a" %}{% include "nginx:servers.inc" %}'
SHOP = HeldPart("upstream shop", State.ROLLED_BACK, "answers 500", (Change(7, ("/shop/1",), "ann"),))


def parts_of(source, **fields):
    plugin = source.partition(":")[0]
    settings = {"services": "/services", "extra_from_keys": True}
    resource = replace(resource_of(plugin, settings, templates=(Template(source, "/x"),)), **fields)
    plugins = SimpleNamespace(gather=lambda hook, resource: plugin_module(plugin).agent_parts(resource))
    return PassVersions(plugins, None, None, has_gate=False).with_parts(resource).parts


@pytest.mark.parametrize(
    ("source", "key", "name"),
    [
        ("nginx:http.conf.j2", "/upstreams/a/servers/1", "upstream a"),
        ("nginx:http.conf.j2", "/services/a/1", "upstream a"),
        ("nginx:http.conf.j2", "/extra/servers/a", "site a"),
        ("nginx:http.conf.j2", "/certificates/a", "certificate a"),
        ("nginx:http.conf.j2", "/limits/a", OTHER_KEYS),
        ("nginx:stream.conf.j2", "/streams/a/listen", "stream upstream a"),
        ("haproxy:haproxy.cfg.j2", "/backends/a/servers/1", "backend a"),
        ("haproxy:haproxy.cfg.j2", "/frontends/a", "frontend a"),
        ("database:env.j2", "/databases/a/host", "database"),
        ("database:pgbouncer.ini.j2", "/databases/a/host", "database a"),
        ("database:userlist.txt.j2", "/clients/a", "client a"),
    ],
)
def test_the_part_of_a_key_in_each_layer(source, key, name):
    layers = ("/all", "/[eu]")
    assert {part_of(layer + key, parts_of(source, layers=layers)) for layer in layers} == {name}


def test_an_absolute_key_names_its_part():
    parts = parts_of("nginx:http.conf.j2", prefix="/web", outside_keys=("/services/a",))
    assert part_of("/services/a/1", parts) == "upstream a"


def test_only_the_templates_of_one_plugin_have_parts():
    adopted = Template("contents", "/a", contents=ADOPTED)
    assert parts_of("nginx:", templates=(adopted,))
    assert not parts_of("nginx:", templates=(adopted,), trigger="/go")
    edited = replace(adopted, contents=ADOPTED + '{{ getv("/upstreams/b") }}')
    for other in (Template("own.j2", "/b"), Template("files:env.j2", "/b"), edited):
        assert not parts_of("nginx:", templates=(adopted, other))


@pytest.fixture
def scheduler():
    """The resource "res" has just had a pass with a held part. The resource "next" requires it."""
    made, resource = Scheduler(Retry(), 600, "retry", random=float, clock=float), resource_of("nginx")
    made.set_resources([resource, replace(resource, name="next", requires=("res",))], 0)
    made.started(resource, 0)
    made.finished(resource, PassOutcome(APPLIED, 9).with_findings(held_parts=(SHOP,)), 1, pending=False)
    return made


def test_a_held_part_gives_its_state_but_no_backoff(scheduler):
    status = scheduler.statuses["res"]
    assert (status.state, status.error, status.revision) == (State.ROLLED_BACK, str(SHOP), 9)
    assert [each.name for each in scheduler.due(500)] == ["next"] and not scheduler.settling
    scheduler.changed(resource_of("nginx"), 501)
    assert scheduler.statuses["res"].other_parts is State.PENDING
    scheduler.started(resource_of("nginx"), 501)
    scheduler.finished(resource_of("nginx"), PassOutcome(APPLIED, 10), 502, pending=False)
    report = document_of(scheduler.statuses["res"], sensitive=False)
    assert report["state"] == "APPLIED" and report.keys().isdisjoint(("held", "other_parts"))


def test_each_command_names_a_held_part_once(scheduler, tmp_path):
    status = statuses.AgentStatus(1, "", 0, 0, (), 9, "", False, True, 1, {}, (scheduler.statuses["res"],))
    statuses.write_status(str(tmp_path), status)
    assert statuses.read_status(str(tmp_path)) == status
    report = json.loads(json.dumps(document_of(status.resources[0], sensitive=True)))
    assert (report["error"], report["other_parts"]) == (str(SHOP), "APPLIED")
    hosts = [HostReports(name, {}, {"res": report}) for name in "abc"]
    cluster = Cluster([], 0, agents=examination.agents_of(hosts), held=held_in(hosts))
    for output in (
        list(statuses.report(status, alive=True, now=0)),
        [*rows(hosts, 0), *held_lines(hosts)],
        [*findings._agents(cluster, []), *findings._held_parts(cluster)],
    ):
        assert str(output).count("upstream shop is held (/shop/1 by ann): answers 500") == 1


@pytest.mark.parametrize("held", [1, "a", [1], [{"keys": 1, "name": [], "authors": [{}]}]])
def test_a_damaged_report_has_no_held_keys(held):
    assert not any(part.keys for part in held_of({"held": held}) if str(part))


@pytest.mark.parametrize(
    ("state", "written", "left_out"),
    [
        (State.ROLLED_BACK, "/a/2", {"/a/1", "/b/1"}),
        (State.ROLLED_BACK, "/b/1", {"/a/1", "/b/1"}),
        (State.ROLLED_BACK, "/a/1", set()),
        (State.FAILED, "/c/1", {"/a/1", "/b/1"}),
        (State.FAILED, "/a/2", set()),
        (State.FAILED, "/b/2", set()),
    ],
)
def test_a_preview_leaves_out_the_transaction_that_stays_held_after_a_write(state, written, left_out):
    keys = ("/a/1", "/b/1", written)
    stored, stable = (dict.fromkeys(keys, Entry(b"", revision)) for revision in (7, 1))
    held = HeldPart("a", state, changes=(Change(7, keys[:2]),))
    wanted = wanted_with_write(stored, stable, (held,), [written], (PartPattern("/*", "*"),))
    assert {key for key in keys if wanted[key] == stable[key]} == left_out
