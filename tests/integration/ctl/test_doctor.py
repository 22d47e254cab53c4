"""For each finding of `doctor`: cause the fault, follow the advice, and see the finding end with no other one
left. Where the advice only shows the cause (`journalctl`, `df`), the test repairs what its comment names.
"""

from __future__ import annotations

import json
import signal
import socket
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest
from click.testing import CliRunner

from etcd_agent.cli.main import cli
from etcd_client import Client
from etcd_client.admin.gateway import call
from etcd_client.errors import NoSpace
from etcd_ctl.cluster import findings, replace
from tests.certificates.make import LOOPBACK, authority, make
from tests.ctl import run_ctl
from tests.integration.cluster.test_corrupt_members import change_behind_its_back
from tests.integration.doctor_support import PASSWORD, Patient
from tests.integration.fleet_support import AgentFleet
from tests.integration.utl.test_restore_etcd import run as run_utl
from tests.limits import expiring
from tests.live_cluster import LiveMember
from tests.proxies import Proxy, free_address
from tests.servers import available_servers, start_server
from tests.waiting import WAIT_S, wait_until

OTHER_VERSION = "import etcd_server.version as v; v.VERSION = '0.9.0'"
IMPATIENT = (f"--command-timeout={expiring(2)}s", f"--dial-timeout={expiring(2)}s")
NO_SYNCS = "--unsafe-no-fsync"
"""After three slow syncs on a busy machine, the finding `disk` would stay."""


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[Patient]:
    """Three members with users and a backup."""
    with Patient(tmp_path, 3, NO_SYNCS, "--quota-backend-bytes", "2000000") as cluster:
        cluster.start()
        cluster.protect()
        with cluster.client() as client:
            client.put("/key", "value")
        for member in cluster.members:
            cluster.back_up(member)
        yield cluster


@pytest.fixture
def single(tmp_path: Path) -> Iterator[Patient]:
    """One member with users and a backup."""
    with Patient(tmp_path, 1, NO_SYNCS) as cluster:
        cluster.start()
        cluster.protect()
        cluster.back_up()
        yield cluster


def test_a_healthy_cluster_and_its_quota(cluster: Patient) -> None:
    with cluster.client() as client:
        revision = client.range("/key").revision
        assert cluster.findings() == set() and cluster.report["not_checked"] == []
        assert cluster.ctl("doctor").stdout == "OK: 3 of 3 voters answer; the cluster survives 1 failure\n"
        as_user = run_ctl(cluster.leader().url, "doctor", "--user", "app:app's password")
        assert as_user.returncode == 0 and "not checked: hash of infra0: etcdserver: perm" in as_user.stdout
        assert client.range("/key").revision == revision

        for _ in range(16):
            client.put("/key", "v" * 100_000)
        cluster.expect("warning quota")
        assert "deletes the whole history, which log and revert need" in cluster.finding("quota")["fix"]
        cluster.follow(cluster.finding("quota")["fix"])
        cluster.expect()

        with pytest.raises(NoSpace):
            for _ in range(100):
                client.put("/key", "w" * 100_000)
        cluster.expect("critical alarm", "warning quota")
        cluster.follow(cluster.finding("alarm")["fix"])
        cluster.expect()
        assert client.put("/key", "v", prev_kv=True).prev_kv.value == b"w" * 100_000


def test_room_is_made_while_a_member_is_down(cluster: Patient) -> None:
    cluster.followers()[0].kill()
    with cluster.client() as client:
        with pytest.raises(NoSpace):
            for _ in range(100):
                client.put("/key", "w" * 100_000)
        cluster.expect("critical member", "critical alarm", "warning quota")
        cluster.follow(cluster.finding("alarm")["fix"])
        cluster.expect("critical member")
        client.put("/key", "v")


@pytest.mark.parametrize(
    ("role", "fault"), [("follower", "hanging"), ("leader", "hanging"), ("follower", "frozen")]
)
def test_a_member_hangs_in_an_idle_cluster(cluster: Patient, role: str, fault: str) -> None:
    sick = cluster.leader() if role == "leader" else cluster.followers()[0]
    with cluster.fault(sick, fault):
        assert "critical member" in cluster.findings(*IMPATIENT), str(cluster.report)
        assert cluster.report["survives_failures"] == 0
        assert any(each["text"].startswith(sick.folder.name) for each in cluster.report["findings"])
    cluster.expect()
    assert cluster.report["survives_failures"] == 1


