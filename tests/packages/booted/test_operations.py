"""Every command of the pages for operators is run as it is written there, on machines with its addresses.

Only the placeholder "..." is filled in. There are two sequences of tests: a machine with the packages, and a
cluster. They also run some commands that the pages mention only in their text.
"""

from __future__ import annotations

import json
import re
import shutil
import subprocess
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor

import pytest

from tests import markdown
from tests.etcd_programs import programs
from tests.packages.booted.computer import Computer, Make
from tests.packages.booted.network import Network
from tests.waiting import SCENARIO_S, WAIT_S

PAGES = ("install", "by-hand", "security", "etcd-pyutl", "backups", "from-etcd")
UPGRADING = "Upgrading the members"
"""The rest of its page needs an earlier release."""
DOCUMENT = "\n".join(markdown.page(page).read_text() for page in PAGES)
DOCUMENT += f"\n# {UPGRADING}\n" + markdown.section(markdown.read("docs/upgrading.md"), UPGRADING)
ran: set[str] = set()
SECURED = ("Certificates", "Starting a cluster with TLS", "Creating users")
"""Sections whose commands run in `test_secured.py`."""
BACKUPS = ("Turning backups on", "Retention and verification", "Restoring all members")
QUERIES = "Queries on the data"
"""The commands of these four run in `test_backups.py`."""
DISCOVERY, DNS = "Members from a discovery service", "Members and endpoints from DNS"
"""Their commands run in `test_first_cluster.py`."""
ROTATION = "Replacing a CA"
"""Its commands run in `tests/certificates/test_rotation.py`."""
BAD_DAYS = (
    "When the quorum is permanently lost",
    "Preparing a new host",
    "Changing a key",
    "Restoring the cluster",
    "Restoring an encrypted archive",
)
"""Their commands run in `test_later_days.py`."""
ROOT_PASSWORD = "A lost password of root"
"""Its command runs in `tests/integration/utl/test_root_password.py`."""
NEW_CAS = "Replacing the CAs"
"""It only stops a member and removes its files, before the restore that `test_later_days.py` runs."""
INSTALLING = (
    "cp build/rpm/repository/etcd-py.repo /etc/yum.repos.d/",
    "yum -y install etcd-py etcd-py-agent",
    "systemctl enable --now etcd-py",
    "systemctl status etcd-py",
    "etcd-pyctl put /motd hello",
    "install -D -m 644 -t /etc/systemd/system/etcd-py.service.d /usr/share/etcd-py/etcd-conf.conf",
    "systemctl daemon-reload",
    "systemctl restart etcd-py",
)
WATCHING = (
    "curl -fs http://127.0.0.1:2379/health",
    "curl -fs http://127.0.0.1:2379/readyz?verbose",
    "curl -fs http://127.0.0.1:2379/metrics",
    "etcd-pyctl endpoint status --cluster -w table",
    "journalctl -u etcd-py -o cat",
    "systemctl stop etcd-py",
    "etcd-py verify /var/lib/etcd-py",
    "systemctl start etcd-py",
)
ETCD_UNIT = """
[Service]
Type=notify
ExecStart=/usr/bin/etcd --data-dir /var/lib/etcd/default.etcd
"""


def commands(heading: str) -> list[str]:
    """The command lines of a section, in order."""
    found: list[str] = []
    for block in markdown.blocks(markdown.section(DOCUMENT, heading) if heading else DOCUMENT):
        if block.language == "console":
            joined = block.text.replace("\\\n", " ")
            found += [line[2:] for line in joined.splitlines() if line.startswith("$ ")]
    return found


def follow(computer: Computer, heading: str) -> list[str]:
    """Run all commands of a section; returns their outputs."""
    return [do(computer, command) for command in commands(heading)]


def do(computer: Computer, command: str, **filled: str) -> str:
    ran.add(command)
    for name, value in filled.items():
        command = command.replace(name, value)
    return computer.shell(f"cd /srv && {command} 2>&1")


@pytest.fixture(scope="module")
def network() -> Iterator[Network]:
    network = Network(5)
    yield network
    network.take_down()


