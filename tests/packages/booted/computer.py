"""A machine with systemd as process 1, a disk and a network, booted in less than a second by systemd-nspawn.

Its disk is an overlay over a root file system that all machines share, so each machine sees only its own
changes. These are in memory, about 150 MB for each machine: on a busy disk it took longer to remove them than
to run some of the tests. After a shutdown or a power failure it boots again with the same disk. Only
processes that were started here are ended, by their IDs.
"""

from __future__ import annotations

import contextlib
import os
import signal
import subprocess
from collections.abc import Callable
from pathlib import Path

from tests.limits import CTL_VARIABLES, etcdctl_command
from tests.packages.booted.kinds import KIND
from tests.packages.booted.network import Host
from tests.waiting import SCENARIO_S, wait_until

CGROUPS = next(p for p in (Path("/sys/fs/cgroup/unified"), Path("/sys/fs/cgroup")) if p.exists())
# firewalld and IPAddressDeny= need more than nspawn's defaults; the usual limits of a container are kept.
RIGHTS = ("--capability=CAP_NET_ADMIN,CAP_BPF,CAP_PERFMON", "--system-call-filter=bpf")
ENVIRONMENT = (
    "env", "-i", "PATH=/usr/sbin:/usr/bin:/sbin:/bin", "HOME=/tmp", "LANG=C.UTF-8", "TERM=dumb",
    "SYSTEMD_PAGER=", "SYSTEMD_COLORS=0", "ETCDCTL_API=3",
)  # fmt: skip
ETCDCTL = " ".join(etcdctl_command("etcdctl"))
"""The program of etcd, with the time limits of all tests."""
LONGEST_PAUSE_S = 1.0
"""Between the attempts of a wait. Each starts programs, which take the processor from what it waits for."""
POWER_OFF = signal.SIGRTMIN + 4
"""What systemd takes as an order to shut down."""


