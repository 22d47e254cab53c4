"""Moves a large store from etcd-py to etcd and back through snapshots: `python -m benchmarks.interchange`.

Prints the time, CPU time and memory of each step, and fails if the stores differ. For a snapshot, the figures
are those of the server, the processes that it starts, and the client together.
"""

import argparse
import json
import os
import subprocess
import sys
import tempfile
import time
from collections.abc import Sequence
from contextlib import ExitStack, suppress
from pathlib import Path

from benchmarks import loads
from benchmarks.servers import MIB, BenchError, Binary, Server, memory, places

OURS = Path(sys.executable).parent
CTL = str(OURS / "etcd-pyctl")
LOOK_S = 0.1


def step(title: str, command: Sequence[object], server: Server | None = None) -> None:
    """Run a command, and print its costs. Raises BenchError if it fails."""
    begun_s, cpu_s, peak_bytes = time.monotonic(), -_cpu_s(server), 0
    with tempfile.TemporaryFile("w+") as output:
        with subprocess.Popen(list(map(str, command)), stdout=output, stderr=output) as process:
            while process.poll() is None:
                ids = [process.pid, *([] if server is None else _family(server.pid))]
                with suppress(BenchError, KeyError):  # One of them has just ended.
                    peak_bytes = max(peak_bytes, sum(memory(pid, title).resident for pid in ids))
                time.sleep(LOOK_S)
        if process.returncode:
            output.seek(0)
            raise BenchError(f"{title}: {output.read().strip()[-300:]}")
    took_s, cpu_s = time.monotonic() - begun_s, cpu_s + _cpu_s(server)
    print(f"{title:<32} {took_s:>7.1f} {cpu_s:>7.1f} {peak_bytes / MIB:>7.0f}", flush=True)


def _family(pid: int) -> list[int]:
    """A process and its children."""
    found = [pid]
    for path in Path("/proc").glob("[0-9]*/stat"):
        with suppress(OSError):
            if int(path.read_text().rpartition(")")[2].split()[1]) == pid:
                found.append(int(path.parent.name))
    return found


def _cpu_s(server: Server | None) -> float:
    """Of the ended children of this process, and of the server with its ended children."""
    own = os.times()
    fields = [] if server is None else Path(f"/proc/{server.pid}/stat").read_text().rpartition(")")[2].split()
    return own.children_user + own.children_system + sum(map(int, fields[11:15])) / os.sysconf("SC_CLK_TCK")


def content(server: Server) -> tuple[int, int, int]:
    """The revision, the number of keys, and the hash of the keys with their history."""

    def ask(*words: str) -> str:
        command = [CTL, "--endpoints", server.url, "--command-timeout=10m", "-w=json", *words]
        done = subprocess.run(command, capture_output=True, text=True, check=False)
        if done.returncode:
            raise BenchError(f"{server.binary.name}: {done.stderr.strip()}")
        return done.stdout

    keys = json.loads(ask("get", "", "--prefix", "--limit=1"))
    return (
        keys["header"]["revision"],
        keys["count"],
        json.loads(ask("endpoint", "hashkv"))[0]["HashKV"]["hash"],
    )


def move(source: Server, program: Path, utility: Path, folder: Path) -> Server:
    """Save a snapshot of the source and restore it; returns the server of the result, not yet started."""
    (place,) = members = places(["bench"])
    copy = Server(Binary.of(str(program)), folder / f"to-{program.name}", members)
    saved = folder / "saved.db"
    save = [CTL, "--endpoints", source.url, "snapshot", "save", saved]
    step(f"save from {source.binary.name}", save, source)
    member = ["--name", place.name, "--initial-cluster", f"{place.name}={place.peer_url}"]
    member += ["--initial-advertise-peer-urls", place.peer_url, "--data-dir", str(copy.data_dir)]
    step(f"restore for {copy.binary.name}", [utility, "snapshot", "restore", saved, *member])
    return copy


def main(arguments: Sequence[str] | None = None) -> int:
    """Measure both directions; returns the exit status."""
    parser = argparse.ArgumentParser(prog="interchange", description="Measures snapshots in both directions.")
    parser.add_argument("--against", default=OURS, type=Path, metavar="DIR", help="has etcd and etcdutl")
    parser.add_argument(
        "--keys", type=int, default=loads.FULL.keys, metavar="N", help="the size of the store"
    )
    parser.add_argument("--directory", default="build", type=Path, metavar="DIR", help="where the data go")
    options = parser.parse_args(arguments)
    options.directory.mkdir(parents=True, exist_ok=True)
    targets = [
        (options.against / "etcd", options.against / "etcdutl"),
        (OURS / "etcd-py", OURS / "etcd-pyutl"),
    ]
    try:
        with ExitStack() as stack:
            folder = Path(stack.enter_context(tempfile.TemporaryDirectory(dir=options.directory)))
            server = Server(Binary.of(str(OURS / "etcd-py")), folder / "first")
            stack.callback(server.stop)
            server.start()
            loads.filled(server, options.keys)
            expected = content(server)
            print(f"{'step':<32} {'s':>7} {'cpu s':>7} {'MiB':>7}")
            for program, utility in targets:
                source, server = server, move(server, program, utility, folder)
                source.stop()
                stack.callback(server.stop)
                server.start()
                if (found := content(server)) != expected:
                    raise BenchError(f"{server.binary.name} has {found}: expected {expected}")
    except (BenchError, OSError) as error:
        print(f"interchange: {error}", file=sys.stderr)
        return 1
    print("all three have revision {}, {} keys and the hash {}".format(*expected))
    return 0


if __name__ == "__main__":
    sys.exit(main())
