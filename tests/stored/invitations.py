"""A fixture's member with TLS and users: open invitations, and the logins of those who have joined."""

from __future__ import annotations

import os
import subprocess
from datetime import UTC, datetime
from pathlib import Path

from cryptography.hazmat.primitives.serialization import Encoding

from etcd_client.certificates import issue
from etcd_client.certificates.pem import write_key
from tests.servers import Server, free_ports
from tests.stored.packing import WORKING_DIRECTORY
from tests.waiting import WAIT_S

INVITED = {
    "ann": "operator ann --write /shop/ --ttl 876000h",
    "bob": "operator bob --write /shop/ --ttl 876000h",
    "web1": "agent web1 --group web --read /shop/ --ttl 876000h",
    "web2": "agent web2 --group web --read /shop/ --ttl 876000h",
    "pool": "agent pool --shared --group web --read /shop/",
}
_RESOURCE = """\
[resource]
keys = ["/shop"]
[[template]]
contents = '{{{{ getv("/shop/value") }}}}'
dest = "{folder}/shop.conf"
"""


class Site:
    """The files in `folder`/invited, with the programs in `programs`. It adds a port with TLS to `server`."""

    def __init__(self, programs: Path, folder: Path, server: Server) -> None:
        self._programs, self._server = programs, server
        self.folder = folder / "invited"
        self.url = f"https://127.0.0.1:{free_ports(1)[0]}"
        server.add_flags(
            "--listen-client-urls", f"{server.url},{self.url}", "--advertise-client-urls", self.url
        )
        server.add_flags("--cert-file", f"{self.folder}/m.crt", "--key-file", f"{self.folder}/m.key")
        server.add_flags("--bcrypt-cost", "4")

    def issue_certificates(self) -> None:
        self.folder.mkdir()
        since, days, key = datetime(2020, 1, 1, tzinfo=UTC), 36500, issue.new_key()
        authority = issue.new_authority("ca", since, days)
        wanted = issue.Wanted("m", issue.Use.PEER, ("127.0.0.1",))
        certificate = issue.issue(authority, wanted, key.public_key(), since, days)
        (self.folder / "ca.crt").write_bytes(authority.certificate.public_bytes(Encoding.PEM))
        (self.folder / "m.crt").write_bytes(certificate.public_bytes(Encoding.PEM))
        write_key(self.folder / "m.key", key)

    def write(self) -> None:
        """Invite all. ann and web1 join, and root saves a profile beside that of ann."""
        self.ctl("--endpoints", self._server.url, "user", "add", "root:secret")
        self.ctl("--endpoints", self._server.url, "auth", "enable")
        root = ("--endpoints", self.url, "--cacert", f"{self.folder}/ca.crt", "--user", "root:secret")
        self.ctl(*root, "put", "/shop/value", "before")
        for name, words in INVITED.items():
            (self.folder / f"{name}.invite").write_text(self.ctl(*root, "invite", *words.split()))
        self.ctl(*root, "grant", "web", "--read", "/revoked/")
        self.ctl(*root, "role", "revoke-permission", "group-web", "--prefix", "/revoked/")
        self.ctl(*root, "role", "revoke-permission", "group-web", "/revoked")
        self.ctl("join", "ann.invite")
        self.ctl(*root, "profile", "save", "admin")
        self.ctl("profile", "use", "default")
        self.join_agent("web1")
        assert self.applied_by("web1") == "before"
        (self.folder / "url").write_text(self.url)

    def follow_the_port(self) -> None:
        """Put this run's URL into the saved logins."""
        former = (self.folder / "url").read_text()
        for path in self.folder.rglob("*"):
            if path.suffix in (".json", ".toml"):
                path.write_text(path.read_text().replace(former, self.url))

    def join_agent(self, name: str) -> None:
        host = self.folder / name
        (host / "conf.d").mkdir(parents=True)
        (host / "agent.toml").write_text(f'state_dir = "{host}/state"\nruntime_dir = "{host}/run"\n')
        self._agent(name, "join", "--no-firewall", f"../{name}.invite")
        (host / "conf.d/shop.toml").write_text(_RESOURCE.format(folder=WORKING_DIRECTORY))

    def applied_by(self, name: str) -> str:
        """Run the host's agent once; returns the value in its file."""
        self._agent(name, "once")
        return (self.folder / name / "shop.conf").read_text()

    def ctl(self, *arguments: str) -> str:
        return self._run(self.folder, "etcd-pyctl", "--command-timeout", f"{WAIT_S:g}s", *arguments)

    def _agent(self, name: str, *arguments: str) -> str:
        host = self.folder / name
        return self._run(host, "etcd-py-agent", "--config", f"{host}/agent.toml", *arguments)

    def _run(self, folder: Path, program: str, *arguments: str) -> str:
        done = subprocess.run(
            [self._programs / program, *arguments],
            cwd=folder,
            env={**os.environ, "XDG_CONFIG_HOME": str(self.folder / "home")},
            capture_output=True,
            text=True,
            timeout=WAIT_S,
        )
        assert done.returncode == 0, (arguments, done.stdout, done.stderr)
        return done.stdout
