"""A member with TLS and users, as `etcd-py setup` and `etcd-pyctl invite` leave it, for `fleet.py`."""

from __future__ import annotations

import os
import ssl
import subprocess
import sys
import threading
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from functools import cache
from http.client import HTTPConnection, HTTPSConnection
from ipaddress import IPv4Address
from pathlib import Path

from benchmarks.servers import BenchError, Server
from etcd_client import Client
from etcd_client.admin.gateway import call
from etcd_client.admin.permissions import ROOT
from etcd_client.admin.users import Users
from etcd_client.connection.plain import PlainTransport
from etcd_common.invited import new_password, own_role
from etcd_ctl.setup import permissions
from etcd_fleet.protocol.group_policy import DEFAULT_POLICY, GroupPolicy
from etcd_fleet.setup.accounts import Accounts
from etcd_fleet.setup.invitation import Kind
from etcd_fleet.state.policies import write_policy

GROUP = "web"
KEYS = "/app/"
_THREADS = 8
_WITHOUT_BAKING = replace(DEFAULT_POLICY, bake_s=0.0, reload_bake_s=0.0)


class _Connection(HTTPSConnection):
    """Waits for its turn before it connects. Hundreds of handshakes in one process would all time out."""

    _turns = threading.Semaphore(2)

    def connect(self) -> None:
        with self._turns:
            super().connect()


class TlsTransport(PlainTransport):
    """The transport over `http.client`, with TLS. source: the address that it connects from."""

    has_pages = True

    def __init__(self, ca_file: str, source: str = "127.0.0.1") -> None:
        super().__init__(keep=True)
        self._context, self._source = _context_of(ca_file), (source, 0)

    def _new_connection(self, host: str, port: int | None, timeout_s: float) -> HTTPConnection:
        return _Connection(host, port, timeout=timeout_s, source_address=self._source, context=self._context)


def name_of(number: int) -> str:
    """The name of a host."""
    return f"h{number}"


def login_of(number: int, password: str) -> dict[str, str]:
    """The body of a host's Authenticate call."""
    return {"name": Kind.AGENT.user(name_of(number)), "password": password}


def address_of(number: int) -> str:
    """The loopback address of a host. Each has its own, because a member queues logins by address."""
    return str(IPv4Address("127.1.0.1") + number)


@cache
def _context_of(ca_file: str) -> ssl.SSLContext:
    context = ssl.create_default_context(cafile=ca_file)
    # A system may prefer P-384, which triples the time of a handshake in OpenSSL. Here all hosts share it.
    context.set_ecdh_curve("prime256v1")
    return context


class SecuredMember:
    """Switches authentication on at a running member with TLS, and creates the group."""

    def __init__(self, server: Server, policy: GroupPolicy = _WITHOUT_BAKING) -> None:
        assert server.certificates is not None
        self.url, self.ca_file = server.url, str(server.certificates.authority)
        self.root_password = new_password()
        with Client(self.url, ca_file=self.ca_file) as client:
            users = Users(client)
            users.add_user(ROOT, self.root_password)
            users.enable()
        with self.root_client() as client:
            Accounts(client).grant(permissions.group_role(GROUP), permissions.of_group(GROUP, [KEYS], []))
            write_policy(client, permissions.paths_of(GROUP), policy, replaces=0)

    def root_client(self) -> Client:
        """A client of root, whose password has the full cost."""
        transport = TlsTransport(self.ca_file)
        return Client(self.url, user=ROOT, password=self.root_password, timeout_s=60, transport=transport)

    def add_hosts(self, count: int) -> list[str]:
        """Create the users and roles that invited hosts have after joining. Returns their passwords."""
        with self.root_client() as client, ThreadPoolExecutor(_THREADS) as pool:
            users = Users(client)

            def add(name: str) -> str:
                user, password = Kind.AGENT.user(name), new_password()
                users.add_role(own_role(user))
                for permission in permissions.of_agent(name, is_shared=False):
                    users.grant_permission(own_role(user), permission)
                users.add_user(user, password)
                for role in (own_role(user), permissions.group_role(GROUP)):
                    users.grant_role(user, role)
                return password

            return list(pool.map(add, map(name_of, range(count))))

    def log_in_at_once(self, passwords: Sequence[str], times: int) -> None:
        """Have the first hosts, which have these passwords, log in so many times, each on one connection."""

        def log_in(number: int, password: str) -> None:
            transport = TlsTransport(self.ca_file, address_of(number))
            with Client(self.url, timeout_s=60, transport=transport) as client:
                for _ in range(times):
                    call(client, "Authenticate", login_of(number, password))

        with ThreadPoolExecutor(len(passwords)) as pool:
            list(pool.map(log_in, range(len(passwords)), passwords))

    def run(self, *arguments: str) -> None:
        """Run `etcd-pyctl` as root. Raises BenchError if it fails."""
        login = {"ENDPOINTS": self.url, "CACERT": self.ca_file, "USER": f"{ROOT}:{self.root_password}"}
        environment = os.environ | {f"ETCDCTL_{name}": value for name, value in login.items()}
        command = [str(Path(sys.executable).with_name("etcd-pyctl")), *arguments]
        done = subprocess.run(command, env=environment, capture_output=True, text=True, check=False)
        if done.returncode:
            raise BenchError(f"etcd-pyctl {' '.join(arguments)}: {done.stderr.strip()}")
