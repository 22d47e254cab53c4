"""The measured servers: any program with etcd's flags, started in the same way and measured with /proc.

A server gets a new data directory on the measured disk, and free ports on loopback. CPU time, memory and the
time until it serves are measured from outside, in the same way for all.
"""

import contextlib
import datetime
import os
import re
import shutil
import signal
import socket
import ssl
import subprocess
import tempfile
import time
import urllib.error
import urllib.request
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path

from etcd_client.certificates.folder import Folder
from etcd_client.certificates.issue import Use, Wanted

START_LIMIT_S = 120
STOP_LIMIT_S = 30
POLL_S = 0.002
MIB = 1 << 20


class BenchError(Exception):
    """The benchmark cannot continue; the text is one line for the user."""


@dataclass(frozen=True)
class Memory:
    """Resident memory in bytes: anonymous belongs to the process, file-backed can be dropped by the
    kernel."""

    resident: int
    anonymous: int
    file: int


@dataclass(frozen=True)
class Binary:
    """A server program, and its name in the table. cores: the processors that it may use; empty: all.
    wrapper: a command that runs it."""

    path: Path
    name: str
    cores: tuple[int, ...] = ()
    wrapper: tuple[str, ...] = ()

    @classmethod
    def of(cls, path: str) -> "Binary":
        """Find a program and read its version. Raises BenchError if it cannot be run."""
        found = shutil.which(path)
        if found is None:
            raise BenchError(f"{path}: no such program")
        try:
            text = subprocess.run(
                [found, "--version"], capture_output=True, text=True, timeout=30, check=True
            ).stdout
        except (OSError, subprocess.SubprocessError) as error:
            raise BenchError(f"{path} --version: {error}") from error
        # etcd-py first prints the version of etcd that it stands for.
        version = re.search(r"\d+\.\d+\.\d+\S*", text.rpartition("etcd-py Version:")[2])
        name = Path(found).name
        return cls(Path(found), f"{name} {version.group()}" if version else name)


@dataclass(frozen=True)
class Place:
    """A member's name, and its addresses as URLs. relay_url: where the others reach `peer_url`, if not
    directly."""

    name: str
    client_url: str
    peer_url: str
    relay_url: str = ""

    @property
    def advertised_peer_url(self) -> str:
        return self.relay_url or self.peer_url


def places(names: Sequence[str]) -> list[Place]:
    """Free addresses for members with these names."""
    ports = free_ports(2 * len(names))
    urls = [f"http://127.0.0.1:{port}" for port in ports]
    return [Place(name, *urls[2 * number : 2 * number + 2]) for number, name in enumerate(names)]


@dataclass(frozen=True)
class Certificates:
    """The files of a server with TLS, and that of its CA."""

    authority: Path
    certificate: Path
    key: Path

    @classmethod
    def create(cls, folder: Path) -> "Certificates":
        """New ones for 127.0.0.1, as `etcd-pyctl cert` creates them."""
        files = Folder(folder, datetime.datetime.now(datetime.UTC))
        list(files.create_authorities(days=2))
        list(files.create("server", Wanted("bench", Use.SERVER, ("127.0.0.1",)), days=1))
        return cls(folder / "ca.crt", folder / "server.crt", folder / "server.key")


