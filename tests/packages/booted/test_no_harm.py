"""The judge of the agent's guarantees: each kind of service meets each event, under a real systemd.

It looks only at what a user sees: the answers that a client gets, the starts of each unit, the files, and
`etcd-py-agent status`. The tests run in the order of this file. `make test-release` runs all events, and CI
those in tests/levels/ci.toml.
"""

import json
import os
import time
from contextlib import contextmanager, suppress
from pathlib import Path

import pytest

from tests.limits import REQUEST_S
from tests.packages.booted.computer import ETCDCTL
from tests.packages.booted.judge.services import (
    JOBS,
    KEY,
    KINDS,
    NGINX,
    PORTS,
    RECORDS,
    RESTARTING,
    SERVERS,
    STOPPED,
    TIMER,
    Kind,
)
from tests.packages.booted.network import Network
from tests.waiting import WAIT_S, wait_until

# How long the judge goes on counting after all is well, for a retry that must not come.
AFTERMATH_S = 2 if os.environ.get("TEST_LEVEL") == "ci" else 20


class Judge:
    def __init__(self, store, host):
        self.store, self.host = store, host
        self.value = ""

    def put(self, value):
        self.store.shell(f"{ETCDCTL} put {KEY} {value}")

    def lines(self, path):
        with suppress(FileNotFoundError):
            return self.host.read(path).splitlines()
        return []

    def starts(self, kind):
        return len(self.lines(f"{RECORDS}/{kind.name}.starts"))

    def answers(self, kind):
        return self.lines(f"{RECORDS}/{kind.name}.answers")

    def unsettled(self, served, written, state):
        """What is not yet as it must be at the end of an event."""
        for kind in SERVERS:
            if self.answers(kind)[-1:] != [served]:
                yield f"{kind.name} answers {self.answers(kind)[-1:]}"
        for kind in (STOPPED, *JOBS):
            if self.lines(kind.dest) != [f"VALUE={written}"]:
                yield f"{kind.name} has the file {self.lines(kind.dest)}"
        status = json.loads("".join(self.lines("/var/lib/etcd-py-agent/status.json")) or "{}")
        states = {resource["name"]: resource["state"] for resource in status.get("resources", ())}
        for kind in SERVERS:
            if states.get(kind.name) != state:
                yield f"{kind.name} is {states.get(kind.name)}"

    @contextmanager
    def event(self, value, *, starts, state="APPLIED", boots=False):
        """Afterwards the key has `value`, and no server was started more than `starts` times."""
        is_bad = value.startswith("bad")
        served = self.value = self.value if is_bad else value
        starts_before = {kind: self.starts(kind) for kind in KINDS}
        answers_before = {kind: len(self.answers(kind)) for kind in SERVERS}
        yield
        for pause_s in (AFTERMATH_S, 0):
            with suppress(AssertionError):  # all faults are reported together
                wait_until(lambda: not any(self.unsettled(served, value, state)), "", WAIT_S)
            time.sleep(pause_s)
        faults = list(self.unsettled(served, value, state))
        allowed = dict.fromkeys(SERVERS, starts) | dict.fromkeys((NGINX, *JOBS), int(boots)) | {STOPPED: 0}
        allowed[RESTARTING] += 2 * is_bad  # systemd's own attempts
        for kind in KINDS:
            if (count := self.starts(kind) - starts_before[kind]) > allowed[kind]:
                faults.append(f"{kind.name} was started {count} times")
        for kind in SERVERS:
            if not (allowed[kind] or is_bad) and "down" in self.answers(kind)[answers_before[kind] :]:
                faults.append(f"a request to {kind.name} has failed")
        log = self.host.shell("journalctl -u etcd-py-agent -o cat -n 40")
        assert not faults, "\n".join([*faults, log])

    def shut_down(self):
        self.host.shut_down()
        for kind in SERVERS:
            self.host.write(f"{RECORDS}/{kind.name}.answers", "")


