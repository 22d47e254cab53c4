"""What `etcd-py recover` needs of real members, and the warnings about a forgotten --force-new-cluster."""

from __future__ import annotations

from pathlib import Path

from etcd_server.config.settings import load, parse_command_line
from etcd_server.setup.survivors import Survey, survey
from etcd_server.storage.directory import recovery_request
from etcd_server.storage.directory.identity import IDENTITY_FILE, Identity
from tests.ctl import run_ctl
from tests.limits import STEADY
from tests.live_cluster import LiveCluster, LiveMember
from tests.waiting import wait_until


def seen_from(member: LiveMember) -> Survey:
    flags = ["--listen-peer-urls", member.peer_url, "--initial-advertise-peer-urls", member.peer_url]
    identity = Identity.from_text((member.data_dir / IDENTITY_FILE).read_text())
    return survey(load(parse_command_line(flags), {}).config, identity.member_id)


def launch_without_quorum(member: LiveMember) -> None:
    before = member.output.count("serving peer traffic")
    member.launch()
    wait_until(lambda: member.output.count("serving peer traffic") > before, "the peer port")


def test_a_request_counts_only_while_its_command_lives(tmp_path: Path) -> None:
    with LiveCluster(tmp_path, 2, flags=("--bcrypt-cost", "4", *STEADY)) as cluster:
        first, second = cluster.members
        cluster.start()
        cluster.protect()
        found = seen_from(first)
        assert found.with_leader == ["infra0", "infra1"]
        second.kill()
        first.kill()

        left = first.data_dir / recovery_request.NAME
        left.touch()
        launch_without_quorum(first)
        restarted = seen_from(first)
        assert restarted.own.log_end is not None and restarted.own.log_end > (1, 2)
        assert not restarted.with_leader and not left.exists()
        assert [each.name for each in restarted.others if each.error] == ["infra1"]
        first.kill()

        with recovery_request.requested(first.data_dir):
            cluster.start(first)
            assert not left.exists()
        assert not seen_from(first).others


def test_doctor_and_member_add_name_the_flag(tmp_path: Path) -> None:
    with LiveCluster(tmp_path, 1) as cluster:
        (member,) = cluster.members
        cluster.start()
        assert "--force-new-cluster" not in run_ctl(member.url, "doctor").stdout
        member.stop()
        member.add_flags("--force-new-cluster")
        cluster.start()
        warning = "infra0 runs with --force-new-cluster"
        assert warning in run_ctl(member.url, "doctor").stdout
        added = run_ctl(member.url, "member", "add", "m2", "--learner", "--peer-urls", "unix://m2:1")
        assert added.returncode == 0 and "ETCD_NAME" in added.stdout and warning in added.stderr
