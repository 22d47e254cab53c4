"""The gate of the fleet with a real store. Each host is a gate in this process."""

from __future__ import annotations

import json
import queue
import tempfile
import threading
import time
from collections.abc import Callable, Iterator
from dataclasses import replace
from itertools import count
from pathlib import Path
from types import SimpleNamespace

import pytest

from etcd_agent.errors import AgentError, HealthError
from etcd_agent.fleet.report import StoreReporter
from etcd_agent.model.blame import Verdict
from etcd_agent.model.gate import HostFiles
from etcd_agent.model.results import (
    APPLIED,
    ROLLED_BACK,
    UNCHANGED,
    WAITING,
    PassOutcome,
    ResourceStatus,
    Snapshot,
    State,
)
from etcd_agent.model.service import Activity, ServiceState
from etcd_agent.model.settings import (
    AgentConfig,
    Backend,
    PluginsConfig,
    Report,
    Resource,
    Rollout,
    Safety,
    Template,
)
from etcd_agent.rollout.coordinator import driver
from etcd_agent.rollout.gate import FleetGate
from etcd_agent.rollout.host import tracked
from etcd_agent.rollout.host.membership import NO_ANSWER
from etcd_client import Client, lag, ops
from etcd_fleet.operator.actions import halt_group
from etcd_fleet.protocol.codec import parse_object
from etcd_fleet.protocol.entries import entries_of, revisions_of
from etcd_fleet.protocol.group_policy import GroupPolicy
from etcd_fleet.protocol.paths import Paths, host_key, resource_key
from etcd_fleet.state.policies import write_policy
from tests.limits import REQUEST_S, expiring
from tests.servers import Server, available_servers, start_server, stores_of_plugins
from tests.waiting import FOREVER_S, WAIT_S, wait_until

STORES = [kind for kind in available_servers() if kind != "3.5"]
SHORT_S = 5.0
"""The TTL of leases in the tests that wait for their renewal or their end."""
_numbers = count()


@pytest.fixture(scope="module", params=stores_of_plugins())
def server(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Server]:
    running = start_server(request.param, tmp_path_factory.mktemp("server"))
    yield running
    running.stop()


class Fleet:
    """Hosts of one group, and the keys of their resource."""

    def __init__(self, url: str, **rollout: object) -> None:
        self.number = next(_numbers)
        self.client = Client(url)
        settings = {"lease_ttl_s": FOREVER_S, **rollout}
        self.rollout = Rollout(f"g{self.number}", **settings)  # type: ignore[arg-type]
        self.paths = Paths(self.rollout.prefix, self.rollout.group)
        self.hosts: dict[str, Host] = {}
        write_policy(self.client, self.paths, GroupPolicy(), replaces=0)  # It leaves all to the hosts.

    def resource(self, name: str = "web") -> Resource:
        return Resource(
            name=name,
            source=f"{name}.toml",
            prefix=f"/keys{self.number}",
            keys=(f"/{name}",),
            templates=(Template("a", f"/tmp/{name}"),),
            rollout=self.rollout,
            plugins={"nginx": {}},
        )

    def snapshot(self, name: str) -> Snapshot:
        found = self.client.get_prefix(f"/keys{self.number}/{name}/")
        return Snapshot(found.cluster_id, found.revision, entries_of([found.kvs]))

    def change(self, name: str = "web", key: str = "a", value: str = "v") -> int:
        """Change a key of the resource; returns the revision."""
        return self.client.put(f"/keys{self.number}/{name}/{key}", value).revision

    def host(self, name: str) -> Host:
        if name not in self.hosts:
            self.hosts[name] = Host(self, name)
        return self.hosts[name]

    def slots(self) -> dict[str, str]:
        found = self.client.get_prefix(self.paths.slots).kvs
        return {kv.key.decode().rpartition("/")[2]: json.loads(kv.value)["host"] for kv in found}

    def halt(self) -> dict[str, object] | None:
        found = self.client.get(self.paths.halt)
        return json.loads(found.value) if found else None

    def close(self) -> None:
        for host in self.hosts.values():
            host.close()
        self.client.close()


