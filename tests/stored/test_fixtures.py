"""What each release has stored opens whole with today's programs. `write.py` adds a release."""

from __future__ import annotations

import json
import os
import re
import subprocess
import sys
from contextlib import closing, suppress
from dataclasses import replace
from pathlib import Path
from typing import Any

import apsw
import pytest

from etcd_agent.disk import record_file
from etcd_client import Client
from etcd_fleet.protocol.records import PROTOCOL
from etcd_fleet.setup.invitation import Kind, decode
from etcd_server.storage import raftlog
from etcd_server.storage.directory.datadir import FORMAT
from etcd_server.storage.extensions.checksums import PLAIN_VFS
from etcd_server.storage.schema import STATE_SCHEMA_VERSION
from etcd_server.storage.verify import verify
from tests import markdown
from tests.live import ROOT, LiveServer
from tests.stored import content, holds, probes, proposals, sealed_files, unfinished
from tests.stored.agent import Agent
from tests.stored.content import Api
from tests.stored.invitations import Site
from tests.stored.packing import FIXTURES, unpack
from tests.stored.stops import MEMBERS, Stops
from tests.stored.waves import HOSTS, Group
from tests.waiting import WAIT_S, wait_until

PROGRAMS = Path(sys.executable).parent
ENCRYPTION = ROOT / ".venv" / "encryption"
NAMES = sorted(path.name.removesuffix(".tar.xz") for path in FIXTURES.glob("*.tar.xz"))
BETWEEN = [name for name in NAMES if name.startswith("state-")]
RELEASES = [name for name in NAMES if name not in BETWEEN]
WITH_ALL_FEATURES = [name for name in RELEASES if name != "7cd90b6"]
WITH_WAVES = [name for name in WITH_ALL_FEATURES if name != "8e58883"]
WITH_PROPOSALS = [name for name in WITH_WAVES if name != "0b0d05f9"]
WITH_INVITATIONS = [name for name in WITH_PROPOSALS if name != "39896998"]
WITH_POLICIES = [name for name in WITH_INVITATIONS if name != "c8cd30a3"]
WITH_HELD_PARTS = [name for name in WITH_POLICIES if name != "d20b7092"]
WITH_SEALED_FILES = [name for name in WITH_HELD_PARTS if name != "82167240"]
ENDS = ("stopped", "killed")


def files_of(folder: Path) -> dict[str, bytes]:
    """SQLite's readers build the index of a journal anew."""
    return {path.name: path.read_bytes() for path in folder.iterdir() if not path.name.endswith("-shm")}


def look_into(data_dir: Path) -> None:
    """As the sqlite3 shell without -readonly, which cannot read encrypted files."""
    for name in ("raft.db", "state.db"):
        with (
            closing(apsw.Connection(str(data_dir / name), vfs=PLAIN_VFS)) as shell,
            suppress(apsw.NotADBError),
        ):
            shell.pragma("user_version")


def assert_opens_whole(server: LiveServer, expected: Any, part: str) -> None:
    with server:
        assert content.read(server.url, expected["features"]) == expected[part]
        put(server, expected, b"new")
    assert (server.data_dir / "format").read_text() == FORMAT


def put(server: LiveServer, expected: Any, value: bytes) -> None:
    api = Api(server.url)
    if "users" in expected["features"]:
        api.log_in("root")
    api.call("kv/put", key=b"/upgraded", value=value)


def utility(*arguments: str | Path) -> None:
    done = subprocess.run(
        [PROGRAMS / "etcd-pyutl", *arguments], capture_output=True, text=True, timeout=WAIT_S, check=False
    )
    assert done.returncode == 0, done.stdout + done.stderr


@pytest.mark.parametrize(
    ("name", "end"), [*((name, end) for name in RELEASES for end in ENDS), *((n, "stopped") for n in BETWEEN)]
)
def test_a_data_directory(tmp_path: Path, name: str, end: str) -> None:
    expected, data_dir = unpack(name, tmp_path), tmp_path / "plain" / end
    assert content.encoded(b"/last") in [each["key"] for each in expected["plain"]["keys by revision"][-1]]
    before = files_of(data_dir)
    assert verify(data_dir).is_sound
    assert files_of(data_dir) == before, "a reader does not migrate"
    assert_opens_whole(LiveServer(tmp_path, data_dir=data_dir), expected, "plain")
    assert verify(data_dir).is_sound


