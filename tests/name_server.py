"""A real name server on loopback, dnsmasq, with the SRV records that a test gives it."""

from __future__ import annotations

import shutil
import subprocess
from pathlib import Path
from types import TracebackType

import dns.exception
import dns.message
import dns.query
import pytest

from etcd_client.connection.srv import DNS_SERVER
from tests.limits import expiring
from tests.servers import free_ports
from tests.waiting import WAIT_S, wait_until

DNSMASQ = shutil.which("dnsmasq") or "/usr/sbin/dnsmasq"
needs_dnsmasq = pytest.mark.skipif(not Path(DNSMASQ).exists(), reason="dnsmasq is not installed")
DOMAIN = "test.example"
PLAIN, TLS = f"_etcd-client._tcp.{DOMAIN}", f"_etcd-client-ssl._tcp.{DOMAIN}"


class NameServer:
    """dnsmasq; a restart replaces the records. `variable` makes the programs under test use it."""

    def __init__(self) -> None:
        (self.port,) = free_ports(1)
        self.variable = {DNS_SERVER: f"127.0.0.1:{self.port}"}
        self._process: subprocess.Popen[bytes] | None = None

    def serve(self, *records: str) -> None:
        """Serve records like `NAME,TARGET,PORT,PRIORITY,WEIGHT`; other names of the domain do not exist."""
        self.stop()
        command = [DNSMASQ, "-k", "-R", "-h", "--conf-file=/dev/null", "--pid-file=", "--user=root"]
        command += ["--listen-address=127.0.0.1", "--bind-interfaces", f"--port={self.port}"]
        command += [f"--local=/{DOMAIN}/", *(f"--srv-host={record}" for record in records)]
        self._process = subprocess.Popen(command, stdin=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
        wait_until(lambda: self._process.poll() is not None or self._answers(), "an answer of dnsmasq")
        assert self._process.poll() is None, f"dnsmasq ended with {self._process.returncode}"

    def _answers(self) -> bool:
        question = dns.message.make_query(f"{DOMAIN}.", "A")
        try:
            dns.query.tcp(question, "127.0.0.1", port=self.port, timeout=expiring(0.5))
        except (OSError, dns.exception.DNSException):
            return False
        return True

    def stop(self) -> None:
        if self._process is not None:
            self._process.kill()
            self._process.wait(WAIT_S)
            self._process = None

    def __enter__(self) -> NameServer:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.stop()