# --- one machine, with the packages -------------------------------------------------------------------------


@pytest.fixture(scope="module")
def packaged(network: Network, make: Make) -> Computer:
    computer = make("packaged", network.hosts[4])
    computer.shell("rm /etc/yum.repos.d/etcd-py.repo && mkdir -p /srv/build/rpm")
    computer.shell("ln -s /srv/etcd-py /srv/build/rpm/repository")
    computer.write("/etc/etcd/etcd.conf", 'ETCD_LISTEN_CLIENT_URLS="http://localhost:2379"\n'
                   'ETCD_ADVERTISE_CLIENT_URLS="http://localhost:2379"\n')  # fmt: skip
    return computer


def test_installing(packaged: Computer) -> None:
    said = [do(packaged, command) for command in INSTALLING]
    assert any("active (running)" in text for text in said)
    assert "OK\n" in said


def test_ports(packaged: Computer) -> None:
    packaged.shell("systemctl start firewalld")
    packaged.wait_for("firewall-cmd --state")
    assert do(packaged, "etcd-py-firewall open --source 10.0.0.0/24").splitlines() == [
        "zone public: service etcd-client (2379/tcp): open now and permanently",
        "warning: the member listens only on 127.0.0.1:2379, so other hosts still cannot reach it; "
        "`etcd-py setup` gives it an address, TLS and users",
        "zone public: service etcd-server (2380/tcp) from 10.0.0.0/24: open now and permanently",
    ]
    assert do(packaged, "etcd-py-firewall status").splitlines() == [
        "zone public: service etcd-client (2379/tcp): open",
        "zone public: service etcd-server (2380/tcp): open to 10.0.0.0/24",
    ]
    assert do(packaged, "etcd-py-firewall close").count("closed now and permanently") == 2


def test_upgrading(packaged: Computer) -> None:
    assert "is healthy" in follow(packaged, UPGRADING)[-1]


def test_sqlite(packaged: Computer) -> None:
    assert "/motd" in follow(packaged, "Looking into the data with sqlite3")[0]
    assert packaged.run("test", "-s", "/tmp/copy.db").returncode == 0


def test_watching(packaged: Computer) -> None:
    health, ready, metrics, status, log, _, verified, _ = (do(packaged, command) for command in WATCHING)
    assert json.loads(health)["health"] == "true"
    assert "linearizable_read ok" in ready
    assert "etcd_server_has_leader 1" in metrics
    assert "RAFT INDEX" in status
    assert '"level":"warn"' in log
    assert "no problem was found" in verified


def test_encrypting(packaged: Computer) -> None:
    # `test_installing` has replaced etcd-py.conf by the settings of another etcd.
    packaged.shell("rm /etc/systemd/system/etcd-py.service.d/etcd-conf.conf && systemctl daemon-reload")
    packaged.shell(" && ".join(commands("Turning backups on")))
    packaged.wait_for("grep -r hello /var/backups/etcd-py/base-*.db")
    follow(packaged, "Installing the package")
    follow(packaged, "Encrypting a member")
    packaged.shell("systemctl start etcd-py-backup")
    assert packaged.shell("etcdctl get --print-value-only /motd") == "hello\n"
    packaged.refuses("grep -r hello /var/lib/etcd-py /var/backups/etcd-py")
    packaged.shell("etcd-pyctl snapshot save /tmp/of-encrypted.db")


# --- a cluster ----------------------------------------------------------------------------------------------


@pytest.fixture(scope="module")
def computers(network: Network, make: Make) -> list[Computer]:
    def installed(number: int) -> Computer:
        computer = make(f"m{number + 1}", network.hosts[number])
        computer.shell("yum -y install etcd-py")
        return computer

    with ThreadPoolExecutor() as at_once:
        return list(at_once.map(installed, range(4)))


@pytest.fixture(scope="module")
def processes() -> Iterator[list[subprocess.Popen[str]]]:
    """The commands that run members; each ends with its machine."""
    processes: list[subprocess.Popen[str]] = []
    yield processes
    for process in processes:
        process.kill()
        process.communicate(timeout=WAIT_S)


