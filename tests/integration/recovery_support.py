"""A cluster with any combination of the features that a recovery must keep, its data, and their check."""

from __future__ import annotations

import base64
import os
import shutil
import subprocess
import sys
from collections.abc import Sequence
from pathlib import Path
from typing import Any

import requests

from tests.live import CALL_S, ROOT, LiveServer, assert_no_traceback
from tests.tls import Issuer
from tests.waiting import WAIT_S, wait_until

FEATURES = ("users", "v2-users", "jwt", "tls", "encryption", "learner", "nospace", "wal-dir", "archive")
ENCRYPTING_APSW = ROOT / ".venv" / "encryption"
MARK = "legible-marker"
LEASE = 4711
V2_ROOT = ("root", "password of v2")
# A removal is otherwise refused until the members have had contact for five seconds.
FLAGS = ("--bcrypt-cost", "4", "--strict-reconfig-check=false")


def b64(text: str) -> str:
    return base64.b64encode(text.encode()).decode()


class Gateway:
    """Requests to one server, as root if it has users."""

    def __init__(self, url: str, ca: str | bool = True) -> None:
        self.url, self.ca, self.token = url, ca, ""

    def request(self, method: str, path: str, **options: Any) -> requests.Response:
        return requests.request(method, self.url + path, verify=self.ca, timeout=CALL_S, **options)

    def attempt(self, path: str, token: str, /, **body: Any) -> requests.Response:
        return self.request("POST", f"/v3/{path}", json=body, headers={"Authorization": token or None})

    def call(self, path: str, /, **body: Any) -> Any:
        """Repeats the call while the cluster is unavailable, such as during an election."""
        answers = []

        def is_answered() -> bool:
            answers.append(self.attempt(path, self.token, **body))
            return answers[-1].status_code != 503

        wait_until(is_answered, f"an answer to {path}")
        assert answers[-1].ok, f"{path}: {answers[-1].text}"
        return answers[-1].json()

    def log_in(self, user: str) -> str:
        self.token, former = "", self.token
        token = self.call("auth/authenticate", name=user, password=f"password of {user}")["token"]
        self.token = former
        return token

    def everything(self, **options: Any) -> tuple[int, list[Any]]:
        found = self.call("kv/range", key=b64("\0"), range_end=b64("\0"), **options)
        return int(found["header"]["revision"]), found.get("kvs", [])

    def members(self) -> dict[str, Any]:
        """By peer URL."""
        return {each["peerURLs"][0]: each for each in self.call("cluster/member/list")["members"]}

    def alarms(self) -> list[Any]:
        return self.call("maintenance/alarm", action="GET").get("alarms", [])


def fill(gateway: Gateway, features: frozenset[str]) -> None:
    """Keys with a history and a lease, and what the features add. It works for an etcd, too."""
    gateway.call("lease/grant", ID=LEASE, TTL=3600)
    for key, value in (("/app/a", "old"), ("/app/gone", "x"), ("/app/a", MARK), ("/secret", "s")):
        gateway.call("kv/put", key=b64(key), value=b64(value))
    gateway.call("kv/put", key=b64("/app/leased"), value=b64("l"), lease=LEASE)
    gateway.call("kv/deleterange", key=b64("/app/gone"))
    gateway.request("PUT", "/v2/keys/old", data={"value": "of v2"}).raise_for_status()
    if "v2-users" in features:
        root = {"user": V2_ROOT[0], "password": V2_ROOT[1]}
        gateway.request("PUT", "/v2/auth/users/root", json=root).raise_for_status()
        gateway.request("PUT", "/v2/auth/enable").raise_for_status()
    if "users" in features:
        for user in ("root", "app"):
            gateway.call("auth/user/add", name=user, password=f"password of {user}")
            gateway.call("auth/role/add", name=user)
            gateway.call("auth/user/grant", user=user, role=user)
        permission = {"permType": "READ", "key": b64("/app/"), "range_end": b64("/app0")}
        gateway.call("auth/role/grant", name="app", perm=permission)
        gateway.call("auth/enable")
        gateway.token = gateway.log_in("root")


def raise_nospace(gateway: Gateway) -> None:
    member_id = gateway.call("maintenance/status")["header"]["member_id"]
    gateway.call("maintenance/alarm", action="ACTIVATE", memberID=member_id, alarm="NOSPACE")