class Computer:
    """One machine. host: its place in a network; without one it has only loopback.

    backups: a folder that it has at /var/backups, and that outlives it. layer: more files over `base`.
    """

    def __init__(
        self,
        folder: Path,
        base: Path,
        name: str,
        host: Host | None = None,
        backups: Path | None = None,
        layer: Path | None = None,
    ) -> None:
        self.name = name
        self.host = host
        self.root = folder / name / "root"
        self._backups = backups
        self._folder = folder / name
        self._base = base
        self._cgroup = CGROUPS / f"etcd-py-{os.getpid()}-{name}"
        self._process: subprocess.Popen[bytes] | None = None
        self._folder.mkdir(parents=True)
        subprocess.run(["mount", "-t", "tmpfs", "-o", "mode=755,size=2g", name, self._folder], check=True)
        for each in ("upper", "work", "root"):
            (self._folder / each).mkdir(parents=True, exist_ok=True)
        lower = f"{layer}:{base}" if layer else base
        layers = f"lowerdir={lower},upperdir={self._folder}/upper,workdir={self._folder}/work"
        subprocess.run(["mount", "-t", "overlay", "overlay", "-o", layers, self.root], check=True)
        (self.root / "etc/hostname").write_text(f"{name}\n")
        for path, text in KIND.additions.items():
            (self.root / path).parent.mkdir(parents=True, exist_ok=True)
            with (self.root / path).open("a") as file:
                file.write(text)

    # --- power --------------------------------------------------------------------------------------------

    def start(self) -> None:
        """Boot, and wait until systemd has started everything."""
        self._cgroup.mkdir(exist_ok=True)
        network = (
            f"--network-namespace-path=/run/netns/{self.host.namespace}" if self.host else "--private-network"
        )
        shared = [f"--bind={self._backups}:/var/backups"] if self._backups else []
        joined = f'echo $$ >{self._cgroup}/cgroup.procs && exec "$@"'
        with open(self._folder / "console", "ab") as console:
            self._process = subprocess.Popen(
                ["sh", "-c", joined, "sh", *KIND.prefix, "systemd-nspawn", "--quiet",
                 f"--directory={self.root}", f"--machine={self._cgroup.name}", f"--hostname={self.name}",
                 "--register=no", "--keep-unit", network, "--boot",
                 "--console=pipe", "--resolv-conf=off", "--timezone=off", "--link-journal=no",
                 *RIGHTS, *KIND.mounts, *shared],
                stdin=subprocess.DEVNULL, stdout=console, stderr=console, start_new_session=True,
                env={"PATH": os.environ["PATH"], "SYSTEMD_NSPAWN_UNIFIED_HIERARCHY": "1"},
            )  # fmt: skip
        self.wait_for("systemctl is-system-running | grep -qE 'running|degraded'")
        self.shell("ip link set lo up")

    def shut_down(self) -> None:
        """Shut down as `poweroff` does: services are stopped in order."""
        self._end(POWER_OFF)

    def cut_power(self) -> None:
        """All processes end at once, without a chance to clean up."""
        if self.host:
            self.host.unplug()
        self._end(signal.SIGKILL)

    def reboot(self) -> None:
        self.shut_down()
        self.start()

    def throw_away(self) -> None:
        if self._process is not None:
            self._end(signal.SIGKILL)
        subprocess.run(["umount", self.root, self._folder], check=True)
        self._folder.rmdir()

    def _end(self, how: signal.Signals | int) -> None:
        assert self._process is not None, f"{self.name} does not run"
        leader = self._leader()
        if leader:
            os.kill(leader, how)
        try:
            self._process.wait(SCENARIO_S)
        except subprocess.TimeoutExpired:
            if leader:
                os.kill(leader, signal.SIGKILL)
            self._process.kill()
            self._process.wait(SCENARIO_S)
            raise
        finally:
            self._process = None
            self._remove_cgroups()

    def _remove_cgroups(self) -> None:
        """Remove the cgroups that nspawn left, in our hierarchy and in that of systemd's version 1."""
        for top in (self._cgroup, Path("/sys/fs/cgroup/systemd") / self._cgroup.name):
            for folder, _, _ in os.walk(top, topdown=False):
                with contextlib.suppress(OSError):  # a process in it has not ended yet
                    os.rmdir(folder)

    def _leader(self) -> int:
        """The ID of its process 1 as seen from here; 0 if there is none."""
        assert self._process is not None, f"{self.name} does not run"
        try:
            children = (
                Path(f"/proc/{self._process.pid}/task/{self._process.pid}/children").read_text().split()
            )
            for child in children:
                status = Path(f"/proc/{child}/status").read_text()
                ids = next(line for line in status.splitlines() if line.startswith("NSpid:")).split()
                if ids[-1] == "1" and len(ids) > 2:
                    return int(child)
        except (FileNotFoundError, ProcessLookupError):
            return 0
        return 0

    # --- commands -----------------------------------------------------------------------------------------

    def _entering(self) -> list[str]:
        """The words before a command that is to run on this machine, with the time limits of all tests."""
        namespaces = ("-m", "-u", "-i", "-n", "-p", "-C")
        limits = (f"{name}={value}" for name, value in CTL_VARIABLES.items())
        return [*KIND.prefix, "nsenter", "-t", str(self._leader()), *namespaces, "--", *ENVIRONMENT, *limits]

    def run(self, *command: str) -> subprocess.CompletedProcess[str]:
        """Run a command as root; any exit status is accepted."""
        return subprocess.run(
            [*self._entering(), *command],
            capture_output=True, text=True, timeout=SCENARIO_S, stdin=subprocess.DEVNULL, check=False,
            umask=KIND.umask,
        )  # fmt: skip

    def shell(self, script: str) -> str:
        """The standard output of a shell script, which must succeed."""
        done = self.run("sh", "-c", script)
        assert done.returncode == 0, (
            f"{self.name}: {script}\nstatus {done.returncode}\n{done.stdout}{done.stderr}\n{self._journal()}"
        )
        return done.stdout

    def spawn(self, script: str) -> subprocess.Popen[str]:
        """Run a shell script in the background."""
        return subprocess.Popen(
            [*self._entering(), "sh", "-c", script],
            stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True,
            umask=KIND.umask,
        )  # fmt: skip

    def refuses(self, script: str) -> str:
        """The output of a script, which must fail."""
        done = self.run("sh", "-c", script)
        assert done.returncode != 0, f"{self.name}: {script}\nsucceeded\n{done.stdout}{done.stderr}"
        return done.stdout + done.stderr

    def wait_for(self, script: str) -> None:
        """Wait until a script succeeds."""
        wait_until(
            lambda: self._leader() and self.run("sh", "-c", script).returncode == 0,
            lambda: f"{self.name}: {script}\n{self._journal()}",
            SCENARIO_S,
            LONGEST_PAUSE_S,
        )

    def write(self, path: str, text: str, mode: int = 0o644) -> None:
        file = self.root / path.lstrip("/")
        file.parent.mkdir(parents=True, exist_ok=True)
        file.write_text(text)
        file.chmod(mode)

    def read(self, path: str) -> str:
        return (self.root / path.lstrip("/")).read_text()

    def _journal(self) -> str:
        if not self._process or not self._leader():
            return (self._folder / "console").read_text(errors="replace")[-2000:]
        units = ("-u", "etcd-py", "-u", "etcd-py-agent", "-u", "etcd-py-backup")
        return self.run("journalctl", "--no-pager", "-o", "cat", "-n", "25", *units).stdout


Make = Callable[..., Computer]
"""make(name, host=None, backups=None, layer=None): one that is up, with the repository of our packages."""
