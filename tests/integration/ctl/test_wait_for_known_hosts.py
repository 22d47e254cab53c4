"""`--wait` beside stopped agents, and for keys that no template reads. The hosts have default settings."""

import re
import signal
from types import SimpleNamespace

import pytest

from etcd_agent.disk.locks import is_locked
from etcd_client import Client
from etcd_fleet.operator import doubts, following, stopped_hosts
from tests.ctl import run_ctl
from tests.integration.fleet_support import AgentFleet
from tests.limits import expiring
from tests.servers import start_server
from tests.waiting import wait_until

TEMPLATE = "{{ getv('/app/value') }} {{ getv('/app/port', '80') }}\n"


@pytest.fixture(params=["group", "alone"])
def site(request, tmp_path, monkeypatch):
    with start_server("etcd-py", tmp_path) as server, AgentFleet(tmp_path, 2, [server.url]) as fleet:

        def ctl(command):
            done = run_ctl(server.url, *command.split())
            return done.returncode, done.stdout + done.stderr

        def stop(host):
            fleet.signal(host, signal.SIGTERM)
            wait_until(lambda: "1 alive" in ctl("fleet")[1], "the end of the agent")
            wait_until(lambda: not is_locked(str(tmp_path / host / "state")), "the end of its process")

        for host in fleet.names:
            text = fleet.config(host).read_text().replace("enabled = true\n", "")
            has_group = request.param == "group"
            fleet.config(host).write_text(
                text if has_group else re.sub(r"\[rollout\][^[]*\[.*\n[^[]*", "", text)
            )
            (tmp_path / host / "templates/app.j2").write_text(TEMPLATE)
        ctl("group set web --bake 0s --reload-bake 0s")
        ctl("put /app/value old")
        fleet.start(*fleet.names)
        wait_until(lambda: "2 APPLIED" in ctl("fleet")[1], "the reports")
        monkeypatch.setattr(stopped_hosts, "MOMENT_S", expiring(0.0))
        yield SimpleNamespace(ctl=ctl, stop=stop, fleet=fleet, has_group=has_group, url=server.url)


def test_a_stopped_host_fails_a_wait_only_while_it_lacks_the_value(site, monkeypatch):
    ctl = site.ctl
    site.stop("h01")
    if site.has_group:  # Alone, a host takes up to a minute to report a write that changes nothing.
        assert ctl("put /app/value old --wait --require-all")[0] == 0
    status, said = ctl("put /app/value new --wait")
    assert status == 8 and "no running agent: h01" in said and "fleet --forget h01" in said, said
    assert "next: on h01: systemctl start etcd-py-agent" in said
    assert ctl("put /app/value other --wait --allow-stopped")[0] == 0
    assert ctl("put /app/value old --wait")[0] == 0
    ctl("put /app/value new")
    if site.has_group:
        status, said = ctl("rollout status web --wait")
        assert status == 6 and "no running agent: h01" in said, said
        assert ctl("rollout status web --wait --allow-stopped")[0] == 0

    monkeypatch.setattr(stopped_hosts, "MOMENT_S", doubts.MOMENT_S * 10)
    awaited = following.doubt_about_stopped

    def restart(hosts):
        monkeypatch.setattr(following, "doubt_about_stopped", awaited)
        site.fleet.start("h01")
        return awaited(hosts)

    monkeypatch.setattr(following, "doubt_about_stopped", restart)
    assert ctl("put /app/value newer --wait")[0] == 0
    assert site.fleet.content("h01") == "newer 80\n"


def test_a_stopped_host_is_judged_after_a_compaction(site):
    assert site.ctl("put /app/port 81 --wait")[0] == 0
    wait_until(lambda: "2 APPLIED" in site.ctl("fleet")[1], "the reports")
    site.stop("h01")
    with Client(site.url) as client:
        client.compact(client.put("/other", "").revision)
    if site.has_group:
        status, said = site.ctl("rollout status web --wait")
        assert status == 0, said + site.ctl("get --prefix /_agents/status/h01")[1]
    assert site.ctl("del /app/port --wait")[0] == 8


def test_a_new_key_that_no_template_reads_has_its_own_status(site, monkeypatch):
    status, said = site.ctl("put /app/prot 81 --wait")
    assert status == 12 and "no template reads /app/prot" in said, said
    assert site.ctl("put /app/port 80 --wait")[0] == 0
    monkeypatch.setattr(following, "NO_READER", doubts.Doubt(doubts.NO_READER.reason, expiring(0.0)))
    assert site.ctl("put /pap/port 81 --wait")[0] == 12
