"""The soak: three members with TLS, users, archive and audit, and agents, with short intervals.

Keys change all the time, so the log is cut, the history is compacted and the archive is pruned many times.
Memory, descriptors, threads and folders must level off: the peak in the last third of the run may exceed
that in the middle third only by a tolerance. A short run fails, because caches are still filling.
"""

from __future__ import annotations

import argparse
import subprocess
import sys
import tempfile
import time
from collections import Counter, defaultdict
from contextlib import ExitStack, suppress
from pathlib import Path

import psutil

from etcd_client import Client, Compacted, EtcdError
from etcd_client.admin.users import Users
from etcd_server.interchange.archive import inspecting
from etcd_server.storage.archive.folder import REQUEST
from etcd_server.storage.directory.files import connect_read_only
from tests.limits import STEADY
from tests.live import assert_no_traceback
from tests.live_cluster import LiveCluster, LiveMember
from tests.tls import Issuer
from tests.waiting import wait_until

AGENTS = 3
ROUND_S = 10.0
PUTS_A_ROUND = 200
KEPT_S = 20
MIB = 1 << 20
PASSWORD = "soak"
TOLERANCES = {"memory MiB": 2.0, "descriptors": 4, "threads": 3, "folder MiB": 1.0}
FLAGS = (
    *STEADY,
    *("--snapshot-count", "200", "--snapshot-catchup-entries", "100"),
    *("--auto-compaction-retention", f"{KEPT_S}s"),
    *("--bcrypt-cost", "4", "--auth-token-ttl", "30"),
)
SHORT_SEGMENTS = """
import sys
from etcd_server.cli import main
from etcd_server.storage.archive import appender
appender.SEGMENT_BYTES = 256 * 1024
sys.exit(main(sys.argv[1:]))
"""
"""Only whole segments of the archive are pruned, and one of the usual size fills in half an hour."""
AGENT = """\
nodes = {nodes}
client_cakeys = "{ca}"
username = "root"
password_file = "{folder}/password"
state_dir = "{folder}/state"
runtime_dir = "{folder}/run"
interval = "15s"
[host]
id = "{folder.name}"
[report]
enabled = true
ttl = "30s"
[rollout]
group = "soak"
bake = "0s"
"""
RESOURCE = """\
[resource]
prefix = "/app"
keys = ["/value"]
[[template]]
contents = '{{{{ getv("/value") }}}}'
dest = "{folder}/out"
[reload]
cmd = "true"
"""


def start_members(cluster: LiveCluster, issuer: Issuer) -> None:
    certificate, key = issuer.issue("member")
    for member in cluster.members:
        member.url = member.url.replace("http:", "https:")
        peer_url = member.peer_url.replace("http:", "https:")
        member.add_flags(
            *("--listen-client-urls", member.url, "--advertise-client-urls", member.url),
            *("--listen-peer-urls", peer_url, "--initial-advertise-peer-urls", peer_url),
            *("--initial-cluster", cluster.initial_cluster.replace("http:", "https:")),
            *("--cert-file", certificate, "--key-file", key),
            *("--peer-cert-file", certificate, "--peer-key-file", key, "--peer-trusted-ca-file", issuer.ca),
            *("--archive-dir", f"{member.folder}/archive", "--audit-log", f"{member.folder}/audit"),
        )
        (member.folder / "archive").mkdir()
        member.run_through("-c", SHORT_SEGMENTS)
        member.launch()
    wait_until(lambda: all("ready to serve" in member.output for member in cluster.members), "the start")


def start_agent(folder: Path, nodes: list[str], ca: str, stack: ExitStack) -> int:
    """Return the process ID; `stack` ends the agent."""
    (folder / "conf.d").mkdir(parents=True)
    (folder / "password").touch(0o600)
    (folder / "password").write_text(PASSWORD)
    (folder / "agent.toml").write_text(AGENT.format(nodes=nodes, ca=ca, folder=folder))
    (folder / "conf.d/app.toml").write_text(RESOURCE.format(folder=folder))
    command = [sys.executable, "-m", "etcd_agent.cli.main", "--config", folder / "agent.toml", "run"]
    with (folder / "log").open("wb") as log:
        process = stack.enter_context(subprocess.Popen(command, stdout=log, stderr=log))
    stack.callback(process.kill)
    return process.pid


def change_keys(client: Client, agents: list[Path], value: str, counts: Counter[str]) -> None:
    """Roll out one change, and write other keys at an even rate until the round is over."""
    begun_s = time.monotonic()
    client.put("/app/value", value)
    for number in range(PUTS_A_ROUND):
        try:
            lease = client.lease(10) if number % 20 == 0 else 0  # It is left to expire.
            client.put(f"/other/{number}", bytes(2000), lease=lease)
        except EtcdError as error:
            print(f"a write has failed: {error}")
            counts["failed writes"] += 1
        time.sleep(max(0.0, begun_s + ROUND_S * (number + 1) / PUTS_A_ROUND - time.monotonic()))
    files = [agent / "out" for agent in agents]
    wait_until(lambda: all(file.exists() and file.read_text() == value for file in files), "the rollout")
    counts["rollouts"] += 1


