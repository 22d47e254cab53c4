"""JSON Web Tokens with all signing methods, their keys, and simple tokens."""

from __future__ import annotations

from base64 import urlsafe_b64encode
from math import inf, nan
from pathlib import Path
from typing import Any

import jwt
import pytest
from cryptography.hazmat.primitives.asymmetric import ec, ed25519, rsa
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat, PublicFormat

from etcd_server.api import errors
from etcd_server.api.proto import rpc_pb2
from etcd_server.config.settings import ConfigError
from etcd_server.services.access.passwords import is_hash, unknown_user_hash
from etcd_server.services.access.tokens import SIGNING_METHODS, JsonWebTokens, SimpleTokens, random_letters
from etcd_server.services.turn.caller import Caller, CallerKind
from etcd_server.services.turn.events import Batch
from etcd_server.startup.token_keys import signed_tokens
from tests.live import PUT, RANGE, STATUS, WATCH
from tests.unit.services.secured import AUTH, Secured

NOW_S = 1_700_000_000
RSA = rsa.generate_private_key(65537, 2048)
CURVES = {"ES256": ec.SECP256R1(), "ES384": ec.SECP384R1(), "ES512": ec.SECP521R1()}


def pair(method: str) -> tuple[bytes, bytes]:
    """A private key and its public key."""
    if method[0] == "H":
        return b"a secret of more than sixty-four bytes, as the longest hash recommends it", b""
    key: Any = RSA
    if method in CURVES:
        key = ec.generate_private_key(CURVES[method])
    elif method == "EdDSA":
        key = ed25519.Ed25519PrivateKey.generate()
    return (
        key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption()),
        key.public_key().public_bytes(Encoding.PEM, PublicFormat.SubjectPublicKeyInfo),
    )


@pytest.mark.parametrize("method", SIGNING_METHODS)
def test_every_signing_method(method: str) -> None:
    private, public = pair(method)
    tokens = JsonWebTokens(method, private, public, 60)
    token = tokens.sign("eve", 7, NOW_S)
    assert tokens.find(token, NOW_S + 59) == ("eve", 7)
    assert tokens.find(token, NOW_S + 60) is None
    assert tokens.find(token[:-4] + "AAAA", NOW_S) is None
    assert tokens.find("abc.1", NOW_S) is tokens.find("", NOW_S) is None
    other = "HS256" if method != "HS256" else "HS384"
    forged = jwt.encode({"username": "root", "revision": 9}, jwt.Key.load("x" * 64, other))
    assert tokens.find(forged, NOW_S) is None
    unsigned = jwt.encode({"username": "root", "revision": 9}, None, "none")
    assert tokens.find(unsigned, NOW_S) is None
    if public:
        verifying = JsonWebTokens(method, b"", public, 60)
        assert verifying.find(token, NOW_S) == ("eve", 7)
        assert not verifying.can_sign
        with pytest.raises(ValueError, match=r"don't match|cannot be used"):
            JsonWebTokens(method, private, pair("ES256" if method == "EdDSA" else "EdDSA")[1], 60)


@pytest.mark.parametrize(
    "claims",
    [
        {},
        {"username": 1, "revision": 1},
        *({"username": "eve", "revision": wrong} for wrong in ("1", -1, inf, nan, 1 << 63, None)),
        {"username": "\ud800", "revision": 1},
    ],
)
def test_tokens_without_the_claims(claims: dict[str, Any]) -> None:
    private, _ = pair("HS256")
    token = jwt.encode(claims, jwt.Key.load(private, "HS256"))
    assert JsonWebTokens("HS256", private, b"", 60).find(token, NOW_S) is None


def test_a_header_that_is_nested_too_deeply() -> None:
    private, _ = pair("HS256")
    header = urlsafe_b64encode(b'{"alg":' + b"[" * 9000).decode()
    assert JsonWebTokens("HS256", private, b"", 60).find(f"{header}.e30.AAAA", NOW_S) is None