@pytest.mark.parametrize("name", RELEASES)
def test_a_data_directory_that_a_plain_sqlite_has_opened(tmp_path: Path, name: str) -> None:
    expected, data_dir = unpack(name, tmp_path), tmp_path / "plain/killed"
    look_into(data_dir)
    server = LiveServer(tmp_path, data_dir=data_dir)
    assert_opens_whole(server, expected, "plain")
    has_checksums = name in WITH_ALL_FEATURES
    assert server.warnings.count("corrected the checksums that another SQLite has left") == 2 * has_checksums
    assert verify(data_dir).is_sound


@pytest.mark.parametrize("end", ENDS)
@pytest.mark.parametrize("name", WITH_ALL_FEATURES)
def test_an_encrypted_data_directory(tmp_path: Path, name: str, end: str) -> None:
    if not (ENCRYPTION / "apsw").exists():
        pytest.skip(f"{ENCRYPTION}: missing; scripts/setup.sh test installs it")
    expected, data_dir = unpack(name, tmp_path), tmp_path / "encrypted" / end
    if end == "killed":
        look_into(data_dir)
    flags, environment = ["--data-key-file", str(tmp_path / "data.key")], {"PYTHONPATH": str(ENCRYPTION)}
    server = LiveServer(tmp_path, data_dir=data_dir, flags=flags, environment=environment)
    assert_opens_whole(server, expected, "encrypted")


@pytest.mark.parametrize("name", WITH_ALL_FEATURES)
def test_an_archive_is_verified_continued_and_restored(tmp_path: Path, name: str) -> None:
    assert_archive_is_whole(tmp_path / "archive", unpack(name, tmp_path), "plain")


@pytest.mark.parametrize("name", WITH_POLICIES)
def test_an_encrypted_archive(tmp_path: Path, name: str, monkeypatch: pytest.MonkeyPatch) -> None:
    if not (ENCRYPTION / "apsw").exists():
        pytest.skip(f"{ENCRYPTION}: missing; scripts/setup.sh test installs it")
    expected, archive, key = unpack(name, tmp_path), tmp_path / "encrypted-archive", tmp_path / "archive.key"
    assert b"/last" not in b"".join(files_of(archive).values())
    monkeypatch.setenv("PYTHONPATH", str(ENCRYPTION))
    monkeypatch.setenv("ETCD_ARCHIVE_KEY_FILE", str(key))
    keys = ("--archive-key-file", str(key), "--data-key-file", str(tmp_path / "data.key"))
    assert_archive_is_whole(archive, expected, "encrypted", *keys)


def assert_archive_is_whole(archive: Path, expected: Any, part: str, *key_flags: str) -> None:
    """Verify the archive, let the member of the fixture's `part` continue it, and restore it."""
    folder = archive.parent
    before = files_of(archive)
    utility("backup", "verify", archive)
    assert files_of(archive) == before
    flags = ["--archive-dir", str(archive), *key_flags]
    with LiveServer(folder, data_dir=folder / part / "stopped", flags=flags) as server:
        put(server, expected, b"continued")
        latest = content.read(server.url, expected["features"])
    utility("backup", "verify", archive)
    assert [path.name for path in archive.glob("base-*")] == [n for n in before if n.startswith("base-")]
    restored = LiveServer(folder)
    member = ["--name", "m1", "--initial-cluster", f"m1={restored.peer_url}", "--data-dir", restored.data_dir]
    utility("backup", "restore", archive, "--initial-advertise-peer-urls", restored.peer_url, *member)
    with restored:
        found = content.read(restored.url, expected["features"])
    assert found | {"cluster": None} == latest | {"cluster": None}
    assert found["keys by revision"][:-1] == expected[part]["keys by revision"]


def with_the_fields_of(recorded: Any, found: Any) -> Any:
    """`found` without the fields that later versions have added; times as exact as the recorded ones."""
    if isinstance(recorded, float) and isinstance(found, float) and recorded.is_integer():
        return float(int(found))
    if isinstance(recorded, dict) and isinstance(found, dict):
        return {name: with_the_fields_of(recorded[name], found[name]) for name in recorded if name in found}
    if isinstance(recorded, list) and isinstance(found, list) and len(recorded) == len(found):
        return list(map(with_the_fields_of, recorded, found))
    return found


def mark_members_as_upgraded(url: str) -> None:
    """The fixture's agent counts as running, and the commands show no versions of an old agent."""
    with Client(url) as client:
        for kv in client.get_prefix("/_agents/rollout/web/member/").kvs:
            client.put(kv.key, json.dumps(json.loads(kv.value) | {"protocol": PROTOCOL}), lease=kv.lease)


