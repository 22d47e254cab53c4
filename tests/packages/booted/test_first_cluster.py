"""The ways to a first cluster, on four machines: member by member, by a discovery service, and by DNS.

The commands for discovery are from docs/how-to/by-hand.md. Each test begins with empty data directories.
"""

from __future__ import annotations

import json
import subprocess
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor

import pytest

from tests.name_server import DNSMASQ
from tests.packages.booted.computer import Computer, Make
from tests.packages.booted.network import Network
from tests.packages.booted.test_operations import DISCOVERY, DNS, commands
from tests.packages.booted.test_three_machines import configure, members
from tests.waiting import SCENARIO_S

SITE = "www.example.com"
V2 = "ETCDCTL_API=2 etcdctl"


@pytest.fixture(scope="module")
def network() -> Iterator[Network]:
    network = Network(4)
    yield network
    network.take_down()


@pytest.fixture(scope="module")
def computers(network: Network, make: Make) -> list[Computer]:
    """The first has our `etcdctl`, the others that of etcd."""

    def installed(number: int) -> Computer:
        computer = make(f"m{number + 1}", network.hosts[number])
        computer.shell("yum -y install etcd-py" + ("" if number else " etcd-py-etcdctl"))
        return computer

    with ThreadPoolExecutor() as at_once:
        return list(at_once.map(installed, range(4)))


def on_all(computers: list[Computer], function: Callable[[Computer], object]) -> None:
    with ThreadPoolExecutor() as at_once:
        list(at_once.map(function, computers))


def reset(computer: Computer, host: str = "") -> None:
    """Stop the member and remove its data; leave only its name and its URLs in the settings."""
    assert computer.host is not None
    host = host or computer.host.address
    computer.shell("systemctl stop etcd-py && rm -rf /var/lib/etcd-py/*")
    computer.shell("sed -i -E '/^ETCD_(INITIAL|DISCOVERY)/d' /etc/etcd-py/etcd-py.conf")
    configure(
        computer,
        f"""
ETCD_NAME="{computer.name}"
ETCD_LISTEN_PEER_URLS="http://0.0.0.0:2380"
ETCD_LISTEN_CLIENT_URLS="http://0.0.0.0:2379"
ETCD_INITIAL_ADVERTISE_PEER_URLS="http://{host}:2380"
ETCD_ADVERTISE_CLIENT_URLS="http://{host}:2379"
""",
    )


def assert_cluster(computers: list[Computer]) -> None:
    on_all(computers, lambda computer: computer.wait_for("systemctl is-active etcd-py"))
    computers[0].wait_for(f"etcdctl put site {SITE}")
    for computer in computers:
        computer.wait_for(f"etcdctl get site | grep -x {SITE}")
    assert members(computers[0]).keys() == {"m1", "m2", "m3"}


def test_from_yum_to_the_second_member(computers: list[Computer]) -> None:
    """The first steps of an administrator of etcd 2, in their order."""
    first, second = computers[:2]
    # One machine, as it is installed. Without ETCDCTL_API, `get` prints the key, too.
    first.shell("systemctl start etcd-py")
    assert first.shell(f"env -u ETCDCTL_API etcdctl set site {SITE}") == f"{SITE}\n"
    assert first.shell("env -u ETCDCTL_API etcdctl get site") == f"site\n{SITE}\n"

    # The first member of a cluster.
    on_all([first, second], reset)
    on_all([first, second], lambda computer: computer.shell("systemctl start firewalld"))
    token = '\nETCD_INITIAL_CLUSTER_TOKEN="eagle-cluster"\n'
    configure(
        first, f'{token}ETCD_INITIAL_CLUSTER="m1=http://10.0.0.1:2380"\nETCD_INITIAL_CLUSTER_STATE="new"\n'
    )
    first.shell("systemctl enable etcd-py && systemctl start etcd-py")
    assert first.shell(f"{V2} set site {SITE}") == first.shell(f"{V2} get site") == f"{SITE}\n"

    # The ports.
    listing = "curl -fs --max-time 30 http://10.0.0.1:2379/v2/members"
    on_all([first, second], lambda computer: computer.wait_for("firewall-cmd --state"))
    second.refuses(listing)
    opening = "firewall-cmd --zone=public --add-port=2379/tcp --add-port=2380/tcp --permanent"
    on_all([first, second], lambda computer: computer.shell(f"{opening} && firewall-cmd --reload"))
    assert [member["name"] for member in json.loads(second.shell(listing))["members"]] == ["m1"]

    # The second member.
    peer = """-d '{"peerURLs":["http://10.0.0.2:2380"]}'"""
    added = json.loads(second.shell(f"{listing} -X POST -H 'Content-Type: application/json' {peer}"))
    both = 'ETCD_INITIAL_CLUSTER="m1=http://10.0.0.1:2380,m2=http://10.0.0.2:2380"'
    configure(second, f'{token}{both}\nETCD_INITIAL_CLUSTER_STATE="existing"\n')
    second.shell("systemctl start etcd-py")
    second.wait_for(f"{V2} get site | grep -x {SITE}")
    for computer in (first, second):
        line = f"{added['id']}: name=m2 peerURLs=http://10.0.0.2:2380 clientURLs=http://10.0.0.2:2379"
        computer.wait_for(f"{V2} member list | grep -F '{line}'")
        computer.wait_for(f"{V2} cluster-health | grep -x 'cluster is healthy'")


