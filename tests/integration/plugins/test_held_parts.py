"""A real nginx on a host without a group: a failure holds back its part, and the other parts go on."""

from __future__ import annotations

import os
import subprocess
import threading
from dataclasses import replace

import pytest

from etcd_agent.apply.applier import exit_status
from etcd_agent.config.agent_file import load
from etcd_agent.daemon.passes import applier_of
from etcd_agent.errors import AgentError, GuardError, ProbeError, RenderError
from etcd_agent.model.blame import Verdict
from etcd_agent.model.gate import ApplyKind, ApplyStep
from etcd_agent.model.results import APPLIED, PLANNED, ROLLED_BACK, Entry, Snapshot
from tests.limits import with_agent_limits
from tests.plugin_load import NGINX, TEMPORARY
from tests.plugin_support import ended, plugin_module
from tests.servers import free_ports
from tests.unit.agent.support import write_tree
from tests.waiting import WAIT_S, wait_until
from tests.web_origin import Origin

pytestmark = pytest.mark.skipif(not os.path.exists(NGINX), reason="needs nginx")
SITES = ("shop", "api", "blog")


class Host:
    """An nginx as `adopt` leaves it. Each site has the server ``old``; ``bad`` and ``worse`` answer 500."""

    def __init__(self, folder):
        self.folder, self.entries, self.revision, self.applier = folder, {}, 1, None
        self.origins = {name: Origin(name) for name in ("old", "new", "third", "bad", "worse")}
        self.origins["bad"].health = self.origins["worse"].health = 500
        dead, *ports = free_ports(4)
        self.addresses = {name: each.address for name, each in self.origins.items()}
        self.addresses["dead"] = f"127.0.0.1:{dead}"
        http = "".join(f"{name}_temp_path {folder}/temp;\n" for name in TEMPORARY)
        resource = '[resource]\nkeys = ["/upstreams"]\n[probe]\ncompare = false\n'
        resource += f'[plugins.nginx]\nconf = "{folder}/main.conf"\n'
        resource += f'pid = "{folder}/pid"\n[health]\ninterval = "50ms"\n'
        for site, port in zip(SITES, ports, strict=True):
            http += f"upstream {site} {{ include {folder}/{site}.conf; }}\n"
            http += f"server {{ listen 127.0.0.1:{port}; location / {{ proxy_pass http://{site}; }} }}\n"
            contents = f'{{% set upstream = "/upstreams/{site}" %}}{{% include "nginx:servers.inc" %}}'
            resource += f'[health.upstreams.{site}]\nhttp = "http://127.0.0.1:{port}/health"\n'
            resource += f"[[template]]\ncontents = '{contents}'\ndest = \"{folder}/{site}.conf\"\n"
        main = f"daemon off; pid {folder}/pid; error_log stderr; events {{}} http {{ access_log off; {http}}}"
        agent = with_agent_limits(f'state_dir = "{folder}/state"\nruntime_dir = "{folder}/run"\n')
        write_tree(folder, {"main.conf": main, "agent/agent.toml": agent, "agent/conf.d/web.toml": resource})
        self.restart()

    def restart(self, gate=None):
        if self.applier:
            self.applier.stop()
        config = load(str(self.folder / "agent/agent.toml"))
        self.applier, (self.resource,) = applier_of(config, gate), config.resources

    def write(self, *, leased=False, **servers):
        """One transaction. ``shop2="new"`` puts the second server of shop; None deletes it."""
        self.revision += 1
        for name, value in servers.items():
            key = f"/upstreams/{name[:-1]}/servers/{name[-1]}"
            if value is None:
                del self.entries[key]
            else:
                self.entries[key] = Entry(self.addresses.get(value, value).encode(), self.revision, leased)

    @property
    def snapshot(self):
        return Snapshot(1, self.revision, dict(self.entries))

    def run(self, *, force=False, **servers):
        """Write, run a pass, and return its outcome or error."""
        self.write(**servers)
        try:
            result = self.applier.run(self.resource, self.snapshot, force=force)
        except AgentError as error:
            result = error
        others = self.applier.take_other_parts(self.resource)
        self.held = {part.name: part for part in others.findings.held_parts} if others else {}
        return result

    @property
    def servers(self):
        """The servers in the files of shop, api and blog."""
        texts = [(self.folder / f"{site}.conf").read_text() for site in SITES]
        return " ".join("+".join(name for name, at in self.addresses.items() if at in text) for text in texts)


