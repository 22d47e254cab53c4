"""The pages for later days run as they are printed, one after the other, on the cluster of the first hour.

After each, `doctor` has no finding, and all keys are there. The tests run in
the order of this file.
"""

import itertools
import json
import shutil
from base64 import b64decode
from concurrent.futures import ThreadPoolExecutor

import pytest

from tests import markdown
from tests.packages.booted import first_hour
from tests.packages.booted.computer import ETCDCTL
from tests.packages.booted.first_hour import follow
from tests.packages.booted.later_pages import EVERYDAY_TASKS, GUNICORN, follow_page, install_gunicorn
from tests.packages.booted.ssh import connect_by_ssh

MEMBERS = ("m1", "m2", "m3")
HEALTHY = "$ etcd-pyctl doctor\nOK: 3 of 3 voters answer; the cluster survives 1 failure\n"
"""How the procedures end. Here that comes later, because the lost hosts also had agents."""
SECRET = "hunter2"
"""A password that the everyday tasks store."""


def section(page, heading):
    return markdown.section(markdown.page(page).read_text(), heading)


def commands(page, heading):
    """Return the blocks of commands in a section."""
    return [block.text for block in markdown.blocks(section(page, heading)) if block.language == "console"]


def at_once(function, items):
    with ThreadPoolExecutor() as threads:
        list(threads.map(function, items))


class Cluster:
    """The machines, and the keys that people have written so far."""

    def __init__(self, site, make):
        self.site, self._make = site, make
        self._keys = {}
        self._serial = itertools.count(1)

    def assert_well(self):
        """Check `doctor`, the keys at each member, and that a new value reaches the application's host."""
        self.site["m1"].wait_for("etcd-pyctl doctor | grep '^OK: 3 of 3 voters'")
        for name in MEMBERS:
            assert self._keys.items() <= self._keys_at(name).items()
        value = f"value-{next(self._serial)}"
        self.site["m1"].shell(f"etcd-pyctl put /shop/{value} {value}")
        self.site["admin"].wait_for(f"grep {value} /etc/shop/settings.json")
        self._keys = self._keys_at("m1")

    def _keys_at(self, name):
        """Return what this member has, without the product's own keys and those with a lease."""
        get = f"etcd-pyctl --endpoints https://{self.site[name].host.address}:2379 get --prefix / -w json"
        found = json.loads(self.site[name].shell(get))["kvs"]
        keys = {b64decode(each["key"]): each.get("value") for each in found if not each.get("lease")}
        return {key: value for key, value in keys.items() if not key.startswith(b"/_")}

    def assert_encrypted(self):
        for name in MEMBERS:
            self.site[name].shell(f"grep -r {SECRET} /var/lib/etcd-py /var/backups; test $? = 1")

    def lose(self, *names):
        """Destroy these machines. New ones get their addresses, the packages, and keys for encryption."""
        for name in names:
            self.site[name].cut_power()
        at_once(self._renew, names)

    def replace_agents(self, *names):
        (printed,) = commands("setup", "Replacing an agent")
        for name in names:
            address = self.site[name].host.address
            follow(self.site["m1"], printed.replace("m3", name).replace("10.0.0.3", address))

    def _renew(self, name):
        host = self.site[name].host
        host.plug_in()
        computer = self.site[name] = self._make(f"{name}-{next(self._serial)}", host)
        connect_by_ssh(computer, computer.name, self.site["admin"])
        computer.write("/srv/shell", "FOLDER=/srv\n")
        computer.shell("yum -y install etcd-py etcd-py-agent")
        follow(computer, commands("security", "Encrypting a member")[0])
        follow_page(computer, section("security", "Preparing a new host"))


@pytest.fixture(scope="module")
def cluster(site, make):
    return Cluster(site, make)


def test_the_first_hour(cluster, site):
    at_once(first_hour.prepare, site.values())
    first_hour.follow_blocks(site, first_hour.PAGE)
    cluster.assert_well()


def test_the_everyday_tasks(cluster, site):
    follow_page(site["m1"], EVERYDAY_TASKS)
    cluster.assert_well()
    site["m2"].wait_for(f"grep -r {SECRET} /var/backups")


def test_the_checks_by_hand(site):
    """`fleet` succeeds once the last rollout has ended."""
    (block,) = commands("monitoring", "Checking the cluster")
    for line in block.splitlines():
        site["m1"].wait_for(line.removeprefix("$ "))


