"""`join` names the real cause if it cannot use a valid invitation."""

from unittest.mock import Mock

import pytest

from etcd_client import Client, Unauthenticated
from etcd_client.certificates.issue import Use
from etcd_fleet.setup import SetupError
from etcd_fleet.setup.invitation import Kind, decode
from etcd_fleet.setup.joining import redeemed
from tests.ctl import run_ctl
from tests.servers import EtcdPy, free_ports
from tests.tls import Issuer
from tests.unit.agent.command import run


def test_a_store_that_demands_a_client_certificate(tmp_path, monkeypatch):
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path))
    issuer, server, url = Issuer(tmp_path), EtcdPy(tmp_path), f"https://127.0.0.1:{free_ports(1)[0]}"
    named, unnamed = issuer.issue("m1"), issuer.issue("client", use=Use.CLIENT, hosts=())
    server.add_flags("--listen-client-urls", f"{server.url},{url}", "--advertise-client-urls", url)
    server.add_flags("--cert-file", named[0], "--key-file", named[1], "--bcrypt-cost", "4")
    server.add_flags("--client-cert-auth", "--trusted-ca-file", issuer.ca)

    def join(certificate=None):
        settings = 'client_cert = "{}"\nclient_key = "{}"\n'.format(*certificate) if certificate else ""
        (tmp_path / "agent.toml").write_text(f'nodes = ["{url}"]\n{settings}')
        status, *said = run("--config", f"{tmp_path}/agent.toml", "join", f"{tmp_path}/invitation")
        return status, "".join(said)

    with server:
        run_ctl(server.url, "user", "add", "root:secret")
        run_ctl(server.url, "auth", "enable")
        root = ("--cacert", issuer.ca, "--cert", unnamed[0], "--key", unnamed[1], "--user", "root:secret")
        text = run_ctl(url, *root, "invite", "agent", "web1", "--group", "web").stdout
        (tmp_path / "invitation").write_text(text)
        for certificate, cause in ((named, "common name"), (None, "requires a client certificate")):
            status, said = join(certificate)
            assert status and cause in said and "client_cert" in said and "expired" not in said, said
        with monkeypatch.context() as patch, pytest.raises(SetupError, match="auth store is old"):
            patch.setattr(Client, "get", Mock(side_effect=Unauthenticated("revision of auth store is old")))
            with redeemed(decode(text.encode(), Kind.AGENT), None, *unnamed):
                pytest.fail("the invitation was not read")
        assert join(unnamed)[0] == 0
