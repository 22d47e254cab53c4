"""The proxies as processes on free loopback ports, and the real etcdctl as their client."""

from __future__ import annotations

import os
import subprocess
from collections.abc import Mapping
from pathlib import Path

import pytest

from tests import servers
from tests.limits import etcdctl_command
from tests.waiting import WAIT_S, wait_until

needs_etcdctl = pytest.mark.skipif(servers.etcdctl_path() is None, reason="etcdctl is not installed")


def free_address() -> str:
    return f"127.0.0.1:{servers.free_ports(1)[0]}"


def command(name: str, *flags: str) -> list[str]:
    return [*(servers.etcd_py_command() or ()), name, "start", *flags]


class Proxy:
    """A context manager: `etcd-py NAME start`, ready. It must stop cleanly, without a traceback."""

    def __init__(
        self,
        name: str,
        folder: Path,
        *flags: str,
        address: str = "",
        environment: Mapping[str, str] | None = None,
    ) -> None:
        self.address = address or free_address()
        self.url = f"http://{self.address}"
        self._log_path = folder / f"proxy-{self.address}.log"
        with self._log_path.open("wb") as log:
            self.process = subprocess.Popen(
                command(name, "--listen-addr", self.address, *flags),
                stdin=subprocess.DEVNULL, stdout=log, stderr=log, cwd=folder,
                env={**os.environ, **(environment or {})},
            )  # fmt: skip

    def log(self) -> str:
        return self._log_path.read_text()

    def __enter__(self) -> Proxy:
        try:
            wait_until(lambda: "ready to proxy" in self.log() or self.process.poll() is not None, "the proxy")
            assert self.process.poll() is None, self.log()
        except BaseException:
            self.process.kill()
            raise
        return self

    def __exit__(self, *_: object) -> None:
        self.process.terminate()
        try:
            assert self.process.wait(WAIT_S) == 0, self.log()
        finally:
            self.process.kill()
        assert "Traceback" not in self.log(), self.log()


def _etcdctl(endpoint: str, *words: str) -> list[str]:
    return [*etcdctl_command(servers.etcdctl_path()), f"--endpoints={endpoint}", *words]


def try_etcdctl(endpoint: str, *words: str) -> subprocess.CompletedProcess[str]:
    return subprocess.run(
        _etcdctl(endpoint, *words), capture_output=True, text=True, timeout=2 * WAIT_S, check=False
    )


def etcdctl(endpoint: str, *words: str) -> str:
    """The output of a command that must succeed."""
    done = try_etcdctl(endpoint, *words)
    assert done.returncode == 0, done.stderr
    return done.stdout


class Watching:
    """A context manager: `etcdctl watch` of a prefix, from the first revision."""

    def __init__(self, output: Path, endpoint: str, prefix: str) -> None:
        self._output = output
        self._command = _etcdctl(endpoint, "watch", "--rev=1", "--prefix", prefix)

    def __enter__(self) -> Watching:
        with self._output.open("wb") as file:
            self._process = subprocess.Popen(
                self._command, stdin=subprocess.DEVNULL, stdout=file, stderr=file
            )
        return self

    def __exit__(self, *_: object) -> None:
        self._process.kill()
        self._process.wait(WAIT_S)

    def text(self) -> str:
        """Its output. etcdctl gives up when it resumes during an election; only then it is started again."""
        if self._process.poll() is not None:
            assert "no leader" in self._output.read_text(), self._output.read_text()
            self.__enter__()
        return self._output.read_text()
