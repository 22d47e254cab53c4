"""Each procedure of recovery with each feature: once with all features on, and then with each pair of them
in all four combinations of on and off. Without EVERY_PAIR=1, only the first two of these rows run.

For each row, a cluster is filled once and then killed. Each procedure starts from a copy of its disks.
"""

from __future__ import annotations

import os
import shutil
from collections.abc import Callable, Iterator
from dataclasses import dataclass, replace
from itertools import combinations, product
from typing import Any

import pytest

from tests.etcd_programs import programs
from tests.integration.recovery_support import (
    ENCRYPTING_APSW,
    FEATURES,
    LEASE,
    MARK,
    V2_ROOT,
    Gateway,
    Host,
    Site,
    b64,
    fill,
    listed,
    raise_nospace,
)
from tests.servers import RealEtcd
from tests.waiting import wait_until

# Each feature is off in other three of five rows, which is the smallest table that covers all pairs.
OFF_IN = dict(zip(FEATURES, combinations(range(5), 3), strict=False))
ROWS = [
    frozenset(FEATURES),
    *(frozenset(feature for feature, rows in OFF_IN.items() if row not in rows) for row in range(5)),
]
OLD_REVISION = 3


@dataclass(frozen=True)
class Expected:
    """What the members must have after a procedure."""

    revision: int
    kvs: list[Any]
    old_kvs: list[Any]
    has_alarm: bool
    has_v2: bool = True

    @classmethod
    def of(cls, gateway: Gateway) -> Expected:
        old_kvs = gateway.everything(revision=OLD_REVISION)[1]
        return cls(*gateway.everything(), old_kvs, has_alarm=bool(gateway.alarms()))


Result = tuple[list[Host], Expected]
"""The running members, a voter first, and their state."""


def join(site: Site, host: Host, cluster: list[Host], *, is_learner: bool) -> None:
    """cluster: the other members, a running voter first."""
    cluster[0].as_root().call("cluster/member/add", peerURLs=[host.peer_url], isLearner=is_learner)
    site.start([host], [*cluster, host], "--initial-cluster-state", "existing")


@pytest.fixture(
    scope="module",
    params=ROWS if os.environ.get("EVERY_PAIR") else ROWS[:2],
    ids=lambda row: "+".join(sorted(row)),
)
def crashed(request, tmp_path_factory) -> Iterator[tuple[Site, Expected]]:
    """`saved/` has the disks of the killed members, a snapshot, and the archive of the first member."""
    if "encryption" in request.param and not (ENCRYPTING_APSW / "apsw").exists():
        pytest.skip(f"{ENCRYPTING_APSW}: missing; scripts/setup.sh test installs it")
    site = Site(tmp_path_factory.mktemp("site"), request.param)
    first, saved = site.voters[0], site.folder / "saved"
    saved.mkdir()
    try:
        first.begin(site.voters, "--archive-dir", str(first.archive))
        site.start(site.voters[1:], site.voters)
        first.wait_until_ready()
        fill(first.gateway, site.features)
        for learner in site.learners:
            join(site, learner, site.voters, is_learner=True)
        if "nospace" in site.features:
            raise_nospace(first.as_root())
        expected = Expected.of(first.as_root())
        user = ["--user", "root:password of root"] if "users" in site.features else []
        endpoint = ["--endpoints", first.url, "--cacert", site.issuer.ca]
        site.run("etcd-pyctl", *endpoint, *user, "snapshot", "save", saved / "snapshot.db")
        index = first.gateway.call("maintenance/status")["raftAppliedIndex"]
        for host in site.hosts:
            wait_until(lambda host=host: applied_index(host, first) >= int(index), f"{host.name} has it all")
        assert first.stop() == 0  # This completes its archive.
        site.kill()
        for host in site.hosts:
            shutil.copytree(host.disk, saved / host.name, symlinks=True)
        yield site, expected
    finally:
        site.kill()


def applied_index(host: Host, voter: Host) -> int:
    """A learner lets no user log in, but accepts the token of a voter."""
    answer = host.gateway.attempt("maintenance/status", voter.gateway.token)
    return int(answer.json()["raftAppliedIndex"]) if answer.ok else 0


