"""On a slow disk the main loop, which sends the heartbeats, never waits for a sync."""

import shutil
import subprocess
from pathlib import Path

import pytest

from etcd_server.api.proto import rpc_pb2
from tests.limits import STEADY
from tests.live import COMPACT
from tests.live_cluster import LiveCluster
from tests.waiting import WAIT_S, wait_until

SYNC = "sync in the main thread"
FIRST_TICK = "members of the cluster"
FREQUENT_CHECKPOINTS = ("--snapshot-count", "10", "--snapshot-catchup-entries", "30")


def journal_header(member):
    with (member.data_dir / "state.db-wal").open("rb") as journal:
        return journal.read(32)


@pytest.mark.skipif(shutil.which("cc") is None, reason="there is no C compiler")
def test_the_main_loop_makes_no_sync(tmp_path):
    source, library = Path(__file__).with_name("slow_syncs.c"), tmp_path / "slow_syncs.so"
    subprocess.run(["cc", "-shared", "-fPIC", "-o", library, source], check=True, timeout=WAIT_S)
    # With two members each write needs both, so none falls behind and has to install a snapshot.
    with LiveCluster(tmp_path, 2, flags=(*STEADY, *FREQUENT_CHECKPOINTS)) as cluster:
        for member in cluster.members:
            member.add_environment({"LD_PRELOAD": str(library)})
        cluster.start()
        headers = {member: set() for member in cluster.members}
        with cluster.leader().calls() as calls:

            def write_and_count_restarts():
                for _ in range(5):
                    revision = calls.put(b"key", bytes(100_000)).header.revision
                calls.call(COMPACT, rpc_pb2.CompactionRequest(revision=revision))
                for member, seen in headers.items():
                    seen.add(journal_header(member))
                return min(map(len, headers.values())) - 1

            wait_until(lambda: write_and_count_restarts() >= 3, "restarts of each journal")
        for member in cluster.members:
            wait_until((member.data_dir / "releases").exists, "the versions are stored")
            start, running = member.output.split(FIRST_TICK)
            assert SYNC in start, "the syncs are not observed"
            synced = [line.rpartition("/")[2] for line in running.splitlines() if SYNC in line]
            assert synced in ([], ["raft.db-wal"]), "only the first append, which shows that the disk is slow"