def test_a_member_lags(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(findings, "_LAG_ENTRIES", 5)
    with Patient(tmp_path) as cluster:
        cluster.start()
        behind = cluster.followers()[0]
        # With these its main loop goes on answering, and it does not call its disk stalled within the test.
        in_a_thread = "from etcd_server.runtime.log_writer import LogWriter; LogWriter.is_quick = False"
        cluster.restart(behind, "--election-timeout", "50000", patch=in_a_thread)
        cluster.back_up()
        with cluster.fault(behind, "hanging"), cluster.client() as client:
            for _ in range(10):
                client.put("/key", "value")
            cluster.expect("critical lag", "warning access", options=IMPATIENT)
            assert cluster.finding("lag")["text"].startswith(behind.folder.name)
        cluster.expect("warning access")


def test_a_disk_is_full_and_another_is_slow(cluster: Patient) -> None:
    full, slow = cluster.followers()
    with cluster.fault(full, "full"):
        cluster.expect("critical space")
        assert (
            full.folder.name in cluster.finding("space")["text"] and cluster.report["survives_failures"] == 0
        )
        assert run_ctl(f"{full.url},{slow.url}", *cluster.user, "put", "/key", "v").returncode == 0
        refused = cluster.ctl("member", "replace", full.folder.name, "--yes")
        assert refused.returncode == 1 and "is running: stop it first" in refused.stderr
    cluster.expect()
    with cluster.fault(slow, "slow"):
        cluster.expect("warning disk")
    assert cluster.finding("disk")["text"].startswith(slow.folder.name)
    cluster.restart(slow)
    cluster.expect()


def test_members_are_down_or_of_another_version(cluster: Patient) -> None:
    kept, (first, second) = cluster.leader(), cluster.followers()
    cluster.restart(first, patch=OTHER_VERSION)
    cluster.expect("warning versions")
    cluster.follow(cluster.finding("versions")["fix"], first)
    cluster.expect()

    first.kill()
    cluster.expect("critical member")
    assert cluster.report["survives_failures"] == 0
    cluster.follow(cluster.finding("member")["fix"])
    cluster.expect()

    first.kill()
    second.kill()
    wait_until(lambda: "critical quorum" in cluster.findings(*IMPATIENT), "the lost quorum is named")
    assert "member replace" not in json.dumps(cluster.report)
    refused = cluster.ctl("member", "replace", first.folder.name, "--yes", *IMPATIENT)
    assert refused.returncode == 1 and "removed" not in refused.stdout
    cluster.follow(cluster.finding("quorum")["fix"], first, second)
    cluster.expect()
    assert kept.running


def test_a_member_has_other_keys(cluster: Patient, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    damaged = cluster.followers()[0]
    name = damaged.folder.name
    change_behind_its_back(damaged)
    cluster.start(damaged)
    with cluster.client() as client:
        alarm = {"action": "ACTIVATE", "alarm": "CORRUPT", "memberID": str(damaged.status().header.member_id)}
        call(client, "Alarm", alarm)
    cluster.expect("critical hashes", "critical alarm")
    assert cluster.finding("hashes")["fix"].startswith(f"etcd-pyctl member replace {name}  # stop it first")
    disarm = cluster.finding("alarm")["fix"]

    damaged.stop()
    damaged.data_dir.rename(tmp_path / "kept")
    assert "still a learner" in cluster.ctl("member", "replace", name, "--yes", "--wait", "0").stderr
    damaged.add_flags("--initial-cluster-state", "existing")
    damaged.launch()
    cluster.expect("warning learner", "critical alarm")
    cluster.follow(cluster.finding("learner")["fix"])
    cluster.follow(disarm)
    cluster.expect()


def test_a_member_that_only_this_host_cannot_reach(cluster: Patient) -> None:
    hidden = cluster.followers()[0]
    cluster.restart(hidden, "--advertise-client-urls", f"http://{free_address()}")
    others = ",".join(each.url for each in cluster.members if each is not hidden)
    cluster.expect("unknown", options=("--endpoints", others))
    said = cluster.ctl("doctor", "--endpoints", others).stdout
    assert said.startswith("UNKNOWN: 2 of 3 voters answer; 1 could not be asked\n") and "replace" not in said
    assert f"not checked: {hidden.folder.name}, which could not be asked from here" in said
    cluster.expect()


def test_through_proxies(cluster: Patient, tmp_path: Path) -> None:
    members = ("--endpoints", cluster.addresses)
    with Proxy("grpc-proxy", tmp_path, *members) as proxy:
        done = cluster.ctl("doctor", "--endpoints", proxy.url)
        assert (done.returncode, done.stdout) == (3, "") and "is a proxy" in done.stderr
    for name, flags in (("grpc-proxy", ("--advertise-client-url=",)), ("gateway", ())):
        with Proxy(name, tmp_path, *members, *flags) as proxy:
            assert cluster.findings("--endpoints", proxy.url) == set(), cluster.report
            assert cluster.report["survives_failures"] == 1


def test_what_cannot_be_asked_is_no_finding(single: Patient) -> None:
    secure = f"https://{free_address()}"
    single.restart(
        single.members[0], "--auto-tls", "--listen-client-urls", f"{single.members[0].url},{secure}"
    )
    for options, reason in (
        (("--user", "root:wrong"), "invalid user ID or password"),
        (("--endpoints", secure), "certificate"),
        (("--endpoints", single.members[0].url.replace("http:", "https:")), "cannot connect"),
    ):
        assert single.findings(*options, *IMPATIENT) == {"unknown"} and single.report["findings"] == []
        assert reason in single.report["not_checked"][0]
    done = single.ctl("doctor", "--cacert", str(single.folder / "missing.crt"))
    assert done.returncode == 3 and "missing.crt" in done.stderr


def test_resources_that_may_not_run_are_named_but_are_no_finding(single: Patient) -> None:
    reports = {"": {}, "/app": {"state": "UNKNOWN"}, "/nginx": {"state": "NOT_RUNNING"}}
    before = single.ctl("doctor").returncode
    with single.client() as client, client.lease(600) as lease:
        for path, report in reports.items():
            client.put(f"/_agents/status/web1{path}", json.dumps(report), lease=lease)
        done = single.ctl("doctor")
    assert "app on web1 is UNKNOWN, nginx on web1 is NOT_RUNNING" in done.stdout
    assert done.returncode == before


def test_a_total_outage_is_critical(single: Patient) -> None:
    with socket.create_server(("127.0.0.1", 0)) as listener:
        silent, refusing = f"127.0.0.1:{listener.getsockname()[1]}", free_address()
        for endpoints in (refusing, silent, f"https://{silent},https://{refusing}"):
            limits = (f"--dial-timeout={expiring(0.2)}s", f"--command-timeout={expiring(0.3)}s")
            assert single.findings("--endpoints", endpoints, *limits) == {"critical quorum"}, single.report
    without_tls = single.members[0].url.replace("http:", "https:")
    assert single.findings("--endpoints", f"{without_tls},https://{refusing}", *IMPATIENT) == {"unknown"}


def test_a_wrong_clock_and_too_many_clients(cluster: Patient) -> None:
    early, crowded = cluster.followers()
    cluster.restart(early, patch="time.time = lambda real=time.time: real() + 3600")
    cluster.expect("warning clock")
    assert cluster.finding("clock")["fix"].endswith(early.folder.name)
    cluster.restart(early)
    cluster.restart(crowded, patch="import resource; resource.setrlimit(resource.RLIMIT_NOFILE, (400, 400))")
    cluster.back_up(early)
    with ExitStack() as clients:
        for _ in range(400):
            clients.enter_context(socket.create_connection(("127.0.0.1", crowded.client_port), WAIT_S))
        cluster.expect("critical descriptors")
        assert cluster.finding("descriptors")["text"].startswith(crowded.folder.name)
    cluster.expect()


def test_a_long_history(single: Patient, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(findings, "_UNCOMPACTED_REVISIONS", 5)
    with single.client() as client:
        first, *_ = (client.put("/key", str(number)).revision for number in range(10))
    single.expect("warning compaction")
    single.follow(single.finding("compaction")["fix"])
    single.back_up()
    single.expect()
    with single.client() as client:
        assert client.get("/key", revision=first).value == b"0"


def test_backups(single: Patient, tmp_path: Path) -> None:
    (member,), archive = single.members, tmp_path / "not-mounted" / "archive"
    single.restart(member)
    single.expect("warning backup")
    single.follow(single.finding("backup")["fix"])
    single.expect()

    single.restart(member, "--archive-dir", str(archive))
    single.back_up()
    single.expect("warning backup")
    assert single.finding("backup")["text"] == "infra0 cannot write its archive"
    archive.mkdir(parents=True)
    single.expect()

    run_utl("backup", "report", archive, "signal")
    single.expect("warning backup")
    assert single.finding("backup")["text"] == "the daily backup job of infra0 has failed"
    run_utl("backup", "report", archive, "success")
    single.expect()


def test_a_certificate_expires(single: Patient, tmp_path: Path) -> None:
    (member,) = single.members
    single.follow(
        "etcd-pyctl cert init-ca && etcd-pyctl cert server --hosts 127.0.0.1 --name m/server --days 20"
    )
    files = ("--cert-file", f"{tmp_path}/m/server.crt", "--key-file", f"{tmp_path}/m/server.key")
    single.restart(member, *files, "--listen-client-urls", f"{member.url},https://{free_address()}")
    single.back_up()
    single.expect("warning certificate")
    single.follow(single.finding("certificate")["fix"])
    single.expect()


def test_an_expired_certificate_is_named_although_nobody_can_log_in(tmp_path: Path) -> None:
    expired = make("server", make("CA", None, authority()), LOOPBACK, days=(-10, -1))
    (tmp_path / "server.crt").write_bytes(expired.pem)
    (tmp_path / "server.key").touch(0o600)
    (tmp_path / "server.key").write_bytes(expired.key_pem())
    with Patient(tmp_path, 2) as cluster:
        member, other = cluster.members
        member.add_flags("--cert-file", f"{tmp_path}/server.crt", "--key-file", f"{tmp_path}/server.key")
        member.add_flags("--listen-client-urls", f"{member.url},https://{free_address()}")
        cluster.start()
        cluster.protect()
        other.kill()
        cluster.expect("critical certificate", "critical quorum", options=IMPATIENT)
        assert cluster.report["findings"][0]["text"].endswith("server.crt has expired")


def test_agents(tmp_path: Path) -> None:
    with Patient(tmp_path, 1) as store, AgentFleet(tmp_path, 2, [store.members[0].url]) as fleet:
        store.start()
        store.back_up()
        first, second = fleet.names

        def roll_out(value: str) -> None:
            assert store.ctl("put", "/app/value", value).returncode == 0
            wait_until(lambda: all(value in fleet.content(each) for each in fleet.names), value)

        def stop(name: str) -> None:
            fleet.signal(name, signal.SIGTERM)
            wait_until(lambda: not store.ctl("get", f"/_agents/status/{name}").stdout, f"{name} has left")
            wait_until(
                lambda: "Z" in Path(f"/proc/{fleet.pids[name]}/stat").read_text().split()[2], "its end"
            )

        fleet.start(first, second)
        roll_out("one")
        wait_until(
            lambda: store.findings() and second in store.finding("access")["fix"], "both have reported"
        )
        advice = store.finding("access")["fix"]
        assert advice.startswith(f"etcd-py-agent roles  # on {first}, {second};")

        stop(second)
        store.expect("warning access", "warning agents")
        assert store.finding("agents")["fix"].startswith(f"systemctl restart etcd-py-agent  # on {second};")
        fleet.start(second)
        store.expect("warning access")

        # The first host follows the advice, the second does not.
        stop(first)
        password = tmp_path / "password"
        password.write_text("the agent's password")
        password.chmod(0o600)
        config = fleet.config(first)
        config.write_text(f'username = "{first}"\npassword_file = "{password}"\n{config.read_text()}')
        for line in CliRunner().invoke(cli, ["--config", str(config), "roles"]).stdout.splitlines():
            if line.startswith("etcd-pyctl user add"):
                store.follow(f'etcd-pyctl user add "{first}:{password.read_text()}"')
            elif line.startswith("etcd-pyctl"):
                store.follow(line.rpartition(" || ")[2])
        store.follow(advice.partition("only then: ")[2])
        store.user = ("--user", f"root:{PASSWORD}")
        fleet.start(first)
        wait_until(lambda: store.findings() and f'out: {second}"' in json.dumps(store.report), "locked out")
        stop(second)
        store.follow(store.finding("agents")["fix"].partition("if the host is gone: ")[2])
        fleet.names.remove(second)
        store.expect()

        assert store.ctl("put", "/app/value", "BAD").returncode == 0
        store.expect("warning resources", "warning rollout")
        assert store.finding("resources")["text"].endswith(f"app on {first}")
        resume = store.finding("rollout")["fix"]
        assert store.ctl("put", "/app/value", "two").returncode == 0
        store.follow(resume)
        roll_out("three")
        store.expect()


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
