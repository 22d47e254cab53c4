"""One machine, from the installation of the packages to their removal, with a reboot in between.

The tests depend on each other and run in the order of this file.
"""

from __future__ import annotations

import json
import re
import time

import pytest

from tests.packages.booted.computer import Computer, Make

PACKAGES = "etcd-py etcd-pyctl etcd-py-agent etcd-py-libs"
ETCD_PACKAGE = """
Name: etcd
Version: 3.5.0
Release: 1
Summary: Has the file that the etcd of a distribution has
License: Apache-2.0
BuildArch: noarch
%description
For a test.
%install
install -D -m 755 /dev/null %{buildroot}/usr/bin/etcdctl
%files
/usr/bin/etcdctl
"""


@pytest.fixture(scope="module")
def computer(make: Make) -> Computer:
    return make("one")


def files(computer: Computer) -> set[str]:
    """All files that a package could leave behind, without those of yum and systemd."""
    found = computer.shell(
        "find / -xdev \\( -path /proc -o -path /sys -o -path /run -o -path /tmp -o -path /var/cache "
        "-o -path /var/log -o -path /var/lib/rpm -o -path /var/lib/dnf -o -path /srv -o -path /var/tmp \\) "
        "-prune -o -print"
    )
    return set(found.splitlines())


def journal(computer: Computer, unit: str) -> str:
    return computer.shell(f"journalctl --no-pager -o cat -u {unit}")


def test_install(computer: Computer) -> None:
    before = files(computer)
    computer.write("/srv/files-before", "\n".join(sorted(before)))
    computer.shell("yum -y install etcd-py etcd-py-agent")
    assert computer.shell(f"rpm -V {PACKAGES}") == ""
    assert "etcd-py" in computer.shell("id etcd-py")
    assert computer.refuses("systemctl is-enabled etcd-py").strip() == "disabled"
    assert computer.shell("stat -c '%a %U:%G' /etc/etcd-py/etcd-py.conf") == "640 root:etcd-py\n"
    assert computer.shell("stat -c '%a %U:%G' /var/lib/etcd-py") == "700 etcd-py:etcd-py\n"


def test_private(computer: Computer) -> None:
    """Other programs do not see the packaged modules, and ours do not see the machine's."""
    assert "No module" in computer.refuses("python3 -c 'import etcd_client'")
    computer.write("/usr/lib/python3/dist-packages/yaml/__init__.py", "raise SystemExit('seen')\n")
    computer.shell("cd /tmp && echo 'raise SystemExit(1)' >json.py && PYTHONPATH=/tmp etcd-py --version")
    computer.shell("rm -r /tmp/json.py /usr/lib/python3/dist-packages/yaml")


def test_systemd_accepts_the_units(computer: Computer) -> None:
    units = "/usr/lib/systemd/system/etcd-py.service /usr/lib/systemd/system/etcd-py-agent.service"
    done = computer.run("sh", "-c", f"systemd-analyze verify --man=no {units}")
    assert (done.returncode, done.stdout + done.stderr) == (0, "")


def test_completion(computer: Computer) -> None:
    words = "COMP_WORDS='etcd-pyctl wa' COMP_CWORD=1 _ETCD_PYCTL_COMPLETE=bash_complete"
    assert computer.shell(f"env {words} etcd-pyctl").strip() == "plain,watch"
    assert "--data-dir" in computer.shell(
        "bash -c '. /usr/share/bash-completion/completions/etcd-py && complete -p etcd-py'"
    )


def test_start(computer: Computer) -> None:
    computer.shell("systemctl enable --now etcd-py")
    assert "active (running)" in computer.shell("systemctl status etcd-py")
    computer.wait_for("systemctl status etcd-py | grep -E 'Status: \"leader of term [0-9]+'")
    assert computer.shell("ps -o user= -p $(systemctl show -p MainPID --value etcd-py)").strip() == "etcd-py"
    assert computer.shell("etcdctl put /message hello").strip() == "OK"
    assert computer.shell("etcdctl get --print-value-only /message").strip() == "hello"
    assert computer.shell("etcd-pyctl get --print-value-only /message").strip() == "hello"


