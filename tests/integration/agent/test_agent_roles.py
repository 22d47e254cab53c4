"""`etcd-py-agent roles`: what it prints is enough for a complete agent, and permits nothing else."""

from __future__ import annotations

import shlex
import signal
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from pathlib import Path

import pytest
from click.testing import CliRunner

from etcd_agent.cli.main import cli
from etcd_client import Client, OutcomeUnknown, PermissionDenied
from etcd_client.certificates.issue import Use
from etcd_client.registry import find
from etcd_ctl import commands
from etcd_fleet.protocol.codec import parse_object
from tests.integration.fleet_support import AgentFleet
from tests.integration.secure_support import SecureEtcd, protect
from tests.servers import Server, available_servers
from tests.tls import Issuer
from tests.waiting import wait_until

STORES = [kind for kind in available_servers() if kind != "3.4"]
ROOT = {"user": "root", "password": "root's password"}
SCHEMAS = '[schema]\nprefix = "/_schemas"\n'
SERVICE = '[service]\naddress = "10.0.0.7:80"\n'
OTHER = '[resource]\nname = "other"\nkeys = ["/app2"]\n[[template]]\nsrc = "app.j2"\ndest = "{}/other"\n'


class Store:
    """Servers with TLS and client certificates, whose users are root and app."""

    def __init__(self, servers: Sequence[Server], authority: Issuer) -> None:
        self.servers = servers
        # Without a common name, because etcd's gateway refuses tokens from clients whose certificate has one.
        self.certificate, self.key = authority.issue("agent", use=Use.CLIENT)
        self.ca = authority.ca
        self.tls = {"ca_file": self.ca, "cert": (self.certificate, self.key)}
        protect(servers[0], **self.tls)

    @property
    def urls(self) -> list[str]:
        return [server.url for server in self.servers]

    def client(self, **user: str) -> Client:
        return Client(self.urls, **user, **self.tls)  # type: ignore[arg-type]


def tls_flags(authority: Issuer) -> list[str]:
    certificate, key = authority.issue("server")
    flags = ["--cert-file", certificate, "--key-file", key]
    return [*flags, "--client-cert-auth", "--trusted-ca-file", authority.ca]


@pytest.fixture(scope="module", params=STORES)
def store(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Store]:
    folder = tmp_path_factory.mktemp("store")
    authority = Issuer(folder)
    with SecureEtcd(request.param, folder, flags=tls_flags(authority), https=True) as server:
        yield Store([server], authority)


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[Store]:
    """Three members, with TLS between them as well."""
    authority = Issuer(tmp_path)
    flags = [*tls_flags(authority), "--peer-auto-tls"]
    members = [SecureEtcd("etcd-py", tmp_path, name=f"m{n}", flags=flags, https=True) for n in range(3)]
    for member in members:
        member.peer_url = member.peer_url.replace("http:", "https:")
    named = ",".join(f"{member.name}={member.peer_url}" for member in members)
    for member in members:
        member.add_flags("--listen-peer-urls", member.peer_url, "--initial-cluster", named)
        member.add_flags("--initial-advertise-peer-urls", member.peer_url)
    try:
        with ThreadPoolExecutor() as pool:  # each start waits for a leader
            list(pool.map(Server.start, members))
        yield Store(members, authority)
    finally:
        for member in members:
            member.stop()


def printed_by(config: Path) -> str:
    """The output of `etcd-py-agent roles`."""
    done = CliRunner().invoke(cli, ["--config", str(config), "roles"], catch_exceptions=False)
    assert (done.exit_code, done.stderr) == (0, "")
    return done.stdout


def execute(script: str, store: Store) -> None:
    """Run the printed commands as the store's user root; in this process, because it is faster."""
    environment = {"ETCDCTL_ENDPOINTS": ",".join(store.urls), "ETCDCTL_CACERT": store.ca}
    environment |= {"ETCDCTL_CERT": store.certificate, "ETCDCTL_KEY": store.key}
    environment |= {"ETCDCTL_USER": ROOT["user"], "ETCDCTL_PASSWORD": ROOT["password"]}
    for line in script.splitlines():
        condition, _, command = line.rpartition(" >/dev/null 2>&1 || ")
        if (
            condition
            and not CliRunner().invoke(commands, shlex.split(condition)[1:], env=environment).exit_code
        ):
            continue
        program, *words = shlex.split(command, comments=True) or ["#"]
        if program == "#":
            continue
        assert program == "etcd-pyctl"
        given = None
        if "<" in words:
            *words, _, path = words
            given = Path(path).read_text()
        done = CliRunner().invoke(commands, words, input=given, env=environment, catch_exceptions=False)
        assert (done.exit_code, done.stderr) == (0, ""), line


def head(store: Store, folder: Path, name: str) -> str:
    """The lines of agent.toml for the user NAME, whose password is in a file."""
    password = folder / f"{name}.password"
    password.write_text(f"the secret of {name}\n")
    password.chmod(0o600)
    return (
        f'username = "{name}"\npassword_file = "{password}"\n'
        f'client_cakeys = "{store.ca}"\nclient_cert = "{store.certificate}"\nclient_key = "{store.key}"\n'
    )