def for_member(command: str, number: int) -> str:
    """A command for m1, with the name and the address of another member."""
    own, option, rest = command.partition("--initial-cluster m1=")
    cluster, space, more = rest.partition(" ")
    own, more = (
        text.replace("m1", f"m{number}").replace("10.0.0.1:", f"10.0.0.{number}:") for text in (own, more)
    )
    return own + option + cluster + space + more


def flags(number: int) -> str:
    """The usual flags of a member, in the place of the document's "..."."""
    first = commands("The first members")[0]
    own = first.partition(" --initial-cluster m1=")[0].partition(" --data-dir ")[2]
    return f"--data-dir {own}".replace("10.0.0.1:", f"10.0.0.{number}:")


def start(computer: Computer, command: str) -> subprocess.Popen[str]:
    process = computer.spawn(f"echo $$ >/srv/pid; exec {command} >/srv/log 2>&1")
    computer.wait_for("curl -fs http://127.0.0.1:2379/health")
    return process


def members(computer: Computer) -> dict[str, str]:
    """{name: ID}, from the output of etcdctl."""
    listed = json.loads(computer.shell("etcdctl member list -w json"))["members"]
    return {member.get("name", ""): f"{member['ID']:x}" for member in listed}


def leader(computers: list[Computer]) -> int:
    """The number of the leader among the first three."""
    for number, computer in enumerate(computers[:3]):
        (said,) = json.loads(computer.shell("etcdctl endpoint status -w json"))
        if said["Status"]["leader"] == said["Status"]["header"]["member_id"]:
            return number
    raise AssertionError("no member says that it leads")


def test_first_members(computers: list[Computer], processes: list[subprocess.Popen[str]]) -> None:
    (command,) = commands("The first members")
    ran.add(command)
    with ThreadPoolExecutor() as at_once:
        processes += at_once.map(start, computers, [for_member(command, number) for number in (1, 2, 3)])
    assert members(computers[0]).keys() == {"m1", "m2", "m3"}
    computers[0].shell("etcdctl put /message hello")


def test_adding(computers: list[Computer], processes: list[subprocess.Popen[str]]) -> None:
    add, run = commands("Adding a member")
    ran.update((add, run))
    computers[0].wait_for(add)  # all members must have been connected for 5 s
    without_state = flags(4).replace("--initial-cluster-state new", "")
    processes.append(start(computers[3], run.replace("...", without_state)))
    assert members(computers[0]).keys() == {"m1", "m2", "m3", "m4"}
    assert computers[3].shell("etcdctl get --print-value-only /message") == "hello\n"


def test_moving_the_leader(computers: list[Computer]) -> None:
    now = leader(computers)
    wanted = (now + 1) % 3
    successor = members(computers[now])[f"m{wanted + 1}"]
    computers[now].shell(f"etcd-pyctl move-leader {successor}")
    assert leader(computers) == wanted


def test_comparing(computers: list[Computer]) -> None:
    said = computers[0].shell("etcd-pyctl endpoint hashkv --cluster")
    hashes = dict(line.split(", ")[:2] for line in said.splitlines())
    assert len(hashes) == 4 and len(set(hashes.values())) == 1


def test_removing(computers: list[Computer], processes: list[subprocess.Popen[str]]) -> None:
    """The added member is removed, and its process ends by itself."""
    gone = members(computers[0])["m4"]
    computers[0].shell("etcd-pyctl member list")
    computers[0].shell(f"etcd-pyctl member update {gone} --peer-urls http://10.0.0.4:2380")
    computers[0].shell(f"etcd-pyctl member remove {gone}")
    assert members(computers[0]).keys() == {"m1", "m2", "m3"}
    assert processes[3].wait(SCENARIO_S) == 0


