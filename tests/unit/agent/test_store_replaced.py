"""The store is restored from a backup, or emptied, with the same cluster ID: changes are held until
they are accepted."""

from __future__ import annotations

import logging
from pathlib import Path

import pytest

from etcd_agent.daemon.control import Order
from etcd_agent.errors import GuardError, StoreError
from etcd_agent.model.results import APPLIED, ROLLED_BACK, State
from etcd_agent.model.settings import AgentConfig
from tests.unit.agent.live import LiveAgent, MemoryStore, running
from tests.unit.agent.support import KEY, Host, configure, load_config, snapshot
from tests.waiting import WAIT_S, wait_until

RETRY = '[backend.retry]\nbackoff = "10ms"\nmax_backoff = "50ms"\n'


@pytest.fixture
def config(tmp_path: Path) -> AgentConfig:
    return configure(tmp_path, head=RETRY)


def order(live: LiveAgent, kind: str) -> str:
    given = Order(kind)
    live.agent.give(given)
    return str(given.answer.get(timeout=WAIT_S)["message"])


@pytest.mark.parametrize("values", [{KEY: "old", "/app/other": "x"}, {}], ids=["restored", "emptied"])
def test_changes_are_held_until_the_store_is_accepted(
    tmp_path: Path,
    config: AgentConfig,
    monkeypatch: pytest.MonkeyPatch,
    caplog: pytest.LogCaptureFixture,
    values: dict[str, str],
) -> None:
    caplog.set_level(logging.INFO)
    file, store = tmp_path / "a.conf", MemoryStore()
    store.revision = 100
    store.put({KEY: "new"})
    with running(monkeypatch, config, store) as live:
        live.wait(state=State.APPLIED, revision=101)
        store.restore(values, 50)
        wait_until(
            lambda: "accept-cluster" in live.agent.status().store_error, "the status names the command"
        )
        store.put({KEY: "newer"})
        live.agent.reload()  # must not accept it
        wait_until(lambda: "configuration loaded again" in caplog.text, "the reload")
        assert "accept-cluster" in live.agent.status().store_error and file.read_text() == "new\n"
        assert order(live, "accept-cluster") == "cluster 7 is accepted"
        wait_until(lambda: file.read_text() == "newer\n", "it is followed")
        live.wait(state=State.APPLIED, revision=51)
        wait_until(lambda: not live.agent.status().store_error, "all is well")
        store.put({KEY: "newest"})
        wait_until(lambda: file.read_text() == "newest\n", "and so is what comes after it")
    warnings = [record.message for record in caplog.records if record.levelno == logging.WARNING]
    assert sum("revision 50, but revision 101" in each for each in warnings) == 1, "logged once"
    with running(monkeypatch, config, store) as live:
        live.wait(state=State.APPLIED, revision=52)


def test_an_agent_that_starts_later_knows_its_last_applied_revision(
    tmp_path: Path, config: AgentConfig, monkeypatch: pytest.MonkeyPatch
) -> None:
    Host(tmp_path, config).applier.run(config.resources[0], snapshot({KEY: "new"}, 100))
    store = MemoryStore()
    store.restore({KEY: "old"}, 50)
    with running(monkeypatch, config, store) as live:
        wait_until(lambda: "accept-cluster" in live.agent.status().store_error, "it is held")
        assert order(live, "accept-cluster") == "cluster 7 is accepted"
        wait_until(lambda: (tmp_path / "a.conf").read_text() == "old\n", "it is followed")


def test_no_cluster_is_called_accepted_while_the_store_is_away(config, monkeypatch):
    store = MemoryStore()
    store.put({KEY: "new"})
    with running(monkeypatch, config, store) as live:
        live.wait(state=State.APPLIED)
        store.is_away = True
        store.restore({}, 1)
        wait_until(lambda: "refused" in live.agent.status().store_error, "the outage")
        assert order(live, "accept-cluster").startswith("no other cluster has answered")
    with running(monkeypatch, config, store) as live:
        wait_until(lambda: live.agent.status().store_error, "the outage")
        live.agent.give(given := Order("accept-cluster"))
        assert given.answer.get(timeout=WAIT_S)["exit_status"] == 1


@pytest.mark.parametrize("denied", ["/a", "/z"])
def test_the_new_cluster_is_accepted_beside_keys_that_it_does_not_let_the_agent_read(
    tmp_path, monkeypatch, denied
):
    class Restored(MemoryStore):
        def read(self, tops, above=None):
            if self.cluster_id == 8 and any(top.startswith(f"{denied}/") for top in tops):
                raise StoreError("store: permission denied")
            return super().read(tops, above)

    def resource(prefix):
        template = f'[[template]]\nsrc = "a.j2"\ndest = "{tmp_path}{prefix}.conf"\n'
        return f'[resource]\nprefix = "{prefix}"\nkeys = ["/value"]\n{template}'

    resources = {"app": resource("/app"), "other": resource(denied)}
    config, store = load_config(tmp_path, resources, {"a.j2": '{{ getv("/value") }}'}, RETRY), Restored()
    store.put({KEY: "new", f"{denied}/value": "new"})
    with running(monkeypatch, config, store) as live:
        wait_until(lambda: all(each.state is State.APPLIED for each in live.agent.status().resources), "both")
        wait_until(lambda: len(store.watches) == 2, "the watches")
        store.cluster_id = 8
        store.restore({KEY: "old"}, 50)
        wait_until(lambda: any(each.is_store_replaced for each in live.agent.status().resources), "a refusal")
        assert order(live, "accept-cluster") == "cluster 8 is accepted"
        wait_until(lambda: (tmp_path / "app.conf").read_text() == "old", "it is followed")


def test_it_is_followed_at_once_if_so_configured(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    config = configure(tmp_path, head=f"{RETRY}[safety]\naccept_cluster = true\n")
    store = MemoryStore()
    store.revision = 100
    store.put({KEY: "new"})
    with running(monkeypatch, config, store) as live:
        live.wait(state=State.APPLIED, revision=101)
        store.restore({KEY: "old"}, 50)
        wait_until(lambda: (tmp_path / "a.conf").read_text() == "old\n", "it is followed")
        live.wait(state=State.APPLIED, revision=50)
    assert "its present keys are accepted, at revision 50" in caplog.text


def test_a_restored_store_is_accepted_once_it_exceeds_the_lost_revision(
    tmp_path: Path, config: AgentConfig, monkeypatch: pytest.MonkeyPatch
) -> None:
    store = MemoryStore()
    store.revision = 100
    store.put({KEY: "new", "/app/value/below": "1"})
    with running(monkeypatch, config, store) as live:
        live.wait(state=State.APPLIED, revision=101)
        store.restore({KEY: "old"}, 99)
        wait_until(lambda: live.agent.status().store_error, "it is held")
        for number in range(3):
            store.put({"/app/value/else": str(number)})
        wait_until(lambda: (tmp_path / "a.conf").read_text() == "old\n", "nothing of the old store is left")


@pytest.mark.parametrize("cluster_id", [7, 8])
def test_the_acceptance_lasts_until_keys_of_that_store_are_in_force(
    tmp_path: Path, config: AgentConfig, cluster_id: int
) -> None:
    host = Host(tmp_path, config)

    def run(value, revision):
        return host.applier.run(host.resource, snapshot({KEY: value}, revision, cluster_id)).kind

    host.applier.run(host.resource, snapshot({KEY: "lost"}, 100))
    host.applier.accept(cluster_id)
    assert (run("SICK", 50), run("mended", 51)) == (ROLLED_BACK, APPLIED)
    with pytest.raises(GuardError, match="accept-cluster"):
        run("older", 40)
