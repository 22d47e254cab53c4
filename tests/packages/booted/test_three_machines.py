"""Three machines behind firewalld become a cluster; then one loses its power, and one is replaced.

The tests depend on each other and run in the order of this file.
"""

from __future__ import annotations

import json
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor

import pytest

from tests.packages.booted.computer import Computer, Make
from tests.packages.booted.network import Network

ADDRESSES = ("10.0.0.1", "10.0.0.2", "10.0.0.3")
CLUSTER = ",".join(f"infra{n}=http://{address}:2380" for n, address in enumerate(ADDRESSES))
ENDPOINTS = ",".join(f"http://{address}:2379" for address in ADDRESSES)


@pytest.fixture(scope="module")
def network() -> Iterator[Network]:
    network = Network(len(ADDRESSES))
    yield network
    network.take_down()


@pytest.fixture(scope="module")
def computers(network: Network, make: Make) -> list[Computer]:
    with ThreadPoolExecutor() as at_once:
        return list(at_once.map(lambda n: installed(make, network, n), range(len(ADDRESSES))))


def settings(number: int, address: str, state: str = "new", cluster: str = CLUSTER) -> str:
    """The initial flags of a cluster of three, as variables."""
    return f"""
ETCD_NAME="infra{number}"
ETCD_INITIAL_ADVERTISE_PEER_URLS="http://{address}:2380"
ETCD_LISTEN_PEER_URLS="http://{address}:2380"
ETCD_LISTEN_CLIENT_URLS="http://{address}:2379,http://127.0.0.1:2379"
ETCD_ADVERTISE_CLIENT_URLS="http://{address}:2379"
ETCD_INITIAL_CLUSTER_TOKEN="etcd-cluster-1"
ETCD_INITIAL_CLUSTER="{cluster}"
ETCD_INITIAL_CLUSTER_STATE="{state}"
"""


def configure(computer: Computer, text: str) -> None:
    """Add or replace settings, as with an editor."""
    names = "|".join(line.partition("=")[0] for line in text.split())
    computer.shell(f"sed -i -E '/^({names})=/d' /etc/etcd-py/etcd-py.conf")
    computer.shell(f"cat >>/etc/etcd-py/etcd-py.conf <<'END'{text}END\n")


def installed(make: Make, network: Network, number: int) -> Computer:
    host = network.hosts[number]
    computer = make(f"infra{number}", host)
    computer.shell("systemctl start firewalld && yum -y install etcd-py")
    computer.wait_for("firewall-cmd --state")
    configure(computer, settings(number, host.address))
    return computer


def reached(computer: Computer, port: int) -> list[str]:
    """The other machines that answer on a port."""
    found = []
    for address in ADDRESSES:
        probe = f"import socket; socket.create_connection(('{address}', {port}), 1)"
        here = computer.host is not None and computer.host.address == address
        if not here and computer.run("python3", "-c", probe).returncode == 0:
            found.append(address)
    return found


def members(computer: Computer) -> dict[str, str]:
    """{name: ID}, from /v2/members."""
    listed = json.loads(computer.shell("curl -fs http://127.0.0.1:2379/v2/members"))
    return {member["name"]: member["id"] for member in listed["members"]}


def start_waiting(computer: Computer) -> int:
    """Start the member with the shortest timeout in which this machine loads it; returns that timeout."""
    drop_in = "/etc/systemd/system/etcd-py.service.d/quick.conf"
    for timeout_s in (4, 16, 64):
        computer.write(drop_in, f"[Service]\nTimeoutStartSec={timeout_s}s\nRestart=no\n")
        # Without the file, the machine has the usual settings after its next boot.
        computer.shell(f"systemctl daemon-reload && rm {drop_in} && systemctl --no-block start etcd-py")
        computer.wait_for("systemctl status etcd-py | grep -E 'waiting for quorum 1/3|Active: failed'")
        if computer.run("systemctl", "is-active", "etcd-py").stdout == "activating\n":
            return timeout_s
        computer.shell("systemctl stop etcd-py && systemctl reset-failed")
    raise AssertionError(f"{computer.name}: the member did not begin to wait")


def test_closed_and_waiting(computers: list[Computer]) -> None:
    """Members that cannot reach each other report it, and systemd does not kill them after its start
    timeout."""
    computers[-1].shell(f"sleep {max(map(start_waiting, computers)) + 2}")
    for computer in computers:
        computer.wait_for("systemctl status etcd-py | grep 'waiting for quorum 1/3'")
        assert computer.refuses("systemctl is-active etcd-py").strip() == "activating"
        assert reached(computer, 2380) == []
        shown = computer.shell("etcd-py-firewall status")
        assert shown.count(": closed\n") == 2


