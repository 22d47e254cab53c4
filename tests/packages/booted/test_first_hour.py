"""docs/tutorials/first-hour.md is run line by line, behind firewalld. The tests run in this order."""

from __future__ import annotations

from concurrent.futures import ThreadPoolExecutor

from tests import markdown
from tests.packages.booted.computer import ETCDCTL
from tests.packages.booted.first_hour import PAGE, PLACES, follow_blocks, prepare

CA = "/etc/etcd-py-agent/agent.login/ca.crt"
AS_AGENT = (
    "env ETCDCTL_USER=agent-app1:$(cat /etc/etcd-py-agent/agent.login/password) "
    f"{ETCDCTL} --cacert {CA} --endpoints https://10.0.0.2:2379"
)


def test_the_number_of_commands():
    def count(text):
        return sum(block.text.count("$ ") * len(PLACES[block.before]) for block in markdown.blocks(text))

    assert count(PAGE[PAGE.index("## 1. ") : PAGE.index("## Change a key")]) == 20
    assert count(markdown.section(PAGE, "One more host")) == 3


def test_the_first_hour(site):
    with ThreadPoolExecutor() as at_once:
        list(at_once.map(prepare, site.values()))
    site["m2"].shell("firewall-cmd --zone=internal --change-interface=eth0")
    site["m2"].shell("firewall-cmd --zone=internal --add-service=http")
    follow_blocks(site, PAGE)


def test_the_monitoring(site):
    rules = site["m1"].shell("curl -fs localhost:9090/api/v1/rules")
    assert "EtcdPyNoLeader" in rules and "EtcdPyAgentDown" in rules
    assert "etcd_agent_certificate_days_left{" in site["m1"].shell("curl -fs 10.0.0.2:9480/metrics")
    assert "404" in site["m1"].refuses("curl -fsS 10.0.0.2:9480/status")
    folder = "$(sed -n 's/ *path: //p' /usr/share/etcd-py/monitoring/grafana-dashboards.yml)"
    assert site["m1"].shell(f"ls {folder}").split() == ["fleet.json", "server.json"]


def test_the_timers_work(site):
    site["m2"].shell("systemctl start etcd-py-renew etcd-py-backup")
    assert (
        site["m2"].shell("systemctl is-enabled etcd-py-renew.timer etcd-py-backup.timer") == "enabled\n" * 2
    )
    assert "invitation-" not in site["m2"].shell("etcd-pyctl user list")


def test_secrets_are_private(site):
    member = site["m2"]
    secrets = "-name '*.key' -o -name password -o -name member.json"
    assert member.shell(f"find /etc/etcd-py* \\( {secrets} \\) -printf '%m '") == "600 " * 6
    assert "denied" in member.refuses("runuser -u etcd-py cat /etc/etcd-py/ca/ca.key")
    logs = member.shell("journalctl --no-pager; cat /var/log/etcd-py/audit.log")
    assert member.shell("etcd-pyctl profile password").strip() not in logs


def test_a_stranger_is_refused(site):
    stranger, curl = site["admin"], f"curl -sS --cacert {CA} https://10.0.0.1:2379"
    stranger.shell(f"{curl}/console/ -f -o /dev/null")
    for call in ("range", "put"):
        assert "user name is empty" in stranger.shell(f"""{curl}/v3/kv/{call} -d '{{"key": "YQ=="}}'""")
    for request in ("keys/", "keys/a -X PUT -d value=1"):
        assert "401" in stranger.refuses(f"{curl}/v2/{request} -f")
    for url in ("https://10.0.0.1:2380/members", "10.0.0.1:2381/metrics", "10.0.0.1:9480/metrics"):
        stranger.refuses(f"curl -fsk {url}")


def test_an_agent_has_only_its_prefixes_until_it_is_revoked(site):
    host = site["admin"]
    assert "EUR" in host.shell(f"{AS_AGENT} get /shop/currency")
    for request in ("get --prefix /nginx/", "put /shop/currency USD", "put /_agents/status/m1 x"):
        assert "permission denied" in host.refuses(f"{AS_AGENT} {request}")
    site["m1"].wait_for("etcd-pyctl rollout status shop --wait")  # Its first files may still be baking.
    site["m1"].shell("etcd-pyctl revoke agent app1 && etcd-pyctl put /shop/currency USD")
    assert "authentication failed" in host.refuses(f"{AS_AGENT} get /shop/currency")
    site["m1"].wait_for("etcd-pyctl doctor")
    assert "EUR" in host.read("/etc/shop/settings.json")