class Host(LiveServer):
    """A member with the flags of the features. All that it stores is in `disk`."""

    def __init__(self, site: Site, name: str) -> None:
        features, self.site = site.features, site
        self.disk = site.folder / name
        self.disk.mkdir()
        super().__init__(
            site.folder, name=name, flags=FLAGS, environment=site.environment, data_dir=self.disk / "data"
        )
        self.archive = self.disk / "archive"
        self.archive.mkdir()
        self.wal_flags = ["--wal-dir", str(self.disk / "wal")] if "wal-dir" in features else []
        self.key_file = site.folder / f"{name}.key"
        self.add_flags(*self.wal_flags)
        if "tls" in features:
            self._use_tls(site.issuer)
        if "jwt" in features:
            self.add_flags("--auth-token", f"jwt,sign-method=ES256,priv-key={site.token_key}")
        if "encryption" in features:
            self.key_file.touch(0o600)
            self.key_file.write_text(os.urandom(32).hex())
            self.add_flags("--data-key-file", str(self.key_file))
        if "archive" in features:
            self.add_flags("--archive-dir", str(self.archive))
        self.gateway = Gateway(self.url, site.issuer.ca)
        self._usual = self._command
        self._logged_bytes = 0

    def _use_tls(self, issuer: Issuer) -> None:
        self.url, self.peer_url = (url.replace("http:", "https:") for url in (self.url, self.peer_url))
        certificate, key = issuer.issue(self.name)
        self.add_flags(
            *("--listen-client-urls", self.url, "--advertise-client-urls", self.url),
            *("--listen-peer-urls", self.peer_url, "--initial-advertise-peer-urls", self.peer_url),
            *("--cert-file", certificate, "--key-file", key),
            *("--peer-cert-file", certificate, "--peer-key-file", key),
            *("--peer-trusted-ca-file", issuer.ca, "--peer-client-cert-auth"),
        )

    def begin(self, cluster: Sequence[Host], *flags: str) -> None:
        """Start with the usual flags and these, without waiting."""
        self._command = [*self._usual, "--initial-cluster", listed(cluster), *flags]
        self._logged_bytes = self.log_path.stat().st_size if self.log_path.exists() else 0
        self.launch()

    def wait_until_ready(self) -> None:
        def is_ready() -> bool:
            assert self.running, self.log_tail()
            return b"ready to serve client requests" in self.log_path.read_bytes()[self._logged_bytes :]

        wait_until(is_ready, f"{self.name} is ready; see {self.log_path}")

    def as_root(self) -> Gateway:
        """A restart ends simple tokens, so each use logs in."""
        self.gateway.token = self.gateway.log_in("root") if "users" in self.site.features else ""
        return self.gateway

    def lose_disk(self) -> None:
        self.kill()
        shutil.rmtree(self.disk)
        self.archive.mkdir(parents=True)


def listed(hosts: Sequence[Host]) -> str:
    return ",".join(f"{host.name}={host.peer_url}" for host in hosts)


class Site:
    """Three voters, and a learner if that is among the features."""

    def __init__(self, folder: Path, features: frozenset[str]) -> None:
        self.folder, self.features = folder, features
        self.environment = {"PYTHONPATH": str(ENCRYPTING_APSW)} if "encryption" in features else {}
        self.issuer = Issuer(folder)
        self.token_key = self.issuer.issue("tokens")[1]
        self.voters = [Host(self, f"m{number}") for number in (1, 2, 3)]
        self.learners = [Host(self, "m4")] if "learner" in features else []
        self.hosts = [*self.voters, *self.learners]

    def start(self, hosts: Sequence[Host], cluster: Sequence[Host], *flags: str) -> None:
        for host in hosts:
            host.begin(cluster, *flags)
        for host in hosts:
            host.wait_until_ready()

    def kill(self) -> None:
        for host in self.hosts:
            host.kill()
            if host.log_path.exists():
                assert_no_traceback(host.output)

    def run(self, program: str, *words: object, text: str = "") -> str:
        """Run a program of the project, which must succeed. text: its input. Returns its output."""
        done = subprocess.run(
            [Path(sys.executable).with_name(program), *map(str, words)],
            input=text,
            capture_output=True,
            text=True,
            timeout=WAIT_S,
            check=False,
            env=os.environ | self.environment,
        )
        assert done.returncode == 0, f"{program} {words}: {done.stdout}{done.stderr}"
        return done.stdout