def test_open(computers: list[Computer]) -> None:
    """Clients are accepted from anywhere, members only from their network; a second call changes nothing."""
    for computer in computers:
        said = computer.shell("etcd-py-firewall open --source 10.0.0.0/24")
        assert said == (
            "zone public: service etcd-client (2379/tcp): open now and permanently\n"
            "zone public: service etcd-server (2380/tcp) from 10.0.0.0/24: open now and permanently\n"
        )
        assert computer.shell("etcd-py-firewall open --source 10.0.0.0/24").count("open already") == 2
        shown = computer.shell("etcd-py-firewall status")
        assert "(2379/tcp): open\n" in shown and "(2380/tcp): open to 10.0.0.0/24\n" in shown
    for computer in computers:
        computer.wait_for("systemctl is-active etcd-py")
        assert len(reached(computer, 2380)) == 2
    assert members(computers[0]).keys() == {"infra0", "infra1", "infra2"}
    for computer in computers:
        computer.shell("rm -r /etc/systemd/system/etcd-py.service.d && systemctl daemon-reload")
        computer.shell("systemctl enable etcd-py firewalld")


def test_put_and_get_on_all_machines(computers: list[Computer]) -> None:
    computers[0].shell(f"etcdctl --endpoints {ENDPOINTS} put /message hello")
    for computer in computers:
        assert computer.shell("etcdctl get --print-value-only /message").strip() == "hello"


def test_power_cut(computers: list[Computer]) -> None:
    """One machine loses its power and the others serve. Then it returns and receives the missing entries."""
    gone, *others = computers
    gone.cut_power()
    for number, computer in enumerate(others):
        computer.wait_for(f"etcdctl put /without/{number} {computer.name}")
    assert gone.host is not None
    gone.host.plug_in()
    gone.start()
    gone.wait_for("systemctl is-active etcd-py")
    assert gone.shell("etcdctl get --prefix --keys-only /without/ | grep -c /").strip() == "2"
    assert "(2380/tcp): open to 10.0.0.0/24\n" in gone.shell("etcd-py-firewall status")


def test_replacement(computers: list[Computer]) -> None:
    """A member with a lost disk is removed, and an empty one added, by /v2/members."""
    lost, *others = computers
    lost.cut_power()
    here = others[0]
    here.wait_for("curl -fs -X DELETE http://127.0.0.1:2379/v2/members/" + members(here)["infra0"])
    assert members(here).keys() == {"infra1", "infra2"}
    added = here.shell(
        "curl -fs -X POST -H 'Content-Type: application/json' http://127.0.0.1:2379/v2/members"
        f""" -d '{{"peerURLs": ["http://{ADDRESSES[0]}:2380"]}}'"""
    )
    assert json.loads(added)["peerURLs"] == [f"http://{ADDRESSES[0]}:2380"]
    assert lost.host is not None
    lost.host.plug_in()
    lost.start()
    lost.shell("systemctl stop etcd-py && rm -rf /var/lib/etcd-py/*")
    cluster = CLUSTER.replace("infra0=", "infra9=")
    configure(lost, settings(9, ADDRESSES[0], "existing", cluster))
    lost.shell("systemctl start etcd-py")
    assert lost.shell("etcdctl get --print-value-only /message").strip() == "hello"
    assert members(here).keys() == {"infra9", "infra1", "infra2"}


def test_close(computers: list[Computer]) -> None:
    """The command closes what it opened, and can open another port, address and zone."""
    computer = computers[2]
    said = computer.shell("etcd-py-firewall close")
    assert said.count("closed now and permanently") == 2
    assert "closed already" in said
    assert computer.shell("etcd-py-firewall status").count(": closed\n") == 2
    said = computer.shell(
        "etcd-py-firewall open --zone internal --no-client --peer-port 7001 --source fd00::1"
    )
    assert said == "zone internal: port 7001/tcp from fd00::1: open now and permanently\n"
    assert computers[1].refuses(f"curl -fs --max-time 2 http://{ADDRESSES[2]}:2379/health") is not None


def test_close_ports_that_were_opened_by_hand(computers: list[Computer]) -> None:
    computer = computers[2]
    computer.shell("firewall-cmd --add-port=2379/tcp && firewall-cmd --permanent --add-port=2380/tcp")
    assert "port 2379/tcp: closed now\n" in computer.shell("etcd-py-firewall close")
    assert computer.shell("firewall-cmd --list-ports; firewall-cmd --permanent --list-ports").split() == []
    computer.shell("firewall-cmd --add-rich-rule='rule port port=2000-3000 protocol=tcp accept'")
    assert "2379/tcp is still open to everybody by rule" in computer.refuses("etcd-py-firewall close")
    assert "open now, closed permanently" in computer.shell("etcd-py-firewall status")


def test_errors_have_a_message(computers: list[Computer]) -> None:
    computer = computers[2]
    assert "firewalld has no such zone" in computer.refuses("etcd-py-firewall status --zone nowhere")
    assert "expected root" in computer.refuses("setpriv --reuid daemon --clear-groups etcd-py-firewall open")
    computer.shell("systemctl stop firewalld")
    said = computer.refuses("etcd-py-firewall open")
    assert said == "etcd-py-firewall: firewalld is not running, so it closes no port; nothing was changed\n"
    computer.shell("mv /usr/bin/firewall-cmd /usr/bin/firewall-cmd.away")
    assert "firewalld is not installed" in computer.refuses("etcd-py-firewall open")
    assert "Traceback" not in computer.shell("journalctl --no-pager -o cat -u etcd-py")