def rotate(member: LiveMember, counts: Counter[str]) -> None:
    """Do the daily work of `backup create --keep-days` and of logrotate."""
    request = member.folder / "archive" / REQUEST
    request.touch()
    wait_until(lambda: not request.exists(), "a base copy")
    with inspecting(str(request.parent)) as inspection:
        counts["prunings"] += bool(inspection.prune(KEPT_S * 1000, int(time.time() * 1000)))
    with suppress(FileNotFoundError):  # No client has written at this member since the last time.
        (member.folder / "audit").replace(member.folder / "audit.1")


def size_mib(folder: Path) -> float:
    sizes = {}
    for path in folder.rglob("*"):
        with suppress(FileNotFoundError):
            status = path.stat()
            sizes[status.st_ino] = status.st_size  # A journal has two names.
    return sum(sizes.values()) / MIB


def measure(processes: dict[str, int], folders: list[Path]) -> dict[tuple[str, str], float]:
    """Return the figures by (subject, key of TOLERANCES)."""
    figures = {(f"{folder.parent.name}/{folder.name}", "folder MiB"): size_mib(folder) for folder in folders}
    for name, pid in processes.items():
        process = psutil.Process(pid)
        assert process.status() != psutil.STATUS_ZOMBIE, f"{name} has ended"
        memory = process.memory_info()
        # The kernel can drop the pages of files at any time, which would hide growth.
        figures[name, "memory MiB"] = (memory.rss - memory.shared) / MIB
        figures[name, "descriptors"] = process.num_fds()
        figures[name, "threads"] = process.num_threads()
    return figures


def check_that_old_data_are_gone(cluster: LiveCluster, client: Client, counts: Counter[str]) -> None:
    assert counts["prunings"], "no archive was pruned"
    with suppress(Compacted):
        client.range("/app/value", revision=2)
        raise AssertionError("the history was not compacted")
    for member in cluster.members:
        assert member.stop() == 0
        assert_no_traceback(member.output)
        log = connect_read_only(str(member.data_dir / "raft.db"))
        assert log.execute("SELECT start_index FROM state").get, "the log was not cut"
        log.close()


def soak(folder: Path, minutes: int, counts: Counter[str]) -> dict[tuple[str, str], list[float]]:
    """Return each figure after each round."""
    issuer, series = Issuer(folder, "ca"), defaultdict(list)
    with LiveCluster(folder, flags=FLAGS) as cluster, ExitStack() as stack:
        start_members(cluster, issuer)
        nodes = [member.url for member in cluster.members]
        with Client(nodes, ca_file=issuer.ca) as client:
            client.put("/app/value", "first")
            Users(client).add_user("root", PASSWORD)
            Users(client).enable()
        client = stack.enter_context(Client(nodes, ca_file=issuer.ca, user="root", password=PASSWORD))
        agents = [folder / f"agent{number}" for number in range(AGENTS)]
        processes = {agent.name: start_agent(agent, nodes, issuer.ca, stack) for agent in agents}
        folders = [agent / "state" for agent in agents]
        for member in cluster.members:
            processes[member.folder.name] = member.process.pid
            folders += [member.data_dir, member.folder / "archive"]
        end_s = time.monotonic() + 60 * minutes
        while time.monotonic() < end_s:
            number = counts["rollouts"]
            client._session.prefer(nodes[number % len(nodes)])  # Followers get writes, too.
            change_keys(client, agents, str(number), counts)
            rotate(cluster.members[number % len(cluster.members)], counts)
            for figure, value in measure(processes, folders).items():
                series[figure].append(value)
            memory = ", ".join(f"{name} {series[name, 'memory MiB'][-1]:.1f}" for name in processes)
            print(f"round {number + 1}; MiB: {memory}", flush=True)
        check_that_old_data_are_gone(cluster, client, counts)
    return series


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--minutes", type=int, default=60, help="how long (default: 60)")
    minutes = parser.parse_args().minutes
    if minutes < 2:
        parser.error("--minutes: expected at least 2")
    counts: Counter[str] = Counter()
    with tempfile.TemporaryDirectory(prefix="soak-") as folder:
        series = soak(Path(folder), minutes, counts)
    for (subject, kind), values in sorted(series.items()):
        third = len(values) // 3
        middle, last = max(values[third:-third]), max(values[-third:])
        grows = last > middle + TOLERANCES[kind]
        counts["growing figures"] += grows
        print(f"{subject:18} {kind:12} {middle:7.1f} -> {last:7.1f}  {'GROWS' if grows else 'level'}")
    print(", ".join(f"{name}: {count}" for name, count in counts.items()))
    return int(bool(counts["growing figures"] or counts["failed writes"]))


if __name__ == "__main__":
    sys.exit(main())
