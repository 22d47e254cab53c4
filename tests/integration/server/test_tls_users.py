"""Users that are identified by the common name of their certificate."""

from __future__ import annotations

from base64 import b64encode
from pathlib import Path
from typing import Any

import grpc
import requests

from etcd_client.certificates.issue import Use
from etcd_server.api.methods import METHODS
from etcd_server.api.proto import rpc_pb2
from tests.integration.server.test_tls import Identity, SecureServer
from tests.live import PUT
from tests.tls import Issuer
from tests.waiting import WAIT_S


def put(server: SecureServer, identity: Identity, key: bytes, token: str = "") -> str:
    """Put a key over gRPC; returns the text of the error."""
    certificate, private_key = identity
    files = [Path(path).read_bytes() for path in (server.issuer.ca, private_key, certificate)]
    rpc = METHODS[PUT]
    with grpc.secure_channel(server.address, grpc.ssl_channel_credentials(*files)) as channel:
        call = channel.unary_unary(PUT, rpc.request.SerializeToString, rpc.response.FromString)
        try:
            call(rpc_pb2.PutRequest(key=key), timeout=WAIT_S, metadata=(("token", token),))
        except grpc.RpcError as error:
            return str(error.details())
    return ""


def test_a_certificate_names_its_user_over_grpc_but_not_at_the_gateway(tmp_path: Path) -> None:
    issuer = Issuer(tmp_path)
    root, eve, unknown = (issuer.issue(name, use=Use.USER) for name in ("root", "eve", "unknown"))
    key, end = (b64encode(text).decode() for text in (b"r", b"s"))

    def post(path: str, identity: Identity = root, token: str = "", **body: Any) -> requests.Response:
        url, headers = f"{server.url}/v3/{path}", {"Authorization": token}
        return requests.post(url, json=body, headers=headers, cert=identity, verify=issuer.ca, timeout=WAIT_S)

    with SecureServer(tmp_path, issuer, "--client-cert-auth") as server:
        assert isinstance(server, SecureServer)
        changes: dict[str, dict[str, Any]] = {
            "auth/role/add": {"name": "r"},
            "auth/role/grant": {"name": "r", "perm": {"permType": 2, "key": key, "range_end": end}},
            "auth/user/add": {"name": "eve", "options": {"no_password": True}},
            "auth/user/grant": {"user": "eve", "role": "r"},
        }
        for path, body in changes.items():
            assert post(path, **body).status_code == 200, path
        assert post("auth/user/add", name="root", password="secret").status_code == 200
        assert post("auth/user/grant", user="root", role="root").status_code == 200
        token = post("auth/authenticate", name="root", password="secret")
        assert token.json()["message"] == "etcdserver: authentication is not enabled"
        assert post("auth/enable").status_code == 200

        assert (put(server, root, b"x"), put(server, eve, b"r1")) == ("", "")
        assert put(server, eve, b"x") == put(server, unknown, b"r1") == "etcdserver: permission denied"
        assert put(server, eve, b"r1", token="wrong") == "etcdserver: invalid auth token"

        refused = post("kv/put", eve, key=key)
        assert (refused.status_code, refused.text.split()[0]) == (400, "CommonName")
        program = issuer.issue("program", use=Use.CLIENT)
        assert post("kv/put", program, key=key).json()["message"] == "etcdserver: user name is empty"
        token = post("auth/authenticate", program, name="root", password="secret").json()["token"]
        assert post("kv/put", program, token, key=key).status_code == 200
        assert post("kv/put", eve, token, key=key).status_code == 400