def test_the_quorum_is_lost(computers: list[Computer], processes: list[subprocess.Popen[str]]) -> None:
    for computer in computers[1:3]:
        computer.cut_power()
    computers[0].shell("kill $(cat /srv/pid)")
    processes[0].wait(SCENARIO_S)
    (command,) = commands("A lost quorum without the packages")
    ran.add(command)
    usual = flags(1).partition(" ")[2].partition(" ")[2]
    processes.append(start(computers[0], command.replace("...", usual)))
    assert members(computers[0]).keys() == {"m1"}
    assert computers[0].shell("etcdctl get --print-value-only /message") == "hello\n"


def test_restoring_a_snapshot(computers: list[Computer], processes: list[subprocess.Popen[str]]) -> None:
    """The member that is left saves it. Then three machines start from it with the units of the packages."""
    restore = [
        re.sub(r"backup restore \S+ --to-time \S+", "snapshot restore /backup/etcd.db", command)
        for command in commands("Restoring all members")
    ]
    computers[0].shell("mkdir /backup")
    for command in (*commands("Snapshots"), "etcd-pyutl hashkv /backup/etcd.db"):
        do(computers[0], command, https="http")  # This cluster has no TLS.
    computers[0].shell("kill $(cat /srv/pid)")
    processes[0].wait(SCENARIO_S)
    saved = (computers[0].root / "backup/etcd.db").read_bytes()
    for computer in computers[1:3]:
        assert computer.host is not None
        computer.host.plug_in()
        computer.start()
        computer.shell("mkdir /backup")
        (computer.root / "backup/etcd.db").write_bytes(saved)

    def replace(number: int) -> None:
        computer = computers[number - 1]
        words = f"--name m{number} {flags(number)}".split()
        names = [option[2:].replace("-", "_").upper() for option in words[::2]]
        lines = [f"ETCD_{name}={value}\n" for name, value in zip(names, words[1::2], strict=True)]
        computer.write("/etc/etcd-py/etcd-py.conf", "".join(lines))
        computer.shell("rm -r /var/lib/etcd-py")
        computer.shell(" && ".join(for_member(command, number) for command in restore))

    with ThreadPoolExecutor() as at_once:
        list(at_once.map(replace, (1, 2, 3)))
    assert members(computers[2]).keys() == {"m1", "m2", "m3"}
    assert computers[2].shell("etcdctl get --print-value-only /message") == "hello\n"


def test_keeping_the_data_of_a_member(computers: list[Computer]) -> None:
    follow(computers[0], "Snapshots of virtual machines")
    computers[0].shell("etcd-py verify /srv/kept")


def test_moving_from_etcd(computers: list[Computer]) -> None:
    """The machine of the removed member runs etcd, with a unit and a data directory as those of EL. The other
    three, which have their settings from the last test, import a copy of that directory."""
    old = computers[3]
    program = programs("etcd").get("3.4")
    assert program is not None, "etcd is missing; scripts/setup.sh names its package"
    shutil.copy(program, old.root / "usr/bin/etcd")
    old.write("/etc/systemd/system/etcd.service", ETCD_UNIT)
    old.shell("systemctl start etcd && etcdctl put /message moved")
    stop, *take_over = commands("Moving in place")
    do(old, stop)
    for computer in computers[:3]:
        computer.shell("systemctl stop etcd-py && rm -r /var/lib/etcd-py")
        shutil.copytree(old.root / "var/lib/etcd/default.etcd", computer.root / "backup/default.etcd")

    def move(number: int) -> None:
        computers[number - 1].shell(" && ".join(for_member(command, number) for command in take_over))

    ran.update(take_over)
    with ThreadPoolExecutor() as at_once:
        list(at_once.map(move, (1, 2, 3)))
    assert members(computers[2]).keys() == {"m1", "m2", "m3"}
    for computer in computers[:3]:
        assert computer.shell("etcdctl get --print-value-only /message") == "moved\n"


def test_every_command_was_run() -> None:
    headings = (*SECURED, ROTATION, *BACKUPS, QUERIES, DISCOVERY, DNS, *BAD_DAYS)
    elsewhere = {command for heading in (*headings, ROOT_PASSWORD, NEW_CAS) for command in commands(heading)}
    assert set(commands("")) - ran - elsewhere == set()
