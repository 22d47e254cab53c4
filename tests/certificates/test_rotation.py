"""A CA is replaced under running agents, in both ways of docs/how-to/by-hand.md. Open connections would
hide a refusal, so the agents' member is restarted after each step."""

from __future__ import annotations

import json
import re
import subprocess
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from itertools import count
from pathlib import Path

import pytest

from etcd_client import Client, EtcdError
from etcd_client.errors import OutcomeUnknown
from tests import markdown
from tests.certificates.make import LOOPBACK, authority, make
from tests.ctl import run_ctl
from tests.integration.fleet_support import AgentFleet
from tests.integration.secure_support import SecureEtcd
from tests.servers import Server
from tests.waiting import WAIT_S, wait_until

_values = count()


def install(folder: Path, files: dict[str, bytes]) -> None:
    """One file after the other, as `cp` does it."""
    folder.mkdir(exist_ok=True)
    for name, content in files.items():
        (folder / name).touch(0o600)
        (folder / name).write_bytes(content)


def files_of(folder: Path, *patterns: str) -> dict[str, bytes]:
    return {path.name: path.read_bytes() for pattern in patterns for path in folder.glob(pattern)}


def member_with(folder: Path, name: str) -> SecureEtcd:
    """Its files for clients are in `folder / name`."""
    tls = folder / name
    flags = ["--cert-file", f"{tls}/server.crt", "--key-file", f"{tls}/server.key"]
    flags += ["--client-cert-auth", "--trusted-ca-file", f"{tls}/ca.crt"]
    (folder / f"{name}-data").mkdir()
    return SecureEtcd("etcd-py", folder / f"{name}-data", name=name, flags=flags, https=True)


def client_with(folder: Path, member: Server) -> Client:
    return Client(
        member.url,
        ca_file=f"{folder}/ca.crt",
        cert=(f"{folder}/app.crt", f"{folder}/app.key"),
        timeout_s=WAIT_S,
    )


@contextmanager
def agents_of(folder: Path, members: list[SecureEtcd]) -> Iterator[AgentFleet]:
    """Running members, and two agents of the first one, with the files in `folder / "hosts"`."""
    tls = folder / "hosts"
    head = f'client_cakeys = "{tls}/ca.crt"\nclient_cert = "{tls}/app.crt"\nclient_key = "{tls}/app.key"\n'
    try:
        with ThreadPoolExecutor() as pool:  # each start waits for a leader
            list(pool.map(Server.start, members))
        with AgentFleet(folder, 2, [members[0].url], head) as fleet:
            fleet.start(*fleet.names)
            change_arrives(fleet, members[0])
            yield fleet
    finally:
        for member in members:
            member.stop()


def change_arrives(fleet: AgentFleet, member: Server) -> None:
    value = f"value {next(_values)} "

    def is_written() -> bool:
        with client_with(fleet.folder / "hosts", member) as client:
            try:
                client.put("/app/value", value)
            except OutcomeUnknown:  # during an election
                return False
        return True

    wait_until(is_written, f"{value}is written")
    wait_until(lambda: all(value in fleet.content(name) for name in fleet.names), f"{value}has arrived")


def works_anew(fleet: AgentFleet, member: Server) -> None:
    member.stop()
    member.start()
    change_arrives(fleet, member)


