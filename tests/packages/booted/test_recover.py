"""`etcd-py recover` on a cluster of `etcd-py setup`: its refusals, kills, and the way back to three members.

`make test-release PARTS=setup` runs it. The tests run in the order of this file.
"""

import re
from collections.abc import Iterator

import pytest

from tests import markdown
from tests.packages.booted.computer import Computer, Make
from tests.packages.booted.network import Network
from tests.packages.booted.test_lifetime import killed_at_each_step

HEALTHY = "etcd-pyctl doctor | grep '^OK: 3 of 3'"
SETTINGS = "cat /etc/etcd-py/*.conf; systemctl cat etcd-py"


@pytest.fixture(scope="module")
def hosts(make: Make) -> Iterator[list[Computer]]:
    network = Network(3)
    hosts = [make(f"m{number}", host) for number, host in enumerate(network.hosts, start=1)]
    for computer in hosts:
        computer.shell("yum -y install etcd-py")
    yield hosts
    network.take_down()


def run(hosts: list[Computer], command: str) -> None:
    """Run a command on the first host. A file stands in for a pipe through ssh."""
    piped = re.fullmatch(r"(.*) \| ssh 10\.0\.0\.(\d) (.*)", command)
    if piped is None:
        hosts[0].shell(command)
        return
    other = hosts[int(piped[2]) - 1]
    other.write("/srv/piped", hosts[0].shell(piped[1]), 0o600)
    other.shell(f"{piped[3]} </srv/piped")


def follow(hosts: list[Computer], page: str, heading: str) -> None:
    """Run the commands of a section. `doctor` fails if it has a finding."""
    for block in markdown.blocks(markdown.section(markdown.page(page).read_text(), heading)):
        for command in re.findall(r"^\$ (.*)", block.text, re.MULTILINE):
            if command == "etcd-pyctl doctor":
                hosts[0].wait_for(HEALTHY)
            else:
                run(hosts, command)


def switch_on(computer: Computer) -> None:
    assert computer.host is not None
    computer.host.plug_in()
    computer.start()


def test_no_member_is_invited_while_one_has_the_flag(hosts: list[Computer]) -> None:
    first = hosts[0]
    first.shell("etcd-py setup --name m1 --address 10.0.0.1 --yes")
    first.shell("echo ETCD_FORCE_NEW_CLUSTER=true >>/etc/etcd-py/etcd-py.conf && systemctl restart etcd-py")
    for command in ("etcd-pyctl invite member m2=10.0.0.2", "etcd-pyctl doctor", "etcd-py recover --yes"):
        assert "--force-new-cluster" in first.refuses(command)
    first.shell("sed -i /FORCE_NEW_CLUSTER/d /etc/etcd-py/etcd-py.conf && systemctl restart etcd-py")


def test_a_host_joins_with_its_second_address(hosts: list[Computer]) -> None:
    """The kernel prefers the first address of the network."""
    hosts[1].shell(
        "ip address del 10.0.0.2/24 dev eth0 && ip address add 10.0.0.77/24 dev eth0 && "
        "ip address add 10.0.0.2/24 dev eth0"
    )
    for number in (2, 3):
        run(hosts, f"etcd-pyctl invite member m{number}=10.0.0.{number} | ssh 10.0.0.{number} etcd-py join")
    hosts[0].wait_for(HEALTHY)


def test_a_member_is_replaced_on_its_own_host(hosts: list[Computer]) -> None:
    hosts[2].shell("systemctl stop etcd-py")
    assert "the quorum is not lost" in hosts[0].refuses("etcd-py recover --yes")
    hosts[0].wait_for("etcd-pyctl put /shop/motd kept")
    follow(hosts, "setup", "Replacing a member")


def test_a_kill_leaves_nothing_that_acts_later(hosts: list[Computer]) -> None:
    first = hosts[0]
    for computer in hosts[1:]:
        computer.cut_power()
    assert "m1 has the log up to entry" in first.shell("etcd-py recover --dry-run")
    assert "--yes" in first.refuses("etcd-py recover")
    # This systemctl kills the command when all is prepared, instead of starting the member.
    killing = '#!/bin/sh\n[ "$1" = restart ] && exec kill -9 $PPID\nexec /usr/bin/systemctl "$@"\n'
    first.write("/srv/bin/systemctl", killing, 0o755)
    first.refuses("PATH=/srv/bin:$PATH etcd-py recover --yes")
    first.shell("test -e /var/lib/etcd-py/recover && systemctl start --no-block etcd-py")
    assert "remove m2, m3 from the cluster" in first.shell("etcd-py recover --dry-run")


def test_the_former_members_join_again_and_stay(hosts: list[Computer]) -> None:
    first = hosts[0]
    settings = first.shell(SETTINGS)
    first.shell("systemctl stop etcd-py")
    for _ in killed_at_each_step(first, "etcd-py recover --yes", least_steps=2):
        assert first.shell(SETTINGS) == settings
    for computer in hosts[1:]:
        switch_on(computer)
    follow(hosts, "backups", "When the quorum is permanently lost")
    first.shell("systemctl restart etcd-py")
    first.wait_for(HEALTHY)
    for computer in hosts:
        assert "kept" in computer.shell("etcd-pyctl get /shop/motd")
        computer.shell("for copy in /var/lib/etcd-py.until-*; do etcd-py verify $copy || exit; done")