@pytest.fixture
def site(crashed) -> Iterator[Site]:
    site = crashed[0]
    for host in site.hosts:
        shutil.rmtree(host.disk)
        shutil.copytree(site.folder / "saved" / host.name, host.disk, symlinks=True)
    yield site
    site.kill()


# --- procedures that keep the cluster -----------------------------------------------------------------------


def force_new_cluster(site: Site, expected: Expected) -> Result:
    """The survivor is the learner, if there is one."""
    survivor, returning = site.hosts[-1], site.hosts[0]
    site.start([survivor], site.hosts, "--force-new-cluster")
    assert list(survivor.as_root().members()) == [survivor.peer_url]
    assert survivor.stop() == 0
    site.start([survivor], site.hosts)
    returning.begin(site.voters)
    assert returning.wait_for_exit() == 0
    assert "has been permanently removed" in returning.output
    return [survivor], expected


def replace_member(site: Site, expected: Expected) -> Result:
    lost = site.voters[-1]
    others = [host for host in site.hosts if host is not lost]
    lost.lose_disk()
    site.start(others, site.hosts)
    gateway = others[0].as_root()
    gateway.call("cluster/member/remove", ID=gateway.members()[lost.peer_url]["ID"])
    join(site, lost, others, is_learner=False)
    return site.hosts, expected


def restart_one_by_one(site: Site, expected: Expected) -> Result:
    site.start(site.hosts, site.hosts)
    for host in site.hosts:
        assert host.stop() == 0
        other = next(voter for voter in site.voters if voter is not host)
        assert other.as_root().everything()[1] == expected.kvs
        site.start([host], site.hosts)
    return site.hosts, expected


# --- procedures that make a new cluster ---------------------------------------------------------------------


def restore(site: Site, *command: object) -> list[Host]:
    """Three members with all features on, and one in the other rows, which only vary the features."""
    hosts = site.voters if site.features == ROWS[0] else site.voters[:1]
    for host in hosts:
        host.lose_disk()
        site.run(
            "etcd-pyutl",
            *command,
            *("--data-dir", host.data_dir, *host.wal_flags, "--name", host.name),
            *("--initial-cluster", listed(hosts), "--initial-advertise-peer-urls", host.peer_url),
        )
        if "encryption" in site.features:
            site.run("etcd-py", "rekey", host.data_dir, "--new-data-key-file", host.key_file)
    site.start(hosts, hosts)
    return hosts


def restore_snapshot(site: Site, expected: Expected) -> Result:
    hosts = restore(site, "snapshot", "restore", site.folder / "saved/snapshot.db")
    # Anybody can save a snapshot while only the v2 API has users, so it lacks their tree.
    has_v2 = "users" in site.features or "v2-users" not in site.features
    return hosts, replace(expected, has_alarm=False, has_v2=has_v2)


def restore_archive(site: Site, expected: Expected) -> Result:
    hosts = restore(site, "backup", "restore", site.folder / "saved/m1/archive")
    return hosts, replace(expected, has_alarm=False)


def copy_directory(site: Site, expected: Expected) -> Result:
    """Of a killed member that `restore` leaves alone."""
    source = site.learners[0] if site.features == ROWS[0] else site.voters[-1]
    key = ["--data-key-file", source.key_file, "--decrypt"] if "encryption" in site.features else []
    hosts = restore(site, "backup", "copy", source.data_dir, *key)
    return hosts, replace(expected, has_alarm=False)


def import_from_etcd(site: Site, expected: Expected) -> Result:
    if "3.5" not in programs("etcd"):
        pytest.skip("etcd 3.5 is not installed")
    folder = site.folder / "etcd"
    wal_flags = ["--wal-dir", str(folder / "wal")] if "wal-dir" in site.features else []
    folder.mkdir()
    with RealEtcd("3.5", folder, flags=["--enable-v2", "--bcrypt-cost", "4", *wal_flags]) as etcd:
        gateway = Gateway(etcd.url)
        for learner in site.learners:
            gateway.call("cluster/member/add", peerURLs=[learner.peer_url], isLearner=True)
        fill(gateway, site.features - {"v2-users"})
        if "nospace" in site.features:
            raise_nospace(gateway)
        expected = replace(Expected.of(gateway), has_alarm=False, has_v2=False)
        etcd.kill()
    source_flags = ["--source-wal-dir", folder / "wal"] if wal_flags else []
    return restore(site, "import", etcd.data_dir, "--leave-v2", *source_flags), expected


