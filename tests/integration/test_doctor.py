"""`doctor` names each fault that is caused here, and nothing in a healthy cluster; and `member replace`."""

from __future__ import annotations

import json
from collections.abc import Iterator
from pathlib import Path

import pytest

from etcd_client import Client, ops
from etcd_client.admin.gateway import call
from etcd_client.certificates.issue import Use
from etcd_client.errors import NoSpace
from etcd_ctl.cluster import findings, replace
from tests.ctl import Done, run_ctl
from tests.integration.test_corrupt_members import change_behind_its_back
from tests.live import wait_until
from tests.live_cluster import LiveCluster, LiveMember
from tests.servers import available_servers, start_server
from tests.tls import Issuer

SERVER = "import sys\n{}\nfrom etcd_server.cli import main\nsys.exit(main(sys.argv[1:]))"
OTHER_VERSION = "import etcd_server.version as v; v.VERSION = '0.9.0'"
SLOW_DISK = """import time
from etcd_server.storage.raftlog import RaftLog
write = RaftLog.append
RaftLog.append = lambda *a, **k: (time.sleep(0.3), write(*a, **k))[1]"""


class Patient(LiveCluster):
    """Three members with users and a backup."""

    def ctl(self, *arguments: str) -> Done:
        urls = ",".join(each.url for each in self.members)
        return run_ctl(urls, "--user", "root:root's password", *arguments)

    def client(self) -> Client:
        return Client(self.leader().url, user="root", password="root's password")

    def findings(self) -> set[str]:
        """Each as "level check"."""
        done = self.ctl("doctor", "--json")
        self.report = json.loads(done.stdout)
        found = self.report["findings"]
        assert done.returncode == max(
            ({"warning": 1, "critical": 2}[each["level"]] for each in found), default=0
        )
        assert all(each["text"] and each["fix"] for each in found)
        return {f"{each['level']} {each['check']}" for each in found}

    def restart(self, member: LiveMember, *flags: str, patch: str = "") -> None:
        member.stop()
        member.add_flags(*flags)
        if patch:
            member.run_through("-c", SERVER.format(patch))
        self.start(member)
        self.leader()


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[Patient]:
    with Patient(tmp_path, flags=("--bcrypt-cost", "4", "--quota-backend-bytes", "2000000")) as cluster:
        cluster.start()
        cluster.protect()
        with cluster.client() as client, (tmp_path / "backup.db").open("wb") as file:
            client.put("/key", "value")
            client.snapshot(file)
        yield cluster


def test_faults_that_the_printed_command_mends(cluster: Patient, monkeypatch: pytest.MonkeyPatch) -> None:
    def mend() -> None:
        for command in cluster.report["findings"][0]["fix"].partition("#")[0].split("&&"):
            assert cluster.ctl(*command.split()[1:]).returncode == 0, command
        wait_until(lambda: not cluster.findings(), "no finding")

    assert cluster.findings() == set() and cluster.report["not_checked"] == []
    assert cluster.ctl("doctor").stdout == "OK: 3 of 3 voters answer; the cluster survives 1 failure\n"
    with cluster.client() as client:
        with monkeypatch.context() as patch:
            patch.setattr(findings, "_UNCOMPACTED_REVISIONS", 20)
            for _ in range(30):
                client.put("/key", "value")
            assert cluster.findings() == {"warning compaction"}
            mend()
        for _ in range(16):
            client.put("/key", "v" * 100_000)
        wait_until(lambda: cluster.findings() == {"warning quota"}, "the quota is named")
        with pytest.raises(NoSpace):
            for _ in range(100):
                client.put("/key", "v" * 100_000)
        assert cluster.findings() == {"critical alarm", "warning quota"}
        mend()


def test_faults_of_keys_and_settings(cluster: Patient) -> None:
    with cluster.client() as client:
        for key, record in (("halt", {"error": "bad"}), ("state/app", {"state": "blocked", "reason": "bad"})):
            client.put(f"/_agents/rollout/web/{key}", json.dumps(record))
            assert (
                cluster.findings() == {"warning rollout"} and "bad" in cluster.report["findings"][0]["text"]
            )
            client.txn(success=[ops.delete_prefix("/_agents/")])
        refused = run_ctl(cluster.leader().url, "doctor", "--json", "--user", "root:wrong")
        assert refused.returncode == 3 and json.loads(refused.stdout)["status"] == "unknown"
        as_user = run_ctl(cluster.leader().url, "doctor", "--user", "app:app's password")
        assert (
            as_user.returncode == 0
            and "not checked: hash of infra0: etcdserver: permission" in as_user.stdout
        )
        call(client, "AuthDisable")
    assert cluster.findings() == {"warning access"}


