"""A host leaves its load balancers around a restart. The oracle is the list of instances that proxies get."""

import threading
from dataclasses import replace
from itertools import count

import pytest

from etcd_agent.apply.service.traffic import FOLLOW_S
from etcd_agent.daemon.passes import builtin_plugins, make_applier
from etcd_agent.hooks.loader import PluginSet
from etcd_agent.hooks.specs import hookimpl
from etcd_agent.model.results import APPLIED, ROLLED_BACK, Problem
from etcd_agent.model.service import Activity, ServiceState
from etcd_agent.model.settings import ServiceConfig
from etcd_client import Client, PermissionDenied
from etcd_client.registry import dump, find
from tests.ctl import run_ctl
from tests.servers import start_server
from tests.unit.agent.support import KEY, Crash, configure, snapshot
from tests.waiting import FOREVER_S, WAIT_S, wait_until

_numbers = count()


@pytest.fixture(scope="module")
def server(tmp_path_factory):
    with start_server("etcd-py", tmp_path_factory.mktemp("server")) as running:
        yield running


class Shop:
    """A service with its own folder of instances."""

    def __init__(self, server, client, folder):
        self.url, self.client, self.folder = server.url, client, folder
        self.prefix = f"/services/shop{next(_numbers)}/"
        self.lease = client.lease(int(FOREVER_S))

    def register(self, name):
        self.client.put(self.prefix + name, dump(f"{name}:8080", {}), lease=self.lease.lease_id)

    def host(self, name, reload='action = "restart"', /, **service):
        self.register(name)
        return Host(self, name, reload, {"name": "shop", **service})

    @property
    def serving(self):
        return "".join(endpoint.name for endpoint in find(self.client, self.prefix))

    def ctl(self, verb, name):
        done = run_ctl(self.url, "service", verb, self.prefix, name)
        assert (done.returncode, done.stderr) == (0, "")


@pytest.fixture
def shop(server, tmp_path):
    with Client(server.url) as client:
        yield Shop(server, client, tmp_path)


class Host:
    """A host whose unit is a plugin. `restarts`: the value, who served, and how long the agent had waited."""

    def __init__(self, shop, name, reload, service):
        self.shop, self.folder = shop, shop.folder / name
        self.folder.mkdir()
        config = configure(self.folder, f"[reload]\n{reload}")
        own = ServiceConfig(source="shop.toml", address=f"{name}:8080", key=shop.prefix + name, **service)
        self.config = replace(config, nodes=(shop.url,), services=(own,))
        self.value, self.revision, self.is_down = "", 10, False
        self.on_sleep = self.on_restart = bool
        self.restarts, self.slept_s = [], 0.0
        self.start_agent()
        self.is_down = True
        self.apply("first")
        self.is_down = False

    def start_agent(self):
        plugins = PluginSet(self.config.plugins, [*builtin_plugins(), ("shop", self)])
        self.applier = make_applier(self.config, plugins, sleep=self._sleep)

    def _sleep(self, seconds):
        self.slept_s += seconds
        self.on_sleep()

    def apply(self, value=None):
        if value is not None:
            self.written, self.revision, self.restarts, self.slept_s = value, self.revision + 1, [], 0.0
        return self.applier.run(self.config.resources[0], snapshot({KEY: self.written}, self.revision))

    @hookimpl
    def agent_observe(self):
        return [ServiceState("shop.service", Activity.STOPPED if self.is_down else Activity.RUNNING)]

    @hookimpl
    def agent_reload(self):
        self.value = (self.folder / "a.conf").read_text().strip()
        self.restarts.append((self.value, self.shop.serving, self.slept_s > FOLLOW_S / 2))
        self.on_restart()
        return "restarted"

    @hookimpl
    def agent_health(self):
        return Problem("answers 500") if self.value == "bad" else None


def test_a_restart_is_drained_until_the_service_is_healthy(shop):
    a, _ = shop.host("a"), shop.host("b")
    assert (a.apply("good").kind, a.restarts, shop.serving) == (APPLIED, [("good", "b", True)], "ab")
    assert a.slept_s <= 10
    assert a.apply("bad").kind is ROLLED_BACK
    assert (a.restarts, shop.serving) == ([("bad", "b", True), ("good", "b", True)], "ab")


@pytest.mark.parametrize(
    ("reload", "service", "serving"),
    [
        ('action = "restart"', {"name": "web", "unit": "shop"}, "b"),
        ('action = "restart"', {"name": "shop", "unit": "other.service"}, "ab"),
        ('action = "restart"', {"name": "web"}, "ab"),
        ('action = "reload"', {}, "ab"),
    ],
)
def test_only_the_restarted_service_is_drained(shop, reload, service, serving):
    a, _ = shop.host("a", reload, **service), shop.host("b")
    a.apply("good")
    assert a.restarts == [("good", serving, serving == "b")]


def test_the_last_instance_is_never_drained(shop):
    a, _ = shop.host("a"), shop.host("b")
    shop.ctl("drain", "b")
    (warning,) = a.apply("good").findings.warnings
    assert a.restarts == [("good", "a", False)] and "restarted in the traffic" in warning


