"""Three real members that are imported as the manual says, and members whose data differ from theirs."""

from __future__ import annotations

import shlex
import shutil
from pathlib import Path

import requests
from click.testing import CliRunner

from etcd_server.utl.main import commands
from tests import markdown
from tests.etcd_programs import releases
from tests.integration.server.test_snapshot_rpc import save
from tests.live import Calls, assert_one_line
from tests.live_cluster import LiveCluster, LiveMember
from tests.servers import Server
from tests.waiting import WAIT_S, wait_until


def as_printed(cluster: LiveCluster, member: LiveMember, source: Path) -> list[str]:
    """The arguments of the manual's `import`, with the paths, names and addresses of this test."""
    text = markdown.read("docs/how-to/from-etcd.md").replace("\\\n", " ")
    (line,) = [line for line in text.splitlines() if line.startswith("$ etcd-pyutl import ")]
    number = cluster.members.index(member)
    line = line.replace("--name m1", f"--name infra{number}").replace(
        "/var/lib/etcd-py", str(member.data_dir)
    )
    line = line.replace("-urls http://10.0.0.1:2380", f"-urls {member.peer_url}")
    for number, each in enumerate(cluster.members):
        line = line.replace(
            f"m{number + 1}=http://10.0.0.{number + 1}:2380", f"infra{number}={each.peer_url}"
        )
    return shlex.split(line.replace("/backup/default.etcd", str(source)))[2:]


def make(cluster: LiveCluster, member: LiveMember, source: Path) -> None:
    """Replace the member's directory."""
    member.kill()
    shutil.rmtree(member.data_dir, ignore_errors=True)
    done = CliRunner().invoke(commands, as_printed(cluster, member, source))
    assert done.exit_code == 0, done.output


def value(member: LiveMember) -> bytes | None:
    with member.calls() as calls:
        return calls.get(b"key")


def assert_refused(stranger: LiveMember, member: LiveMember, *texts: str) -> None:
    """Start a member, and check that both log these texts, and that only the other one serves."""
    stranger.log_path.touch()
    known = {each: len(each.log) for each in (stranger, member)}
    stranger.launch()

    def has_told(each: LiveMember) -> bool:
        errors = [entry.get("error", "") for entry in each.log[known[each] :]]
        return any(all(text in error for text in texts) for error in errors)

    wait_until(lambda: has_told(stranger) and has_told(member), f"both log {texts}")
    assert requests.get(f"{stranger.url}/health", timeout=WAIT_S).status_code == 503
    assert value(member) == b"late"
    stranger.kill()


def test_only_members_with_the_same_data_form_a_cluster(tmp_path: Path) -> None:
    early = tmp_path / "early"
    with Server([str(releases()[0].folder / "etcd")], tmp_path) as etcd, Calls(etcd.address) as calls:
        calls.put(b"key", b"early")
        etcd.kill()
        shutil.copytree(etcd.data_dir, early)
        etcd.start()
        calls.put(b"key", b"late")
    with LiveCluster(tmp_path) as cluster:
        first, second, third = cluster.members
        for member in (first, second):
            make(cluster, member, etcd.data_dir)
        cluster.start(first, second)

        for state in ("existing", "new"):
            third.add_flags("--initial-cluster-state", state)
            ended = third.run_to_the_end()
            assert ended.returncode == 1
            assert_one_line(ended.stderr, "if the cluster was restored or imported, do the same")

        make(cluster, third, early)
        revisions = ('"infra2" has revision 2 (restored at revision 2)', '"infra0" has revision 3')
        assert_refused(third, first, "cluster ID mismatch", *revisions, "must be emptied")

        make(cluster, third, etcd.data_dir)
        cluster.start(third)
        assert value(third) == b"late"
        assert "a flag contradicts the data directory" not in third.warnings

        # The same import again, while the third member is down with a later change.
        with third.calls() as calls:
            calls.put(b"key", b"unwanted")
        for member in cluster.members:
            member.kill()
        for member in (first, second):
            make(cluster, member, etcd.data_dir)
        cluster.start(first, second)
        assert_refused(third, first, "history mismatch", '"infra2" has revision', "must be emptied")

        make(cluster, third, etcd.data_dir)
        cluster.start(third)
        assert value(third) == b"late"


def test_an_empty_majority_and_a_restored_member_refuse_each_other(tmp_path: Path) -> None:
    """The empty ones stand for an old cluster, too: they have the IDs that etcd computes from the flags."""
    with LiveCluster(tmp_path) as cluster:
        first, second, third = cluster.members
        for member in cluster.members:
            member.add_flags("--initial-cluster-token", "etcd-cluster")
        cluster.start(first, second)
        saved = tmp_path / "saved.db"
        with first.calls() as calls:
            calls.put(b"key", b"early")
            saved.write_bytes(b"".join(part.blob for part in save(calls)))
            calls.put(b"key", b"late")
        make(cluster, third, saved)
        revisions = (
            '"infra2" has revision 2 (restored at revision 2)',
            '"infra0" has revision 3 (not restored)',
        )
        assert_refused(third, first, "cluster ID mismatch", *revisions)

        shutil.rmtree(third.data_dir)
        assert (
            CliRunner().invoke(commands, ["import", str(saved), f"--data-dir={third.data_dir}"]).exit_code
            == 0
        )
        assert_one_line(third.run_to_the_end().stderr, "restored as a cluster of one member")