@pytest.fixture(scope="module")
def judge(make):
    network = Network(2)
    store, host = make("store", network.hosts[0]), make("host", network.hosts[1])
    url = f"http://{store.host.address}:2379"
    store.shell("yum -y install etcd-py")
    store.shell(
        f"sed -i -E 's#^(ETCD_(LISTEN|ADVERTISE)_CLIENT_URLS)=.*#\\1={url},http://127.0.0.1:2379#' "
        "/etc/etcd-py/etcd-py.conf && systemctl start etcd-py"
    )
    host.shell("yum -y install etcd-py-agent")
    host.shell(f"sed -i 's,^nodes = .*,nodes = [\"{url}\"],' /etc/etcd-py-agent/agent.toml")
    for program in ("application.py", "client.py"):
        host.write(f"/srv/{program}", Path(__file__).with_name("judge").joinpath(program).read_text())
    units = "/etc/systemd/system"
    for kind in KINDS:
        host.write(f"{units}/{kind.name}.service" + (".d/judge.conf" if kind is NGINX else ""), kind.unit)
        host.write(f"/etc/etcd-py-agent/conf.d/{kind.name}.toml", kind.resource)
    for job in JOBS:
        host.write(f"{units}/{job.name}.timer", TIMER)
    ports = " ".join(f"{kind.name}={kind.port}" for kind in SERVERS)
    host.write(
        f"{units}/client.service",
        f"[Service]\nExecStart=/usr/bin/python3 /srv/client.py {RECORDS} {ports}\n"
        "[Install]\nWantedBy=multi-user.target\n",
    )
    host.write(f"{units}/etcd-py-agent.service.d/judge.conf", "[Service]\nReadWritePaths=/etc/judge\n")
    enabled = [*(kind.name for kind in SERVERS), *(f"{job.name}.timer" for job in JOBS)]
    host.shell(f"mkdir /etc/judge {RECORDS} && systemctl enable client etcd-py-agent {' '.join(enabled)}")
    yield Judge(store, host)
    network.take_down()


def test_the_first_boot(judge):
    with judge.event("first", starts=1, boots=True):
        judge.put("first")
        judge.host.reboot()


def test_a_bad_change(judge):
    with judge.event("bad", starts=4, state="ROLLED_BACK"):
        judge.put("bad")


def test_a_restart_of_the_agent_after_a_bad_change(judge):
    with judge.event("bad", starts=0, state="ROLLED_BACK"):
        judge.host.shell("systemctl restart etcd-py-agent")


def test_a_good_change(judge):
    with judge.event("good", starts=1):
        judge.put("good")


def test_a_change_while_the_agent_is_stopped(judge):
    with judge.event("meanwhile", starts=1):
        judge.host.shell("systemctl stop etcd-py-agent")
        judge.put("meanwhile")
        judge.host.shell("systemctl start etcd-py-agent")


def test_a_burst(judge):
    """More changes than systemd's start limit allows, each as soon as the one before is written."""
    with judge.event("burst7", starts=8):
        for number in range(8):
            judge.put(f"burst{number}")
            judge.host.wait_for(f"grep -q burst{number} /etc/judge/crashing.env")


@pytest.mark.parametrize("command", ["systemctl restart etcd-py-agent", "yum -y reinstall etcd-py-agent"])
def test_a_restart_or_an_upgrade_of_the_agent(judge, command):
    with judge.event(judge.value, starts=0):
        judge.host.shell(command)


def test_a_restart_of_the_agent_while_applications_start(judge):
    with judge.event("interrupted", starts=1):
        judge.put("interrupted")
        wait_until(lambda: judge.answers(RESTARTING)[-1] == "interrupted")
        judge.host.shell("systemctl restart etcd-py-agent")


def test_a_restart_of_the_agent_during_a_bad_change(judge):
    with judge.event("bad1", starts=4, state="ROLLED_BACK"):
        judge.put("bad1")
        judge.host.wait_for("grep -q bad1 /etc/judge/notifying.env && sleep 2")
        judge.host.shell("systemctl restart etcd-py-agent")
    assert "not finished" not in judge.host.shell("journalctl -u etcd-py-agent")


def test_a_reboot_during_a_bad_change(judge):
    """The boot adds its own start to the agent's four."""
    with judge.event("bad2", starts=5, state="ROLLED_BACK", boots=True):
        judge.put("bad2")
        judge.host.wait_for("grep -q bad2 /etc/judge/slow.env && sleep 2")
        judge.shut_down()
        judge.host.start()


def test_a_boot_after_a_change(judge):
    with judge.event("rotated", starts=1, boots=True):
        judge.shut_down()
        judge.put("rotated")
        judge.host.start()


def test_a_boot_without_the_store(judge):
    with judge.event(judge.value, starts=1, state="UNKNOWN", boots=True):
        judge.shut_down()
        judge.store.shell("systemctl stop etcd-py")
        judge.host.start()
    with judge.event(judge.value, starts=0):
        judge.store.shell("systemctl start etcd-py")


def test_a_socket_is_opened_again_after_a_bad_change(judge):
    host, units, port = judge.host, "/etc/systemd/system", next(PORTS)
    host.write(f"{units}/lazy.socket", f"[Socket]\nListenStream=127.0.0.1:{port}\n")
    host.write(f"{units}/lazy.service", Kind("lazy", 0, "0 1").unit)
    host.write("/etc/etcd-py-agent/conf.d/lazy.toml", Kind("lazy", port).resource.replace(KEY, "/lazy"))
    host.write("/etc/judge/lazy.env", "VALUE=old")
    judge.store.shell(f"{ETCDCTL} put /lazy good")
    host.shell("systemctl start lazy.socket && systemctl reload etcd-py-agent && etcd-py-agent apply lazy")
    judge.store.shell(f"{ETCDCTL} put /lazy bad")
    host.wait_for("journalctl -u etcd-py-agent | grep 'lazy: rolled back'")
    assert host.shell(f"curl -fs 127.0.0.1:{port}") == "good"


