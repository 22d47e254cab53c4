"""docs/first-hour.md is run line by line. Its machines then show the life of the Debian packages.

The tests depend on each other and run in the order of this file.
"""

from __future__ import annotations

import doctest
import re
import shutil
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from tests import markdown
from tests.packages.booted.computer import Computer
from tests.waiting import SCENARIO_S, wait_until

PLACES = {"On `admin`:": ("admin",), "On `m1`:": ("m1",), "On each host:": ("m1", "m2", "m3")}
PACKAGES = "etcd-py etcd-py-agent etcd-py-libs"
INSTALL = (
    "apt-get install -y /tmp/packages/etcd-py_* /tmp/packages/etcd-py-libs_* /tmp/packages/etcd-py-agent_*"
)
OWNERS = "root:etcd-py 750\nroot:etcd-py 640\netcd-py:etcd-py 700\n"
SHOW_OWNERS = "stat -c '%U:%G %a' /etc/etcd-py /etc/etcd-py/etcd-py.conf /var/lib/etcd-py"


def follow(computer: Computer, text: str) -> None:
    """Run the commands of a block, as in one shell: its folder and variables are kept in a file.

    A command that is shown with its output changes nothing, and is repeated until it prints this output.
    """
    for entry in re.split(r"^\$ ", text.replace("\\\n", " "), flags=re.MULTILINE)[1:]:
        command, _, expected = entry.partition("\n")
        script = f'set -e; . /srv/shell; cd "$FOLDER"; {command}'
        if expected:
            wait_for_output(computer, f"exec 2>&1; {script}", expected)
        else:
            computer.shell(f'{script} || exit; export FOLDER="$PWD"; export -p >/srv/shell')


def wait_for_output(computer: Computer, script: str, expected: str) -> None:
    def printed() -> str:
        return computer.run("sh", "-c", script).stdout

    wait_until(
        lambda: doctest.OutputChecker().check_output(expected, printed(), doctest.ELLIPSIS),
        lambda: f"{computer.name}: {script}\n{printed()}",
        SCENARIO_S,
    )


def test_the_first_hour(
    site: dict[str, Computer], debian_repository: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    shutil.copytree(debian_repository, site["admin"].root / "srv/source/build/deb/repository")
    for name, computer in site.items():
        computer.write("/srv/shell", f"FOLDER={'/srv/source' if name == 'admin' else '/'}\n")
    began = time.monotonic()
    with ThreadPoolExecutor() as at_once:
        for block in markdown.blocks(markdown.read("docs/first-hour.md")):
            for each in [at_once.submit(follow, site[name], block.text) for name in PLACES[block.before]]:
                each.result()
    with capsys.disabled():
        print(f"\ndocs/first-hour.md took {time.monotonic() - began:.0f} s", file=sys.stderr)


def test_the_monitoring(site: dict[str, Computer]) -> None:
    admin = site["admin"]
    rules = admin.shell("curl -fs localhost:9090/api/v1/rules")
    assert "EtcdPyNoLeader" in rules and "EtcdPyAgentDown" in rules
    assert "404" in admin.refuses("curl -fsS 10.0.0.1:9480/status")
    folder = "$(sed -n 's/ *path: //p' /etc/grafana/provisioning/dashboards/etcd-py.yml)"
    assert admin.shell(f"ls {folder}").split() == ["fleet.json", "server.json"]


def test_an_installation_starts_nothing(site: dict[str, Computer]) -> None:
    admin = site["admin"]
    assert (
        admin.refuses("systemctl is-enabled etcd-py; systemctl is-active etcd-py") == "disabled\ninactive\n"
    )
    assert admin.shell(SHOW_OWNERS) == OWNERS
    assert (
        admin.shell("dpkg --verify etcd-py-libs etcd-py-monitoring | grep -v /usr/share/doc/ || true") == ""
    )


def process_ids(computer: Computer) -> list[str]:
    return computer.shell("systemctl show -p MainPID --value etcd-py etcd-py-agent").split()


def test_an_upgrade_restarts_only_the_agent(site: dict[str, Computer]) -> None:
    """dpkg runs the same scripts with the same arguments for a package of the same version."""
    host = site["m1"]
    (member, agent), settings = process_ids(host), host.read("/etc/etcd-py/etcd-py.conf")
    assert "not started" not in host.shell("dpkg -i /tmp/packages/etcd-py_* /tmp/packages/etcd-py-agent_*")
    assert process_ids(host)[0] == member and process_ids(host)[1] not in (agent, "0")
    assert host.read("/etc/etcd-py/etcd-py.conf") == settings
    assert host.shell(SHOW_OWNERS) == OWNERS


def test_policy_forbids_a_restart(site: dict[str, Computer]) -> None:
    host = site["m2"]
    before = process_ids(host)
    host.write("/usr/sbin/policy-rc.d", "#!/bin/sh\nexit 101\n", mode=0o755)
    host.shell("dpkg -i /tmp/packages/etcd-py-agent_*")
    assert process_ids(host) == before


def test_remove_keeps_settings_and_data(site: dict[str, Computer]) -> None:
    host = site["m3"]
    host.shell(f"apt-get remove -y {PACKAGES}")
    assert "etcd-py/launch" not in host.shell("ps -eo args")
    host.refuses("ls -d /usr/lib/etcd-py")
    host.shell(INSTALL)
    host.reboot()
    host.wait_for("systemctl is-active etcd-py")
    host.wait_for("curl -fs localhost:9480/metrics | grep -x 'etcd_agent_store_up 1.0'")
    assert host.shell("curl -fs -H 'Host: example.com' localhost") == "green\n"


def test_purge_keeps_only_the_data_and_the_files_of_the_administrator(site: dict[str, Computer]) -> None:
    host = site["m3"]
    host.shell("systemctl enable etcd-py-agent@other etcd-py-backup.timer && rm /etc/yum.repos.d/*")
    assert "the data in /var/lib/etcd-py are kept" in host.shell(f"apt-get purge -y {PACKAGES}")
    left = host.shell("find /etc /usr /var/lib /run -path '*etcd-py*' ! -type d ! -path '*/tls/*'").split()
    assert {path for path in left if not path.startswith("/var/lib/etcd-py/")} == {
        "/etc/etcd-py-agent/conf.d/nginx.toml",
        "/etc/systemd/system/etcd-py-agent.service.d/nginx-adopted.conf",
        "/etc/nginx/etcd-py-agent/upstreams/app.conf",
    }
    assert any(path.endswith("state.db") for path in left)
    assert "etcd-py" not in host.shell("dpkg-statoverride --list")


def test_purge_of_an_unused_package_leaves_nothing(site: dict[str, Computer]) -> None:
    admin = site["admin"]
    admin.shell("apt-get purge -y etcd-py etcd-py-libs etcd-py-monitoring && rm /etc/yum.repos.d/*")
    assert admin.shell("find /etc /usr /var/lib -name 'etcd-py*' ! -name '*-pki' ! -path '*grafana*'") == ""