def drop_hashes_of_versions(status: Any) -> None:
    """Up to 0.7.0 a hash has named a version. The commands know only the bundles of upgraded agents."""
    for record in (status["halt"], *status.get("failures", ())):
        record.pop("change", None)
    for rollout in status.get("rollouts", ()):
        rollout.pop("versions", None)


@pytest.mark.parametrize("name", RELEASES)
def test_the_state_of_an_agent_and_the_keys_of_its_fleet(tmp_path: Path, name: str) -> None:
    expected = unpack(name, tmp_path)["agent"]
    with LiveServer(tmp_path, name="fleet") as server:
        agent = Agent(PROGRAMS, tmp_path / "agent", server.url)
        mark_members_as_upgraded(server.url)
        drop_hashes_of_versions(expected["rollout status"])
        assert with_the_fields_of(expected, agent.views()) == expected
        reloads = (agent.folder / "reloads").read_text()
        agent.run("once", "steady")
        assert (agent.folder / "reloads").read_text() == reloads, "an upgrade reloads no service"
        agent.run("rollback", "app", "--to", "2")
    assert (agent.folder / "app.conf").read_text() == "one\n"
    assert (agent.folder / "app.conf").stat().st_mode & 0o777 == 0o640
    assert (agent.folder / "reloads").read_text() == f"{reloads}app\n"
    assert not list(agent.folder.rglob("*.damaged"))


def test_a_paused_rollout_without_a_list_of_its_hosts_pauses_after_the_first_wave(tmp_path: Path) -> None:
    """0.2.0 has recorded only how many hosts had the change."""
    unpack(WITH_WAVES[0], tmp_path)
    with LiveServer(tmp_path, name="waves") as server:
        group = Group(PROGRAMS, tmp_path / "agent/waves", server.url)
        with group.running(*HOSTS, "added"):
            wait_until(lambda: "PAUSED" in group.rollout("status"), "the pause")
            wait_until(lambda: (len(group.hosts_with("good")), len(group.hosts_with("new"))) == (3, 1))
            group.promote_until("new", 4)


@pytest.mark.parametrize("name", WITH_WAVES[1:])
def test_a_paused_rollout_stays_paused_and_can_be_promoted(tmp_path: Path, name: str) -> None:
    exposed = unpack(name, tmp_path)["exposed"]
    others = {*HOSTS, "added"}.difference(exposed)
    with LiveServer(tmp_path, name="waves") as server:
        group = Group(PROGRAMS, tmp_path / "agent/waves", server.url)
        assert group.hosts_with("new") == set(exposed)
        with group.running(*others):
            wait_until(lambda: len(group.values()) == 4, "the files of the new host")
            wait_until(lambda: re.search("the stage is full|PAUSED", group.rollout("status")), "the wait")
            with group.running(*exposed):
                line = f"exposed  {', '.join(exposed)}"
                wait_until(lambda: line in group.rollout("status"), "their records")
                wait_until(lambda: "PAUSED" in group.rollout("status"), "the pause")
                assert (group.hosts_with("good"), group.hosts_with("new")) == (others, set(exposed))
                group.promote_until("new", 4)


@pytest.mark.skipif(os.geteuid() != 0, reason="the hash of a held content includes its owner, which is root")
@pytest.mark.parametrize("name", WITH_PROPOSALS)
def test_held_contents_stay_held_until_a_key_changes(tmp_path: Path, name: str) -> None:
    expected = unpack(name, tmp_path)["holds"]
    assert expected["files"] == dict.fromkeys(holds.RESOURCES, "good\n")
    with LiveServer(tmp_path, name="pending") as server:
        agent = holds.agent_of(PROGRAMS, tmp_path, server.url)
        assert holds.read(agent) == expected
        for resource in holds.RESOURCES:
            Api(server.url).call("kv/put", key=f"/{resource}/value".encode(), value=b"next")
        agent.run("once")
    assert [path.read_text() for path in agent.folder.glob("*.conf")] == ["next\n", "next\n"]


@pytest.mark.parametrize("name", WITH_PROPOSALS)
def test_proposals_can_be_approved_unless_they_are_outdated(tmp_path: Path, name: str) -> None:
    expected = unpack(name, tmp_path)["proposals"]
    with LiveServer(tmp_path, name="pending") as server:
        assert with_the_fields_of(expected, proposals.read(PROGRAMS, server.url)) == expected
        for proposal, status in zip(expected, (0, 0, 1), strict=True):
            words = ("approve", str(proposal["number"]), "--digest", proposal["digest"], "--yes")
            assert proposals.ctl(PROGRAMS, server.url, "proposal", *words).returncode == status
        keys = proposals.ctl(PROGRAMS, server.url, "get", "--prefix", "/shop/").stdout
    assert keys.splitlines() == ["/shop/mode", "changed meanwhile", "/shop/pool", "größer"]


