"""Three real members, each on its own host, with signals, small disks and status queries."""

from __future__ import annotations

import signal
import subprocess
import time
from collections.abc import Sequence
from pathlib import Path

import grpc
import requests

from tests.limits import expiring
from tests.live_cluster import TOKEN, LiveCluster, LiveMember
from tests.namespaces.network import Loopback, run
from tests.tls import Issuer
from tests.waiting import WAIT_S, wait_until


class Machine(LiveMember):
    """The member on host `number` (1, 2, ...); its name is "infra<number>"."""

    def __init__(self, folder: Path, number: int, hosts: Loopback, *, disk_bytes: int = 0) -> None:
        """disk_bytes: size of a separate file system for the data directory; 0: it is in `folder`."""
        folder.mkdir()
        disk = folder / "disk"
        disk.mkdir()
        if disk_bytes:
            run("mount", "-t", "tmpfs", "-o", f"size={disk_bytes}", "tmpfs", str(disk))
        super().__init__(folder, name=f"infra{number}", data_dir=disk / "data")
        self.number = number
        self.disk = disk
        host = hosts.address(number)
        self.address = f"{host}:{self.client_port}"
        self.url = f"http://{self.address}"
        self.peer_url = f"http://{host}:{self.peer_port}"
        self._command = [*hosts.inside(number), *self._command]
        self.add_flags(
            *("--listen-client-urls", self.url, "--advertise-client-urls", self.url),
            *("--listen-peer-urls", self.peer_url, "--initial-advertise-peer-urls", self.peer_url),
        )

    def secure(self, issuer: Issuer) -> None:
        """Use TLS for the links to and from other members."""
        self.peer_url = self.peer_url.replace("http:", "https:")
        certificate, key = self.issue(issuer)
        self.add_flags(
            *("--listen-peer-urls", self.peer_url, "--initial-advertise-peer-urls", self.peer_url),
            *("--peer-trusted-ca-file", issuer.ca, "--peer-cert-file", certificate, "--peer-key-file", key),
        )

    def issue(self, issuer: Issuer) -> tuple[str, str]:
        """The paths of a new certificate for this host and its key; they replace the former files."""
        return issuer.issue(self.name, hosts=(self.address.rpartition(":")[0],))

    def pause(self) -> None:
        """Send SIGSTOP, and wait until the process has stopped."""
        self.signal(signal.SIGSTOP)
        wait_until(lambda: self._state() == "T", f"{self.name} has stopped")

    def resume(self) -> None:
        self.signal(signal.SIGCONT)

    def _state(self) -> str:
        assert self.process is not None
        return Path(f"/proc/{self.process.pid}/stat").read_text().rpartition(")")[2].split()[0]

    def metric(self, name: str) -> float:
        """The sum over all labels; 0 if the member does not answer."""
        try:
            text = requests.get(f"{self.url}/metrics", timeout=expiring(2)).text
        except requests.RequestException:
            return 0.0
        lines = [line for line in text.splitlines() if line.startswith((f"{name} ", f"{name}{{"))]
        return sum(float(line.rsplit(" ", 1)[1]) for line in lines)


class Machines(LiveCluster):
    """Members 1 to 3 on `hosts`, not started yet; a context manager that ends them."""

    def __init__(
        self,
        folder: Path,
        hosts: Loopback,
        *,
        flags: Sequence[str] = (),
        disk_bytes: int = 0,
        issuer: Issuer | None = None,
    ) -> None:
        """issuer: of certificates for the links between the members."""
        self.hosts = hosts
        self.machines = [
            Machine(folder / f"infra{number}", number, hosts, disk_bytes=disk_bytes) for number in (1, 2, 3)
        ]
        if issuer is not None:
            for machine in self.machines:
                machine.secure(issuer)
        self.members = list[LiveMember](self.machines)
        self.initial_cluster = ",".join(f"{member.name}={member.peer_url}" for member in self.members)
        for member in self.machines:
            member.add_flags(
                *("--initial-cluster", self.initial_cluster, "--initial-cluster-state", "new"),
                *("--initial-cluster-token", TOKEN, *flags),
            )

    def __exit__(self, *_: object) -> None:
        for member in self.machines:
            if member.process is not None and member.process.poll() is None:
                member.resume()
        super().__exit__()

    def head(self, *besides: Machine) -> Machine:
        """The leader."""
        found = self.leader(*besides)
        assert isinstance(found, Machine)
        return found

    def others(self, *machines: Machine) -> list[Machine]:
        return [machine for machine in self.machines if machine not in machines]

    def recover(self) -> float:
        """Wait until all follow one leader and serve linearizable reads; returns the seconds that it took."""
        begun_s = time.monotonic()

        def is_well() -> bool:
            told = [machine.status(1.0) for machine in self.machines]
            leaders = {0 if status is None else status.leader for status in told}
            return len(leaders) == 1 and 0 not in leaders and all(map(_answers, self.machines))

        wait_until(is_well, f"all are well again\n{self.describe()}", WAIT_S)
        return time.monotonic() - begun_s

    def describe(self) -> str:
        """The status of each member and the end of its log, for the report of a failure."""
        return "\n".join(
            f"{machine.name}: {machine.status(1.0)}\n{machine.log_tail(12)}" for machine in self.machines
        )

    def stop_all(self) -> None:
        """Send SIGTERM to all at once; all must exit with status 0."""
        for machine in self.machines:
            machine.signal(signal.SIGTERM)
        for machine in self.machines:
            assert machine.process is not None
            try:
                status = machine.process.wait(WAIT_S)
            except subprocess.TimeoutExpired:
                raise AssertionError(f"{machine.name} does not stop\n{machine.log_tail()}") from None
            machine.process = None
            assert status == 0, f"{machine.name} ended with {status}\n{machine.log_tail()}"


def _answers(machine: Machine) -> bool:
    """Whether the member serves a linearizable read, so that it is connected and up to date."""
    with machine.calls() as calls:
        try:
            calls.range(key=b"k", timeout_s=expiring(2.0))
        except grpc.RpcError:
            return False
    return True
