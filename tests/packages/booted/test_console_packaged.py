"""The console of the RPM on three machines, over TLS with client certificates, and with users.

Chromium and etcdctl run on this host, in the machines' network. The tests run in the order of this file.
"""

from __future__ import annotations

import ctypes
import subprocess
import sys
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
from playwright.sync_api import Browser, expect

from tests.console import test_console_keys as keys
from tests.console.site import (
    Site,
    assert_accessible,
    button,
    certified_chromium,
    confirm,
    row,
    save,
    type_value,
)
from tests.packages.booted.computer import Computer, Make
from tests.packages.booted.network import Network
from tests.waiting import WAIT_S

MEMBERS = {"m1": "10.0.0.1", "m2": "10.0.0.2", "m3": "10.0.0.3"}
URLS = [f"https://{address}:2379" for address in MEMBERS.values()]
ROOT_USER = ("root", "secret")
AGENT = f"""
nodes = {URLS}
client_cakeys = "/etc/etcd-py-agent/ca.crt"
client_cert = "/etc/etcd-py-agent/client.crt"
client_key = "/etc/etcd-py-agent/client.key"
username = "root"
password_file = "/etc/etcd-py-agent/password"
report.enabled = true
plan.enabled = true
"""
RESOURCE = '[resource]\nkeys = ["/app"]\n[[template]]\nsrc = "app.j2"\ndest = "/run/app.conf"\n'


def enter_network(path: str) -> None:
    """For this thread, and the processes that it starts."""
    with open(path) as namespace:
        assert ctypes.CDLL(None).setns(namespace.fileno(), 0) == 0, path


@pytest.fixture(scope="module")
def network() -> Iterator[Network]:
    network = Network(4)
    yield network
    network.take_down()


@pytest.fixture(scope="module")
def certificates(tmp_path_factory: pytest.TempPathFactory) -> Path:
    folder = tmp_path_factory.mktemp("certificates")
    members = [f"--member={name}={address}" for name, address in MEMBERS.items()]
    command = [Path(sys.executable).with_name("etcd-pyctl"), "cert", "cluster", *members]
    subprocess.run(command, cwd=folder, check=True, capture_output=True, timeout=WAIT_S)
    return folder


@pytest.fixture(scope="module")
def computers(network: Network, make: Make, certificates: Path) -> list[Computer]:
    def started(name: str, number: int) -> Computer:
        computer = make(name, network.hosts[number])
        computer.shell(f"yum -y install etcd-py {'etcd-py-agent' if name == 'm3' else ''}")
        for file in (certificates / name).iterdir():
            computer.write(f"/etc/etcd-py/tls/{file.name}", file.read_text(), mode=0o600)
        computer.shell(
            "cd /etc/etcd-py && chown -R etcd-py: tls && cat tls/settings.conf >>etcd-py.conf && "
            "echo ETCD_AUDIT_LOG=/var/log/etcd-py/audit.log >>etcd-py.conf && systemctl start etcd-py"
        )
        return computer

    with ThreadPoolExecutor(len(MEMBERS)) as at_once:
        return list(at_once.map(started, MEMBERS, range(len(MEMBERS))))


def tls_flags(certificates: Path) -> list[str]:
    files = {"cacert": "ca.crt", "cert": "client.crt", "key": "client.key"}
    return [f"--{flag}={certificates / name}" for flag, name in files.items()]


@pytest.fixture(scope="module")
def browser(network: Network, computers: list[Computer], certificates: Path) -> Iterator[Browser]:
    files = (str(certificates / name) for name in ("ca.crt", "client.crt", "client.key"))
    with open("/proc/thread-self/ns/net") as own:
        enter_network(f"/run/netns/{network.hosts[3].namespace}")
        try:
            with certified_chromium(certificates, *files) as browser:
                for command in ("user add root:secret", "user grant-role root root", "auth enable"):
                    Site(browser, URLS, tls_flags(certificates)).ctl(*command.split())
                yield browser
        finally:
            enter_network(f"/proc/self/fd/{own.fileno()}")


@pytest.fixture
def site(browser: Browser, certificates: Path) -> Iterator[Site]:
    with Site(browser, URLS, [*tls_flags(certificates), "--user", ":".join(ROOT_USER)], ROOT_USER) as site:
        yield site


@pytest.mark.parametrize("name", [name for name in vars(keys) if name.startswith("test_")])
def test_keys_changes_and_leases(site: Site, name: str) -> None:
    getattr(keys, name)(site)


def test_a_restricted_user_and_the_audit_log(site: Site) -> None:
    site.put("/team/key", "value")
    for command in ("role add team", "role grant-permission team --prefix read /team/"):
        site.ctl(*command.split())
    page = site.open("access")
    button(page, "Add user").click()
    confirm(page, "Save", {"Name": "bob", "Password; empty: only by certificate": "builder"})
    site.ctl("user", "grant-role", "bob", "team")
    page.get_by_role("link", name="Audit").click()
    expect(row(page, "Auth/UserAdd").filter(has_text="bob")).to_contain_text("10.0.0.4")
    site.login = ("bob", "builder")
    expect(site.open().get_by_role("treeitem")).to_have_text(["/", "team/", "key"])


def test_the_packaged_agent_reports_and_plans(
    site: Site, computers: list[Computer], certificates: Path
) -> None:
    site.put("/app/port", "80")
    files = {name: (certificates / name).read_text() for name in ("ca.crt", "client.crt", "client.key")}
    files |= {"agent.toml": AGENT, "password": ROOT_USER[1], "conf.d/app.toml": RESOURCE}
    for name, text in (files | {"templates/app.j2": "port {{ getv('/app/port') }}\n"}).items():
        computers[2].write(f"/etc/etcd-py-agent/{name}", text, mode=0o600)
    computers[2].shell("systemctl start etcd-py-agent")
    page = site.open("fleet")
    expect(row(page, "m3")).to_contain_text("APPLIED")
    page = site.open(key="/app/port")
    button(page, "Edit").click()
    type_value(page, "8080")
    button(page, "Plan").click()
    expect(page.get_by_role("dialog")).to_contain_text("-port 80+port 8080")
    button(page, "Close").click()
    save(page)
    computers[2].wait_for("grep -q 8080 /run/app.conf")


def test_the_page_survives_the_power_failure_of_its_member(site: Site, computers: list[Computer]) -> None:
    site.put("/failure/key", "old")
    page = site.open(
        "cluster", page=site.new_page(color_scheme="dark", viewport={"width": 390, "height": 800})
    )
    expect(page.get_by_text("364 days")).to_have_count(3)
    assert_accessible(page)
    page.evaluate("location.hash = '#/keys?key=/failure/key'")
    button(page, "Edit").click()
    type_value(page, "typed")
    computers[0].cut_power()
    site.urls = URLS[1:]
    expect(page.get_by_role("banner")).not_to_contain_text(MEMBERS["m1"])
    expect(page.get_by_role("alert")).to_have_count(0)
    save(page)
    assert site.values("/failure/") == {b"/failure/key": b"typed"}
    page.get_by_role("link", name="Cluster").click()
    expect(row(page, URLS[0])).to_contain_text("unreachable")