def test_the_last_instance_waits_for_the_restart_of_another(shop):
    a, b = shop.host("a"), shop.host("b")
    is_waiting, may_go_on = threading.Event(), threading.Event()
    b.on_sleep = lambda: (is_waiting.set(), may_go_on.wait(WAIT_S))
    second = threading.Thread(target=b.apply, args=("good",))
    a.on_restart = lambda: (second.start(), is_waiting.wait(WAIT_S))
    a.apply("good")
    may_go_on.set()
    second.join(WAIT_S)
    assert (a.restarts, b.restarts, shop.serving) == ([("good", "b", True)], [("good", "a", True)], "ab")


@pytest.mark.parametrize("is_during_the_restart", [False, True])
def test_a_persons_drain_stays(shop, is_during_the_restart):
    a, _ = shop.host("a"), shop.host("b")
    if is_during_the_restart:
        a.on_restart = lambda: shop.ctl("drain", "a")
    else:
        shop.ctl("drain", "a")
    assert (a.apply("good").kind, shop.serving) == (APPLIED, "b")


def test_a_repair_waits_for_no_drain(shop):
    a, _ = shop.host("a"), shop.host("b")
    a.apply("good")
    (a.folder / "a.conf").write_text("edited")
    a.restarts, a.slept_s = [], 0.0
    a.apply()
    assert a.restarts == [("good", "ab", False)]


def test_a_change_of_a_failing_service_waits_for_no_drain(shop):
    a, _ = shop.host("a"), shop.host("b")
    a.value = "bad"
    assert (a.apply("good").kind, a.restarts) == (APPLIED, [("good", "ab", False)])


def test_an_undo_is_drained_without_a_wait(shop, monkeypatch):
    a, _ = shop.host("a"), shop.host("b")
    a.apply("wrong")
    monkeypatch.setattr("etcd_agent.apply.carry_out.load._is_put_back", lambda work, content: True)
    assert (a.apply("first").kind, a.restarts, shop.serving) == (APPLIED, [("first", "b", False)], "ab")


def test_a_rollback_by_hand_waits_for_no_drain(shop):
    a, _ = shop.host("a"), shop.host("b")
    a.apply("wrong")
    a.restarts, a.slept_s = [], 0.0
    a.applier.roll_back(a.config.resources[0], None, None)
    assert a.restarts == [("first", "ab", False)]


def test_a_denied_drain_stops_no_change(shop, monkeypatch):
    a, _ = shop.host("a"), shop.host("b")

    def deny(*arguments):
        raise PermissionDenied("permission denied")

    monkeypatch.setattr(Client, "txn", deny)
    outcome = a.apply("good")
    assert (outcome.kind, a.restarts) == (APPLIED, [("good", "ab", False)])
    assert "was not drained" in outcome.findings.warnings[0]


def test_an_instance_stays_drained_until_it_has_registered_again(shop):
    a, _ = shop.host("a"), shop.host("b")
    a.on_restart = lambda: shop.client.delete(f"{shop.prefix}a")
    assert a.apply("good").kind is APPLIED
    assert shop.client.get(f"{shop.prefix}_drained/a").lease
    shop.register("a")
    wait_until(lambda: shop.serving == "ab", "the end of the drain")


def test_no_host_waits_for_an_instance_that_stays_broken(shop):
    a, b = shop.host("a"), shop.host("b")
    a.on_restart = lambda: setattr(a, "value", "bad")
    assert a.apply("good").kind is ROLLED_BACK and shop.serving == "b"
    shop.client.delete(f"{shop.prefix}a")
    wait_until(lambda: shop.client.get(f"{shop.prefix}_drained/a") is None, "the end of the drain")
    b.apply("good")
    assert b.restarts == [("good", "b", False)]


def commands(folder):
    return f'action = "restart"\nbefore = "echo before >>{folder}/log"\nafter = "echo after >>{folder}/log"'


def test_other_load_balancers_are_told_before_and_after(shop):
    a, log = shop.host("a", commands(shop.folder)), shop.folder / "log"
    a.on_restart = lambda: log.write_text(f"{log.read_text()}{a.value}\n")
    a.apply("good")
    a.apply("bad")
    assert log.read_text().split() == ["before", "good", "after", "before", "bad", "good", "after"]


def test_after_is_repeated_until_it_succeeds(shop):
    gate, done = shop.folder / "gate", shop.folder / "done"
    a = shop.host("a", f'before = "false"\nafter = "test -e {gate} && touch {done}"')
    outcome = a.apply("good")
    assert outcome.kind is APPLIED
    assert [each.split(":")[0] for each in outcome.findings.warnings] == ["reload.before", "reload.after"]
    gate.touch()
    wait_until(done.exists, "the command's success")


def test_the_next_run_of_a_killed_agent_puts_the_host_back(shop):
    a, _ = shop.host("a", commands(shop.folder)), shop.host("b")

    def kill():
        raise Crash("killed")

    a.on_sleep = kill
    with pytest.raises(Crash):
        a.apply("good")
    assert shop.serving == "b" and shop.client.get(f"{shop.prefix}_drained/a").lease
    a.on_sleep = bool
    a.start_agent()
    a.apply()
    assert (a.value, shop.serving) == ("good", "ab")
    assert (shop.folder / "log").read_text().split()[-1] == "after"
