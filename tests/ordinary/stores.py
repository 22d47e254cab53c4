"""The stores that all cases share. A case begins by deleting all keys."""

from __future__ import annotations

import json
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from pathlib import Path

from etcd_client import Client
from tests.ordinary.model import DELETED, EXPIRED, Keys, Leased
from tests.ordinary.release import Release
from tests.servers import Server, free_ports
from tests.tls import Issuer
from tests.waiting import FOREVER_S

PASSWORD = "of-all-users"


@dataclass(frozen=True)
class Store:
    """`client` and the further `variables` of etcd-pyctl are those of an administrator."""

    url: str
    client: Client
    ca_file: str = ""
    variables: dict[str, str] = field(default_factory=dict)

    def clear(self) -> None:
        self.client.delete_prefix("/")

    def write(self, prefix: str, keys: Keys, filled: Callable[[str], str]) -> None:
        """Write or delete the keys in their order. `filled` replaces the placeholders of a text."""
        for name, value in keys.items():
            key, lease = prefix + name, 0
            if isinstance(value, Leased):
                value, lease = value.value, self.client.lease(int(FOREVER_S))
            if value is EXPIRED:
                self.client.existing_lease(self.client.get(key).lease).revoke()
            elif value is DELETED:
                deleted = self.client.delete_prefix(key) if key.endswith("/") else self.client.delete(key)
                assert deleted.deleted, f"there is no {key} to delete"
            elif isinstance(value, bytes):
                self.client.put(key, value, lease=lease)
            else:
                text = value if isinstance(value, str) else json.dumps(value)
                self.client.put(key, filled(text), lease=lease)


@contextmanager
def open_store(release: Release, folder: Path) -> Iterator[Store]:
    """A member of the release, without TLS and users."""
    with Server([str(release.programs / "etcd-py")], folder) as server, Client(server.url) as client:
        yield Store(server.url, client)


@contextmanager
def secured_store(release: Release, folder: Path) -> Iterator[Store]:
    """A member of the release with TLS and users, as invitations need it."""
    issuer = Issuer(folder)
    certificate, key = issuer.issue("store")
    url = f"https://127.0.0.1:{free_ports(1)[0]}"
    server = Server([str(release.programs / "etcd-py")], folder)
    server.add_flags("--listen-client-urls", f"{server.url},{url}", "--advertise-client-urls", url)
    server.add_flags("--cert-file", certificate, "--key-file", key, "--bcrypt-cost", "4")
    with server:
        for command in (f"user add root:{PASSWORD}", "user grant-role root root", "auth enable"):
            done = release.run(["etcd-pyctl", *command.split()], {"ETCDCTL_ENDPOINTS": server.url})
            assert done.status == 0, done.output
        with Client(url, ca_file=issuer.ca, user="root", password=PASSWORD) as client:
            variables = {"ETCDCTL_CACERT": issuer.ca, "ETCDCTL_USER": f"root:{PASSWORD}"}
            yield Store(url, client, issuer.ca, variables)