@pytest.mark.parametrize("name", WITH_INVITATIONS)
def test_a_rollout_keeps_its_changes_and_can_be_completed(tmp_path: Path, name: str) -> None:
    expected = unpack(name, tmp_path)["changes"]
    notes = ("the first note", "the second note")
    assert all(note in json.dumps(expected["status"]) for note in notes)
    with LiveServer(tmp_path, name="changes") as server:
        group = Group(PROGRAMS, tmp_path / "agent/changes", server.url)
        assert with_the_fields_of(expected, group.records()) == expected
        with group.running(*HOSTS):
            group.promote_until("second", len(HOSTS))
        history = group.rollout("history", "--json")
    assert all(note in history for note in notes)


@pytest.mark.skipif(os.geteuid() != 0, reason="the hash of a held content includes its owner, which is root")
@pytest.mark.parametrize("name", WITH_INVITATIONS)
def test_an_agent_goes_on_with_unfinished_work_as_its_release_does(tmp_path: Path, name: str) -> None:
    expected = unpack(name, tmp_path)["unfinished"]
    with LiveServer(tmp_path, name="unfinished") as server:
        assert unfinished.resume(unfinished.agent_of(PROGRAMS, tmp_path, server.url)) == expected
    assert not list(tmp_path.rglob("*.damaged"))


@pytest.mark.parametrize("name", WITH_INVITATIONS)
def test_saved_logins_work_and_open_invitations_can_be_used(tmp_path: Path, name: str) -> None:
    unpack(name, tmp_path)
    server = LiveServer(tmp_path, name="invited")
    site = Site(PROGRAMS, tmp_path, server)
    site.follow_the_port()
    for invited, kind in (("bob", Kind.OPERATOR), ("web2", Kind.AGENT), ("pool", Kind.AGENT)):
        path = site.folder / f"{invited}.invite"
        path.write_text(replace(decode(path.read_bytes(), kind), endpoints=[site.url]).encode())
    with server:
        assert "* default: ann" in site.ctl("profile", "list")
        site.ctl("put", "/shop/value", "of ann")
        assert site.applied_by("web1") == "of ann"
        assert "agent-web1" in site.ctl("--profile", "admin", "user", "list")
        site.ctl("join", "--profile", "bob", "bob.invite")
        site.ctl("--profile", "bob", "put", "/shop/value", "of bob")
        for host in ("web2", "pool"):
            site.join_agent(host)
            assert site.applied_by(host) == "of bob"


@pytest.mark.parametrize("name", WITH_POLICIES)
def test_a_group_keeps_no_permission_of_a_revoked_prefix(tmp_path: Path, name: str) -> None:
    unpack(name, tmp_path)
    with LiveServer(tmp_path, name="invited") as server:
        plan = proposals.ctl(PROGRAMS, server.url, "--user=root:secret", "upgrade", "--yes").stdout
        assert ("revoke read prefix /_proposals/revoked/" in plan) == (name == "d20b7092")
        held = proposals.ctl(PROGRAMS, server.url, "--user=root:secret", "role", "get", "group-web").stdout
    assert "/_proposals/shop/" in held and "/revoked" not in held


@pytest.mark.parametrize("name", WITH_POLICIES)
def test_a_policy_stays_in_force(tmp_path: Path, name: str) -> None:
    expected = unpack(name, tmp_path)["policy"]
    with LiveServer(tmp_path, name="policy") as server:
        group = Group(PROGRAMS, tmp_path / "agent/policy", server.url)
        assert with_the_fields_of(expected, group.records() | {"policy": group.policy()}) == expected
        with group.running(*HOSTS):
            group.await_pause("new", 2)
            group.promote_until("new", len(HOSTS))
            Api(server.url).call("kv/put", key=b"/app/value", value=b"next")
            group.await_pause("next", 2)


@pytest.mark.parametrize("name", WITH_POLICIES)
def test_a_change_waits_until_its_probe_passes(tmp_path: Path, name: str) -> None:
    unpack(name, tmp_path)
    with LiveServer(tmp_path, name="probes") as server:
        agent = probes.agent_of(PROGRAMS, tmp_path, server.url)
        for value in ("old\n", "new\n"):
            agent.write("reachable", value)
            agent.run("once", fails=value == "old\n")
            assert (agent.folder / "probed.conf").read_text() == value