@pytest.fixture
def host(tmp_path):
    made = Host(tmp_path)
    assert made.run(shop1="old", api1="old", blog1="old").kind is APPLIED
    nginx = subprocess.Popen([NGINX, "-c", f"{tmp_path}/main.conf", "-e", "stderr"])
    try:
        wait_until(lambda: not made.run().findings.service, "nginx runs")
        yield made
    finally:
        ended([nginx])
        made.applier.stop()
        for origin in made.origins.values():
            origin.close()


@pytest.mark.parametrize("restarts", [False, True])
@pytest.mark.parametrize(
    ("value", "state", "status"),
    [("a b", "FAILED", 3), ("dead", "WAITING_PROBE", 3), ("bad", "ROLLED_BACK", 5)],
)
def test_other_parts_go_on(host, value, state, status, restarts):
    host.run(shop1=value)
    host.origins["bad"].seen.clear()
    for write, servers in (
        ({}, "old old old"),
        ({"api2": "new"}, "old old+new old"),
        ({"api2": None}, "old old old"),
        # Beside a server that works, the dead server would pass its probe.
        ({"api2": "new", "leased": True}, "old old+new old")
        if value == "dead"
        else ({"shop2": "new", "leased": True}, "old+new old old"),
    ):
        if restarts:
            host.restart()
        result = host.run(**write)
        assert (result.exit_status if isinstance(result, AgentError) else exit_status(result)) == status
        (part,) = host.held.values()
        assert (part.name, part.state, part.keys) == ("upstream shop", state, ["/upstreams/shop/servers/1"])
        assert host.servers == servers and not host.origins["bad"].seen
    assert host.run(shop1="third").kind is APPLIED
    assert not host.held and not list(host.folder.rglob("held.json"))


@pytest.mark.parametrize("values", [("a b", "dead"), ("bad", "a b"), ("dead", "bad")])
def test_writes_that_arrive_together_are_told_apart(host, values):
    host.write(shop1=values[0])
    host.write(api1="new")
    host.run(blog1=values[1])
    assert (host.servers, sorted(host.held)) == ("old new old", ["upstream blog", "upstream shop"])


def test_a_waiting_value_arrives_without_the_value_that_was_rolled_back(host):
    late = host.origins["third"]
    host.run(shop1="bad")
    with pytest.MonkeyPatch.context() as patch:
        asking = plugin_module("common.asking")
        real = asking._connected
        patch.setattr(
            asking,
            "_connected",
            lambda at, *rest: real(at.replace(late.address, host.addresses["dead"]), *rest),
        )
        assert isinstance(host.run(api1="third"), ProbeError)
    host.origins["bad"].seen.clear()
    host.run()
    assert (host.servers, list(host.held)) == ("old third old", ["upstream shop"])
    assert not host.origins["bad"].seen


@pytest.mark.parametrize(("value", "servers"), [(None, "old"), ("third", "old+third")])
def test_a_transaction_stays_whole(host, value, servers):
    host.run(api2="new", blog2="new")
    host.run(shop1="dead", api2=value)
    host.restart()
    host.run(blog2=None)
    host.run(shop1="bad")
    assert host.servers == "old old+new old" and len(host.held["upstream shop"].keys) == 2
    host.run(shop1="new")
    assert host.servers == f"new {servers} old"


@pytest.mark.parametrize("has_store", [False, True])
def test_a_rollback_by_hand_outlasts_writes_to_other_parts(host, has_store):
    host.run(blog1="bad")
    host.run(shop1="new")
    host.restart()
    host.applier.roll_back(host.resource, None, host.snapshot if has_store else None)
    host.origins["bad"].seen.clear()
    host.run(api1="new")
    assert host.servers == "old new old" and not host.origins["bad"].seen
    assert host.run(blog1="old", force=True).kind is APPLIED and host.servers == "new new old"