def test_keys_from_files(tmp_path: Path) -> None:
    private, public = pair("RS256")
    (tmp_path / "key").write_bytes(private)
    (tmp_path / "pub").write_bytes(public)
    assert signed_tokens("simple") is None
    options = f"jwt,sign-method=RS256,pub-key={tmp_path}/pub"
    assert signed_tokens(f"{options},priv-key={tmp_path}/key,ttl=10s")
    for text, reason in (
        (f"{options},priv-key={tmp_path}/none", "none: No such file or directory"),
        (f"{options},priv-key={tmp_path}/pub", "priv-key is not a private key"),
        ("jwt,sign-method=RS256", "no key is given"),
        ("jwt,sign-method=XX1", "expected one of HS256"),
        (f"jwt,sign-method=ES256,priv-key={tmp_path}/key", "cannot be used for ES256"),
    ):
        with pytest.raises(ConfigError, match=reason) as failure:
            signed_tokens(text)
        assert "\n" not in str(failure.value)


def test_simple_tokens_expire_when_they_are_not_used() -> None:
    tokens = SimpleTokens(10)
    tokens.add([("a.1", "eve", 3), ("b.1", "adam", 3)], 0)
    assert tokens.find("a.1", 9) == ("eve", 3)
    tokens.sweep(12)
    assert len(tokens) == 1
    assert tokens.find("b.1", 9) is None
    assert tokens.find("a.1", 18) == ("eve", 3)
    assert tokens.find("a.1", 28) is None


def test_the_letters_of_a_token() -> None:
    letters = {random_letters(number * 2**128 // 1000) for number in range(1000)}
    assert len(letters) == 1000
    assert all(len(text) == 16 and text.isalpha() and text.isascii() for text in letters)


def test_a_hash_that_no_password_has() -> None:
    assert is_hash(unknown_user_hash(10))
    for text in ("", "$2b$10$", "$1b$10$" + "." * 53, "$2b$xx$" + "." * 53, "$2b$99$" + "." * 53):
        assert not is_hash(text)


def test_a_token_that_was_signed_before_a_change_of_users(tmp_path: Path) -> None:
    """As in etcd, it gives no access to keys, and clients log in again."""
    private, _ = pair("HS256")
    secured = Secured(tmp_path, signed_tokens=JsonWebTokens("HS256", private, b"", 1e9))
    secured.call(PUT, rpc_pb2.PutRequest(key=b"w"), secured.eve)
    secured.auth("RoleAdd", rpc_pb2.AuthRoleAddRequest(name="other"))
    for path, request in ((PUT, rpc_pb2.PutRequest(key=b"w")), (RANGE, rpc_pb2.RangeRequest(key=b"r"))):
        with pytest.raises(errors.AuthRevisionOld):
            secured.call(path, request, secured.eve)
    secured.call(STATUS, rpc_pb2.StatusRequest(), secured.eve)
    secured.call(PUT, rpc_pb2.PutRequest(key=b"w"), secured.login("eve"))
    with pytest.raises(errors.InvalidAuthToken):
        secured.call(STATUS, rpc_pb2.StatusRequest(), Caller(CallerKind.CLIENT, token="abc.1"))
    secured.member.close()


def test_a_token_that_has_expired_is_not_valid_while_an_entry_is_applied(tmp_path: Path) -> None:
    """The turn in which a synchronous write is complete has the time of the turn before."""
    private, _ = pair("HS256")
    tokens = JsonWebTokens("HS256", private, b"", 60)
    secured = Secured(tmp_path, signed_tokens=tokens)
    secured.auth("AuthDisable", rpc_pb2.AuthDisableRequest())
    watches = [
        secured.member.open(
            WATCH,
            rpc_pb2.WatchRequest(create_request={"key": b"r"}),
            caller=Caller(CallerKind.CLIENT, token=tokens.sign("eve", 99, signed_s)),
        )
        for signed_s in (NOW_S, NOW_S - 60)
    ]
    enable = (77, rpc_pb2.AuthEnableRequest(), Caller(CallerKind.CLIENT))
    secured.member.turn(Batch(calls={AUTH + "AuthEnable": [enable]}, unix_time_s=NOW_S))
    valid, expired = watches
    assert not secured.member.heard(valid, WATCH)[-1].canceled and valid not in secured.member.ended
    assert "log in and watch again" in str(secured.member.ended[expired])
    secured.member.close()
