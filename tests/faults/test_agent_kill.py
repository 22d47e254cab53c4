"""SIGKILL at every system call of an apply: after the restart the files are all old or all new.

The agent's file system calls ``step`` before each system call that changes a file. For every n, a child
process is killed at step n, and another agent continues its work: first without the store (only the manifest
helps), then with it. The steps are counted at run time, so new ones are covered without a change here. Where
strace is installed, a test checks that every such system call has a step.
"""

from __future__ import annotations

import os
import re
import shutil
import signal
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path

import pytest

from etcd_agent.apply.applier import ResourceApplier
from etcd_agent.disk.files import FileSystem
from etcd_agent.disk.manifest import Manifest, Phase
from etcd_agent.model.settings import AgentConfig
from tests.unit.agent.support import ROOT, Service, load_config, make_applier, snapshot
from tests.waiting import WAIT_S

OLD = {"/app/main": "old", "/app/sites/a": "old-a", "/app/sites/b": "old-b"}
NEW = {"/app/main": "new", "/app/sites/a": "new-a", "/app/sites/c": "new-c"}
NEWER = {"/app/main": "newer", "/app/sites/a": "new-a", "/app/sites/d": "newer-d"}
BAD = {**NEW, "/app/main": "BAD"}


@pytest.fixture(autouse=True)
def no_disk_wait(monkeypatch: pytest.MonkeyPatch) -> None:
    """SIGKILL loses no written data, so syncs are counted as steps but not executed. Looking for plugins is
    left out, to save time in hundreds of processes."""
    monkeypatch.setattr("os.fsync", lambda descriptor: None)
    monkeypatch.setattr("etcd_agent.hooks.loader._entry_points", list)


def configuration(folder: Path) -> AgentConfig:
    """Two templates, one of them with a file for each key, and a reload by a shell command."""
    (folder / "out").mkdir(parents=True, exist_ok=True)
    run = f"{folder}/running"
    reload = f"cat {folder}/out/*.conf > {run}; echo >> {folder}/reloads; ! grep -q BAD {run}"
    resource = f"""
[resource]
prefix = "/app"
keys = ["/main", "/sites"]
[[template]]
src = "main.j2"
dest = "{folder}/out/main.conf"
mode = "0640"
[[template]]
src = "site.j2"
for_each = "/sites/*"
dest = "{folder}/out/site-{{{{ item.name }}}}.conf"
prune = true
[reload]
cmd = "{reload}"
"""
    templates = {"main.j2": 'main {{ getv("/main") }}\n', "site.j2": "site {{ item.value }}\n"}
    return load_config(folder, {"app": resource}, templates)


class KillingFileSystem(FileSystem):
    """Kills its own process before step number ``at``."""

    def __init__(self, at: int = 10**9) -> None:
        self.at = at
        self.steps: list[str] = []

    def step(self, what: str, path: str) -> None:
        if len(self.steps) >= self.at:
            os.kill(os.getpid(), signal.SIGKILL)
        self.steps.append(f"{what} {path}")


Work = Callable[[ResourceApplier, AgentConfig], object]


