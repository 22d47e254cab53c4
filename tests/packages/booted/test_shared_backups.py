"""Two members of `etcd-py setup` share a network folder. One gets its keys as credentials, and is restored.

The tests depend on each other and run in the order of this file.
"""

from __future__ import annotations

import shutil
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests import markdown
from tests.packages.booted.computer import Computer, Make
from tests.packages.booted.network import Network

ARCHIVE = "/var/backups/etcd-py"
DATA_KEY, ARCHIVE_KEY = "/etc/credstore/etcd-py.data.key", "/etc/credstore/etcd-py.archive.key"
INSTALL = "yum -y install etcd-py etcd-py-encryption"
ENCRYPT_DATA = f"etcd-py rekey /var/lib/etcd-py --new-data-key-file {DATA_KEY}"


@pytest.fixture(scope="module")
def device(tmp_path_factory: pytest.TempPathFactory) -> Path:
    folder = tmp_path_factory.mktemp("device")
    folder.chmod(0o755)
    return folder


@pytest.fixture(scope="module")
def members(make: Make, device: Path) -> Iterator[list[Computer]]:
    network = Network(2)
    yield [make(f"m{number}", host, device) for number, host in enumerate(network.hosts, 1)]
    network.take_down()


def add_credentials(computer: Computer) -> None:
    section = markdown.section(markdown.read("docs/how-to/security.md"), "Keys as credentials")
    data, archive = (block.text for block in markdown.blocks(section))
    computer.write("/etc/systemd/system/etcd-py.service.d/override.conf", f"{data}\n{archive}")
    computer.write("/etc/systemd/system/etcd-py-backup.service.d/override.conf", archive)
    computer.shell("systemctl daemon-reload")


def test_each_member_has_its_own_archive(members: list[Computer]) -> None:
    first, second = members
    first.shell(f"{INSTALL} && etcd-py setup --address 10.0.0.1 --yes && etcd-pyctl put /a legible-before")
    second.write("/srv/invitation", first.shell("etcd-pyctl invite member m2=10.0.0.2"), 0o600)
    assert f"writes to {ARCHIVE}-m2" in second.shell(f"{INSTALL} && etcd-py join /srv/invitation")
    second.shell("systemctl start etcd-py-backup")
    assert f"{ARCHIVE}-m2/base-" in second.shell("journalctl --no-pager -o cat -u etcd-py-backup")
    assert first.shell("ls /var/backups") == "etcd-py\netcd-py-m2\n"


def test_root_encrypts_a_member_with_credentials(members: list[Computer]) -> None:
    first = members[0]
    first.shell("install -d -m 0700 /etc/credstore")
    first.shell(f"umask 077; openssl rand -hex 32 >{DATA_KEY}; openssl rand -hex 32 >{ARCHIVE_KEY}")
    first.shell(f"systemctl stop etcd-py && {ENCRYPT_DATA}")
    first.shell(f"etcd-pyutl backup rekey {ARCHIVE} --new-archive-key-file {ARCHIVE_KEY}")
    add_credentials(first)
    first.shell("systemctl start etcd-py")
    first.wait_for("etcd-pyctl put /b legible-after")
    first.shell("systemctl start etcd-py-backup")
    first.wait_for("etcd-pyctl doctor | grep 'the data of m2 are not encrypted'")
    assert "archive" not in first.shell("etcd-pyctl doctor || true")
    first.shell(f"grep -r legible- /var/lib/etcd-py {ARCHIVE}; test $? = 1")


def test_a_new_machine_restores_it(members: list[Computer], make: Make, device: Path) -> None:
    for member in members:
        member.shut_down()
    host = members[0].host
    assert host is not None
    host.plug_in()
    new = make("new", host, device)
    new.shell(INSTALL)
    for folder in ("etc/etcd-py/ca", "etc/credstore"):
        shutil.copytree(members[0].root / folder, new.root / folder, dirs_exist_ok=True)
    restore = f"etcd-pyutl backup restore {ARCHIVE} --data-dir /var/lib/etcd-py --archive-key-file"
    assert "another key" in new.refuses(f"{restore} {DATA_KEY}")
    new.shell(f"{restore} {ARCHIVE_KEY} && {ENCRYPT_DATA}")
    # The member's user must be able to read keys that are no credentials.
    new.shell(f"install -m 0600 -o etcd-py {DATA_KEY} {ARCHIVE_KEY} /etc/etcd-py/")
    for kind in ("data", "archive"):
        new.shell(
            f"echo ETCD_{kind.upper()}_KEY_FILE=/etc/etcd-py/etcd-py.{kind}.key >>/etc/etcd-py/etcd-py.conf"
        )
    assert "were moved" in new.shell("etcd-py setup --name m1 --address 10.0.0.1 --yes")
    assert new.shell("etcd-pyctl get /b --print-value-only") == "legible-after\n"
    new.shell("systemctl start etcd-py-backup")
    new.shell(f"grep -r legible- /var/lib/etcd-py {ARCHIVE} {ARCHIVE}.until-*; test $? = 1")
