"""MariaDB for tests: private servers on loopback, with or without TLS."""

from __future__ import annotations

import getpass
import shutil
import subprocess
from pathlib import Path

from tests.plugin_support import ended
from tests.servers import free_ports
from tests.waiting import SCENARIO_S, WAIT_S, wait_until

SERVER = shutil.which("mariadbd", path="/usr/sbin:/usr/libexec")
ADDRESS, OTHER_ADDRESS = "127.0.0.1", "127.0.0.2"
# Without InnoDB, a server starts in a fraction of a second.
_SMALL = ("--skip-innodb", "--default-storage-engine=MyISAM", "--skip-name-resolve")


def available() -> bool:
    return bool(SERVER and shutil.which("mariadb-install-db") and shutil.which("mariadb"))


class MariaDB:
    """One server in ``folder``, listening on both addresses. ``origin``: a stopped server to copy."""

    def __init__(self, folder: Path, origin: MariaDB | None = None) -> None:
        self.folder = folder
        self.socket = str(folder / "socket")
        (self.port,) = free_ports(1)
        self._process: subprocess.Popen[bytes] | None = None
        if origin is not None:
            shutil.copytree(origin.folder, folder)
            return
        install = ["mariadb-install-db", "--no-defaults", f"--datadir={folder}", "--skip-test-db", *_SMALL]
        # A server that starts meanwhile deletes the temporary tables in /tmp.
        subprocess.run(
            [*install, f"--tmpdir={folder.parent}", "--auth-root-authentication-method=normal"],
            check=True,
            timeout=SCENARIO_S,
            capture_output=True,
        )

    def start(self, *flags: str, namespace: str | None = None) -> None:
        """Start the server, in a network namespace if one is named. ``flags`` override the defaults."""
        inside = ["ip", "netns", "exec", namespace] if namespace else []
        where = (
            f"--bind-address={ADDRESS},{OTHER_ADDRESS}",
            f"--port={self.port}",
            f"--socket={self.socket}",
        )
        self._process = subprocess.Popen(
            [*inside, str(SERVER), "--no-defaults", f"--datadir={self.folder}", f"--user={getpass.getuser()}",
             "--log-warnings=0", "--max-connect-errors=100000", *where, *_SMALL, *flags],
            stdin=subprocess.DEVNULL,
        )  # fmt: skip
        wait_until(lambda: self._run("SELECT 1").returncode == 0, "MariaDB answers")

    def _run(self, statements: str) -> subprocess.CompletedProcess[str]:
        command = ["mariadb", "--no-defaults", f"--socket={self.socket}", "--user=root"]
        return subprocess.run(command, input=statements, capture_output=True, text=True, timeout=WAIT_S)

    def execute(self, statements: str) -> None:
        done = self._run(statements)
        assert done.returncode == 0, done.stderr

    def stop(self) -> None:
        if self._process is not None:
            ended([self._process])