def test_the_proxies_run_as_services(computer: Computer) -> None:
    """A gateway before a gRPC proxy before the member."""
    start = "systemd-run --service-type=notify --unit"
    computer.shell(f"{start} near etcd-py grpc-proxy start")
    computer.shell(
        f"{start} far etcd-py gateway start --listen-addr 127.0.0.1:23791 --endpoints 127.0.0.1:23790"
    )
    assert computer.shell("etcdctl --endpoints 127.0.0.1:23791 get /message") == "/message\nhello\n"
    computer.shell("systemctl stop far near")


def test_agent_starts(computer: Computer) -> None:
    """With its installed configuration the agent follows the local member, and has no resources yet."""
    assert "there is no resource file" in computer.shell("! etcd-py-agent check-config 2>&1")
    computer.shell("systemctl enable --now etcd-py-agent")
    assert "active (running)" in computer.shell("systemctl status etcd-py-agent")
    assert "Status:" in computer.shell("systemctl status etcd-py-agent")


def test_plugins(computer: Computer) -> None:
    """All included plugins load, and also one that another package installs according to the macros file."""
    shown = computer.shell("etcd-py-agent plugins --json")
    assert {"nginx", "haproxy", "files"} <= {each["name"] for each in json.loads(shown)}
    assert [each for each in json.loads(shown) if each["state"] != "loaded"] == []
    site = computer.shell("rpm -E %etcd_py_agent_sitelib").strip()
    assert site == "/usr/lib/etcd-py-agent/site-packages"
    computer.write(f"{site}/another.py", '"""A plugin without hooks."""\n')
    computer.write(
        f"{site}/another-1.0.dist-info/METADATA", "Metadata-Version: 2.1\nName: another\nVersion: 1.0\n"
    )
    computer.write(f"{site}/another-1.0.dist-info/entry_points.txt", "[etcd_py_agent]\nanother = another\n")
    assert "another" in computer.shell("etcd-py-agent plugins")
    computer.shell(f"rm -r {site}/another*")


def test_one_of_several_agents(computer: Computer) -> None:
    """A second agent with the name "web" has its own settings and state."""
    computer.write("/etc/etcd-py-agent/web.toml", 'nodes = ["http://127.0.0.1:2379"]\n')
    computer.shell("systemctl start etcd-py-agent@web")
    assert "Status:" in computer.shell("systemctl status etcd-py-agent@web")
    computer.shell("etcd-py-agent --instance web status")
    computer.shell("systemctl stop etcd-py-agent@web && rm -r /etc/etcd-py-agent/web.toml")
    computer.shell("systemctl is-active etcd-py-agent")


def test_reload(computer: Computer) -> None:
    for unit in ("etcd-py", "etcd-py-agent"):
        main = computer.shell(f"systemctl show -p MainPID --value {unit}")
        computer.shell(f"systemctl reload {unit}")
        computer.wait_for(f"systemctl is-active {unit}")
        assert computer.shell(f"systemctl show -p MainPID --value {unit}") == main


def test_reboot(computer: Computer) -> None:
    computer.reboot()
    for unit in ("etcd-py", "etcd-py-agent"):
        computer.wait_for(f"systemctl is-active {unit}")
    assert computer.shell("etcdctl get --print-value-only /message").strip() == "hello"


def test_a_frozen_server_is_replaced(computer: Computer) -> None:
    """The watchdog of the unit, set to 3 s for this test."""
    computer.write(
        "/etc/systemd/system/etcd-py.service.d/quick.conf", "[Service]\nWatchdogSec=3s\nRestartSec=1s\n"
    )
    computer.shell("systemctl daemon-reload && systemctl restart etcd-py")
    frozen = computer.shell("systemctl show -p MainPID --value etcd-py").strip()
    computer.shell(f"kill -STOP {frozen}")
    computer.wait_for(f"test $(systemctl show -p MainPID --value etcd-py) -gt 1 && ! kill -0 {frozen}")
    computer.wait_for("systemctl is-active etcd-py && etcdctl get /message | grep hello")
    assert "Watchdog timeout" in journal(computer, "etcd-py")
    assert computer.shell("systemctl show -p NRestarts --value etcd-py").strip() == "1"