class Host:
    """Its passes are `ask` and `done`. Both resources have had files since before their first key."""

    def __init__(self, fleet: Fleet, name: str) -> None:
        self.fleet = fleet
        self.name = name
        self.client = Client(fleet.client.endpoints)
        self.woken: list[str] = []
        self.files = dict.fromkeys(("web", "db"), HostFiles("old"))
        self.outcomes: dict[str, queue.Queue] = {}  # of the passes that have a slot
        self.folder = tempfile.TemporaryDirectory()
        self.config = AgentConfig(
            source="agent.toml", confdir="/", state_dir=self.folder.name, nodes=fleet.client.endpoints,
            prefix="", watch=True, interval_s=600, start_grace_s=0, noop=False, log_level="info",
            log_format="text", host_id=name, labels={"role": "web"}, backend=Backend(), on_error="retry",
            safety=Safety(), rollout=fleet.rollout,
            plugins=PluginsConfig("/"), resources=(fleet.resource(), fleet.resource("db")),
            report=Report(enabled=True, prefix=f"/status{fleet.number}", ttl_s=fleet.rollout.lease_ttl_s),
        )  # fmt: skip
        self.gate = FleetGate(self.config, self.client, self.woken.append)

    def run_pass(self, name: str, change: Callable) -> None:
        """`change` applies the present keys; no earlier version changes a file."""

        def apply(step):
            result = change(step) if step.is_present else PassOutcome(UNCHANGED, 1)
            if isinstance(result, PassOutcome) and result.kind == APPLIED:
                keys = revisions_of(step.snapshot.entries)
                self.files[name] = HostFiles(repr(keys), keys, step.snapshot.revision)
            return result

        self.gate.reconcile(
            self.fleet.resource(name), self.fleet.snapshot(name), lambda: self.files[name], apply
        )

    def ask(self, name: str = "web") -> str | None:
        """The answer of the coordinator to a pass with the present keys. With a slot, it waits for `done`."""
        if name in self.outcomes:
            return None
        return wait_until(
            lambda: [each for each in self._ask_once(name) if each != NO_ANSWER.text], "an answer"
        )[0]

    def _ask_once(self, name: str) -> list[str | None]:
        answers, outcomes = queue.Queue(), queue.Queue()

        def change(step):
            if notice := self.gate.acquire(step.resource, step.snapshot.revision):
                return PassOutcome(WAITING, 1, detail=reasons.append(notice.text) or notice.text)
            self.outcomes[name] = outcomes
            answers.put([None])
            return outcomes.get(timeout=FOREVER_S)

        def run() -> None:
            try:
                self.run_pass(name, change)
            finally:
                answers.put(reasons)
                if outcomes.unfinished_tasks:
                    outcomes.task_done()

        reasons: list[str | None] = []
        threading.Thread(target=run, daemon=True).start()
        return answers.get(timeout=WAIT_S)

    def hears(self, reason: str | None, name: str = "web") -> None:
        wait_until(lambda: self.ask(name) == reason, f"{self.name}: {reason}")

    def done(self, outcome: PassOutcome | AgentError = PassOutcome(APPLIED, 1), name: str = "web") -> None:  # noqa: B008
        outcomes = self.outcomes.pop(name)
        outcomes.put(outcome)
        wait_until(lambda: not outcomes.unfinished_tasks, "the end of the pass")

    def close(self) -> None:
        self.gate.close()
        self.client.close()
        for name in list(self.outcomes):
            self.done(AgentError("the test has ended"), name)
        self.folder.cleanup()


@pytest.fixture
def make(server: Server) -> Iterator[Callable[..., Fleet]]:
    made: list[Fleet] = []

    def one(**rollout: object) -> Fleet:
        made.append(Fleet(server.url, **rollout))
        return made[-1]

    yield one
    for fleet in made:
        fleet.close()


