"""A group of three real agents that copy a tree of nginx's sites, and the commands that change the tree."""

from __future__ import annotations

import os
import subprocess
import time
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from pathlib import Path

from benchmarks.agent_files import FILE_BYTES, MAIN_FILE, PLUGIN, temporary_paths
from benchmarks.agent_peer import seconds_until
from benchmarks.agent_probes import NGINX, running_process
from benchmarks.servers import BenchError, Server, free_ports
from etcd_client import Client

HOSTS = ("h1", "h2", "h3")
LIMIT_S = 3600.0
"""For one command. Ansible takes minutes for a tree."""
_SHOWN = 600  # characters at the end of a failed command's output
_AGENT = """\
nodes = ["{url}"]
state_dir = "{folder}/state"
runtime_dir = "{folder}/run"
[host]
id = "{group}-{folder.name}"
[report]
enabled = true
[rollout]
group = "{group}"
answer_plans = true
"""
_RESOURCE = """\
[resource]
prefix = "/{group}"
keys = ["/"]
[[template]]
copy = "/"
dest = "{folder}/out"
"""
_COMMAND = '[reload]\ncmd = "true"\n'
_SITE = """\
server {{
    include listen;
    server_name site{number}.test;
    location / {{ return 200 {version}; }}
}}
"""


def write_site(tree: Path, number: int, version: int) -> Path:
    """Write a version of one file of the tree, and return its path."""
    path = tree / str(number % 10) / f"{number}.conf"
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(_SITE.format(number=number, version=version).ljust(FILE_BYTES - 1, "#") + "\n")
    return path


def run(command: Sequence[str | Path], **environment: str) -> None:
    """Run a command with further environment variables. Raises BenchError if it fails."""
    done = subprocess.run(
        command,
        env=os.environ | environment,
        stdin=subprocess.DEVNULL,
        capture_output=True,
        text=True,
        timeout=LIMIT_S,
    )
    if done.returncode:
        raise BenchError(f"{' '.join(map(str, command))}: {(done.stdout + done.stderr).strip()[-_SHOWN:]}")


@dataclass(frozen=True)
class Group:
    """The group has the name of its folder, which holds the tree and a folder for each host."""

    program: Path
    folder: Path
    server: Server

    @property
    def name(self) -> str:
        return self.folder.name

    @property
    def tree(self) -> Path:
        return self.folder / "tree"

    @property
    def homes(self) -> list[Path]:
        return [self.folder / host for host in HOSTS]

    def key_of(self, path: Path) -> str:
        """Return the key of a file of the tree."""
        return f"/{self.name}/{path.relative_to(self.tree)}"

    def control(self, *words: str) -> None:
        """Run `etcd-pyctl`."""
        run([self.program.with_name("etcd-pyctl"), "--endpoints", self.server.url, *words])

    def apply(self, *options: str) -> None:
        """Make the keys equal to the tree."""
        self.control("apply", str(self.tree), "--files", "--prefix", f"/{self.name}/", "--yes", *options)

    def settle(self) -> None:
        """Wait until all hosts run the keys."""
        self.control("rollout", "status", self.name, "--wait")

    def require_delivered(self, path: Path) -> None:
        """Raise BenchError unless each host has this file of the tree."""
        for home in self.homes:
            if (home / "out" / path.relative_to(self.tree)).read_bytes() != path.read_bytes():
                raise BenchError(f"{home.name} lacks the change of {path}")

    @contextmanager
    def hosts(self, files: int, *, with_nginx: bool) -> Iterator[None]:
        """Write the tree and each host's copy of it, and run an nginx on each host until the context ends."""
        for tree in (self.tree, *(home / "out" for home in self.homes)):
            for number in range(files):
                write_site(tree, number, 0)
        with ExitStack() as stack:
            for home, port in zip(self.homes, free_ports(len(HOSTS)), strict=True) if with_nginx else ():
                (home / "listen").write_text(f"listen 127.0.0.1:{port};\n")
                (home / "nginx.conf").write_text(
                    MAIN_FILE.format(folder=home, temporary=temporary_paths(home))
                )
                stack.enter_context(running_process([NGINX, "-c", home / "nginx.conf"], home / "errors"))
                seconds_until((home / "pid").exists, time.monotonic(), "nginx starts")
            yield

    @contextmanager
    def agents(self) -> Iterator[None]:
        """Store the tree, and run an agent on each of the ``hosts``. The group has no bake time."""
        with ExitStack() as stack, Client(self.server.url) as client:
            for path in self.tree.rglob("*.conf"):
                client.put(self.key_of(path), path.read_bytes())
            self.control("group", "set", self.name, "--bake", "0s", "--yes")
            for home in self.homes:
                names = {"url": self.server.url, "folder": home, "group": self.name}
                service = PLUGIN if (home / "nginx.conf").exists() else _COMMAND
                (home / "agent.toml").write_text(_AGENT.format(**names))
                (home / "conf.d").mkdir()
                (home / "conf.d/tree.toml").write_text((_RESOURCE + service).format(**names))
                command = [str(self.program), "--config", f"{home}/agent.toml", "run"]
                stack.enter_context(running_process(command, home / "log"))
            for home in self.homes:
                manifest = home / "state/resources/tree/manifest.json"
                seconds_until(manifest.exists, time.monotonic(), f"the first pass of {home.name}", LIMIT_S)
            self.settle()
            yield
