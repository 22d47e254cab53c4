"""The row `upstreams` of `make bench-agent`: `adopt nginx` with many sites, and a change of one upstream.

Each site has an upstream with one server. The backends are two further ports of the same nginx, which logs
their requests. The host has no group.
"""

from __future__ import annotations

import resource
import statistics
import subprocess
import time
from collections.abc import Sequence
from pathlib import Path
from typing import NamedTuple

from benchmarks.agent_files import temporary_paths
from benchmarks.agent_peer import family_cpu_s, seconds_until
from benchmarks.agent_probes import NGINX, running_process
from benchmarks.servers import BenchError, Server, free_ports
from etcd_client import Client

_LIMIT_S = 300.0
_QUIET_S = 0.3
_AGENT = """\
nodes = ["{url}"]
prefix = "/{folder.name}"
state_dir = "{folder}/state"
runtime_dir = "{folder}/run"
"""
_MAIN_FILE = """\
daemon off; pid {folder}/pid; error_log {folder}/errors; events {{}}
http {{
    access_log off; server_names_hash_max_size 8192; {temporary}
    server {{ listen {backends[0]}; listen {backends[1]}; access_log {folder}/requests; return 200; }}
    include sites/*;
}}
"""
_SITE = """\
upstream app{number} {{
    server {backend};
}}
server {{
    listen 127.0.0.1:{port};
    server_name site{number}.test;
    location / {{ proxy_pass http://app{number}; }}
}}
"""


class Figures(NamedTuple):
    """The CPU time of ``adopt`` includes nginx's checks, and that of a change does not."""

    adopt_cpu_s: float
    change_cpu_s: float
    requests: int
    """The most that one change has sent to the backends."""


def cpu_of(command: Sequence[str]) -> float:
    """Run a command, and return its CPU time with that of its children."""
    before = resource.getrusage(resource.RUSAGE_CHILDREN)
    done = subprocess.run(command, capture_output=True, text=True, timeout=_LIMIT_S)
    after = resource.getrusage(resource.RUSAGE_CHILDREN)
    if done.returncode not in (0, 6):  # 6: the rollout has not ended yet
        raise BenchError(f"{' '.join(command)}: {done.stderr.strip()}")
    return after.ru_utime + after.ru_stime - before.ru_utime - before.ru_stime


def _write_files(folder: Path, url: str, count: int) -> list[str]:
    """Write the files of nginx and agent.toml, and return the addresses of the backends."""
    port, *ports = free_ports(3)
    backends = [f"127.0.0.1:{each}" for each in ports]
    for part in ("nginx/sites", "conf.d"):
        (folder / part).mkdir(parents=True)
    main_text = _MAIN_FILE.format(folder=folder, temporary=temporary_paths(folder), backends=backends)
    (folder / "nginx/nginx.conf").write_text(main_text)
    for number in range(count):
        site = _SITE.format(number=number, backend=backends[0], port=port)
        (folder / f"nginx/sites/{number}").write_text(site)
    (folder / "agent.toml").write_text(_AGENT.format(url=url, folder=folder))
    return backends


def _cpu_at_rest_s(pid: int) -> float:
    """Wait until the agent has tidied up, and return its CPU time."""
    readings_s = [family_cpu_s(pid)]

    def is_quiet() -> bool:
        time.sleep(_QUIET_S)
        readings_s.append(family_cpu_s(pid))
        return readings_s[-1] - readings_s[-2] < _QUIET_S / 100

    seconds_until(is_quiet, time.monotonic(), "the agent comes to rest", _LIMIT_S)
    return readings_s[-1]


def measure(program: Path, folder: Path, server: Server, count: int, changes: int) -> Figures:
    """Adopt ``count`` sites in a new folder, run the agent, and give one upstream after another a server."""
    backends, conf = _write_files(folder, server.url, count), f"{folder}/nginx/nginx.conf"
    agent, log = [str(program), "--config", f"{folder}/agent.toml"], folder / "log"

    def await_log(text: str) -> None:
        def has_text() -> bool:
            time.sleep(0.05)
            return text in log.read_text()

        seconds_until(has_text, time.monotonic(), f"the agent logs {text!r}", _LIMIT_S)

    with running_process([NGINX, "-c", conf], folder / "errors"), Client(server.url) as client:
        seconds_until((folder / "pid").exists, time.monotonic(), "nginx starts")
        adopt_cpu_s = cpu_of([*agent, "adopt", "nginx", "--conf", conf, "--yes"])
        used_s, requests = [], []
        with running_process([*agent, "run"], log) as pid:
            seconds_until((folder / "state/resources/nginx/manifest.json").exists, time.monotonic(), "a pass")
            for number in range(changes):
                before_s = _cpu_at_rest_s(pid)
                (folder / "requests").write_text("")
                key = f"/{folder.name}/nginx/upstreams/app{number}/servers/1"
                await_log(f"nginx: applied at revision {client.put(key, backends[1]).revision} ")
                used_s.append(_cpu_at_rest_s(pid) - before_s)
                requests.append((folder / "requests").read_text().count("\n"))
    return Figures(adopt_cpu_s, statistics.median(used_s), max(requests))
