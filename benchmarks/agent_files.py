"""A change of one of many whole files: its CPU time, and the time until a reload or until nginx serves it."""

from __future__ import annotations

import contextlib
import http.client
import statistics
import subprocess
import time
from collections.abc import Iterator
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, NamedTuple

from benchmarks.agent_peer import family_cpu_s
from benchmarks.agent_probes import NGINX
from benchmarks.servers import free_ports
from etcd_client import ops

if TYPE_CHECKING:
    from benchmarks.agent import Agent

FILE_BYTES = 4096
_RESOURCE = """\
[resource]
prefix = "/bench/{folder.name}"
keys = ["/"]
[[template]]
copy = "/"
dest = "{folder}/out"
"""
_COMMAND = '[reload]\ncmd = "echo $AGENT_REVISION >> {folder}/reloads/files"\n'
PLUGIN = '[plugins.nginx]\nconf = "{folder}/nginx.conf"\npid = "{folder}/pid"\n'
MAIN_FILE = """\
daemon off; pid {folder}/pid; error_log {folder}/errors; events {{}}
http {{ access_log off; server_names_hash_max_size 8192; {temporary} include out/*/*.conf; }}
"""
_SITE = """\
server {{
    listen 127.0.0.1:{port};
    server_name site{number}.test;
    location / {{ return 200 {version}; }}
    location /old/ {{ return 301 /; }}
}}
"""
_PAUSE_S = 1.0
_POLL_S = 0.01
_LIMIT_S = 60.0


class Figures(NamedTuple):
    """The medians of the changes. The CPU time is that of the agent and its helper processes."""

    change_s: float
    cpu_s: float


def measure(agent: Agent, count: int, changes: int, *, with_nginx: bool) -> Figures:
    """Run the agent, which has no resource yet, with ``count`` files, and change one file at a time.

    With nginx, the time of two runs of ``nginx -t`` is taken off, for its check and its reload.
    """
    folder, (port,) = agent.folder, free_ports(1)
    text = _RESOURCE + (PLUGIN if with_nginx else _COMMAND)
    Path(folder, "conf.d/files.toml").write_text(text.format(folder=folder))

    def site(number: int, version: int) -> str:
        return _SITE.format(port=port, number=number, version=version).ljust(FILE_BYTES - 1, "#") + "\n"

    files = {f"{number % 10}/{number}.conf": site(number, 0) for number in range(count)}
    for name, content in files.items():
        Path(folder, "out", name).parent.mkdir(exist_ok=True)
        Path(folder, "out", name).write_text(content)
    puts = [ops.put(f"/bench/{folder.name}/{name}", content) for name, content in files.items()]
    for start in range(0, count, 100):
        agent.client.txn(success=puts[start : start + 100])
    times_s, used_s = [], []
    with _nginx(agent) if with_nginx else contextlib.nullcontext(0.0) as own_s, agent:
        agent.wait(
            lambda: (folder / "state/resources/files/manifest.json").exists(), "there is no first pass"
        )
        time.sleep(_PAUSE_S)
        for version in range(1, changes + 1):
            before_s = family_cpu_s(agent.pid)
            revision = agent.client.put(f"/bench/{folder.name}/0/0.conf", site(0, version)).revision
            begun_s = time.monotonic()
            agent.wait(
                partial(_serves, port, version) if with_nginx else partial(_has_reloaded, agent, revision),
                "the change does not arrive",
            )
            times_s.append(time.monotonic() - begun_s - own_s)
            agent.wait(partial(_is_applied, agent, revision), "the change is not applied")
            time.sleep(_PAUSE_S)  # The pass tidies up.
            used_s.append(family_cpu_s(agent.pid) - before_s)
    return Figures(statistics.median(times_s), statistics.median(used_s))


def temporary_paths(folder: Path) -> str:
    """Return the directives that keep nginx's temporary files in this folder."""
    kinds = ("client_body", "proxy", "fastcgi", "uwsgi", "scgi")
    return " ".join(f"{kind}_temp_path {folder}/temp;" for kind in kinds)


def _serves(port: int, version: int) -> bool:
    time.sleep(_POLL_S)
    with contextlib.closing(http.client.HTTPConnection("127.0.0.1", port, timeout=_LIMIT_S)) as connection:
        connection.request("GET", "/", headers={"Host": "site0.test"})
        return connection.getresponse().read() == str(version).encode()


def _has_reloaded(agent: Agent, revision: int) -> bool:
    return agent.revision("files") >= revision


def _is_applied(agent: Agent, revision: int) -> bool:
    return f"files: applied at revision {revision} " in (agent.folder / "log").read_text()


@contextlib.contextmanager
def _nginx(agent: Agent) -> Iterator[float]:
    """Run nginx with the files, and yield its own time for a check and a reload."""
    folder = agent.folder
    Path(folder, "nginx.conf").write_text(MAIN_FILE.format(folder=folder, temporary=temporary_paths(folder)))
    command, begun_s = (
        [NGINX, "-p", str(folder), "-c", f"{folder}/nginx.conf", "-e", "stderr"],
        time.monotonic(),
    )
    subprocess.run([*command, "-t", "-q"], check=True, timeout=_LIMIT_S)
    own_s = 2 * (time.monotonic() - begun_s)
    with subprocess.Popen(command) as process:
        try:
            yield own_s
        finally:
            process.terminate()
