"""Runs docs/tutorials/second-day.md in one shell: three members with TLS and users, and three agents."""

from __future__ import annotations

import os
import re
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from etcd_client.certificates.issue import Use
from tests.ctl import run_ctl
from tests.integration.fleet_support import AgentFleet
from tests.limits import CTL_VARIABLES
from tests.live_cluster import LiveMember
from tests.markdown import blocks, read
from tests.tls import Issuer
from tests.waiting import SCENARIO_S, WAIT_S, wait_until

PAGE = blocks(read("docs/tutorials/second-day.md"))
HOSTS = {"h00": ("web1", "staging"), "h01": ("web2", "staging"), "h02": ("web3", "production")}
PASSWORD = "correct horse"
_VARIABLE = re.compile(r"\d{4}-\d\d-\d\d \d\d:\d\d:\d\d|(?<=revision )\d+|\b[0-9a-f]{12,16}\b")


def member(folder: Path, name: str, issuer: Issuer) -> LiveMember:
    folder.mkdir()
    made = LiveMember(folder, name=name, flags=("--bcrypt-cost", "4"))
    made.url, made.peer_url = (url.replace("http:", "https:") for url in (made.url, made.peer_url))
    own, peer = (
        issuer.issue(name, use=Use.SERVER, file=f"{folder.name}-s"),
        issuer.issue(name, file=folder.name),
    )
    made.add_flags("--listen-client-urls", made.url, "--advertise-client-urls", made.url)
    made.add_flags("--listen-peer-urls", made.peer_url, "--initial-advertise-peer-urls", made.peer_url)
    made.add_flags("--cert-file", own[0], "--key-file", own[1], "--peer-trusted-ca-file", issuer.ca)
    made.add_flags("--peer-cert-file", peer[0], "--peer-key-file", peer[1])
    return made


@contextmanager
def running(members: list[LiveMember]) -> Iterator[None]:
    """All but the last are a cluster."""
    try:
        for each in members[:-1]:
            each.add_flags(
                "--initial-cluster", ",".join(f"{one.name}={one.peer_url}" for one in members[:-1])
            )
            each.launch()
        yield
    finally:
        for each in members:
            each.kill()


def configure(fleet: AgentFleet, name: str, ca: str) -> None:
    (host, env), folder = HOSTS[name], fleet.folder / name
    (folder / "password").write_text(PASSWORD)
    (folder / "password").chmod(0o600)
    head = fleet.config(name).read_text().partition("[host]")[0]
    access = f'client_cakeys = "{ca}"\nusername = "{host}"\npassword_file = "{folder}/password"\n'
    fleet.config(name).write_text(f'{head}{access}[host]\nid = "{host}"\nlabels = {{ env = "{env}" }}\n')
    (resource,) = (block.text for block in PAGE if block.language == "toml")
    (folder / "conf.d/app.toml").write_text(resource.replace("/etc/shop/db.conf", f"{folder}/app.conf"))


def assert_printed(command: str, expected: list[str], output: str) -> None:
    lines = iter(_VARIABLE.sub("#", output).splitlines())
    assert all(_VARIABLE.sub("#", line) in lines for line in expected), f"{command}\n{output}"