def test_by_trusting_both(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    section = markdown.section(markdown.read("docs/how-to/by-hand.md"), "Replacing a CA")
    *creating, joining = re.findall(r"^\$ (.*)", section, re.MULTILINE)
    for pki in ("old", "new"):
        for line in creating:
            words = re.sub(r"=10\.0\.0\.\d", r"\g<0>,127.0.0.1", line.replace("new", pki)).split()
            assert run_ctl("", *words[1:]).returncode == 0
    subprocess.run(["sh", "-c", joining], check=True, timeout=WAIT_S)
    old, new, both, hosts = (tmp_path / name for name in ("old", "new", "both", "hosts"))

    members = [member_with(tmp_path, name) for name in ("m1", "m2", "m3")]
    for member in members:
        member.peer_url = member.peer_url.replace("http:", "https:")
    for member in members:
        tls = tmp_path / member.name
        install(tls, files_of(old / member.name, "*"))
        member.add_flags(
            *("--initial-cluster", ",".join(f"{each.name}={each.peer_url}" for each in members)),
            *("--listen-peer-urls", member.peer_url, "--initial-advertise-peer-urls", member.peer_url),
            *("--peer-cert-file", f"{tls}/peer.crt", "--peer-key-file", f"{tls}/peer.key"),
            *("--peer-client-cert-auth", "--peer-trusted-ca-file", f"{tls}/peer-ca.crt"),
            *("--client-crl-file", f"{tls}/ca.crl", "--peer-crl-file", f"{tls}/peer-ca.crl"),
        )
    install(hosts, files_of(old, "ca.crt", "app.*"))

    with agents_of(tmp_path, members) as fleet:
        for member in members:
            install(tmp_path / member.name, files_of(both, "*"))
        install(hosts, files_of(both, "ca.crt"))
        works_anew(fleet, members[0])

        for member in members:
            install(tmp_path / member.name, files_of(new / member.name, "server.*", "peer.*"))
        install(hosts, files_of(new, "app.*"))
        works_anew(fleet, members[0])

        for member in members:
            install(tmp_path / member.name, files_of(new / member.name, "ca.*", "peer-ca.*"))
        install(hosts, files_of(new, "ca.crt"))
        works_anew(fleet, members[0])

        # A member that was never restarted serves the new CA's clients, and no longer the old one's.
        change_arrives(fleet, members[1])
        stale = files_of(old / "m3", "*")
        install(old, files_of(new, "ca.crt"))

        def refusal() -> str:
            try:
                with client_with(old, members[1]) as client:
                    client.status(members[1].url)
            except EtcdError as error:
                return str(error)
            return ""

        assert "has its CA been replaced?" in wait_until(refusal, "the old certificate is refused")

        # A member that has missed all this runs, so `doctor` must not advise to start or replace it.
        def advice() -> list[str]:
            files = ("--cacert", f"{hosts}/ca.crt", "--cert", f"{hosts}/app.crt", "--key", f"{hosts}/app.key")
            report = json.loads(run_ctl(members[0].url, *files, "doctor", "--json").stdout)
            return [each["fix"] for each in report["findings"] if each["check"] in ("member", "quorum")]

        install(tmp_path / "m3", stale)
        for member in members[:2]:
            member.stop()
        with ThreadPoolExecutor() as pool:
            list(pool.map(Server.start, members[:2]))
        wait_until(lambda: "copy the current CA files" in "".join(advice()), lambda: str(advice()))
        install(tmp_path / "m3", files_of(new / "m3", "*"))
        wait_until(lambda: not advice(), "the member is back")


def test_by_cross_signing(tmp_path: Path) -> None:
    old, new = make("old root", None, authority()), make("new root", None, authority())
    by_old = make("issuing", old, authority())
    by_new = make("issuing", new, authority(), key=by_old.key)
    server, app = make("server", by_old, LOOPBACK), make("app", by_old, LOOPBACK)
    member, hosts = tmp_path / "m1", tmp_path / "hosts"

    def send(chain: bytes) -> None:
        install(member, {"server.crt": server.pem + chain})
        install(hosts, {"app.crt": app.pem + chain})

    install(member, {"ca.crt": old.pem, "server.key": server.key_pem()})
    install(hosts, {"ca.crt": old.pem, "app.key": app.key_pem()})
    send(by_old.pem)
    store = member_with(tmp_path, "m1")
    with agents_of(tmp_path, [store]) as fleet:
        send(by_old.pem + by_new.pem)
        install(hosts, {"ca.crt": new.pem})
        works_anew(fleet, store)
        install(member, {"ca.crt": new.pem})
        send(by_new.pem)
        works_anew(fleet, store)
