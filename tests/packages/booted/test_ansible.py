"""The Ansible role, from its package and over ssh, with the files and commands of docs/how-to/ansible.md.

m1 and m2 install the Debian packages, m3 the RPMs. Only m1 runs firewalld. The tests depend on each other and
run in the order of this file.
"""

from __future__ import annotations

import re
import shutil
from pathlib import Path

import pytest

from tests import markdown
from tests.packages.booted.computer import Computer

INVENTORY, PLAYBOOK, COMMANDS = (
    block.text for block in markdown.blocks(markdown.read("docs/how-to/ansible.md"))
)
PLAY, DOCTOR = (line.removeprefix("$ ") for line in COMMANDS.splitlines())
CONTROL = (
    "cd /srv && etcd-pyctl --endpoints https://10.0.0.1:2379 "
    "--cacert pki/ca.crt --cert pki/client.crt --key pki/client.key"
)
PLAY_LIMIT_S = 700
HOSTS = ("m1", "m2", "m3")
VARIABLES = {
    "group_vars/all.yml": """
ansible_python_interpreter: /usr/bin/python3
ansible_user: root
ansible_pipelining: true
etcd_py_repository_file: /srv/deb/etcd-py.sources
etcd_py_agent_labels: {role: web}
""",
    "host_vars/m3.yml": """
etcd_py_package_manager: dnf
etcd_py_repository_file: /srv/etcd-py/etcd-py.repo
etcd_py_agent_writable: [/opt/new]
""",
    "agent/conf.d/motd.toml": '[template]\nsrc = "motd.j2"\ndest = "/run/motd"\nkeys = ["/motd"]\n',
    "agent/templates/motd.j2": "{{ getv('/motd') }} {{ host }} {{ labels.role }}\n",
}


@pytest.fixture(scope="module")
def admin(site: dict[str, Computer], debian_repository: Path) -> Computer:
    sources = re.sub("URIs: .*", "URIs: file:///srv/deb", (debian_repository / "etcd-py.sources").read_text())
    for computer in site.values():
        shutil.copytree(debian_repository, computer.root / "srv/deb")
    site["m1"].shell("systemctl start firewalld")
    site["m3"].shell("rm /etc/yum.repos.d/etcd-py.repo")
    admin = site["admin"]
    playbook = PLAYBOOK.replace("  vars:\n", "  vars:\n    etcd_py_setup: false\n")
    files = {"inventory.ini": INVENTORY, "site.yml": playbook, "deb/etcd-py.sources": sources, **VARIABLES}
    for name, text in files.items():
        admin.write(f"/srv/{name}", text)
    admin.shell("cp /srv/deb/etcd-py.sources /etc/apt/sources.list.d && apt-get update")
    admin.shell("apt-get install -y etcd-py-ansible")
    site["m1"].wait_for("firewall-cmd --state")
    site["m1"].shell("firewall-cmd --add-port=2380/tcp")
    return admin


def play(admin: Computer, options: str = "") -> str:
    """The output of a run, whatever its exit status."""
    with admin.spawn(f"cd /srv && exec timeout {PLAY_LIMIT_S} {PLAY} {options}") as process:
        return process.communicate()[0]


def counts(said: str, kind: str) -> list[int]:
    """A column of the summary of a run, such as "changed"."""
    return [int(number) for number in re.findall(rf" {kind}=(\d+) ", said.rpartition("PLAY RECAP")[2])]


def process_ids(site: dict[str, Computer], unit: str) -> list[str]:
    return [site[name].shell(f"systemctl show -p MainPID --value {unit}").strip() for name in HOSTS]


def test_the_first_run(admin: Computer, site: dict[str, Computer]) -> None:
    said = play(admin)
    assert counts(said, "failed") == counts(said, "unreachable") == [0, 0, 0], said
    admin.wait_for(f"{CONTROL} member list | grep -c 'started, m., https://.*, https://' | grep -x 3")
    admin.wait_for(f"{CONTROL} put /motd hello")
    for name in HOSTS:
        site[name].wait_for(f"grep -x 'hello {name} web' /run/motd")
        assert site[name].shell("find /etc/etcd-py* -name '*ca.key' -o -name '*.key' -perm /077") == ""
    assert "/opt" in site["m3"].shell("systemctl show -p ReadWritePaths etcd-py-agent")
    admin.refuses("curl -fs --cacert /srv/pki/ca.crt https://10.0.0.1:2379/health")


def reaches(computer: Computer, port: int) -> bool:
    """Whether it can connect to m1."""
    return computer.run("bash", "-c", f"exec 3<>/dev/tcp/10.0.0.1/{port}").returncode == 0


def test_the_firewall(admin: Computer, site: dict[str, Computer]) -> None:
    ports = (2379, 2380, 2381, 9480)
    assert [port for port in ports if reaches(admin, port)] == [2379, 2381, 9480]
    assert [port for port in ports if reaches(site["m2"], port)] == [2379, 2380]


def test_a_second_run_changes_nothing(admin: Computer, site: dict[str, Computer]) -> None:
    before = process_ids(site, "etcd-py etcd-py-agent")
    said = play(admin)
    assert counts(said, "changed") == counts(said, "failed") == [0, 0, 0], said
    assert process_ids(site, "etcd-py etcd-py-agent") == before


def test_a_run_with_changes_ends_at_the_member_that_does_not_return(
    admin: Computer, site: dict[str, Computer]
) -> None:
    """All members get a setting, m2 a used port. Certificates are renewed, and a source is replaced."""
    before, certificate = process_ids(site, "etcd-py"), site["m1"].read("/etc/etcd-py/tls/server.crt")
    admin.write("/srv/group_vars/etcd_py_members.yml", "etcd_py_settings: {quota-backend-bytes: 123456789}\n")
    admin.write("/srv/host_vars/m2.yml", "etcd_py_settings: {listen-metrics-urls: 'http://0.0.0.0:22'}\n")
    admin.shell("cd /srv/pki && etcd-pyctl cert renew --days 10 m1/server.crt")
    said = play(admin, """-e '{"etcd_py_metrics_sources": ["10.0.0.3"]}'""")
    assert counts(said, "failed") == [0, 1, 0], said
    after = process_ids(site, "etcd-py")
    assert after[0] not in (before[0], "0") and after[2] == before[2]
    site["m3"].wait_for("curl -fs 10.0.0.1:2381/metrics | grep 'quota_backend_bytes 1.23456789e+08'")
    assert not reaches(admin, 2381)
    assert site["m1"].read("/etc/etcd-py/tls/server.crt") != certificate
    site["m1"].shell("openssl x509 -checkend 8640000 -in /etc/etcd-py/tls/server.crt")
    admin.wait_for(f"{CONTROL} put /motd again")


def test_missing_authorities_are_not_replaced(admin: Computer) -> None:
    said = play(
        admin, "-e etcd_py_pki_dir=/srv/other -l m1 --start-at-task 'List the installed certificates'"
    )
    assert "/srv/other/ca.key is missing" in said and counts(said, "failed") == [1], said
    admin.refuses("ls /srv/other")
