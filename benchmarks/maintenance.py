"""The operations that an administrator waits for, on an idle member with half of the large store's keys.

The server is measured with the load generator or its gateway, so that all servers have the same client.
"""

import subprocess
import sys
import time
from collections.abc import Sequence
from pathlib import Path

from benchmarks.loads import Sample, Scale, call, filled, load
from benchmarks.servers import BenchError, Server

CTL = Path(sys.executable).with_name("etcd-pyctl")


def save(server: Server, scale: Scale) -> Sample:
    """From the request to the last byte of the snapshot."""
    filled(server, scale.keys // 2)
    report = load(server, "snapshot", total=1, seconds=600)
    return Sample({"took_s": report["seconds"]}, report.get("first_error", ""))


def restore(server: Server, scale: Scale) -> Sample:
    """The whole command, on the server's own snapshot. Without figures for an etcd without etcdutl."""
    program = server.binary.path
    utility = program.with_name(f"{program.name}utl")
    if not utility.exists():
        return Sample({})
    filled(server, scale.keys // 2)
    saved = server.data_dir.with_name("saved.db")
    _run([CTL, "--endpoints", server.url, "snapshot", "save", saved])
    server.stop()
    begun_s = time.monotonic()
    _run([utility, "snapshot", "restore", saved, "--data-dir", saved.with_name("restored")])
    return Sample({"took_s": time.monotonic() - begun_s})


def hash_kv(server: Server, scale: Scale) -> Sample:
    filled(server, scale.keys // 2)
    begun_s = time.monotonic()
    call(server, "maintenance/hashkv", {})
    return Sample({"took_s": time.monotonic() - begun_s})


def _run(command: Sequence[str | Path]) -> None:
    """Raises BenchError if it fails."""
    done = subprocess.run(command, capture_output=True, text=True, check=False, timeout=1800)
    if done.returncode:
        raise BenchError(f"{Path(command[0]).name}: {done.stderr.strip()[-300:]}")