def test_each_command_of_the_page(tmp_path: Path) -> None:
    issuer = Issuer(tmp_path)
    members = [member(tmp_path / f"host{n}", f"m{min(n, 3)}", issuer) for n in (1, 2, 3, 4)]
    for each in members:
        each.add_flags("--unsafe-no-fsync")  # After three slow syncs, `doctor` would warn of the disk.
    *first, new = members
    urls = ",".join(each.url for each in first)
    environment = {
        "PATH": f"{Path(sys.executable).parent}:{os.environ['PATH']}",
        "ETCDCTL_ENDPOINTS": urls,
        "ETCDCTL_CACERT": issuer.ca,
        "ETCDCTL_PASSWORD": PASSWORD,
        **CTL_VARIABLES,
    }

    def ctl(*words: str) -> bool:
        return not run_ctl(urls, *words, stdin=f"{PASSWORD}\n".encode(), **environment).returncode

    def shell(script: str, **more: str) -> subprocess.Popen[str]:
        return subprocess.Popen(
            ["bash", "-ec", script], cwd=tmp_path, env=environment | more, stdout=subprocess.PIPE, text=True
        )

    def agent(name: str, *words: str) -> str:
        command = [sys.executable, "-m", "etcd_agent.cli", "--config", fleet.config(name), *words]
        return subprocess.run(command, capture_output=True, text=True, timeout=WAIT_S, check=False).stdout

    with running(members), AgentFleet(tmp_path, 3, [each.url for each in first]) as fleet:
        wait_until(lambda: ctl("role", "add", "shop"), "the cluster serves")
        for prefix in ("/shop/", "/_secrets/"):
            assert ctl("role", "grant-permission", "shop", "readwrite", "--prefix", prefix)
        for user, role in (("root", "root"), ("alice", "shop")):
            assert ctl("user", "add", user, "--interactive=false") and ctl("user", "grant-role", user, role)
        for name, (host, env) in HOSTS.items():
            configure(fleet, name, issuer.ca)
            assert ctl("role", "add", host) and ctl("user", "add", host, "--interactive=false")
            assert ctl("user", "grant-role", host, host)
            for layer in ("default", f"env/{env}", f"host/{host}"):
                assert f"/shop/{layer}/db " in agent(name, "roles")
                assert ctl(
                    "role", "grant-permission", host, "read", f"/shop/{layer}/db", f"/shop/{layer}/db0"
                )
        assert ctl("auth", "enable")
        fleet.start(*fleet.names)

        text = "".join(block.text for block in PAGE if block.language == "console")
        text = text.replace("etcd-pyctl doctor", "etcd-pyctl --user root doctor")
        # This cluster has no archive, so `doctor` expects a snapshot.
        save = ("--user", "root", "snapshot", "save", str(tmp_path / "backup.db"))
        assert not run_ctl(
            first[0].url, *save, **environment | {"ETCDCTL_ENDPOINTS": first[0].url}
        ).returncode
        text = text.replace("etcd-py-agent ", f"etcd-py-agent --config {fleet.config('h00')} ")
        steps = [step.splitlines() for step in re.split(r"(?m)^\$ ", text)[1:]]
        script = "\necho =====\n".join(step[0] for step in steps)
        with shell(script, ETCDCTL_USER="alice") as process:
            outputs = process.communicate(timeout=SCENARIO_S)[0].split("=====\n")
        assert process.returncode == 0, (steps[len(outputs) - 1], outputs[-1])
        for (command, *expected), output in zip(steps, outputs, strict=True):
            assert_printed(command, expected, output)
        wanted = ["db = localhost:5432", "db = db-test.example.com:5432", "db = db2.example.com:5432"]
        wait_until(lambda: list(map(fleet.content, fleet.names)) == wanted, "each host has its layers")

        assert ctl("--user", "alice", "secret", "add", "/shop/*/db")
        proposal = ("plan", "--set", "/shop/default/db=hunter3")
        assert "-db = ***" in (plan := agent("h02", *proposal)) and "hunter3" not in plan
        assert "+db = hunter3" in agent("h02", *proposal, "--show-secrets")

        first[2].kill()
        with shell(f"etcd-pyctl --user root member replace m3 --peer-urls {new.peer_url} --yes") as process:
            printed = ""
            while "ETCD_INITIAL_CLUSTER_STATE" not in printed and (line := process.stdout.readline()):
                printed += line
            cluster = re.findall(r'ETCD_INITIAL_CLUSTER="(.*)"', printed)[0]
            new.add_flags("--initial-cluster", cluster, "--initial-cluster-state", "existing")
            new.launch()
            assert "has caught up, and is a voter" in process.stdout.read()
        assert process.returncode == 0
        assert ctl("--user", "alice", "del", "/shop/host/web1/db")
        wait_until(lambda: fleet.content("h00") == wanted[1], "the layer below is used again")
