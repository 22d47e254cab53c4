"""The operations that an administrator waits for, on an idle member with half of the large store's keys."""

import subprocess
import sys
import time
from collections.abc import Sequence
from pathlib import Path

from benchmarks.loads import Sample, Scale, call, filled, load
from benchmarks.servers import BenchError, Server

CTL = Path(sys.executable).with_name("etcd-pyctl")


def measure(server: Server, scale: Scale) -> Sample:
    """All servers get the same clients: the gateway for the hash, and the load generator for the snapshot.

    `restore_s`: the whole command, on the server's own snapshot. An etcd without etcdutl has no such figure.
    """
    filled(server, scale.keys // 2)
    begun_s = time.monotonic()
    call(server, "maintenance/hashkv", {})
    figures = {"hashkv_s": time.monotonic() - begun_s}
    report = load(server, "snapshot", total=1)
    figures["save_s"] = report["seconds"]
    utility = server.binary.path.with_name(f"{server.binary.path.name}utl")
    if utility.exists():
        saved = server.data_dir.with_name("saved.db")
        _run([CTL, "--endpoints", server.url, "snapshot", "save", saved])
        server.stop()
        begun_s = time.monotonic()
        _run([utility, "snapshot", "restore", saved, "--data-dir", saved.with_name("restored")])
        figures["restore_s"] = time.monotonic() - begun_s
    return Sample(figures, report.get("first_error", ""))


def _run(command: Sequence[str | Path]) -> None:
    """Raises BenchError if it fails."""
    done = subprocess.run(command, capture_output=True, text=True, check=False, timeout=1800)
    if done.returncode:
        raise BenchError(f"{Path(command[0]).name}: {done.stderr.strip()[-300:]}")