def test_faults_of_members(cluster: Patient, tmp_path: Path) -> None:
    leader, (first, second) = cluster.leader(), cluster.followers()
    certificate, key = Issuer(tmp_path).issue("m", use=Use.SERVER, days=110)
    url = f"https://127.0.0.1:{LiveMember(tmp_path).client_port}"
    tls = ("--cert-file", certificate, "--key-file", key, "--listen-client-urls", f"{first.url},{url}")
    cluster.restart(first, *tls, patch=OTHER_VERSION)
    expected = {"warning certificate", "warning versions"}
    assert cluster.findings() == expected
    change_behind_its_back(second)
    assert cluster.findings() == {*expected, "critical member"} and cluster.report["survives_failures"] == 0
    cluster.start(second)
    assert cluster.findings() == {*expected, "critical hashes"}
    assert second.folder.name in cluster.report["findings"][0]["text"]
    cluster.restart(leader, patch=SLOW_DISK)
    with cluster.client() as client:
        wait_until(
            lambda: client.put("/key", "v") and "warning disk" in cluster.findings(), "the disk is named"
        )
    assert "warning backup" in cluster.findings()
    first.kill()
    second.kill()
    assert "critical quorum" in cluster.findings()
    refused = cluster.ctl("member", "replace", first.folder.name, "--yes")
    assert refused.returncode == 1 and "removed" not in refused.stdout
    leader.kill()
    assert cluster.findings() == {"critical quorum"}


@pytest.mark.parametrize("kind", [each for each in available_servers() if each != "etcd-py"])
def test_with_etcd_it_says_what_is_missing(kind: str, tmp_path: Path) -> None:
    with start_server(kind, tmp_path) as server:
        done = run_ctl(server.url, "doctor")
    assert done.returncode == 1 and "authentication is off" in done.stdout
    assert "not checked: backups and certificates" in done.stdout


def test_a_member_is_replaced_in_spite_of_interruptions(
    cluster: Patient, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    dead, living = cluster.followers()
    name, new = dead.folder.name, LiveMember(tmp_path, name=dead.folder.name)
    command = ("member", "replace", name, "--yes")
    moved = (*command, "--peer-urls", new.peer_url)

    def members() -> list[str]:
        return cluster.ctl("member", "list").stdout.splitlines()

    assert "nothing to replace" in cluster.ctl(*command).stdout
    assert "stop it first" in cluster.ctl(*moved).stderr
    dead.kill()
    assert "there is no member m9" in cluster.ctl("member", "replace", "m9").stderr
    assert "that is the address of" in cluster.ctl(*command, "--peer-urls", living.peer_url).stderr
    assert "expected a URL" in cluster.ctl(*command, "--peer-urls", "10.0.0.9").stderr
    assert "expected --yes" in cluster.ctl(*command[:-1]).stderr and len(members()) == 3

    def interrupted(client: Client, method: str, body: dict) -> dict:
        if method == "MemberAdd":
            raise KeyboardInterrupt
        return call(client, method, body)

    with monkeypatch.context() as patch:
        patch.setattr(replace, "call", interrupted)
        assert cluster.ctl(*moved).returncode == 130 and len(members()) == 2
    for again in (moved, command):
        waited = cluster.ctl(*again, "--wait", "0")
        assert waited.returncode == 1 and "still a learner" in waited.stderr and len(members()) == 3
    settings = dict(
        line.replace('"', "").split("=", 1) for line in waited.stdout.split() if line.startswith("ETCD_")
    )
    assert settings["ETCD_NAME"] == name and settings["ETCD_INITIAL_ADVERTISE_PEER_URLS"] == new.peer_url
    new.add_flags(
        "--initial-cluster", settings["ETCD_INITIAL_CLUSTER"], "--initial-cluster-state", "existing"
    )
    cluster.members[cluster.members.index(dead)] = new
    new.login = dead.login
    new.launch()
    wait_until(lambda: cluster.findings() == {"warning learner"}, "the learner is named")
    assert "is a voter" in cluster.ctl(*moved).stdout and cluster.findings() == set()
    assert "nothing to replace" in cluster.ctl(*moved).stdout
    assert cluster.ctl("move-leader", name).returncode == 0 and cluster.leader() is new
    assert "infra0 is " in cluster.ctl("member", "remove", "nobody").stderr