def test_a_crash_loop_is_slow(computer: Computer) -> None:
    """With invalid settings there is a start every ten seconds, and one log line with the reason each
    time."""
    computer.shell("rm -r /etc/systemd/system/etcd-py.service.d && systemctl daemon-reload")
    computer.shell("echo ETCD_HEARTBEAT_INTERVAL=abc >>/etc/etcd-py/etcd-py.conf")
    computer.refuses("systemctl restart etcd-py")
    began = time.monotonic()
    computer.wait_for("test $(systemctl show -p NRestarts --value etcd-py) -ge 2")
    assert time.monotonic() - began > 9
    said = journal(computer, "etcd-py")
    assert 'invalid value "abc" for ETCD_HEARTBEAT_INTERVAL' in said
    computer.shell("sed -i '/abc/d' /etc/etcd-py/etcd-py.conf && systemctl restart etcd-py")
    assert computer.shell("etcdctl get --print-value-only /message").strip() == "hello"


def test_the_journal_has_all_events(computer: Computer) -> None:
    for unit in ("etcd-py", "etcd-py-agent"):
        said = journal(computer, unit)
        assert said
        assert "Traceback" not in said
    assert "Main process exited" in computer.shell("journalctl --no-pager -o cat -u etcd-py")


def test_the_settings_of_another_etcd(computer: Computer) -> None:
    """The unchanged /etc/etcd/etcd.conf of a distribution's etcd, with a drop-in that the package
    includes."""
    computer.write(
        "/etc/etcd/etcd.conf",
        '#[Member]\nETCD_DATA_DIR="/var/lib/etcd/default.etcd"\n'
        'ETCD_LISTEN_CLIENT_URLS="http://localhost:2379,http://localhost:4001"\nETCD_NAME="default"\n'
        '#[Clustering]\nETCD_ADVERTISE_CLIENT_URLS="http://localhost:2379,http://localhost:4001"\n',
    )
    computer.shell(
        "install -D -m 644 -t /etc/systemd/system/etcd-py.service.d /usr/share/etcd-py/etcd-conf.conf"
        " && systemctl daemon-reload && systemctl restart etcd-py"
    )
    assert (
        computer.shell("etcdctl --endpoints localhost:4001 get --print-value-only /message").strip()
        == "hello"
    )
    computer.shell("rm -r /etc/etcd /etc/systemd/system/etcd-py.service.d && systemctl daemon-reload")


def test_settings_in_a_file(computer: Computer) -> None:
    computer.shell("echo 'ETCD_CONFIG_FILE=/etc/etcd-py/etcd-py.toml' >>/etc/etcd-py/etcd-py.conf")
    computer.shell("systemctl restart etcd-py")
    assert computer.shell("etcdctl get --print-value-only /message").strip() == "hello"
    said = [json.loads(line) for line in journal(computer, "etcd-py").splitlines() if line.startswith("{")]
    assert any(line.get("path") == "/etc/etcd-py/etcd-py.toml" for line in said)
    computer.shell(
        "sed -i '/ETCD_CONFIG_FILE=\\/etc/d' /etc/etcd-py/etcd-py.conf && systemctl restart etcd-py"
    )