PROCEDURES = [
    force_new_cluster,
    replace_member,
    restart_one_by_one,
    restore_snapshot,
    restore_archive,
    copy_directory,
    import_from_etcd,
]

# --- what must hold afterwards ------------------------------------------------------------------------------


def check_data(site: Site, host: Host, expected: Expected) -> None:
    gateway = host.as_root()
    assert gateway.everything() == (expected.revision, expected.kvs)
    assert gateway.everything(revision=OLD_REVISION)[1] == expected.old_kvs
    assert gateway.call("lease/timetolive", ID=LEASE, keys=True)["keys"] == [b64("/app/leased")]
    assert bool(gateway.alarms()) == expected.has_alarm
    if "users" in site.features:
        token = gateway.log_in("app")
        assert token.count(".") == (2 if "jwt" in site.features else 1)
        assert gateway.attempt("kv/range", token, key=b64("/app/a")).ok
        assert gateway.attempt("kv/range", token, key=b64("/secret")).status_code == 403
    assert gateway.attempt("kv/range", "", key=b64("/secret")).ok == ("users" not in site.features)


def check_v2(site: Site, gateway: Gateway, expected: Expected) -> None:
    has_v2_users = expected.has_v2 and "v2-users" in site.features
    root = V2_ROOT if has_v2_users else ("root", "password of root") if "users" in site.features else None
    answer = gateway.request("GET", "/v2/keys/old", auth=root)
    assert answer.status_code == (200 if expected.has_v2 else 404), answer.text
    assert ("of v2" in answer.text) == expected.has_v2
    assert gateway.request("GET", "/v2/auth/users").ok == (root is None)
    assert gateway.request("GET", "/v2/auth/users", auth=root).ok


def check_writes(gateway: Gateway, expected: Expected) -> None:
    put = {"key": b64("/app/new"), "value": b64("new")}
    if expected.has_alarm:
        assert "database space exceeded" in gateway.attempt("kv/put", gateway.token, **put).text
    for alarm in gateway.alarms():
        gateway.call("maintenance/alarm", action="DEACTIVATE", **alarm)
    assert int(gateway.call("kv/put", **put)["header"]["revision"]) == expected.revision + 1


def check_disk(site: Site, host: Host) -> None:
    """The member has stopped."""
    assert (host.disk / "wal/raft.db").exists() == ("wal-dir" in site.features)
    files = [path for path in host.disk.rglob("*") if path.is_file() and host.archive not in path.parents]
    assert any(MARK.encode() in path.read_bytes() for path in files) == ("encryption" not in site.features)


@pytest.mark.parametrize("procedure", PROCEDURES)
def test_recovery(crashed, site: Site, procedure: Callable[[Site, Expected], Result]) -> None:
    hosts, expected = procedure(site, crashed[1])
    voters = hosts if len(hosts) == 1 else site.voters
    for host in voters:
        check_data(site, host, expected)
        check_v2(site, host.gateway, expected)
    members = hosts[0].as_root().members()
    assert {url: "isLearner" in each for url, each in members.items()} == {
        host.peer_url: host not in voters for host in hosts
    }
    check_writes(hosts[0].gateway, expected)
    index = int(hosts[0].gateway.call("maintenance/status")["raftAppliedIndex"])
    for host in hosts:
        wait_until(lambda host=host: applied_index(host, hosts[0]) >= index, f"{host.name} has the write")
    last = voters[-1]
    if "archive" in site.features:
        wait_until(
            lambda: "revision" in site.run("etcd-pyutl", "backup", "list", last.archive), "a base copy"
        )
    assert last.stop() == 0
    check_disk(site, last)
    if "archive" in site.features:
        restored = site.run("etcd-pyutl", "backup", "restore", last.archive, "--data-dir", last.disk / "new")
        assert f"revision {expected.revision + 1}," in restored


def test_the_rows_have_each_pair_of_features_in_each_combination() -> None:
    for one, other in combinations(FEATURES, 2):
        assert {(one in row, other in row) for row in ROWS} == set(product((False, True), repeat=2))
