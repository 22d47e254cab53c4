"""The Ansible role with `etcd_py_setup`, and with hosts that are off."""

import shutil

import pytest

from tests.markdown import ROOT
from tests.packages.booted.test_ansible import (
    DOCTOR,
    INVENTORY,
    PLAYBOOK,
    VARIABLES,
    counts,
    play,
    process_ids,
    reaches,
)

HOSTS = """
[all:vars]
ansible_python_interpreter=/usr/bin/python3
ansible_pipelining=true
ansible_user=root
etcd_py_package_manager=dnf
etcd_py_agent_labels={"role": "web"}
etcd_py_agent_writable=["/opt/new"]
"""


def test_a_new_cluster_while_an_agent_is_off(site):
    admin = site["admin"]
    shutil.copytree(ROOT / "packaging/ansible", admin.root / "srv/roles")
    files = {name: text for name, text in VARIABLES.items() if name.startswith("agent/")}
    inventory = f"{INVENTORY}off ansible_host=10.0.0.4 ansible_port=1\n{HOSTS}"
    for name, text in {**files, "inventory.ini": inventory, "site.yml": PLAYBOOK}.items():
        admin.write(f"/srv/{name}", text)
    site["m1"].shell("systemctl start firewalld")
    site["m1"].wait_for("firewall-cmd --zone=internal --change-interface=eth0")
    site["m1"].shell("firewall-cmd --zone=internal --add-port=2380/tcp")
    said = play(admin)
    assert (counts(said, "failed"), counts(said, "unreachable")) == ([0] * 4, [0, 0, 0, 1]), said
    site["m2"].shell("etcd-pyctl put /motd hello")
    site["m3"].wait_for("grep 'hello m3 web' /run/motd")
    admin.wait_for(DOCTOR)
    assert reaches(admin, 2379) and not reaches(admin, 2380)
    assert "etcd-py-invitation" not in said + site["m2"].shell("journalctl --no-pager")


def test_a_limited_run_is_admitted_by_the_other_members(site):
    rule = "rule family=ipv4 source address=10.0.0.2 service name=etcd-client accept"
    site["m1"].shell(f"firewall-cmd --zone=internal --remove-rich-rule='{rule}'")
    said = play(site["admin"], "--limit m2")
    assert (counts(said, "failed"), counts(said, "changed")) == ([0], [1]), said
    assert reaches(site["m2"], 2379)


@pytest.mark.parametrize(("quota", "error"), [("4 gigs", "failed to validate"), ("123456789", "readyz")])
def test_no_restart_costs_the_quorum(site, quota, error):
    site["m3"].shell("systemctl stop etcd-py")
    before = process_ids(site, "etcd-py")
    settings = f'{{"etcd_py_firewall": false, "etcd_py_settings": {{"quota-backend-bytes": "{quota}"}}}}'
    said = play(site["admin"], f"--limit m2 -e '{settings}'")
    assert counts(said, "failed") == [1] and error in said, said
    assert process_ids(site, "etcd-py") == before
