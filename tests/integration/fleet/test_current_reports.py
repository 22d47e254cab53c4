"""A host's reports stay true after a reload of its agent, and after a clone has used its name."""

from __future__ import annotations

from contextlib import closing
from dataclasses import replace
from unittest.mock import Mock

import pytest

from etcd_agent.fleet.permissions import needs
from etcd_agent.fleet.report import StoreReporter
from etcd_agent.fleet.sharing import Services
from etcd_agent.model.protection import Protection
from etcd_agent.model.results import ResourceStatus, State
from etcd_client import Client, Lease
from etcd_client.admin.users import Users
from etcd_fleet.operator import doubts
from etcd_fleet.protocol.reports import HostReports, hosts_of
from tests.ctl import run_ctl
from tests.servers import start_server
from tests.unit.agent.support import load_config
from tests.waiting import wait_until

STATUS = "/_agents/status"


@pytest.fixture(scope="module")
def root(tmp_path_factory):
    with start_server("etcd-py", tmp_path_factory.mktemp("store"), flags=["--bcrypt-cost", "4"]) as store:
        run_ctl(store.url, "user", "add", "root:secret")
        run_ctl(store.url, "auth", "enable")
        with Client(store.url, user="root", password="secret") as client:
            yield client


def configured(folder, more=""):
    text = f'[resource]\nkeys = ["/a"]\n[[template]]\ncontents = "a"\ndest = "{folder}/a"\n{more}'
    head = f'[host]\nid = "{folder.name}"\n[report]\nenabled = true\n'
    return load_config(folder, {"app": text}, {}, head)


def reports(root, config) -> HostReports:
    hosts = hosts_of(STATUS, root.get_prefix(f"{STATUS}/").kvs)
    return next((host for host in hosts if host.name == config.host_id), HostReports(""))


def test_a_report_follows_the_reloaded_resource(root, tmp_path):
    config = configured(tmp_path)
    with closing(Services(config, root, print)) as services:
        services.offer(config)
        services.changed(ResourceStatus("app", State.FAILED, protection=Protection(is_untested=True)))
        wait_until(lambda: "untested" in str(reports(root, config)))
        services.offer(configured(tmp_path, '[probe]\ncmd = ["true"]\n'))
        services.changed(ResourceStatus("app", State.FAILED, protection=Protection(("probe",))))
        wait_until(lambda: "untested" not in str(reports(root, config)))
        assert services.differ(configured(tmp_path, "sensitive = true\n"))


def test_a_refused_configuration_writes_no_report(root, tmp_path):
    before = root.put("/other", "").revision
    Services(configured(tmp_path), root, print).close()
    assert root.put("/other", "").revision == before + 1


@pytest.mark.parametrize("has_least_permissions", [False, True])
@pytest.mark.parametrize(("end", "names"), [("stop", ["app"]), ("kill", ["app"]), ("stop", [])])
def test_a_host_outlives_its_clone(root, tmp_path, monkeypatch, end, names, has_least_permissions):
    config = configured(tmp_path)
    user = config.host_id if has_least_permissions else "root"
    if has_least_permissions:
        users = Users(root)
        users.add_role(user)
        users.add_user(user, "secret")
        users.grant_role(user, user)
        for need in needs(config):
            users.grant_permission(user, need.permission)
    monkeypatch.setattr(StoreReporter, "_run", lambda _: None)
    now = 0.0
    with Client(root.endpoints, user=user, password="secret") as client:
        original = StoreReporter(config, client, clock=lambda: now)
        clone = StoreReporter(replace(config, labels={"is": "clone"}), client)
        for name in names:
            original.changed(ResourceStatus(name, State.APPLIED))
            clone.changed(ResourceStatus(name, State.FAILED))
        if not has_least_permissions:
            clone.changed(ResourceStatus("further", State.FAILED))
        original._write()
        before = reports(root, config)
        clone._write()
        if end == "stop":
            clone._leave()
        elif not has_least_permissions:
            now += config.report.ttl_s
            original._write()
            assert "further" in reports(root, config).resources, "a running agent keeps its reports"
            monkeypatch.setattr(Lease, "time_to_live", lambda _: Mock(ttl_s=40, granted_ttl_s=90))
        now += config.report.ttl_s / 3
        assert original._has_work()
        original._write()
        clone._leave()  # The lease of a killed clone ends only now.
        assert reports(root, config) == before

        revision = root.put("/other", "").revision
        now += config.report.ttl_s
        original._write()
        assert root.put("/other", "").revision == revision + 1, "an idle agent writes nothing"


@pytest.mark.parametrize("name", ["app", "other"])
def test_two_agents_of_one_name_say_so_if_they_have_a_resource_in_common(root, tmp_path, monkeypatch, name):
    root.delete_prefix(STATUS)
    config, now = configured(tmp_path), 0.0
    resources = (replace(config.resources[0], name=name),)
    monkeypatch.setattr(StoreReporter, "_run", lambda _: None)
    first = StoreReporter(config, root)
    second = StoreReporter(replace(config, state_dir="/second", resources=resources), root, clock=lambda: now)
    for reporter, resource in ((first, "app"), (second, name)):
        reporter.changed(ResourceStatus(resource, State.APPLIED, revision=2**40))
        reporter._write()
    host = reports(root, config)
    assert (host.resources.keys(), host.well) == ({"app", name}, name == "other")
    if name == "app":
        monkeypatch.setattr(doubts, "_TWIN_S", 0.0)
        waited = run_ctl(root.endpoints[0], "--user=root:secret", "put", "/a", "1", "--wait")
        assert waited.returncode == 8 and f"two agents have the id {host.name}" in waited.stdout
    first._leave()
    now += config.report.ttl_s
    second._write()
    assert reports(root, config).well
    second._leave()