class Host:
    """One host: its configuration, and successive agents with the same state."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self.config = configuration(folder)
        self.files = KillingFileSystem()
        self.restart()

    def restart(self) -> None:
        """Forget all that is not on the disk."""
        self.applier, _ = make_applier(self.config, Service(), self.files)

    def do(self, work: Work) -> list[str]:
        """Run `work`; returns its steps."""
        self.files.steps.clear()
        work(self.applier, self.config)
        return list(self.files.steps)

    def is_killed(self, work: Work, at: int) -> bool:
        """Run `work` in a child process that kills itself before step ``at``. False if it ended first."""
        child = os.fork()
        if child == 0:
            try:
                self.files.at = at
                self.do(work)
            finally:
                os._exit(0)
        return os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]) == -signal.SIGKILL

    @property
    def manifest(self) -> Manifest:
        return self.applier.manifest(self.config.resources[0])

    @property
    def record(self):
        return self.applier.record(self.config.resources[0])

    @property
    def reloads(self) -> int:
        path = self.folder / "reloads"
        return path.stat().st_size if path.exists() else 0


def apply(values: dict[str, str], revision: int, *, defer: bool = False) -> Work:
    def work(applier: ResourceApplier, config: AgentConfig) -> object:
        return applier.run(config.resources[0], snapshot(values, revision), defer=defer)

    return work


def both(first: Work, second: Work) -> Work:
    def work(applier: ResourceApplier, config: AgentConfig) -> object:
        return first(applier, config), second(applier, config)

    return work


def settle(applier: ResourceApplier, config: AgentConfig) -> object:
    """Run a pass without the store."""
    return applier.run(config.resources[0], None)


def disk(folder: Path) -> dict[str, str]:
    """All files in the destination folder, also temporary ones."""
    return {path.name: path.read_text() for path in sorted((folder / "out").iterdir())}


def expected(values: dict[str, str]) -> dict[str, str]:
    files = {"main.conf": f"main {values['/app/main']}\n"}
    for key, value in values.items():
        if key.startswith("/app/sites/"):
            files[f"site-{key[-1]}.conf"] = f"site {value}\n"
    return files


def check_resume(host: Host, allowed: list[dict[str, str]], step: str) -> None:
    """Restart without the store: the interrupted apply is completed or undone, and the service reloaded."""
    reloads, owed = host.reloads, host.record.is_reload_pending
    host.do(settle)
    after = disk(host.folder)
    assert after in allowed, f"half old, half new after a kill before {step!r}: {after}"
    assert host.manifest.phase is Phase.IDLE and not host.record.is_reload_pending, step
    running = host.folder / "running"
    assert not after or running.read_text() == "".join(after[name] for name in sorted(after)), step
    assert host.reloads > reloads or not owed, f"the pending reload is missing: {step}"


LASTING = {"manifest.json", "service.json", "targets.json", "generations", "leased", "versions"}


def each_kill(
    tmp_path: Path,
    prepare: Work | None,
    work: Work,
    allowed: list[dict[str, str]],
    last: tuple[dict[str, str], dict[str, str] | None],
    lasting: set[str] = LASTING,
) -> int:
    """Kill ``work`` before each of its steps. Then the files must be one of ``allowed``, and after a pass
    with the keys ``last[0]`` they must be ``last[1]``; with None, that pass must leave them alone."""
    host = Host(tmp_path / "host")
    if prepare is not None:
        prepare(host.applier, host.config)
    shutil.copytree(host.folder, tmp_path / "prepared")
    host.restart()
    steps = host.do(work)
    for number, step in enumerate(steps):
        shutil.rmtree(host.folder)
        shutil.copytree(tmp_path / "prepared", host.folder)
        host.restart()
        assert host.is_killed(work, number), step
        check_resume(host, allowed, step)
        resumed = disk(host.folder)
        host.do(apply(last[0], 31))
        assert disk(host.folder) == (expected(last[1]) if last[1] else resumed), step
        state = host.folder / "state/resources/app"
        left = {path.name for path in state.iterdir()} - lasting
        assert not left and not list(state.glob("generations/.*")), f"{step}: {left} was not removed"
    return len(steps)


def test_a_kill_at_any_step_ends_wholly_old_or_wholly_new(tmp_path: Path) -> None:
    allowed = [expected(OLD), expected(NEW)]
    assert each_kill(tmp_path, apply(OLD, 10), apply(NEW, 20), allowed, (NEW, NEW)) >= 50


def test_a_kill_at_any_step_with_a_stage_that_is_kept(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """One staged file stays, one is overwritten with less, one is removed and one is new."""
    monkeypatch.setattr("etcd_agent.disk.stage.MANY_FILES", 0)
    new = {"/app/main": "old", "/app/sites/a": "a", "/app/sites/c": "new-c"}
    allowed = [expected(OLD), expected(new)]
    assert each_kill(tmp_path, apply(OLD, 10), apply(new, 20), allowed, (new, new), {*LASTING, "stage"}) >= 35


def test_a_kill_at_any_step_of_a_rollback_ends_wholly_old(tmp_path: Path) -> None:
    lasting = {*LASTING, "held.json"}
    assert each_kill(tmp_path, apply(OLD, 10), apply(BAD, 20), [expected(OLD)], (BAD, OLD), lasting) >= 75


def test_a_kill_at_any_step_of_the_first_apply(tmp_path: Path) -> None:
    assert each_kill(tmp_path, None, apply(NEW, 20), [{}, expected(NEW)], (NEW, NEW)) > 60


def test_a_kill_at_any_step_while_a_reload_waits_for_its_time(tmp_path: Path) -> None:
    """Two changes share one delayed reload: the old files are restored only if no apply was complete."""
    work = both(apply(NEW, 20, defer=True), both(apply(NEWER, 21, defer=True), settle))
    allowed = [expected(OLD), expected(NEW), expected(NEWER)]
    assert each_kill(tmp_path, apply(OLD, 10), work, allowed, (NEWER, NEWER)) > 80


def test_a_kill_at_any_step_of_a_manual_rollback(tmp_path: Path) -> None:
    """Once the old files are back, puts of the same values do not bring the new files back."""

    def go_back(applier: ResourceApplier, config: AgentConfig) -> object:
        return applier.roll_back(config.resources[0], None)

    allowed = [expected(OLD), expected(NEW)]
    prepare = both(apply(OLD, 10), apply(NEW, 20))
    assert each_kill(tmp_path, prepare, go_back, allowed, (NEW, None), {*LASTING, "held.json"}) >= 50


def test_a_second_kill_during_the_resume(tmp_path: Path) -> None:
    """The first kill is in the middle of the renames, the second one at each step of the restart."""
    probe = Host(tmp_path / "probe")
    probe.do(apply(OLD, 10))
    steps = probe.do(apply(NEW, 20))
    renames = [number for number, step in enumerate(steps) if step.startswith(f"rename {tmp_path}/probe/out")]

    def prepare(applier: ResourceApplier, config: AgentConfig) -> object:
        host = Host(Path(config.confdir))
        host.do(apply(OLD, 10))
        return host.is_killed(apply(NEW, 20), renames[1])

    assert each_kill(tmp_path, prepare, settle, [expected(OLD), expected(NEW)], (NEW, NEW)) > 20


SCRIPT = """
import sys
from pathlib import Path
from tests.faults.test_agent_kill import NEW, OLD, Host, apply
host = Host(Path(sys.argv[1]))
host.do(apply(OLD, 10))
print("BEGIN", flush=True)
steps = host.do(apply(NEW, 20))
print("END", flush=True)
for step in steps:
    print("STEP", step)