def test_encryption(cluster, site):
    for heading in ("Installing the package", "Encrypting a member"):
        for name in MEMBERS:
            follow_page(site[name], section("security", heading))
    site["m2"].shell("systemctl start etcd-py-backup")
    cluster.assert_well()
    cluster.assert_encrypted()


def test_another_key(cluster, site):
    follow_page(site["m3"], section("security", "Changing a key"))
    cluster.assert_well()


def test_the_login_of_a_program(cluster, site):
    follow_page(site["m1"], section("setup", "Programs"))
    assert "denied" in site["m1"].refuses("runuser -u nobody cat /etc/etcd-py-client/billing.json")
    unit = "systemd-run --wait --pipe -p EnvironmentFile=/etc/etcd-py-client/billing.env -p User=nobody"
    assert "localhost:5432" in site["m1"].shell(f"{unit} {ETCDCTL} get --prefix /billing/")


def test_no_request_fails_while_gunicorn_restarts(cluster, site):
    install_gunicorn(site["m1"])
    before, _, restart = GUNICORN.partition("## 5. ")
    follow_page(site["m1"], before)
    for port in (8001, 8002, 8003):
        site["m1"].wait_for(f"curl -fs 127.0.0.1:8080 | grep 'Welcome from {port}'")
    requests = "until [ -e /srv/done ]; do curl -sS -d x 127.0.0.1:8080 2>&1; sleep 0.1; done"
    with ThreadPoolExecutor() as pool:
        answers = pool.submit(site["m1"].shell, requests)
        try:
            follow_page(site["m1"], restart)
        finally:
            site["m1"].write("/srv/done", "")
    assert set(answers.result().splitlines()) == {f"Welcome from {port}" for port in (8001, 8002, 8003)}
    cluster.assert_well()


def test_a_host_without_keys_cannot_join(cluster, site):
    site["admin"].shell("yum -y install etcd-py")
    site["admin"].write(
        "/srv/m4", site["m1"].shell(f"etcd-pyctl invite member m4={site['admin'].host.address}")
    )
    assert "all members encrypt their data" in site["admin"].refuses("etcd-py join </srv/m4")
    site["m1"].shell("etcd-pyctl revoke member m4 --yes")
    cluster.assert_well()


def test_an_overwritten_key_is_noticed_while_the_member_runs(cluster, site):
    for command in commands("security", "Encrypting a member")[0].splitlines()[:2]:
        assert "cannot overwrite" in site["m2"].refuses(f"bash -c '{command.removeprefix('$ ')}'")
    site["m2"].shell("cp /etc/etcd-py/data.key /srv && openssl rand -hex 32 >/etc/etcd-py/data.key")
    site["m1"].wait_for("etcd-pyctl doctor | grep 'a key file of m2 has changed'")
    site["m2"].shell("cp /srv/data.key /etc/etcd-py/data.key")
    cluster.assert_well()


def test_the_replacement_of_a_member(cluster, site):
    cluster.lose("m3")
    follow_page(site["m1"], section("setup", "Replacing a member").replace(HEALTHY, ""))
    cluster.replace_agents("m3")
    cluster.assert_well()
    cluster.assert_encrypted()


def test_a_lost_quorum(cluster, site):
    cluster.lose("m2", "m3")
    follow_page(site["m1"], section("backups", "When the quorum is permanently lost").replace(HEALTHY, ""))
    cluster.replace_agents("m2", "m3")
    site["m1"].shell("systemctl restart etcd-py")
    cluster.assert_well()
    cluster.assert_encrypted()


def test_a_restore_on_new_machines(cluster, site):
    backup = site["admin"].root / "srv/backup"
    site["m1"].shell("systemctl start etcd-py-backup")
    for folder in ("etc/etcd-py/ca", "var/backups/etcd-py"):
        shutil.copytree(site["m1"].root / folder, backup / folder)
    shutil.copy(site["m1"].root / "etc/etcd-py/archive.key", backup)
    cluster.lose(*MEMBERS)
    shutil.copytree(backup, site["m1"].root / "srv/backup")
    (usual,) = commands("backups", "Restoring the cluster")
    (encrypted,) = commands("backups", "Restoring an encrypted archive")
    (plain,) = (line for line in usual.splitlines(keepends=True) if "backup restore" in line)
    follow(site["m1"], usual.replace(plain, encrypted))
    cluster.replace_agents(*MEMBERS)
    site["admin"].wait_for("etcd-py-agent accept-cluster")
    cluster.assert_well()
    cluster.assert_encrypted()