Make = Callable[..., Fleet]


SICK = PassOutcome(ROLLED_BACK, 1, error="unhealthy: 502\nsecond line")
FULL = "slot: 1 of 1 taken"


def test_so_many_at_a_time_and_the_next_is_woken_with_its_slot(make: Make) -> None:
    fleet = make(max_concurrent=2)
    fleet.change()
    a, b, c, d = (fleet.host(name) for name in "abcd")
    assert (a.ask(), b.ask()) == (None, None)
    assert (c.ask(), d.ask()) == ("slot: 2 of 2 taken",) * 2
    assert sorted(fleet.slots().values()) == ["a", "b"]
    c.woken.clear()
    d.woken.clear()
    a.done()
    wait_until(lambda: c.woken or d.woken, "one of them is woken")
    first, second = (c, d) if c.woken else (d, c)
    assert first.ask() is None
    assert not second.woken
    first.done()
    wait_until(lambda: second.woken, "the other one is woken")
    assert second.ask() is None
    second.done()
    b.done()
    assert fleet.slots() == {}


@pytest.mark.parametrize("is_needed", [False, True])
def test_a_turn_that_is_not_used_goes_to_another_host(
    make: Make, is_needed: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(tracked, "CLAIM_S", 0.5 if is_needed else 600.0)
    fleet = make()
    fleet.change()
    a, b, c = (fleet.host(name) for name in "abc")
    assert (a.ask(), b.ask()) == (None, FULL)
    b.woken.clear()
    a.done()
    wait_until(lambda: b.woken, "its turn")
    if not is_needed:
        b.run_pass("web", lambda step: PassOutcome(UNCHANGED, 1))
    c.hears(None)


def test_the_slot_and_the_place_of_a_dead_coordinator_are_taken_over(make: Make) -> None:
    fleet = make(lease_ttl_s=SHORT_S)
    fleet.change()
    a, b = fleet.host("a"), fleet.host("b")
    assert (a.ask(), b.ask()) == (None, FULL)
    a.client.close()  # like a dead host: nothing renews its leases
    b.hears(None)
    assert json.loads(fleet.client.get(fleet.paths.coordinator).value)["host"] == "b"


def test_a_coordinator_whose_watch_lags_reads_the_keys_and_stays(make: Make, monkeypatch) -> None:
    monkeypatch.setattr(lag, "GRACE_S", 0.1)
    monkeypatch.setattr(lag, "LAGGING_GRACE_S", 0.1)
    fleet = make()
    fleet.change()
    a = fleet.host("a")
    watch, shared = a.client.watch, fleet.paths.shared

    def lagging(*keys, **options):
        return watch(*(("/silent",) if keys == shared else keys), **options)

    monkeypatch.setattr(a.client, "watch", lagging)
    monkeypatch.setattr(lag.LagCheck, "pause_s", 0.1)
    assert a.ask() is None
    term = fleet.client.get(fleet.paths.coordinator).create_revision
    b = fleet.host("b")
    assert b.ask() == FULL
    a.done()
    b.hears(None)
    assert fleet.client.get(fleet.paths.coordinator).create_revision == term


def test_a_lost_slot_is_noticed(make: Make, caplog: pytest.LogCaptureFixture) -> None:
    fleet = make(lease_ttl_s=SHORT_S)
    fleet.change()
    a, b = fleet.host("a"), fleet.host("b")
    assert a.ask() is None
    (kv,) = fleet.client.get_prefix(fleet.paths.slots).kvs
    fleet.client.existing_lease(kv.lease).revoke()
    b.hears(None)
    wait_until(lambda: "was lost while this host changed" in caplog.text, "the renewal notices")
    a.done()
    assert list(fleet.slots().values()) == ["b"], "the slot of another host is not removed"


@pytest.mark.parametrize("server", STORES, indirect=True)
def test_a_bad_revision_stops_at_the_canary_and_halts(make: Make) -> None:
    fleet = make(max_concurrent=5, canary=("c1",), max_failures=0)
    c1, web = fleet.host("c1"), fleet.host("web")
    fleet.change(value="bad")
    assert web.ask() == "canary: c1"
    c1.hears(None)
    c1.done(SICK)
    halt = wait_until(fleet.halt, "the halt")
    assert (halt["host"], halt["resource"], halt["error"]) == ("c1", "web", "unhealthy: 502 second line")
    expected = f"halted: web of revision {halt['revision']} was rolled back on c1"
    web.hears(expected)
    fleet.change("db")
    assert web.ask("db") == expected, "the halt applies to the whole group"
    assert fleet.slots() == {}
    fleet.change(value="good")
    c1.hears(None)
    assert fleet.halt() is None and not fleet.client.get_prefix(fleet.paths.failures).kvs
    c1.done()
    web.hears(None)


def test_a_service_that_does_not_run_halts_no_group(make: Make) -> None:
    fleet = make(max_failures=0)
    booting, other = fleet.host("booting"), fleet.host("other")
    fleet.change()
    assert booting.ask() is None
    booting.done(PassOutcome(ROLLED_BACK, 1, verdict=Verdict.SERVICE))
    other.hears(None)
    assert fleet.halt() is None and not fleet.client.get_prefix(fleet.paths.failures).kvs


@pytest.mark.parametrize(
    "failure",
    [PassOutcome(ROLLED_BACK, 1, verdict=Verdict.SUSPECT), HealthError("sick")],
    ids=["suspect", "no rollback"],
)
def test_a_host_that_retries_ends_the_halt_that_it_caused(
    make: Make, failure: PassOutcome | AgentError
) -> None:
    fleet = make(max_concurrent=5, max_failures=0)
    a, b, c = (fleet.host(name) for name in "abc")
    fleet.change()
    assert a.ask() is None and b.ask() is None
    a.done(failure)
    b.done(failure)
    assert "halted" in str(c.ask()), "the change may be the cause"
    a.hears(None)
    a.done()
    b.hears(None)
    assert fleet.halt() is not None, "the failure of b still counts"
    b.done()
    c.hears(None)
    assert fleet.halt() is None and not fleet.client.get_prefix(fleet.paths.failures).kvs
    halt_group(fleet.client, fleet.paths, by="an operator", reason="", now=0.0)
    c.done(failure)
    c.hears("halted by an operator")


def test_a_halt_after_the_grant_still_holds(make: Make) -> None:
    fleet = make()
    a = fleet.host("a")
    fleet.client.put(fleet.paths.halt, json.dumps({"by": "operator", "host": "ann", "error": "freeze"}))
    fleet.change()
    assert a.ask() == "halted by ann: freeze"
    a.woken.clear()
    fleet.client.delete(fleet.paths.halt)
    wait_until(lambda: a.woken, "its turn")
    fleet.client.put(fleet.paths.halt, "{}")
    assert a.ask() is not None, "the halt is compared when the slot is taken"
    assert fleet.slots() == {}


def test_a_rollback_is_recorded_before_the_slot_is_released(make: Make, server: Server) -> None:
    """Also if the store is unavailable at that moment."""
    fleet = make(max_failures=0)
    fleet.change()
    a, b = fleet.host("a"), fleet.host("b")
    assert (a.ask(), b.ask()) == (None, FULL)
    server.stop()
    a.client._session.timeout_s = expiring(1.0)
    try:
        a.done(SICK)
    finally:
        a.client._session.timeout_s = REQUEST_S
        server.start()
    wait_until(lambda: fleet.slots() == {}, "the slot is free once the store is back")
    assert fleet.client.get_prefix(fleet.paths.failures).kvs
    wait_until(lambda: "halted" in str(b.ask()), "the halt")
    assert fleet.slots() == {}


def test_reports(make: Make) -> None:
    """Reports are written only after changes, several at once, and some of them end with their host."""
    fleet = make(lease_ttl_s=SHORT_S)
    host = fleet.host("web1")
    prefix = host.config.report.prefix
    fleet.client.put(resource_key(prefix, "web1", "removed"), "{}")
    fleet.client.put(resource_key(prefix, "web10", "other"), "{}")
    reporter = StoreReporter(host.config, host.client, settle_s=0.3)
    web = ResourceStatus("web", State.APPLYING, 5, 10.0, hash="h")
    reporter.changed(web)
    alive = wait_until(lambda: fleet.client.get(host_key(prefix, "web1")), "the host's key")
    assert alive.lease and parse_object(alive.value)["labels"] == {"role": "web"}
    key = resource_key(prefix, "web1", "web")
    first = wait_until(lambda: fleet.client.get(key), "the first report")
    assert first.lease == 0
    report = parse_object(first.value)
    assert report.pop("agent")["lease"] == str(alive.lease)
    assert report == {
        "state": "APPLYING", "revision": 5, "hash": "h", "since": 10.0, "error": "", "reload_pending": False,
        "drift": [], "keys": list(host.config.resources[0].ranges), "group": fleet.rollout.group,
    }  # fmt: skip
    assert fleet.client.get(resource_key(prefix, "web1", "removed")) is None
    assert fleet.client.get(resource_key(prefix, "web10", "other")) is not None
    for state in (State.PENDING, State.WAITING_SLOT, State.APPLYING):
        reporter.changed(ResourceStatus("web", state, 6, 11.0, hash="h"))
    reporter.changed(ResourceStatus("web", State.APPLYING, 6, 12.0, passes=9, hash="h"))
    reporter.changed(ResourceStatus("db", State.FAILED, 6, error="a\nb"))
    wait_until(lambda: fleet.client.get(resource_key(prefix, "web1", "db")), "the other's report")
    again = fleet.client.get(key)
    assert again is not None and again.version == 1, "a return to the reported state is not written"
    fleet.client.existing_lease(alive.lease).revoke()
    wait_until(lambda: fleet.client.get(host_key(prefix, "web1")), "a lost lease is replaced")
    reporter.changed(ResourceStatus("web", State.APPLIED, 7, 13.0))
    reporter.close()
    last = fleet.client.get(key)
    assert last is not None and parse_object(last.value)["state"] == "APPLIED", "the last state is written"
    assert fleet.client.get(host_key(prefix, "web1")) is None


def test_an_unexpected_exception_ends_neither_waiting_nor_reporting(
    make: Make, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    fleet = make()
    b = fleet.host("b")
    fleet.change()
    rule, bugs = driver.decide, iter([True])
    monkeypatch.setattr(
        driver, "decide", lambda *arguments: (next(bugs, False) and 1 / 0) or rule(*arguments)
    )
    assert b.ask() is None
    reporter = StoreReporter(b.config, b.client, settle_s=0.02)
    write, failing = reporter._write, iter([True])
    monkeypatch.setattr(reporter, "_write", lambda: (next(failing, False) and 1 / 0) or write())
    reporter.changed(ResourceStatus("web", State.APPLIED, 5))
    wait_until(lambda: fleet.client.get(resource_key(b.config.report.prefix, "b", "web")), "the report")
    reporter.close()
    assert {"rollout: unexpected", "report: unexpected"} <= {each.getMessage() for each in caplog.records}


def test_reports_after_the_store_was_unavailable(make: Make, server: Server) -> None:
    fleet = make()
    host = fleet.host("web1")
    reporter = StoreReporter(host.config, host.client, settle_s=0.02)
    key = resource_key(host.config.report.prefix, "web1", "web")
    reporter.changed(ResourceStatus("web", State.APPLIED, 5))
    wait_until(lambda: fleet.client.get(key), "a report")
    server.stop()
    try:
        for state in (State.APPLYING, State.FAILED):
            reporter.changed(ResourceStatus("web", state, 6))
            time.sleep(0.2)
    finally:
        server.start()
    wait_until(lambda: b"FAILED" in fleet.client.get(key).value, "the newest is written")  # type: ignore[union-attr]
    reporter.close()


def test_a_group_with_a_store_that_has_lost_its_data(tmp_path: Path) -> None:
    """The member restarts with an empty folder: slots, reports and leases are created again."""
    with start_server(STORES[-1], tmp_path) as server:
        fleet = Fleet(server.url, lease_ttl_s=SHORT_S)
        host = fleet.host("a")
        reporter = StoreReporter(host.config, host.client, settle_s=0.02)
        reporter.changed(ResourceStatus("web", State.APPLIED, 5))
        fleet.change()
        assert host.ask() is None
        key = resource_key(host.config.report.prefix, "a", "web")
        wait_until(lambda: fleet.client.get(key), "a report")
        server.stop()
        server.data_dir.rename(tmp_path / "old")
        server.start()
        wait_until(lambda: fleet.client.get(key), "the report is made again")
        host.done()
        fleet.change(key="b")
        host.hears(None)
        assert list(fleet.slots().values()) == ["a"]
        reporter.close()
        fleet.close()


@pytest.mark.parametrize(("pid_before", "pid_after", "bake_s"), [(7, 7, 3), (7, 8, 30), (0, 0, 30)])
def test_only_a_service_that_keeps_its_process_gets_the_bake_time_of_a_reload(
    make: Make, pid_before, pid_after, bake_s
) -> None:
    fleet = make()
    fleet.client.txn(success=[ops.delete(fleet.paths.policy), ops.delete(fleet.paths.policy_copy)])
    host, services = fleet.host("a"), [ServiceState("web", Activity.RUNNING, pid_before)]
    host.gate.plugins = SimpleNamespace(gather=lambda hook, **_: services)
    fleet.change()
    wait_until(lambda: host.ask() is None, "the slot")
    services[0] = replace(services[0], pid=pid_after)
    assert host.gate.bake(fleet.resource(), 0.0) == bake_s


@pytest.mark.parametrize(
    ("settings", "bake_s"),
    [
        ({"plugins": {"nginx": {}}}, 3),
        ({"plugins": {"haproxy": {}}}, 3),
        ({"plugins": {"database": {"pgbouncer": "port=6432"}}}, 3),
        ({"plugins": {"nginx": {}}, "has_full_bake": True}, 30),
        ({"plugins": {"nginx": {}, "files": {}}}, 30),
        ({"plugins": {"database": {}}}, 30),
        ({"plugins": {}}, 30),
    ],
    ids=str,
)
@pytest.mark.parametrize("known_by", [{"pid": 7}, {"keeps_process": True}], ids=str)
def test_only_the_reload_of_a_proxy_gets_the_short_bake_time(make: Make, known_by, settings, bake_s) -> None:
    fleet = make()
    fleet.client.txn(success=[ops.delete(fleet.paths.policy), ops.delete(fleet.paths.policy_copy)])
    host, resource = fleet.host("a"), replace(fleet.resource(), **settings)
    services = [ServiceState("web", Activity.RUNNING, **known_by)]
    host.gate.plugins = SimpleNamespace(gather=lambda hook, **_: services)
    fleet.change()
    wait_until(lambda: host.ask() is None, "the slot")
    assert host.gate.bake(resource, 0.0) == bake_s


def test_an_agent_without_resources_ends_the_rollout_of_its_last_one(make: Make, monkeypatch) -> None:
    monkeypatch.setattr("etcd_agent.rollout.coordinator.rules.abandonment.DEPLOYMENT_S", 0.0)
    fleet = make()
    state = fleet.paths.progress("web")
    fleet.client.put(state, json.dumps({"resource": "web", "number": 1, "state": "blocked", "failed": ["a"]}))
    host = fleet.host("a")
    host.gate = FleetGate(replace(host.config, resources=()), host.client, print)
    host.gate.join_without_resources()
    wait_until(lambda: json.loads(fleet.client.get(state).value).get("result") == "abandoned", "its end")
