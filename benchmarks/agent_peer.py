"""The rows of `make bench-agent` that confd has too: one template that lists all keys of a prefix.

Both programs follow the same server, one after the other, with their default settings and without a check or
a reload. CPU time and memory (PSS) include helper processes. A change is timed from the start of its put.
"""

from __future__ import annotations

import os
import re
import statistics
import subprocess
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import suppress
from functools import cache
from pathlib import Path
from typing import NamedTuple

from benchmarks.servers import MIB, BenchError, Server
from etcd_client import Client, ops

SIZES = (10, 1000, 10_000)
_LOOK_S, _LIMIT_S = 0.0002, 60.0
_STARTS = 5


class Figures(NamedTuple):
    start_s: float
    start_cpu_s: float
    change_s: float
    cpu_s: float
    memory_mib: float


def configure_agent(program: str, folder: Path, url: str, prefix: str) -> list[str]:
    (folder / "agent.toml").write_text(
        f'nodes = ["{url}"]\nstate_dir = "{folder}/state"\nruntime_dir = "{folder}/run"\n'
    )
    resource = f'[resource]\nkeys = ["{prefix}"]\n[[template]]\nsrc = "t"\ndest = "{folder}/out"\n'
    (folder / "conf.d/r.toml").write_text(resource)
    loop = (
        f'{{% for each in gets("{prefix}/*") %}}\n{{{{ each.key }}}} {{{{ each.value }}}}\n{{% endfor %}}\n'
    )
    (folder / "templates/t").write_text(loop)
    return [program, "--config", f"{folder}/agent.toml", "run"]


def configure_confd(program: str, folder: Path, url: str, prefix: str) -> list[str]:
    (folder / "conf.d/r.toml").write_text(
        f'[template]\nkeys = ["{prefix}"]\nsrc = "t"\ndest = "{folder}/out"\n'
    )
    (folder / "templates/t").write_text(
        f'{{{{range gets "{prefix}/*"}}}}{{{{.Key}}}} {{{{.Value}}}}\n{{{{end}}}}'
    )
    return confd_command(program, folder, url)


def confd_command(program: str, folder: Path, url: str) -> list[str]:
    """Write an empty confd.toml into the folder, and return the command of a confd that watches."""
    (folder / "confd.toml").touch()
    places = ("--config-file", f"{folder}/confd.toml", "--confdir", str(folder))
    backend = ("etcd",) if _is_fork(program) else ("--backend", "etcdv3")
    return [program, *places, *backend, "--node", url, "--watch"]


@cache
def _is_fork(confd: str) -> bool:
    """Whether it is abtreece/confd, which has a command for each backend. The original has an option."""
    return b"Commands:" in subprocess.run([confd, "--help"], capture_output=True, timeout=_LIMIT_S).stdout


def family(pid: int) -> Iterator[Path]:
    """The folders in /proc of a process and its descendants."""
    yield (folder := Path(f"/proc/{pid}"))
    for children in folder.glob("task/*/children"):
        with suppress(OSError):  # the thread has ended
            for child in children.read_text().split():
                yield from family(int(child))


def family_cpu_s(pid: int) -> float:
    """By the clocks of the processes, which are exact, unlike the ticks in /proc."""
    return sum(time.clock_gettime((~int(each.name) << 3) | 2) for each in family(pid))


def pss_mib(pid: int) -> float:
    texts = ((each / "smaps_rollup").read_text() for each in family(pid))
    return sum(int(re.findall(r"(?m)^Pss: +(\d+)", text)[0]) for text in texts) * 1024 / MIB


def seconds_until(is_so: Callable[[], bool], begun_s: float, what: str, limit_s: float = _LIMIT_S) -> float:
    while not is_so():
        if time.monotonic() > begun_s + limit_s:
            raise BenchError(f"not within {limit_s:g} s: {what}")
        time.sleep(_LOOK_S)
    return time.monotonic() - begun_s


def _changes(client: Client, keys: list[str], out: Path, pid: int, count: int) -> tuple[float, float]:
    """The median time until the file is replaced, and the mean CPU time."""
    times, before_s = [], family_cpu_s(pid)
    for number in range(count):
        key, value, inode = keys[number * 7919 % len(keys)], f"value-{time.time_ns()}", out.stat().st_ino
        begun_s = time.monotonic()
        client.put(key, value)
        times.append(seconds_until(lambda: out.stat().st_ino != inode, begun_s, f"{out} changes"))  # noqa: B023
        if f"{key} {value}\n" not in (text := out.read_text()) or text.count("\n") != len(keys):
            raise BenchError(f"{out} lacks a key, or its new value")
        time.sleep(0.02 + times[-1])  # the rest of the pass belongs to this change
    return statistics.median(times), (family_cpu_s(pid) - before_s) / count


def measure(program: str, server: Server, size: int, changes: int) -> Figures:
    """program: confd, if its name says so. Each start is that of a new host."""
    configure = configure_confd if "confd" in os.path.basename(program) else configure_agent
    keys, starts, starts_cpu_s = [f"/list{size}/{number:05}" for number in range(size)], [], []
    with Client(server.url) as client:
        for at in range(0, size, 100):
            client.txn(success=[ops.put(key, "10.0.0.1:8080 weight=1") for key in keys[at : at + 100]])
        for number in range(_STARTS):
            with tempfile.TemporaryDirectory(dir=server.data_dir.parent) as name:
                folder = Path(name).resolve()
                for part in ("conf.d", "templates"):
                    (folder / part).mkdir()
                command, begun_s = configure(program, folder, server.url, f"/list{size}"), time.monotonic()
                with subprocess.Popen(
                    command, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL
                ) as process:
                    try:
                        starts.append(seconds_until((folder / "out").exists, begun_s, f"{program} starts"))
                        starts_cpu_s.append(family_cpu_s(process.pid))
                        if number == _STARTS - 1:
                            time.sleep(1.0)
                            change = _changes(client, keys, folder / "out", process.pid, changes)
                            memory_mib = pss_mib(process.pid)
                    finally:
                        process.terminate()
    return Figures(statistics.median(starts), statistics.median(starts_cpu_s), *change, memory_mib)
