"""Patroni as docs/how-to/patroni.md prints it. Each host writes through pgbouncer, HAProxy and a DSN."""

import json
import re
import time
from contextlib import contextmanager

import pytest

from tests import markdown
from tests.packages.booted.deployments.deployment import DOWN, MEMBERS, STATES, at_once
from tests.packages.booted.first_hour import follow

PAGE = markdown.read("docs/how-to/patroni.md")
ADDRESSES = {"db1": "10.0.0.5", "db2": "10.0.0.6"}
LEADER = "/service/main/leader"
WAYS = {"pgbouncer": 2, "haproxy": 2, "dsn": 5}
"""The most seconds from the leader's key until the service runs it. A DSN needs a promotion and a restart."""
RECOVERY_S = 4
"""How much longer writes may fail: for the promotion, pgbouncer's pause, and a client's last attempt."""
LEASE_S = int(re.search(r"ttl: (\d+)", PAGE)[1])
FILES = ("/etc/pgbouncer/databases.ini", "/etc/app/database.env", "/etc/haproxy/conf.d/haproxy-patroni.cfg")
MARK = "77777s"
LOGIN = json.loads(re.search(r"put /service/databases/app '(.*)'", PAGE)[1])
CHANGE = {
    "/service/databases/app": json.dumps(
        LOGIN | {group: {"application_name": MARK} for group in ("options", "pgbouncer")}
    ),
    "/service/backends/postgres/queue_timeout": MARK,
}
"""A person's harmless change, which puts MARK into each of FILES."""


def leader_of(deployment):
    return deployment.ctl(f"get {LEADER} --print-value-only")


def follow_section(deployment, heading, hosts=MEMBERS):
    places = {"On each host:": hosts, "On `m1`:": {"m1"} & set(hosts), "On each database host:": ADDRESSES}
    for block in markdown.blocks(markdown.section(PAGE, heading)):
        if saved := re.fullmatch(r"On each database host, save `(.*)`:", block.before):
            for name, address in ADDRESSES.items():
                text = block.text.replace("db1", name).replace(ADDRESSES["db1"], address)
                deployment.site[name].write(saved[1], text)
        else:
            names = [leader_of(deployment)] if block.before == "On the leader:" else places[block.before]
            at_once(lambda name, block=block: follow(deployment.site[name], block.text), names)


def set_up_hosts(deployment, hosts):
    for host in hosts:
        deployment.site[host].shell("systemctl start pgbouncer haproxy")
        deployment.start(host, "app", "postgres.py application", "EnvironmentFile=-/etc/app/database.env")
    follow_section(deployment, "3. Follow the leader", hosts)
    for host in hosts:
        deployment.start(host, "traffic", "postgres.py traffic")


@pytest.fixture(scope="module", autouse=True)
def patroni(deployment):
    at_once(deployment.boot, ADDRESSES)
    deployment.start("m1", "leader", f"records.py leader {LEADER}")
    follow_section(deployment, "1. Run Patroni on the store")
    table = "SET ROLE app; CREATE TABLE visits (at timestamp DEFAULT now())"
    deployment.site[leader_of(deployment)].shell(f"runuser -u postgres -- psql app -c '{table}'")
    follow_section(deployment, "2. Store the connection")
    with deployment.bake_time("1s"):  # The first rollouts would take minutes.
        set_up_hosts(deployment, MEMBERS)
        deployment.settle()


@pytest.fixture
def members(deployment):
    """The leader and its replica, once that replica streams and all hosts write."""
    deployment.site["m1"].wait_for("etcd-pyctl get --prefix /service/main/members/ | grep -q streaming")
    old = leader_of(deployment)
    for host in deployment.hosts:
        for way in WAYS:
            deployment.arrival_s(host, way, ADDRESSES[old])
    return old, *(ADDRESSES.keys() - {old})


def reached(deployment):
    return [sum(MARK in deployment.site[host].read(path) for host in deployment.hosts) for path in FILES]


def judge_arrival(deployment, new):
    """Measure from the new leader's key to each service that runs it, and to its first write there."""
    key_s = deployment.arrival_s("m1", "leader", new)

    def since_key(name):
        return lambda host: deployment.arrival_s(host, name, ADDRESSES[new]) - key_s

    for way, most_s in WAYS.items():
        deployment.measure(f"{way}: from the key until it runs", since_key(f"{way}.runs"), most_s)
        deployment.measure(f"{way}: from the key to a write", since_key(way), most_s + RECOVERY_S)


@contextmanager
def failover(deployment, new):
    """An event after which the group settles by itself, and in which no service leaves the new leader."""
    with deployment.event(WAYS):
        yield
        deployment.settle()
        for host in deployment.hosts:
            for way in WAYS:
                deployment.arrival_s(host, way, ADDRESSES[new])
                servers = [each for _, each in deployment.record(host, f"{way}.runs") if each != DOWN]
                later = set(servers[servers.index(ADDRESSES[new]) :])
                deployment.expect(later == {ADDRESSES[new]}, f"{host}: {way} has gone back: {servers}")


