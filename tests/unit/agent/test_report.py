"""The report of a host: which changes are written, what it must not contain, and its key."""

from __future__ import annotations

from contextlib import closing
from dataclasses import replace
from itertools import chain, cycle
from pathlib import Path
from unittest.mock import Mock

import pytest

from etcd_agent import Probe, ProbeResult
from etcd_agent.apply.service.probes import decide
from etcd_agent.config.agent_file import load
from etcd_agent.daemon.scheduler import Scheduler
from etcd_agent.errors import CheckError, ConfigError, StoreError
from etcd_agent.fleet import report
from etcd_agent.fleet.report import StoreReporter, check_prefixes, document_of, reader_of_reports
from etcd_agent.fleet.report_pace import is_news
from etcd_agent.fleet.sharing import Services, open_gate
from etcd_agent.masking.declared_secrets import DeclaredSecrets
from etcd_agent.model.results import (
    ROLLED_BACK,
    UNCHANGED,
    Entry,
    PassOutcome,
    ResourceStatus,
    Snapshot,
    State,
)
from etcd_agent.model.settings import Report, Retry, Rollout
from etcd_agent.store.keyspace import Mirror, View
from etcd_client import PermissionDenied, Unreachable
from etcd_client._tools.secrets import Secrets
from etcd_fleet.protocol.codec import parse_object
from etcd_fleet.protocol.paths import host_key
from etcd_fleet.protocol.records import MAX_ERROR
from tests.unit.agent.support import load_config
from tests.waiting import WAIT_S, wait_until

STATUS = ResourceStatus("web", State.APPLIED, 7, 10.0004, hash="abc", drift=("/etc/web.conf",))


def test_a_report() -> None:
    assert document_of(STATUS, sensitive=False) == {
        "state": "APPLIED", "revision": 7, "hash": "abc", "since": 10.0, "error": "", "reload_pending": False,
        "drift": ["/etc/web.conf"],
    }  # fmt: skip


@pytest.mark.parametrize("result", ProbeResult)
def test_a_sensitive_resource_shows_only_the_warnings_of_probes(result: ProbeResult) -> None:
    decision = decide([Probe("database", result, "db:1", "refused")], changed=(), worked=(), is_forced=False)
    warnings = (*decision.warnings_for(Mock(sensitive=True)), "a secret", "another secret")
    shown, hidden = document_of(replace(STATUS, warnings=warnings), sensitive=True)["warnings"]
    assert shown.endswith("database: db:1: refused") and "secret" not in hidden


def test_a_sensitive_resource_says_that_it_waits_for_accept_cluster() -> None:
    error = "another cluster answers: 8; a secret. If that is meant: etcd-py-agent accept-cluster"
    shown = document_of(
        ResourceStatus("db", State.FAILED, error=error, is_store_replaced=True), sensitive=True
    )["error"]
    assert "another cluster answers" in shown and "accept-cluster" in shown and "secret" not in shown


def test_an_error_is_one_short_line_and_empty_for_a_sensitive_resource() -> None:
    failed = replace(STATUS, state=State.FAILED, error="check: line 1\n  password=hunter2 " + "x" * 1000)
    error = document_of(failed, sensitive=False)["error"]
    assert error.startswith("check: line 1 password=") and len(error) == MAX_ERROR
    assert "hunter2" not in str(document_of(failed, sensitive=True))
    assert document_of(STATUS, sensitive=True)["error"] == ""


def test_which_changes_are_reported() -> None:
    first = document_of(STATUS, sensitive=False)
    assert is_news(None, first)
    assert not is_news(first, first)
    later = replace(STATUS, revision=8, since=11.0, passes=5, waiting="settling", due_at=3.0)
    assert not is_news(first, document_of(later, sensitive=False))
    for change in (
        {"state": State.PENDING},
        {"error": "x"},
        {"hash": "d"},
        {"drift": ()},
        {"reload_pending": True},
    ):
        assert is_news(first, document_of(replace(STATUS, **change), sensitive=False)), change


def test_names_are_one_part_of_a_key() -> None:
    assert host_key("/_agents/status", "a/b c") == "/_agents/status/a%2Fb%20c"
    assert (
        parse_object(b"[]") == {}
        and parse_object(b"\xff") == {}
        and parse_object(b'{"state":1}') == {"state": 1}
    )


def watching(folder, keys):
    text = f'[resource]\nkeys = ["{keys}"]\n[[template]]\nsrc = "a.j2"\ndest = "{folder}/a"\n'
    return load_config(folder, {"web": text}, {"a.j2": ""})


def test_an_agent_reports_unless_it_is_told_not_to(tmp_path: Path) -> None:
    (tmp_path / "agent.toml").write_text("")
    assert load(str(tmp_path / "agent.toml")).report.enabled
    (tmp_path / "agent.toml").write_text("report.enabled = false")
    assert not load(str(tmp_path / "agent.toml")).report.enabled


@pytest.mark.parametrize("keys", ["/_agents/status/web1", "/_agents"])
def test_a_host_that_reads_the_reports_writes_none(tmp_path: Path, keys: str, caplog) -> None:
    config, client = replace(watching(tmp_path, keys), report=Report()), Mock()
    with closing(Services(config, client, print)) as services:
        services.offer(config)
    assert "web.toml reads /_agents/status, so this host writes no reports" in caplog.text
    assert not client.method_calls


