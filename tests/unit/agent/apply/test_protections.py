"""What `status`, the metrics and `--wait` say about the guards and the certificates of a resource."""

import time

import pytest

from etcd_agent import Probe, ProbeResult, Target, hookimpl
from etcd_agent.daemon.status import present_status, report
from etcd_agent.fleet.report import document_of
from etcd_agent.model.results import State
from etcd_fleet.protocol.reports import certificate_of, omitted_tests
from tests.renewals import MIDDLE, ROOT, pem
from tests.unit.agent.live import MemoryStore, metrics_of, running, with_metrics
from tests.unit.agent.support import load_config

UNTESTED = "applied without a probe or a health check"
HEALTH, COMMAND = "[health]\ncmd = 'true'\n", "[probe]\ncmd = 'true'\n"


def configured(folder, tables):
    text = f'[resource]\nkeys = ["/app"]\n[[template]]\nsrc = "t"\ndest = "{folder}/app"\nsensitive = true\n'
    return load_config(folder, {"app": f"{text}mode = '0600'\n{tables}"}, {"t": "{{ getv('/app/value') }}"})


@pytest.fixture
def shown(tmp_path, monkeypatch):
    """Applies a value, and returns the text of `status`, the report and the metrics."""

    def show(tables, value="1", plugins=()):
        config, store = with_metrics(configured(tmp_path, tables)), MemoryStore()
        store.put({"/app/value": value})
        with running(monkeypatch, config, store, *plugins) as live:
            document = document_of(live.wait(state=State.APPLIED), sensitive=True)
            lines = report(present_status(config.state_dir), alive=True, now=time.time())
            return "\n".join(lines), document, metrics_of(config)

    return show


@pytest.mark.parametrize(
    ("tables", "guards", "omitted"),
    [
        ("", "nothing", [UNTESTED]),
        ("[probe]", "nothing", [UNTESTED]),
        ("[check]\ncmd = 'true'", "check; neither", [UNTESTED]),
        (HEALTH + "[probe]", "health check", []),
        (HEALTH + COMMAND, "probe, health check", []),
        (HEALTH + COMMAND + "\nenabled = false", "health check", []),
    ],
)
def test_only_what_is_tried_counts(shown, tables, guards, omitted):
    status, document, _ = shown(tables)
    assert f"guarded by: {guards}" in status
    assert omitted_tests(document) == omitted


def test_a_probe_that_cannot_be_tried_is_named_and_protects_nothing(shown):
    class Plugin:
        @hookimpl
        def agent_targets(self):
            return [Target("db", "database", ("db1",))]

        @hookimpl
        def agent_probe(self):
            return [Probe("database", ProbeResult.CANNOT_BE_TRIED, cause="no driver")]

    document = shown("", plugins=[Plugin()])[1]
    assert document.pop("warnings") == ["cannot be tried: database: no driver"]
    assert omitted_tests(document) == [
        "applied, but its probe cannot be tried: database: no driver",
        UNTESTED,
    ]


@pytest.mark.parametrize(
    ("days", "is_overdue"),
    [((-60, 30.25), False), ((-70, 20.25), True), ((-3, 3.25), False), ((-90, -1.25), True)],
)
def test_the_expiry_of_a_certificate_shows(shown, tmp_path, monkeypatch, days, is_overdue):
    (tmp_path / "trusted").write_text(ROOT.crt)
    monkeypatch.setenv("SSL_CERT_FILE", str(tmp_path / "trusted"))
    status, document, metrics = shown("", pem(MIDDLE, MIDDLE, days=days))
    assert ("warning: the certificate" in status) == (certificate_of(document)[1] < time.time()) == is_overdue
    assert f'days_left{{file="{tmp_path}/app",resource="app"}} {days[1]:.1f}' in metrics
    assert not omitted_tests(document)


def test_a_chain_that_cannot_be_verified_is_named(shown):
    status, document, _ = shown("", pem(MIDDLE, MIDDLE))
    (line,) = omitted_tests(document)
    assert all("leads to no CA that this host trusts" in text for text in (status, line))
    assert "add a private CA to the host's trust store" in line