def test_a_loss_of_keys_does_not_pass_part_by_part(host):
    more = [f"{site}{number}" for site in SITES for number in (2, 3, 4)]
    host.run(**dict.fromkeys(more, "new"))
    assert isinstance(host.run(**dict.fromkeys(more)), GuardError) and host.servers.count("new") == 3


def test_without_the_last_good_values_the_whole_resource_is_held(host):
    host.run(shop1="bad")
    for path in host.folder.glob("state/resources/web/versions/*"):
        path.unlink()
    host.restart()
    host.origins["bad"].seen.clear()
    assert exit_status(host.run(api1="new")) == 5 and not host.origins["bad"].seen
    assert host.run(shop1="old").kind is APPLIED and host.servers == "old new old"


class DryGate:
    """Asks for a dry run. It has none of the methods that an apply would call."""

    def reconcile(self, resource, snapshot, observe, apply, force):
        assert resource.parts
        return apply(ApplyStep(resource, snapshot, ApplyKind.CHANGE, is_dry_run=True))


def test_a_dry_run_changes_nothing_and_gives_way_to_newer_keys(host, monkeypatch):
    def state():
        return {path: path.read_bytes() for path in host.folder.glob("state/**/*") if path.is_file()}

    host.restart(DryGate())
    host.resource = replace(host.resource, rollout=replace(host.resource.rollout, group="web"))
    before = state()
    assert host.run(shop1="new").kind is PLANNED
    assert isinstance(host.run(shop1="a b"), RenderError)
    error = host.run(shop1="dead")
    assert error.failures == (("upstream shop", host.addresses["dead"], "connection refused"),)
    assert error.targets and error.pause_s
    assert state() == before and host.servers == "old old old"

    answer, asked = threading.Event(), []

    asking = plugin_module("common.asking")
    real = asking._connected

    def hang(address, *rest):
        asked.append(address)
        answer.wait(WAIT_S)
        return real(address, *rest)

    monkeypatch.setattr(asking, "_connected", hang)
    host.applier.notice(host.resource, lambda: replace(host.snapshot, revision=1000))
    assert isinstance(host.run(shop1="third"), ProbeError) and isinstance(host.run(), ProbeError)
    answer.set()
    wait_until(lambda: not isinstance(host.run(), ProbeError), "a later dry run takes the answer")
    assert asked == [host.addresses["third"]]


@pytest.mark.parametrize("fault", ["dead", "500"])
@pytest.mark.parametrize(
    "write",
    [{"shop3": "third"}, {"shop2": "third"}, {"shop2": None}, {"shop3": "bad"}, {"shop1": "bad"}],
    ids=str,
)
def test_a_change_beside_a_broken_server(host, fault, write):
    host.run(shop2="new")
    host.origins["new"].health = 500
    if fault == "dead":
        host.origins["new"].close()
    result = host.run(**write)
    if "bad" in write.values():
        assert result.kind is ROLLED_BACK and host.servers == "old+new old old"
        assert result.verdict is not Verdict.SERVICE and list(host.held) == ["upstream shop"]
        host.run(api1="third")
        assert host.servers == "old+new third old"
    else:
        assert (result.kind, exit_status(result), result.findings.service) == (APPLIED, 0, "")
        assert exit_status(host.run()) == 0


@pytest.mark.parametrize("write", [{"shop1": None}, {"shop1": "dead"}, {"shop3": "new"}], ids=str)
def test_a_broken_server_must_not_get_more_of_the_requests(host, write):
    host.run(shop2="new")
    host.origins["new"].health = 500
    assert host.run(**write).kind is ROLLED_BACK and host.servers == "old+new old old"


def test_a_broken_server_does_not_weaken_the_verdict_on_another_upstream(host):
    host.run(shop2="new")
    host.origins["new"].health = 500
    assert host.run(api1="bad").verdict is Verdict.CONTENT