@pytest.mark.parametrize("state", STATES)
def test_a_switchover(deployment, members, state):
    _, new = members
    with failover(deployment, new), deployment.state(state, CHANGE, lambda: reached(deployment)):
        follow_section(deployment, "A failover")
        judge_arrival(deployment, new)


@pytest.mark.parametrize("state", STATES)
def test_a_killed_primary(deployment, members, state):
    """Its machine loses power, so no connection to it is closed or refused."""
    old, new = members
    with failover(deployment, new), deployment.state(state, CHANGE, lambda: reached(deployment)):
        deployment.site[old].cut_power()
        try:
            judge_arrival(deployment, new)
        finally:
            deployment.site[old].host.plug_in()
            deployment.site[old].start()


def gather_on(deployment, member):
    """Make a member the store's leader, and the member that the other hosts' agents watch."""
    address = deployment.site[member].host.address
    deployment.ctl(f"move-leader {member}")
    rule = f"ip daddr != {address} tcp dport 2379 ct state new reject with tcp reset"
    for host in (deployment.site[name] for name in MEMBERS if name != member):
        host.shell(f"nft 'table ip store {{ chain out {{ type filter hook output priority 0; {rule}; }}; }}'")
        try:
            host.shell("systemctl restart etcd-py-agent")
            host.wait_for("etcd-py-agent status")
        finally:
            host.shell("nft delete table ip store")


def test_a_member_dies_with_the_primary(deployment, members):
    """As if one machine had the primary and the store's leader. Its host is judged after its boot."""
    (old, new), member = members, MEMBERS[-1]
    lost = [deployment.site[old], deployment.site[member]]
    gather_on(deployment, member)
    with failover(deployment, new):
        deployment.hosts.remove(member)
        at_once(lambda computer: computer.cut_power(), lost)
        try:
            judge_arrival(deployment, new)
        finally:
            for computer in lost:
                computer.host.plug_in()
                computer.start()
            # These units are not enabled, so the agent finds them stopped, and must notice their start.
            deployment.site[member].shell("systemctl start nginx pgbouncer haproxy app traffic")
            deployment.hosts.append(member)


def test_the_undo_of_a_change_from_before_the_failover(deployment, members):
    _, new = members
    with deployment.bake_time("1s"), failover(deployment, new):
        deployment.write(CHANGE)
        deployment.settle()
        follow_section(deployment, "A failover")
        judge_arrival(deployment, new)
        for resource in ("haproxy-patroni", "pgbouncer"):
            deployment.ctl(f"rollout undo web --yes --resource {resource} --keys")
    assert not any(reached(deployment))


def test_no_leader_for_a_while(deployment, members):
    old, new = members
    with failover(deployment, new):
        try:
            for name in (new, old):
                deployment.site[name].shell("systemctl stop patroni")
            deployment.arrival_s("m1", "leader", "deleted")
            time.sleep(LEASE_S)  # The members' keys expire too.
            deployment.site[new].shell("systemctl start patroni")
            judge_arrival(deployment, new)
        finally:
            for name in (new, old):
                deployment.site[name].shell("systemctl start patroni")


@contextmanager
def using_only_m1(primary):
    """Keep Patroni away from the members that will restart.

    They forget its token and refuse its keepalive, as in etcd 3.7. At the end of its `retry_timeout`,
    Patroni takes that for a lost lock. The page names this limit.
    """
    rule = "ip daddr != 10.0.0.1 tcp dport 2379 reject with tcp reset"
    primary.shell(f"nft 'table ip store {{ chain out {{ type filter hook output priority 0; {rule}; }}; }}'")
    try:
        since = primary.shell("date +%s").strip()
        primary.wait_for(f"test $(journalctl -u patroni --since @{since} | grep -c 'with the lock') -ge 3")
        yield
    finally:
        primary.shell("nft delete table ip store")


def test_the_store_loses_its_quorum(deployment, members):
    with deployment.event(WAYS, most_failed_s=0), using_only_m1(deployment.site[members[0]]):
        for name in MEMBERS[1:]:
            deployment.site[name].shell("systemctl stop etcd-py")
        time.sleep(LEASE_S + RECOVERY_S)
        at_once(lambda name: deployment.site[name].shell("systemctl start etcd-py"), MEMBERS[1:])
        deployment.settle()
        assert leader_of(deployment) == members[0]


def test_a_new_host(deployment, members):
    """It joins during a halt, when the last completed rollout has another leader."""
    _, new = members
    with failover(deployment, new), deployment.state("halt", CHANGE, lambda: reached(deployment)):
        follow_section(deployment, "A failover")
        judge_arrival(deployment, new)
        deployment.boot("new").shell("yum -y install etcd-py-agent")
        deployment.ctl("invite agent new --group web | ssh new etcd-py-agent join")
        deployment.start("new", "traffic", "postgres.py traffic")
        set_up_hosts(deployment, ["new"])
        deployment.hosts.append("new")
        for way in WAYS:
            servers = {each for _, each in deployment.record("new", f"{way}.runs")}
            deployment.expect(servers <= {DOWN, ADDRESSES[new]}, f"the new host's {way} has run {servers}")
