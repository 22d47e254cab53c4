"""Agents and `etcd-pyctl` on a store that somebody else has secured."""

from __future__ import annotations

import re
import shutil

import pytest

from etcd_agent.store.certificate_user import CertificateTransport
from etcd_client import Client, PermissionDenied
from etcd_client.certificates.issue import Use
from etcd_client.connection.tls import Tls
from tests.ctl import run_ctl
from tests.integration.fleet_support import AgentFleet
from tests.integration.secure_support import SecureEtcd, protect
from tests.servers import available_servers, start_server
from tests.tls import Issuer
from tests.waiting import WAIT_S, wait_until


def with_tls(kind, folder, issuer, *flags):
    cert, key = issuer.issue("server")
    files = ("--cert-file", cert, "--key-file", key, "--trusted-ca-file", issuer.ca)
    return SecureEtcd(kind, folder, flags=[*files, "--client-cert-auth", *flags], https=True)


@pytest.mark.parametrize(
    ("kind", "flags"),
    [*((kind, ()) for kind in available_servers()), ("3.5", ("--enable-grpc-gateway=false",))],
)
def test_a_group_whose_user_is_a_certificate(kind, flags, tmp_path):
    issuer = Issuer(tmp_path)
    root, web = issuer.issue("root"), issuer.issue("web")

    def ctl(command, status=0):
        done = run_ctl(
            server.url, "--cacert", issuer.ca, "--cert", root[0], "--key", root[1], *command.split()
        )
        assert status in (None, done.returncode), (done, fleet.log("h00"))
        return done.stdout + done.stderr

    head = f'client_cakeys = "{issuer.ca}"\nclient_cert = "{web[0]}"\nclient_key = "{web[1]}"\n'
    with (
        with_tls(kind, tmp_path, issuer, *flags) as server,
        AgentFleet(tmp_path, 1, [server.url], f"{head}plan.enabled = true\n") as fleet,
    ):
        grants = re.findall(r"(?m)^(?:.* \|\| )?etcd-pyctl (.*)", fleet.run("h00", "roles").stdout)
        assert "user add web --no-password" in grants
        for command in (*grants, "user add root --no-password", "auth enable", "put /app/value 1"):
            ctl(command)
        fleet.start("h00")
        wait_until(lambda: ctl("fleet", None).endswith("1 APPLIED\n"), "the report")
        assert "1 changed" in ctl(f"put /app/value 2 --check --wait --timeout {WAIT_S}")
        ctl(f"put /app/value BAD --wait --timeout {WAIT_S}", 8)
        ctl("rollout undo web --yes")
        assert fleet.content("h00") == "2 on h00\n"
        server.kill()
        server.start()
        wait_until(lambda: "OK" in ctl("put /app/value 3", None), "the store")
        wait_until(lambda: fleet.content("h00") == "3 on h00\n", "a change after the store's restart")


def test_a_replaced_certificate_is_used_at_the_next_request(tmp_path):
    issuer = Issuer(tmp_path)
    own = issuer.issue("app")
    with with_tls("3.5", tmp_path, issuer) as server:
        protect(server, cert=issuer.issue("unnamed", use=Use.CLIENT), ca_file=issuer.ca)
        with Client(server.url, transport=CertificateTransport(Tls(issuer.ca, own))) as client:
            client.put("/app/a", "1")
            assert client.get("/app/a").version == 1
            with client.lease(5) as lease:
                assert lease.keep_alive_once()
            with pytest.raises(PermissionDenied):
                client.get("/other")
            for new, old in zip(issuer.issue("root"), own, strict=True):
                shutil.copy(new, old)
            assert client.get("/other") is None


@pytest.mark.parametrize("has_group", [True, False])
def test_a_host_that_is_locked_out_is_not_called_unaffected(has_group, tmp_path):
    with start_server("3.5", tmp_path) as server, AgentFleet(tmp_path, 1, [server.url]) as fleet:
        config = fleet.config("h00")
        text = re.sub(r'ttl = "\d+s"', 'ttl = "60s"', config.read_text())
        config.write_text(text if has_group else re.sub(r"(?s)\[rollout\].*?\n\n", "", text))
        run_ctl(server.url, "put", "/app/value", "1")
        fleet.start("h00")
        wait_until(lambda: run_ctl(server.url, "fleet").stdout.endswith("1 APPLIED\n"), "the report")
        protect(server)
        put = ("put", "/app/value", "2", "--wait", "--timeout", "1s")
        done = run_ctl(server.url, "--user", "root:root's password", *put)
        assert done.returncode and "0 not affected, 1 waiting or failed" in done.stderr, done


def test_no_advice_on_etcd_needs_our_server(tmp_path):
    with start_server("3.5", tmp_path) as server:
        for command in (
            "put /a 1 -m why", "put /a 2", "put /a 3", "log /a", "log /a --author ann", "get /a --at 1m-ago",
            "compaction 4", "revert /a --change 2 --yes", "invite agent h1 --group web --read /a",
            "invite member m2=127.0.0.2", f"member add m2 --learner --peer-urls {server.url}", "doctor",
        ):  # fmt: skip
            done = run_ctl(server.url, *command.split())
            assert not re.search(r"etcd-py(?!ctl|-agent)|No such|Usage", done.stdout + done.stderr), done