def test_the_names_of_etcd_for_the_programs(computer: Computer) -> None:
    """Scripts for etcdctl and etcdutl run with ours, in the place of another package with these files."""
    computer.write("/srv/etcd.spec", ETCD_PACKAGE)
    computer.shell(
        "rpmbuild -bb --quiet --define '_rpmfilename etcd.rpm' --define '_topdir /srv' /srv/etcd.spec"
    )
    computer.shell("rpm -i --replacefiles /srv/RPMS/etcd.rpm")
    assert "conflicts with etcd" in computer.refuses("yum -y install etcd-py-etcdctl")
    computer.shell("yum -y swap etcd etcd-py-etcdctl")
    assert computer.shell("rpm -V etcd-py-etcdctl") == ""
    assert "etcd-pyctl version" in computer.shell("etcdctl version")
    assert computer.shell("etcdctl get --print-value-only /message").strip() == "hello"
    assert computer.refuses("etcdctl get").strip() == "Error: Missing argument 'KEY'; see etcdctl get --help"
    assert "see etcdutl hashkv --help" in computer.refuses("etcdutl hashkv")
    assert computer.shell("etcdctl snapshot save /srv/saved.db && etcdutl snapshot status /srv/saved.db")
    script = """
. /usr/share/bash-completion/completions/etcdctl
COMP_WORDS=(etcdctl mem) COMP_CWORD=1
_etcdctl_completion etcdctl mem etcdctl
echo "${COMPREPLY[@]}"
"""
    computer.write("/srv/complete", script)
    assert computer.shell("bash /srv/complete").strip() == "member"


def test_the_notices_of_third_party_code(computer: Computer) -> None:
    crates = computer.read("/usr/share/licenses/etcd-py/NOTICE-crates.txt")
    assert "Tokio Contributors" in crates and "Microsoft Corporation" in crates
    assert "preact" in computer.read("/usr/share/licenses/etcd-py/NOTICE-console.txt")
    assert "bundled(" not in computer.shell("rpm -q --provides etcd-pyctl")
    for package in set(PACKAGES.split()) - {"etcd-pyctl"}:
        index = "".join(map(computer.read, computer.shell(f"rpm -qL {package} | grep NOTICE").split()))
        bundled = re.findall(r"bundled\(\w+\((.+)\)\) = (.+)", computer.shell(f"rpm -q --provides {package}"))
        assert bundled
        for name, version in bundled:
            assert f"{name} {version}:".replace("_", "-") in index.lower().replace("_", "-")


def test_an_encrypted_member_after_another_python(computer: Computer) -> None:
    key = "/etc/etcd-py/data.key"
    computer.write(key, "17" * 32, 0o600)
    computer.shell(f"chown etcd-py {key} && systemctl stop etcd-py")
    rekey = f"runuser -u etcd-py -- etcd-py rekey /var/lib/etcd-py --new-data-key-file {key}"
    assert "install etcd-py-encryption" in computer.refuses(rekey)
    computer.shell(f"yum -y install etcd-py-encryption && {rekey}")

    computer.write("/usr/bin/python3.14", "#!/bin/sh\nexit 99\n", 0o755)
    computer.shell("yum -y reinstall etcd-py-libs")
    computer.shell(f"systemctl set-environment ETCD_DATA_KEY_FILE={key} && systemctl start etcd-py")
    assert computer.shell("etcdctl get --print-value-only /message").strip() == "hello"
    computer.refuses("grep -r hello /var/lib/etcd-py")
    computer.shell(f"rm /usr/bin/python3.14 {key}")


def test_remove(computer: Computer) -> None:
    assert computer.shell(f"rpm -V --nomtime {PACKAGES}") == ""
    # As select-python writes them for a Python that the build machine did not have.
    for module in ("site-packages/etcd_agent", "site-packages/click", "sqlite3mc/apsw"):
        computer.write(f"/usr/lib/etcd-py/{module}/__pycache__/__init__.cpython-314.pyc", "")
    computer.shell(f"yum -y remove {PACKAGES} etcd-py-etcdctl")
    assert "could not be found" in computer.refuses("systemctl status etcd-py")
    assert "etcd_server" not in computer.shell("ps -eo args")
    before = set(computer.read("/srv/files-before").splitlines())
    left = {path for path in files(computer) - before if not path.startswith("/var/lib/etcd-py")}
    # The user stays, because its files do; EL does not have the directory licenses/ without our packages.
    users = r"/etc/(group|gshadow|passwd|shadow|subuid|subgid)-?$"
    assert {path for path in left if not re.match(users, path)} <= {"/usr/share/licenses"}
    assert "etcd-py" in computer.shell("id etcd-py")
    assert computer.shell("ls /var/lib/etcd-py").split()
    assert computer.shell("ls -d /run/etcd-py* 2>/dev/null || true") == ""