@pytest.mark.parametrize("name", WITH_HELD_PARTS)
def test_a_group_keeps_held_parts_and_undone_values_out(tmp_path: Path, name: str) -> None:
    unpack(name, tmp_path)
    with LiveServer(tmp_path, name="stops") as server:
        stops = Stops(PROGRAMS, tmp_path, server.url)
        with stops.with_program(), stops.running():
            assert stops.move("parts", "blog", "newest", "--wait") == 0
            assert [stops.servers(host) for host in MEMBERS] == [["newest", "good", "good"]] * 2
            for resource in ("parts", "undone", "pinned"):
                assert stops.ctl("rollout", "status", "web", "--resource", resource) == 6
            assert stops.move("parts", "shop", "better", "--wait") == 0
            assert [stops.servers(host) for host in MEMBERS] == [["newest", "better", "good"]] * 2
            assert not stops.stopped_values_in_use()


@pytest.mark.parametrize("name", WITH_HELD_PARTS)
def test_a_host_without_a_group_keeps_a_held_part_out(tmp_path: Path, name: str) -> None:
    unpack(name, tmp_path)
    with LiveServer(tmp_path, name="stops") as server:
        stops = Stops(PROGRAMS, tmp_path, server.url)
        for database, status, servers in (("blog", 5, "new good good"), ("shop", 0, "new new good")):
            stops.move("lone", database, "new")
            assert stops.hosts["lone"].call("once").returncode == status
            assert stops.servers("lone") == servers.split()
    assert not stops.stopped_values_in_use()


@pytest.mark.parametrize("name", WITH_SEALED_FILES)
def test_sealed_values_open_and_a_link_follows_its_file(tmp_path: Path, name: str) -> None:
    unpack(name, tmp_path)
    site = dict.fromkeys(("edge/available/shop", "edge/enabled/shop"), sealed_files.SITE)
    secrets = {"shop.conf": f"{sealed_files.PASSWORD}\n", "edge/users": sealed_files.USERS}
    with LiveServer(tmp_path, name="sealed") as server:
        agent = sealed_files.agent_of(PROGRAMS, tmp_path, server.url)
        reloads = (agent.folder / "reloads").read_text()
        agent.run("once")
        assert (sealed_files.files_of(agent), (agent.folder / "reloads").read_text()) == (
            site | secrets,
            reloads,
        )

        for path in secrets:
            (agent.folder / path).unlink()
        Api(server.url).call("kv/put", key=b"/edge/available/shop", value=b"new")
        agent.run("once")
        assert sealed_files.files_of(agent) == dict.fromkeys(site, "new") | secrets
        assert (agent.folder / "edge/users").stat().st_mode & 0o007 == 0

        repository = tmp_path / "repository"
        proposals.ctl(PROGRAMS, server.url, "export", "--files", "/edge/", str(repository)).check_returncode()
    assert (repository / "enabled/shop").readlink() == Path("../available/shop")


@pytest.mark.parametrize("name", WITH_POLICIES)
def test_no_field_of_a_service_record_is_lost(tmp_path: Path, name: str) -> None:
    unpack(name, tmp_path)
    fields: set[str] = set()
    for path in tmp_path.rglob("service.json"):
        stored = json.loads(path.read_text())
        manifest, known = record_file.read_manifest(path.with_name("manifest.json").read_bytes())
        written = record_file.service_text(manifest, record_file.read_service(stored, manifest, known))
        assert with_the_fields_of(stored, json.loads(written)) == stored, path
        fields.update(stored)
    assert fields >= {"owed", "probations", "hold", "attempts", "failed_reload"}


def test_a_manifest_of_the_first_format() -> None:
    """That commit's `to_json` wrote it, for an apply in progress. The format did not record the keys."""
    stored = (FIXTURES / "manifest-1-91412f0.json").read_bytes()
    expected = json.loads(stored) | {"format": record_file.FORMAT}
    expected["current"]["keys"] = expected["target"]["keys"] = {}
    assert json.loads(record_file.manifest_text(*record_file.read_manifest(stored))) == expected


def test_the_manual_has_the_formats_of_this_version() -> None:
    rows = markdown.rows(markdown.section(markdown.read("docs/upgrading.md"), "Formats"))
    latest = {row[0].strip("`"): row[-1] for row in rows}
    assert [latest["data directory"]] == re.findall(r"\d+", FORMAT)
    assert [latest["raft.db"], latest["state.db"]] == [str(raftlog.SCHEMA_VERSION), str(STATE_SCHEMA_VERSION)]