@contextmanager
def one_more_service(judge, name, settings, start):
    """A unit with the key /NAME, which has just been changed to "new"."""
    host, kind = judge.host, Kind(name, settings=settings, has_health_check=False)
    resource = f"/etc/etcd-py-agent/conf.d/{name}.toml"
    host.write(f"/etc/systemd/system/{name}.service", kind.unit)
    host.write(resource, kind.resource.replace(KEY, f"/{name}"))
    judge.store.shell(f"{ETCDCTL} put /{name} old")
    host.shell("systemctl reload etcd-py-agent")
    host.wait_for(f"grep old {kind.dest}")
    host.shell(start)
    host.wait_for(f"systemctl is-active {name}")
    judge.store.shell(f"{ETCDCTL} put /{name} new")
    yield kind
    host.shell(f"rm {resource} && systemctl reload etcd-py-agent && systemctl stop {name}")


def test_a_daemon_that_a_timer_starts_once_is_no_job(judge):
    judge.host.write("/etc/systemd/system/delayed.timer", TIMER)
    port = next(PORTS)
    settings = f"ExecStart=/usr/bin/python3 /srv/application.py {port} 0 1\nRestart=on-failure"
    with one_more_service(judge, "delayed", settings, "systemctl start delayed.timer"):
        wait_until(lambda: judge.host.run("curl", "-s", f"127.0.0.1:{port}").stdout == "new")


@pytest.mark.parametrize("pause", ["100ms", "3s"])
def test_a_worker_that_exits_by_design_has_not_crashed(judge, pause):
    name = f"worker{pause}"
    settings = f"ExecStart=/bin/sh -c 'sleep 6; test $$VALUE != bad'\nRestart=always\nRestartSec={pause}"
    with one_more_service(judge, name, settings, f"systemctl start {name}") as worker:
        wait_until(lambda: judge.starts(worker) >= 5)
        assert judge.lines(worker.dest) == ["VALUE=new"]
        judge.host.wait_for(f"etcd-py-agent status | grep '{name} .*APPLIED'")
        starts = judge.starts(worker)
        wait_until(lambda: judge.starts(worker) > starts)
        judge.store.shell(f"{ETCDCTL} put /{name} bad")
        judge.host.wait_for(f"journalctl -u etcd-py-agent | grep '{name}: rolled back'")
        assert judge.lines(worker.dest) == ["VALUE=new"]


def test_a_new_host_of_a_rollout_group(judge):
    """Its many resources ask for the slot at once. A crash after the bake time counts for the group."""
    host = judge.host
    nodes = f'nodes = ["http://{judge.store.host.address}:2379"]'
    host.shell("systemctl stop etcd-py-agent && rm -r /var/lib/etcd-py-agent/* /etc/judge/*")
    host.shell("rm -f /etc/etcd-py-agent/conf.d/lazy.toml")
    grace = f'start_grace = "{REQUEST_S:g}s"'  # A boot waits no longer than this for the slots.
    rollout = '[rollout]\ngroup = "web"\nmax_failures = 0\ncanary = 0\nbake = "0s"\non_failure = "halt"'
    host.write("/etc/etcd-py-agent/agent.toml", f"{nodes}\n{grace}\n{rollout}\n")
    with judge.event("grouped", starts=1, boots=True):
        judge.shut_down()
        judge.put("grouped")
        host.start()
    host.shell(f"sed -i s,{KEY},/late, /etc/etcd-py-agent/conf.d/unchecked.toml")
    judge.store.shell(f"{ETCDCTL} put /late grouped")
    host.shell("systemctl reload etcd-py-agent && etcd-py-agent apply unchecked")
    judge.store.shell(f"{ETCDCTL} put /late bad")
    host.wait_for("sleep 1; etcd-py-agent rollout status web --resource unchecked | grep HALTED")
    with judge.event("grouped", starts=0):
        judge.store.shell(f"{ETCDCTL} put /late grouped")


def test_a_mistake_in_a_resource_file(judge):
    """The reload fails and shows in the status. A start with that file fails once."""
    host = judge.host
    with judge.event(judge.value, starts=0):
        host.write("/etc/etcd-py-agent/conf.d/stopped.toml", f"{STOPPED.resource}retires = 3\n")
        host.refuses("systemctl reload etcd-py-agent")
        assert "health.retires" in host.refuses("etcd-py-agent status")
        host.wait_for("systemctl status etcd-py-agent | grep 'Status: .*reload refused'")
        host.refuses("systemctl restart etcd-py-agent")
        assert host.shell("systemctl show --value -p SubState etcd-py-agent") == "failed\n"
        host.write("/etc/etcd-py-agent/conf.d/stopped.toml", STOPPED.resource)
        host.shell("systemctl start etcd-py-agent && systemctl reload etcd-py-agent")
