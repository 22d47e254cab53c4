"""A cluster for the tests of `doctor`, and an administrator who follows its advice."""

from __future__ import annotations

import json
import re
import shlex
import subprocess
from collections.abc import Iterator
from contextlib import chdir, contextmanager
from pathlib import Path

from etcd_client import Client
from tests.ctl import Done, run_ctl
from tests.live_cluster import LiveCluster, LiveMember
from tests.waiting import WAIT_S, wait_until

PASSWORD = "root's password"
SERVER = """import os, sys, time
from etcd_server.services.member.engine import Engine
from etcd_server.storage.raftlog import RaftLog
def has(fault):
    return os.path.exists({folder!r} + "/" + fault)
def append(*arguments, write=RaftLog.append, **options):
    while has("hanging"):
        time.sleep(0.02)
    time.sleep(0.3 * has("slow"))
    return write(*arguments, **options)
def statvfs(path, real=os.statvfs):
    found = real(path)
    return os.statvfs_result((*found[:3], 0, 0, *found[5:])) if has("full") else found
def handle(*arguments, real=Engine.handle, **options):
    while has("frozen"):
        time.sleep(0.02)
    return real(*arguments, **options)
RaftLog.append, os.statvfs, Engine.handle = append, statvfs, handle
{patch}
from etcd_server.cli import main
sys.exit(main(sys.argv[1:]))
"""
"""A member with a hanging, slow or full disk, or a frozen main loop, while its folder has such a file."""


class Patient(LiveCluster):
    """Members with faults that can be switched on. `report` is the latest output of `doctor --json`."""

    def __init__(self, folder: Path, size: int = 3, *flags: str) -> None:
        super().__init__(folder, size, flags=("--bcrypt-cost", "4", *flags))
        self.folder = folder
        self.user: tuple[str, ...] = ()
        for member in self.members:
            member.run_through("-c", SERVER.format(folder=str(member.folder), patch=""))

    def protect(self) -> None:
        super().protect()
        self.user = ("--user", f"root:{PASSWORD}")

    def ctl(self, *arguments: str, stdin: bytes = b"") -> Done:
        return run_ctl(",".join(each.url for each in self.members), *self.user, *arguments, stdin=stdin)

    def client(self) -> Client:
        return Client(self.leader().url, **({"user": "root", "password": PASSWORD} if self.user else {}))

    def back_up(self, member: LiveMember | None = None) -> None:
        url, path = (member or self.members[0]).url, str(self.folder / "backup.db")
        assert self.ctl("snapshot", "save", path, "--endpoints", url).returncode == 0

    def findings(self, *options: str) -> set[str]:
        """Each as "level check"; {"unknown"} if something could not be asked."""
        done = self.ctl("doctor", "--json", *options)
        self.report = json.loads(done.stdout)
        assert self.report["status"] == ("ok", "warning", "critical", "unknown")[done.returncode]
        found = {f"{each['level']} {each['check']}" for each in self.report["findings"]}
        return {"unknown"} if done.returncode == 3 else found

    def expect(self, *expected: str, options: tuple[str, ...] = ()) -> None:
        """Wait until these are all findings."""
        try:
            wait_until(lambda: self.findings(*options) == set(expected), f"the findings {expected}")
        except AssertionError as error:
            raise AssertionError(f"{error}; the last report: {self.report}") from None

    def finding(self, check: str) -> dict[str, str]:
        return next(each for each in self.report["findings"] if each["check"] == check)

    def restart(self, member: LiveMember, *flags: str, patch: str = "") -> None:
        member.stop()
        member.add_flags(*flags)
        member._command[2] = SERVER.format(folder=str(member.folder), patch=patch)
        self.start(member)
        self.leader()

    @contextmanager
    def fault(self, member: LiveMember, name: str) -> Iterator[None]:
        """Leaving the block is the repair."""
        (member.folder / name).touch()
        try:
            yield
        finally:
            (member.folder / name).unlink()

    def follow(self, line: str, *members: LiveMember) -> None:
        """Run a command line of `doctor`. The hosts are those that its comment names, or `members`."""
        command, _, comment = line.partition("  # ")
        named = re.findall(r"infra\d", comment.partition(";")[0])
        hosts = members or [each for each in self.members if each.folder.name in named]
        for step in command.split(" && "):
            match shlex.split(step):
                case ["etcd-pyctl", "user", "add", "root"]:
                    done = self.ctl("user", "add", "root", "--interactive=false", stdin=PASSWORD.encode())
                    assert done.returncode == 0, done
                case ["etcd-pyctl", family, *_]:
                    with chdir(self.folder):
                        words = _expanded(step)[1:]
                        done = run_ctl("", *words) if family == "cert" else self.ctl(*words)
                    assert done.returncode == 0, done
                case ["echo", setting, ">>/etc/etcd-py/etcd-py.conf"]:
                    name, value = setting.removeprefix("ETCD_").split("=")
                    for each in hosts:
                        each.add_flags(f"--{name.lower().replace('_', '-')}", value)
                case ["systemctl", "start", "etcd-py"]:
                    self.start(*hosts)
                case ["systemctl", "restart", "etcd-py"]:
                    for each in hosts:
                        self.restart(each)
                case _:
                    raise AssertionError(f"no administrator for {step!r}")


def _expanded(command: str) -> list[str]:
    """The words that a shell makes of it."""
    done = subprocess.run(
        ["sh", "-c", f"printf '%s\\n' {command}"], check=True, capture_output=True, text=True, timeout=WAIT_S
    )
    return done.stdout.splitlines()