def test_a_resource_of_all_keys_does_not_get_the_reports(tmp_path: Path) -> None:
    config = watching(tmp_path, "/")
    assert reader_of_reports(config) is None
    assert reader_of_reports(replace(config, report=Report(prefix="/elsewhere")))
    entries = {"/a": Entry(b"1", 2), "/_agents/status/web1": Entry(b"{}", 3)}
    view = View(config.resources[0], Snapshot(1, 3, entries))
    assert (view.keys(), view.revision) == (["/a"], 2)
    assert Mirror([""]).apply(3, [("/_agents/status/web1", Entry(b"{}", 3))]) == set()
    with pytest.raises(ConfigError, match=r"web\.toml: watches /, which meets rollout\.prefix"):
        check_prefixes(replace(config, rollout=Rollout("web")))


def test_a_refusal_is_logged_once_also_after_an_outage(tmp_path: Path, caplog, monkeypatch) -> None:
    monkeypatch.setattr(report, "backoff_s", lambda *_: 0.0)
    errors = chain([Unreachable("no route")], cycle([PermissionDenied("permission denied")]))
    client = Mock(timeout_s=WAIT_S, get_prefix=Mock(side_effect=errors))
    with closing(StoreReporter(watching(tmp_path, "/a"), client, settle_s=0.0)):
        wait_until(lambda: client.get_prefix.call_count > 5)
    outage, refusal = (each.getMessage() for each in caplog.records if each.levelname == "WARNING")
    assert "no route" in outage and "etcd-py-agent roles" in refusal and "goes on without reports" in refusal


def test_canaries_need_reports(tmp_path: Path) -> None:
    config = load_config(tmp_path, {}, {})
    lonely = replace(config, rollout=Rollout("web", canary=("c1",)), report=Report(enabled=False))
    with pytest.raises(ConfigError, match=r"rollout\.canary excludes \[report\] enabled = false"):
        open_gate(lonely, Mock(), print)


def test_a_pass_without_keys_is_not_reported_as_applied(tmp_path: Path) -> None:
    """The store has not answered yet, and the host has never applied anything."""
    text = f'[resource]\nkeys = ["/a"]\n[[template]]\nsrc = "a.j2"\ndest = "{tmp_path}/a"\n'
    (resource,) = load_config(tmp_path, {"web": text}, {"a.j2": ""}).resources
    said: list[ResourceStatus] = []
    scheduler = Scheduler(Retry(), 600, "retry", random=lambda: 0.5, clock=lambda: 9.0, on_status=said.append)
    scheduler.set_resources([resource], 0.0)
    scheduler.due(0.0)
    scheduler.started(resource, 0.0)
    scheduler.finished(resource, PassOutcome(UNCHANGED, 0), 0.1, pending=False, complete=False)
    assert State.APPLIED not in {status.state for status in said}
    scheduler.changed(resource, 0.2)
    scheduler.due(0.2)
    scheduler.started(resource, 0.2)
    scheduler.finished(resource, PassOutcome(UNCHANGED, 5, hash="h"), 0.3, pending=False, complete=True)
    assert (said[-1].state, said[-1].revision) == (State.APPLIED, 5)


def test_a_revision_is_reported_only_after_a_change_of_the_keys(tmp_path: Path, monkeypatch) -> None:
    monkeypatch.setattr(StoreReporter, "_run", lambda _: None)
    monkeypatch.setattr(StoreReporter, "_renewed_lease", Mock())
    monkeypatch.setattr(StoreReporter, "_check_stored_keys", Mock())
    client, clock = Mock(), Mock(return_value=0.0)
    reporter = StoreReporter(load_config(tmp_path, {}, {}), client, clock=clock)
    for revision, mark, writes in ((7, (5, 2), 1), (8, (5, 2), 1), (9, (5, 1), 2), (10, (5, 1), 2)):
        reporter.changed(replace(STATUS, revision=revision, since=revision))
        reporter.saw_keys("web", mark)
        clock.return_value += 600
        reporter._write()
        assert client.txn.call_count == writes


def test_declared_secrets_are_in_no_result() -> None:
    def keys(password: bytes) -> Snapshot:
        return Snapshot(1, 2, {"/app/password": Entry(password, 2), "/app/host": Entry(b"db.example", 2)})

    read = Mock(side_effect=[StoreError("down"), Secrets({"/app": ["password"]}), StoreError("down")])
    declared, text = DeclaredSecrets(read), "Tulip8garden, Rose9meadow at db.example"
    declared.cleaned("web", keys(b"Tulip8garden"), PassOutcome(UNCHANGED, 2))
    assert not read.called
    for shown in ("***, *** at ***", "***, *** at db.example"):
        assert str(declared.cleaned("web", keys(b"Rose9meadow"), CheckError(text))) == shown
    outcome = PassOutcome(ROLLED_BACK, 2, error=text).with_findings(
        held=text, unhealthy=text, warnings=(text,)
    )
    assert str(declared.cleaned("web", None, outcome)).count(shown) == 4
