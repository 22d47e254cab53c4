"""One host of `etcd-py setup`: what it refuses before any change, and the role's change of a group.

`make test-release PARTS=setup` runs it. The tests run in the order of this file.
"""

import shutil

import pytest

from tests import markdown
from tests.markdown import ROOT
from tests.packages.booted.network import Network
from tests.packages.booted.test_ansible import counts, play

SETUP = "etcd-py setup --address 10.0.0.1 --yes"
DROP_IN = "/etc/systemd/system/etcd-py.service.d/override.conf"
STATE = "systemctl show -p MainPID etcd-py; ls -R /etc/etcd-py /etc/systemd/system/etcd-py* /var/backups"
LISTENER = "systemd-run --unit=other python3 -m http.server --bind 10.0.0.1 2380"
PLAYBOOK = """
- hosts: all
  gather_facts: false
  roles: [etcd_py]
  vars: {etcd_py_setup: true, etcd_py_package_manager: dnf, etcd_py_agent_read: [/a/]}
"""
INVENTORY = """
[etcd_py_members]
m1 ansible_host=10.0.0.1 ansible_connection=local ansible_python_interpreter=/usr/bin/python3
[etcd_py_agents]
m1
"""


@pytest.fixture(scope="module")
def network():
    network = Network(1)
    yield network
    network.take_down()


@pytest.fixture(scope="module")
def m1(make, network):
    """A host whose member has been tried alone."""
    computer = make("m1", network.hosts[0])
    computer.write("/srv/shell", "FOLDER=/srv\n")
    computer.write(DROP_IN, "")
    computer.shell("yum -y install etcd-py etcd-py-agent etcd-py-encryption && systemctl start etcd-py nginx")
    computer.shell("etcd-pyctl put /tried alone")
    computer.shell(
        "umask 077; mkdir -p /etc/credstore; openssl rand -hex 32 >/etc/credstore/etcd-py.data.key"
    )
    return computer


def credential():
    """The drop-in that gives the member its key."""
    blocks = markdown.blocks(markdown.read("docs/how-to/security.md"))
    return next(block.text for block in blocks if "LoadCredential" in block.text)


def assert_refused(computer, reason):
    before = computer.shell(STATE)
    assert reason in computer.refuses(SETUP)
    assert computer.shell(STATE) == before


@pytest.mark.parametrize(
    ("setting", "reason"),
    [
        ("Environment=ETCD_QUOTA_BACKEND_BYTES=much", "much"),
        ("Environment=ETCD_CLIENT_CERT_AUTH=true", "configured by hand"),
        ("Environment=ETCD_AUDIT_LOG=/srv/audit.log\nEnvironmentFile=/srv/later", "cannot write to /srv"),
        ("Environment=ETCD_DATA_KEY_FILE=/etc/credstore/etcd-py.data.key", "Permission denied"),
        ("LoadCredential=data.key:/etc/credstore/missing", "credentials"),
        (None, "the data are not encrypted"),
    ],
)
def test_settings_with_which_the_member_cannot_start(m1, setting, reason):
    m1.write("/srv/later", "ETCD_AUDIT_LOG=/srv/audit.log\n")
    m1.write(DROP_IN, f"[Service]\n{setting}\n" if setting else credential())
    assert_refused(m1, reason)
    m1.write(DROP_IN, "")


@pytest.mark.parametrize(
    ("harm", "repair", "reason"),
    [
        (f"{LISTENER}; until curl -s 10.0.0.1:2380; do sleep 0.1; done", "systemctl stop other", "port 2380"),
        ("systemctl mask etcd-py-renew.timer", "systemctl unmask etcd-py-renew.timer", "etcd-py-renew.timer"),
        ("mount -o bind,ro /etc/etcd-py /etc/etcd-py", "umount /etc/etcd-py", "Read-only"),
        ("touch /var/backups/etcd-py", "rm /var/backups/etcd-py", "/var/backups/etcd-py"),
    ],
)
def test_hosts_on_which_a_later_step_would_fail(m1, harm, repair, reason):
    m1.shell(harm)
    assert_refused(m1, reason)
    m1.shell(repair)


def test_data_of_root_with_the_key_as_a_credential(m1):
    m1.shell("systemctl stop etcd-py")
    m1.shell("etcd-py rekey /var/lib/etcd-py --new-data-key-file /etc/credstore/etcd-py.data.key")
    m1.shell("chown -R root: /var/lib/etcd-py/*")
    m1.write(DROP_IN, credential())
    m1.shell(SETUP)
    assert "etcd.example.com" in m1.shell("etcd-py setup --address 10.0.0.1,etcd.example.com --yes")
    assert "alone" in m1.shell("etcd-pyctl get /tried")


def test_moving_the_data_to_another_disk(m1):
    """The machine has no devices, so a bound folder stands for the disk."""
    text = markdown.section(
        markdown.read("docs/how-to/install.md"), "Moving the data directory to another disk"
    )
    steps = markdown.blocks(text)[0].text.replace("/dev/vdb1", "/srv/disk")
    steps = steps.replace("mount /srv", "mount --bind /srv").replace("nofail 0 2", "nofail,bind")
    m1.refuses(steps)  # a mistyped device
    m1.shell("systemctl is-active etcd-py && ! grep etcd-py /etc/fstab")
    m1.shell("mkdir -p /srv/disk/lost+found")
    m1.shell(steps)
    assert "alone" in m1.shell("etcd-pyctl get /tried")

    m1.shell("systemctl stop etcd-py var-lib-etcd\\\\x2dpy.mount")
    assert m1.shell("ls -A /var/lib/etcd-py") == ""
    m1.refuses("echo new | etcd-pyutl reset-root-password --data-dir /var/lib/etcd-py")
    m1.shell("mv /srv/disk /srv/unplugged && touch /srv/disk")
    m1.refuses("systemctl start etcd-py")
    m1.shell("rm /srv/disk && mv /srv/unplugged /srv/disk")
    m1.shell("systemctl start etcd-py etcd-py-backup etcd-py-renew")
    assert "alone" in m1.shell("etcd-pyctl get /tried")


def test_the_role_with_an_agent_that_has_no_files_and_changes_its_group(m1, make, network):
    m1.shut_down()
    network.hosts[0].plug_in()
    host = make("role", network.hosts[0])
    shutil.copytree(ROOT / "packaging/ansible", host.root / "srv/roles")
    host.write("/srv/site.yml", PLAYBOOK)
    host.write("/srv/inventory.ini", INVENTORY)
    for group in ("web", "shop"):
        said = play(host, f"-e etcd_py_agent_group={group}")
        assert counts(said, "failed") == [0], said
        assert f"group-{group}" in host.shell("etcd-pyctl user get agent-m1")
    assert "group-web" not in host.shell("etcd-pyctl user get agent-m1")
    host.shell("etcd-pyctl put /a/b moved")
    host.shell("etcd-py-agent init --plugin files --prefix /a --target /run/a.json --start")
    host.wait_for("grep moved /run/a.json && etcd-pyctl rollout status shop --wait && etcd-pyctl doctor")
