"""The alerts and dashboards of packaging/monitoring, checked by promtool and by a Prometheus that scrapes
a cluster and an agent."""

from __future__ import annotations

import itertools
import json
import re
import subprocess
import time
from collections.abc import Iterator
from contextlib import ExitStack, suppress
from functools import partial
from pathlib import Path
from typing import Any, NamedTuple

import grpc
import pytest
import requests
import yaml

from etcd_server.transport.metrics.exposition import FIELDS
from tests.integration.fleet_support import AgentFleet
from tests.live_cluster import LiveCluster
from tests.markdown import ROOT
from tests.servers import free_ports
from tests.tls import Issuer
from tests.waiting import WAIT_S, wait_until

FOLDER = ROOT / "packaging/monitoring"
ALERTS = {
    rule["alert"]: rule
    for path in sorted(FOLDER.glob("rules/*.yml"))
    for group in yaml.safe_load(path.read_text())["groups"]
    for rule in group["rules"]
}
PANELS = [
    panel
    for path in sorted(FOLDER.glob("dashboards/*.json"))
    for panel in json.loads(path.read_text())["panels"]
]
SELECTOR = re.compile(r"\b(\w+)\{[^}]*\}")
ONLY_AFTER_FAULTS = {"etcd_debugging_server_alarms", "etcdpy_internal_errors_total"}
"""Metrics that have no series in a sound cluster."""


def promtool(*arguments: str | Path) -> None:
    done = subprocess.run(
        ["promtool", *arguments], capture_output=True, text=True, timeout=WAIT_S, check=False
    )
    assert done.returncode == 0, done.stdout + done.stderr


def test_each_alert_passes_its_own_test() -> None:
    files = sorted(FOLDER.glob("rule-tests/*.yml"))
    promtool("check", "rules", "--lint-fatal", *FOLDER.glob("rules/*.yml"))
    promtool("test", "rules", *files)
    tests = [test for path in files for test in yaml.safe_load(path.read_text())["tests"]]
    fired = {case["alertname"] for test in tests for case in test["alert_rule_test"] if case["exp_alerts"]}
    assert fired == ALERTS.keys()


class Watched(NamedTuple):
    """A Prometheus at `url`, and the cluster that it scrapes."""

    url: str
    cluster: LiveCluster

    def query(self, expression: str) -> list[Any]:
        """The series of an expression that have a number. The variables of Grafana are filled in."""
        filled = expression.replace("$__rate_interval", "5m").replace("$cluster", "main")
        answer = requests.get(f"{self.url}/api/v1/query", {"query": filled}, timeout=WAIT_S).json()
        assert answer["status"] == "success", (expression, answer)
        return [each for each in answer["data"]["result"] if each["value"][1] != "NaN"]

    def rules(self) -> list[Any]:
        groups = requests.get(f"{self.url}/api/v1/rules", timeout=WAIT_S).json()["data"]["groups"]
        return [rule for group in groups for rule in group["rules"]]


def configuration(members: list[str], agent: str) -> str:
    """The packaged prometheus.yml with these targets, the rules of this tree, and short intervals."""
    text = (FOLDER / "prometheus.yml").read_text().replace("/usr/share/etcd-py/monitoring", str(FOLDER))
    settings = yaml.safe_load(text.replace("15s", "1s"))
    for job, targets in zip(settings["scrape_configs"], (members, [agent]), strict=True):
        job["static_configs"][0]["targets"] = targets
    return yaml.safe_dump(settings)


def is_ready(url: str) -> bool:
    try:
        return requests.get(f"{url}/-/ready", timeout=WAIT_S).ok
    except requests.ConnectionError:
        return False


@pytest.fixture(scope="module")
def watched(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Watched]:
    """Three members, of which one has a certificate and an archive, and an agent."""
    folder = tmp_path_factory.mktemp("monitoring")
    own, agent, secure = (f"127.0.0.1:{port}" for port in free_ports(3))
    with ExitStack() as stack:
        cluster = stack.enter_context(LiveCluster(folder))
        first = cluster.members[0]
        certificate, key = Issuer(folder).issue("member")
        first.add_flags(
            "--listen-metrics-urls", f"https://{secure}", "--cert-file", certificate, "--key-file", key
        )
        first.add_flags("--archive-dir", str(folder / "archive"))
        (folder / "prometheus.yml").write_text(
            configuration([each.address for each in cluster.members], agent)
        )
        command = ["prometheus", "--log.level=warn", f"--web.listen-address={own}"]
        command += ["--config.file=prometheus.yml", "--storage.tsdb.path=series"]
        prometheus = stack.enter_context(subprocess.Popen(command, cwd=folder))
        stack.callback(prometheus.kill)
        cluster.start()
        fleet = stack.enter_context(AgentFleet(folder, 1, [first.url], f'http.metrics_listen = "{agent}"\n'))
        fleet.start("h00")
        wait_until(lambda: is_ready(f"http://{own}"), "Prometheus is ready")
        yield Watched(f"http://{own}", cluster)


def test_each_query_of_a_panel_has_data(watched: Watched) -> None:
    """The agent fails for lack of its key; then it alternates between a good value and a rollback."""
    empty = {target["expr"] for panel in PANELS for target in panel.get("targets", ())}
    assert len(empty) > 40
    wait_until(lambda: watched.query("etcd_agent_failures_total"), "the failure is scraped")
    until = time.monotonic() + 120
    for value in itertools.cycle((b"good", b"BAD")):
        with watched.cluster.members[0].calls() as calls, suppress(grpc.RpcError):  # during an election
            calls.put(b"/app/value", value)
        time.sleep(1)
        empty = {expression for expression in empty if not watched.query(expression)}
        if not empty or time.monotonic() > until:
            break
    assert not empty


def test_each_alert_is_evaluated_on_series_that_exist(watched: Watched) -> None:
    wait_until(lambda: all(rule["health"] == "ok" for rule in watched.rules()), "all rules are evaluated")
    assert {rule["name"] for rule in watched.rules()} == ALERTS.keys()
    selectors = {found[0]: found[1] for rule in ALERTS.values() for found in SELECTOR.finditer(rule["expr"])}
    assert {kind.name for *_, kind in FIELDS} >= ONLY_AFTER_FAULTS
    for selector, metric in selectors.items():
        # The codes of failed requests also have series only after a fault.
        sound = re.sub(r', grpc_code=~"[^"]*"', "", selector)
        # This agent has no TLS; the first hour and the deployments read the metrics of agents that have.
        if metric not in ONLY_AFTER_FAULTS and not re.match("etcd_agent_.*certificate", metric):
            wait_until(partial(watched.query, sound), selector)


def test_the_loss_of_the_quorum_raises_alerts(watched: Watched) -> None:
    for member in watched.cluster.members[1:]:
        member.kill()
    expected = {"EtcdPyMemberDown", "EtcdPyNoQuorum", "EtcdPyNoLeader"}
    wait_until(
        lambda: expected <= {rule["name"] for rule in watched.rules() if rule["alerts"]}, "the alerts", WAIT_S
    )