"""
CHANGING = {
    "write": ("write", "pwrite64", "writev", "overwrite"),
    "rename": ("rename", "renameat", "renameat2"),
    "unlink": ("unlink", "unlinkat"),
    "mkdir": ("mkdir", "mkdirat"),
    "chmod": ("chmod", "fchmod", "fchmodat"),
    "chown": ("chown", "fchown", "fchownat", "lchown"),
    "sync": ("fsync", "fdatasync"),
}


@pytest.mark.skipif(shutil.which("strace") is None, reason="strace is not installed")
def test_each_system_call_that_changes_a_file_has_a_step(tmp_path: Path) -> None:
    """The calls in the output of strace are those that the steps announce."""
    trace = tmp_path / "trace"
    calls = ",".join(name for names in CHANGING.values() for name in names if name != "overwrite")
    command = ["strace", "-y", "-s", "300", "-e", f"trace={calls},openat,rmdir", "-o", str(trace),
               sys.executable, "-c", SCRIPT, str(tmp_path / "host")]  # fmt: skip
    result = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, timeout=WAIT_S)
    if result.returncode and "PTRACE" in result.stderr + trace.read_text():
        pytest.skip("this place forbids ptrace")
    assert result.returncode == 0, result.stderr
    text = trace.read_text()
    between = text[text.index('"BEGIN') : text.index('"END')]
    seen = _changes(between, str(tmp_path / "host"))
    said = _announced([line[5:] for line in result.stdout.splitlines() if line.startswith("STEP ")])
    assert seen == said


def _changes(trace: str, folder: str) -> dict[str, int]:
    counts: dict[str, int] = {}
    for line in trace.splitlines():
        name = line.split("(", 1)[0]
        if folder not in line or " = -1 " in line:
            continue
        kind = next((kind for kind, names in CHANGING.items() if name in names), name)
        if kind == "unlink" and "AT_REMOVEDIR" in line:
            kind = "rmdir"
        if kind == "openat":
            if "O_CREAT" not in line:
                continue
            kind = "create"
        counts[kind] = counts.get(kind, 0) + 1
    return counts


def _announced(steps: list[str]) -> dict[str, int]:
    counts: dict[str, int] = {}
    for step in steps:
        kind = re.sub(r"^sync directory", "sync", step).split(" ")[0]
        if kind not in ("before", "after"):
            counts[kind] = counts.get(kind, 0) + 1
    return counts
