"""From `etcd-pyctl cert cluster` to a cluster with TLS and users, on three machines, by the commands of
docs/how-to/by-hand.md.

The tests depend on each other and run in the order of this file.
"""

from __future__ import annotations

from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor

import pytest

from tests.packages.booted.computer import Computer, Make
from tests.packages.booted.network import Network
from tests.packages.booted.test_operations import SECURED, commands

MEMBERS = {"m1": "10.0.0.1", "m2": "10.0.0.2", "m3": "10.0.0.3"}
CERTIFICATES, START, USERS = SECURED


@pytest.fixture(scope="module")
def network() -> Iterator[Network]:
    network = Network(4)
    yield network
    network.take_down()


@pytest.fixture(scope="module")
def computers(network: Network, make: Make) -> list[Computer]:
    """The three members, and the administrator's machine."""

    def installed(number: int) -> Computer:
        computer = make(["m1", "m2", "m3", "admin"][number], network.hosts[number])
        computer.shell("yum -y install etcd-py")
        return computer

    with ThreadPoolExecutor() as at_once:
        return list(at_once.map(installed, range(4)))


@pytest.fixture(scope="module")
def admin(computers: list[Computer]) -> Computer:
    return computers[3]


def test_the_members_start(computers: list[Computer], admin: Computer) -> None:
    (create,) = commands(CERTIFICATES)
    admin.shell(f"cd /srv && {create}")
    for name, computer in zip(MEMBERS, computers, strict=False):
        computer.shell("mkdir -m 0700 /etc/etcd-py/tls")
        for file in admin.shell(f"ls /srv/{name}").split():
            computer.write(f"/etc/etcd-py/tls/{file}", admin.read(f"/srv/{name}/{file}"), mode=0o600)
    install = " && ".join(commands(START))
    with ThreadPoolExecutor() as at_once:
        list(at_once.map(lambda computer: computer.shell(install), computers[:3]))


def test_users(admin: Computer) -> None:
    """All commands in one shell, because some of them set variables."""
    admin.write("/srv/root-password", "correct horse\n", mode=0o600)
    admin.write("/srv/app-password", "battery staple\n", mode=0o600)
    said = admin.shell("cd /srv && " + " && ".join(commands(USERS)))
    assert said.splitlines()[-1].startswith("yes: role app grants")
    admin.write("/srv/app.env", "\n".join(c for c in commands(USERS) if c.startswith("export")))
    app = ". /srv/app.env; export ETCDCTL_USER=app ETCDCTL_PASSWORD='battery staple'; cd /srv"
    admin.shell(f"{app}; etcd-pyctl put /app/db postgres://db1/app")
    assert admin.shell(f"{app}; etcd-pyctl get --print-value-only /app/db") == "postgres://db1/app\n"
    assert "permission denied" in admin.refuses(f"{app}; etcd-pyctl put /motd hello")
    assert "password" in admin.refuses(f"{app}; etcd-pyctl --password wrong get /app/db")


def test_strangers_are_refused(admin: Computer, computers: list[Computer]) -> None:
    """Without TLS, without a certificate, and with one for the other port; each leaves a line in the log."""
    url = "https://10.0.0.1:2379/health"
    assert admin.shell(f"cd /srv && curl -fs --cacert ca.crt --cert client.crt --key client.key {url}")
    admin.refuses(f"curl -fs {url.replace('https', 'http')}")
    admin.refuses(f"cd /srv && curl -fs --cacert ca.crt {url}")
    admin.refuses(
        "cd /srv && curl -fs --cacert peer-ca.crt --cert client.crt --key client.key https://10.0.0.1:2380/members"
    )
    computers[0].wait_for("journalctl -u etcd-py -o cat | grep -i certificate")


def test_a_renewed_certificate_is_used_without_a_restart(admin: Computer, computers: list[Computer]) -> None:
    shown = "import ssl; print(ssl.get_server_certificate(('10.0.0.1', 2379)).strip())"
    before = admin.shell(f'python3 -c "{shown}"').strip()
    admin.shell("cd /srv && etcd-pyctl cert renew m1/server.crt")
    renewed = admin.read("/srv/m1/server.crt")
    computers[0].write("/etc/etcd-py/tls/server.crt", renewed)
    assert before not in renewed
    admin.write("/srv/shown.py", f"{shown}\n")
    admin.wait_for(
        "python3 /srv/shown.py >/srv/shown && grep -qFf /srv/shown m1/server.crt || "
        "cmp -s /srv/shown /srv/m1/server.crt",
    )
    assert computers[0].shell("systemctl show -p NRestarts --value etcd-py").strip() == "0"