class Server:
    """A running server, alone or a member of a cluster. start_s: the time from its start to the response of
    its first linearizable read."""

    def __init__(
        self,
        binary: Binary,
        data_dir: Path,
        members: Sequence[Place] = (),
        number: int = 0,
        certificates: Certificates | None = None,
    ) -> None:
        """Member `number` of `members`; without any, a single member that gets new addresses at each start.
        certificates: for clients that use TLS."""
        self.binary = binary
        self.data_dir = data_dir
        self._members = members
        self.certificates = certificates
        self.token = ""
        self.flags: dict[str, str] = {}
        """Further flags, for the next start. A switch has an empty value."""
        self._number = number
        self._log_path = data_dir.with_suffix(".log")
        self._process: subprocess.Popen[bytes] | None = None
        self.address = self.url = ""
        self._started_s = 0.0
        self.start_s = 0.0

    def start(self) -> None:
        """Start it, and wait until it serves. Raises BenchError with the end of its log if it does not."""
        self.launch()
        self.wait()

    def launch(self) -> None:
        """Start it without waiting, because it may need other members before it serves."""
        members = self._members or places(["bench"])
        place = members[self._number]
        self.address = place.client_url.removeprefix("http://")
        self.url = place.client_url if self.certificates is None else f"https://{self.address}"
        arguments = {
            "--name": place.name,
            "--data-dir": str(self.data_dir),
            "--listen-client-urls": self.url,
            "--advertise-client-urls": self.url,
            "--listen-peer-urls": place.peer_url,
            "--initial-advertise-peer-urls": place.advertised_peer_url,
            "--initial-cluster": ",".join(f"{one.name}={one.advertised_peer_url}" for one in members),
            "--quota-backend-bytes": str(64 << 30),
            **self.flags,
        }
        if self.certificates is not None:
            arguments["--cert-file"] = str(self.certificates.certificate)
            arguments["--key-file"] = str(self.certificates.key)
        flags = [word for pair in arguments.items() for word in pair if word]
        command = [*self.binary.wrapper, str(self.binary.path), *flags]
        if self.binary.cores:
            command = ["taskset", "--cpu-list", ",".join(map(str, self.binary.cores)), *command]
        environment = {name: value for name, value in os.environ.items() if not name.startswith("ETCD_")}
        environment["ETCD_ENABLE_V2"] = "true"  # A flag would end an etcd of 3.6 or newer.
        self._started_s = time.monotonic()
        with self._log_path.open("ab") as log:
            self._process = subprocess.Popen(command, stdout=log, stderr=log, env=environment)

    def wait(self) -> None:
        """Wait until it serves. Raises BenchError with the end of its log if it does not."""
        assert self._process is not None
        while not serves(self.url, self.certificates):
            if self._process.poll() is not None or time.monotonic() - self._started_s > START_LIMIT_S:
                end = self._log_path.read_text(errors="replace").strip().splitlines()[-3:]
                self.stop()
                raise BenchError(f"{self.binary.name} does not serve: {' | '.join(end)}")
            time.sleep(POLL_S)
        self.start_s = time.monotonic() - self._started_s

    def send_signal(self, number: signal.Signals) -> None:
        """Send a signal, if it runs."""
        if self._process is not None:
            self._process.send_signal(number)

    def stop(self) -> None:
        """Stop it with SIGTERM, then with SIGKILL."""
        process, self._process = self._process, None
        if process is None:
            return
        process.send_signal(signal.SIGTERM)
        try:
            process.wait(STOP_LIMIT_S)
        except subprocess.TimeoutExpired:
            process.kill()
            process.wait()

    def cpu_s(self) -> float:
        """The CPU seconds since its start, user and system, of all threads."""
        return cpu_s(self.pid, self.binary.name)

    def memory(self) -> Memory:
        """Its current memory."""
        return memory(self.pid, self.binary.name)

    def disk_bytes(self) -> int:
        """The size of its data directory."""
        return sum(path.stat().st_blocks * 512 for path in self.data_dir.rglob("*") if path.is_file())

    @property
    def pid(self) -> int:
        """The ID of its process, while it runs."""
        assert self._process is not None
        return self._process.pid


@contextlib.contextmanager
def running(binary: Binary, directory: Path, *, tls: bool = False) -> Iterator[Server]:
    """A server with an empty data directory; both are removed afterwards. tls: for its clients."""
    with tempfile.TemporaryDirectory(dir=directory, prefix="bench-") as folder:
        certificates = Certificates.create(Path(folder)) if tls else None
        server = Server(binary, Path(folder) / "data", certificates=certificates)
        try:
            server.start()
            yield server
        finally:
            server.stop()


def cpu_s(pid: int, program: str) -> float:
    """The CPU seconds of a process since its start, user and system, of all threads. Raises BenchError."""
    fields = _proc(pid, "stat", program).rpartition(")")[2].split()
    return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")


def memory(pid: int, program: str) -> Memory:
    """The current memory of a process. Raises BenchError."""
    status = dict(re.findall(r"^(\w+):\s+(\d+) kB$", _proc(pid, "status", program), re.MULTILINE))
    resident, anonymous = int(status["VmRSS"]), int(status["RssAnon"])
    return Memory(resident * 1024, anonymous * 1024, (resident - anonymous) * 1024)


def _proc(pid: int, name: str, program: str) -> str:
    try:
        return Path(f"/proc/{pid}/{name}").read_text()
    except OSError as error:
        raise BenchError(f"{program} has ended by itself") from error


def serves(url: str, certificates: Certificates | None = None) -> bool:
    """Whether /health reports true; etcd answers it after a linearizable read."""
    context = None if certificates is None else ssl.create_default_context(cafile=certificates.authority)
    try:
        with urllib.request.urlopen(f"{url}/health", timeout=5, context=context) as response:
            return b'"true"' in response.read()
    except (urllib.error.URLError, OSError):
        return False


def free_ports(count: int) -> list[int]:
    with contextlib.ExitStack() as stack:
        sockets = [stack.enter_context(socket.socket()) for _ in range(count)]
        for one in sockets:
            one.bind(("127.0.0.1", 0))
        return [one.getsockname()[1] for one in sockets]