def test_the_printed_role_is_enough_and_permits_nothing_else(store: Store, tmp_path: Path) -> None:
    """The canary and another host apply, report, register a service and take slots, each as its own user."""
    hosts = tmp_path / "hosts"
    hosts.mkdir()
    with store.client(**ROOT) as root, AgentFleet(hosts, 2, store.urls) as fleet:
        root.put("/app/value", "one")
        root.put("/app2", "secret")
        root.put("/_schemas/app/value", '{"type": "string"}')
        for name in fleet.names:
            config = fleet.config(name)
            config.write_text(head(store, tmp_path, name) + config.read_text() + SCHEMAS)
            (config.parent / "services.d").mkdir()
            (config.parent / "services.d" / "web.toml").write_text(SERVICE)
            resource = config.parent / "conf.d" / "app.toml"  # Whoever coordinates must read these keys too.
            resource.write_text(resource.read_text().replace('["/app"]', f'["/app", "/hosts/{name}"]'))
            printed = printed_by(config)
            assert "the secret of" not in printed
            execute(printed, store)
        fleet.start(*fleet.names)

        def states() -> list[str]:
            reports = [root.get(f"/_agents/status/{name}/app") for name in fleet.names]
            return [parse_object(each.value)["state"] for each in reports if each is not None]

        for value in ("one", "two"):
            root.put("/app/value", value)
            for name in fleet.names:
                wait_until(
                    lambda name=name, value=value: fleet.content(name) == f"{value} on {name}\n",
                    f"{value} on {name}\n{fleet.log(name)}",
                )
        wait_until(lambda: states() == ["APPLIED", "APPLIED"], "both report")
        wait_until(lambda: len(find(root, "/services/web/")) == 2, "both are registered")
        assert root.get("/_agents/status/h01") is not None
        assert "denied" not in "".join(map(fleet.log, fleet.names))

        with store.client(user="h01", password="the secret of h01") as agent:
            assert agent.get("/hosts/h00/value") is None
            for key in (
                "/app2",
                "/hosts/h02",
                "/services/web/h00",
                "/_agents/status/h02/app",
                "/_agents/rollout/db/halt",
            ):
                with pytest.raises(PermissionDenied):
                    agent.get(key)
            for key in ("/app/value", "/services/web/h00", "/_agents/status/h00/app", "/_schemas/app"):
                with pytest.raises(PermissionDenied):
                    agent.put(key, "no")


ONE_PREFIX = """
etcd-pyctl role add reader
etcd-pyctl role grant-permission reader read --prefix /app/
etcd-pyctl user add h00 --interactive=false < {password}
etcd-pyctl user grant-role h00 reader
"""


@pytest.mark.skipif("etcd-py" not in STORES, reason="the server is not built")
def test_a_role_that_can_read_one_prefix(cluster: Store, tmp_path: Path) -> None:
    """It is enough for keys below the prefix, also after the loss of a member; others fail in one line."""
    hosts = tmp_path / "hosts"
    hosts.mkdir()
    with cluster.client(**ROOT) as root, AgentFleet(hosts, 1, cluster.urls) as fleet:
        root.put("/app/value", "one")
        root.put("/app2", "secret")
        config = fleet.config("h00")
        without_fleet = config.read_text().partition("[rollout]")[0]
        config.write_text(head(cluster, tmp_path, "h00") + without_fleet)
        resource = config.parent / "conf.d" / "app.toml"
        resource.write_text(resource.read_text().replace('keys = ["/app"]', 'keys = ["/app/value"]'))
        execute(ONE_PREFIX.format(password=tmp_path / "h00.password"), cluster)
        fleet.start("h00")
        wait_until(lambda: fleet.content("h00") == "one on h00\n", f"applied\n{fleet.log('h00')}")
        wait_until(lambda: "goes on without reports" in fleet.log("h00"), "the agent says that once")
        assert fleet.log("h00").count("denied") == 1

        (config.parent / "conf.d" / "other.toml").write_text(OTHER.format(config.parent))
        fleet.signal("h00", signal.SIGHUP)
        wait_until(lambda: "/app2" in fleet.log("h00"), "the other resource is refused")
        cluster.servers[0].kill()  # the member that the agent uses, and perhaps the leader

        def written() -> bool:
            with suppress(OutcomeUnknown):
                root.put("/app/value", "two")
                return True
            return False

        wait_until(written, "a new leader")
        wait_until(lambda: fleet.content("h00") == "two on h00\n", f"followed\n{fleet.log('h00')}")
        assert not (config.parent / "other").exists()
        [line] = [line for line in fleet.log("h00").splitlines() if "/app2" in line]
        assert "store: the agent's user may not read all of /app2: etcdserver: permission denied" in line
        assert "`etcd-py-agent roles` prints the permissions that the agent needs" in line