@pytest.fixture(scope="module")
def service(computers: list[Computer]) -> Computer:
    reset(computers[3])
    computers[3].shell("systemctl start etcd-py")
    return computers[3]


def assert_full(service: Computer, flags: str) -> None:
    ports = "--listen-client-urls http://localhost:3379 --advertise-client-urls http://localhost:3379"
    said = service.refuses(f"etcd-py --name m4 --data-dir /tmp/m4 {ports} {flags}")
    assert said.splitlines()[-1].startswith("etcd-py: discovery: cluster is full: ")


def test_v2_discovery(computers: list[Computer], service: Computer) -> None:
    """The first member waits for longer than systemd's time limit."""
    first, *others = three = computers[:3]
    on_all(three, reset)
    url = first.shell("curl -fsS http://10.0.0.4:2379/new?size=3")
    setting = f'ETCD_DISCOVERY="{url}"'
    script = f"echo '{setting}' >>/etc/etcd-py/etcd-py.conf && systemctl --no-block start etcd-py"
    first.write("/etc/systemd/system/etcd-py.service.d/quick.conf", "[Service]\nTimeoutStartSec=8s\n")
    first.shell(f"systemctl daemon-reload && {script}")
    first.wait_for("systemctl status etcd-py | grep 'waiting for discovery 1/3: m1'")
    waiting = first.shell("systemctl show -p MainPID etcd-py")
    assert first.shell("sleep 8 && systemctl show -p MainPID etcd-py") == waiting
    first.shell("rm -r /etc/systemd/system/etcd-py.service.d && systemctl daemon-reload")
    on_all(others, lambda computer: computer.shell(script))
    assert_cluster(three)
    assert_full(service, f"--discovery {url}")


def test_v3_discovery(computers: list[Computer], service: Computer) -> None:
    three = computers[:3]
    on_all(three, reset)
    create, *start = commands(DISCOVERY)
    token = three[0].shell(f"{create} --command-timeout {SCENARIO_S}s").strip()
    on_all(three, lambda computer: computer.shell(" && ".join(start).replace("NAME", token)))
    assert_cluster(three)
    assert_full(service, f"--discovery-token {token} --discovery-endpoints 10.0.0.4:2379")


@pytest.fixture
def name_server(network: Network) -> Iterator[None]:
    """dnsmasq at 10.0.0.4, with records for members and clients."""
    command = ["ip", "netns", "exec", network.hosts[3].namespace, DNSMASQ, "-k", "-R", "-h", "--user=root"]
    command += ["--conf-file=/dev/null", "--pid-file=", "--local=/example.com/"]
    for number in (1, 2, 3):
        host = f"m{number}.example.com"
        command.append(f"--host-record={host},10.0.0.{number}")
        command.append(f"--srv-host=_etcd-server._tcp.example.com,{host},2380")
        command.append(f"--srv-host=_etcd-client._tcp.example.com,{host},2379")
    with subprocess.Popen(command, stdin=subprocess.DEVNULL) as process:
        yield
        process.kill()


@pytest.mark.usefixtures("name_server")
def test_dns_discovery(computers: list[Computer]) -> None:
    three = computers[:3]
    for computer in computers:
        computer.write("/etc/resolv.conf", "nameserver 10.0.0.4\n")
    computers[0].wait_for("getent hosts m1.example.com")
    on_all(three, lambda computer: reset(computer, f"{computer.name}.example.com"))
    on_all(three, lambda computer: computer.shell(" && ".join(commands(DNS))))
    assert_cluster(three)
    computers[3].wait_for(f"etcd-pyctl --discovery-srv example.com get site | grep -x {SITE}")
