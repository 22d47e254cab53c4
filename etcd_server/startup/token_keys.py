"""Reads the keys of `--auth-token=jwt,...`."""

from __future__ import annotations

from base64 import encodebytes
from pathlib import Path

from etcd_server.config.auth_token import parse
from etcd_server.config.settings import ConfigError
from etcd_server.services.access.tokens import JsonWebTokens


def signed_tokens(auth_token: str) -> JsonWebTokens | None:
    """What signs and verifies tokens; None for simple tokens. Raises ConfigError."""
    options = parse(auth_token)
    if options is None:
        return None
    try:
        private_key, public_key = _read(options.private_key_path), _read(options.public_key_path)
        if not options.sign_method.startswith("HS"):
            _require_pem(private_key, options.private_key_path)
            _require_pem(public_key, options.public_key_path)
            public_key = _key_of_certificate(public_key, options.public_key_path) or public_key
        return JsonWebTokens(options.sign_method, private_key, public_key, options.ttl_s)
    except OSError as error:
        raise ConfigError(f"--auth-token: {error.filename}: {error.strerror}") from None
    except ValueError as error:
        raise ConfigError(f"--auth-token: {error}") from None


def _require_pem(content: bytes, path: str) -> None:
    """Raise ValueError if ``content``, which was read from the key file at ``path``, is not in PEM format.

    The message names the file, because the error from parsing the key would not say whether the public or the
    private key is at fault.
    """
    if path and b"-----BEGIN " not in content:
        raise ValueError(f"{path}: expected a key in PEM")


def _key_of_certificate(content: bytes, path: str) -> bytes | None:
    """The public key of the first certificate of a file, in PEM. As in etcd, nothing else in it counts."""
    from etcd_client.certificates import fields  # Most members never import the client.

    try:
        certificates = fields.blocks_of(content)
        key = encodebytes(fields.parse(certificates[0]).key) if certificates else None
    except ValueError as error:
        raise ValueError(f"{path}: {error}") from None
    return key and b"-----BEGIN PUBLIC KEY-----\n" + key + b"-----END PUBLIC KEY-----\n"


def _read(path: str) -> bytes:
    return Path(path).read_bytes() if path else b""
