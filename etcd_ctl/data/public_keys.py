"""The public keys in the store, and sealing with them.

The key of `/shop/` is `/_secrets/.public-keys/shop/`, where every user may read it, as the declarations.
"""

from __future__ import annotations

import sys
from collections.abc import Mapping
from pathlib import Path

import click

from etcd_client._tools.secrets import PUBLIC_KEYS, read_public_keys, sealing_prefix
from etcd_client.client import Client
from etcd_client.errors import InputError, PermissionDenied
from etcd_client.sealing import PublicKey
from etcd_client.types import to_bytes
from etcd_common.display import printable
from etcd_common.display.streams import echo
from etcd_ctl.commandline import ARGUMENTS, Failure

Published = Mapping[bytes, bytes]
"""The text of each public key, by its prefix."""


def published(client: Client, *, is_pinned: bool = False) -> Published:
    """Return the store's public keys. Raises Failure if the user may not read them, and has pinned none."""
    try:
        return read_public_keys(client)
    except PermissionDenied:
        if is_pinned:
            return {}
        text = f"this user may not read the public keys: in etcd that needs `read` on {PUBLIC_KEYS.decode()}"
        raise Failure(f"{text}/; or give --public-key") from None


def public_key_for(key: bytes, keys: Published, pinned: PublicKey | None = None) -> PublicKey:
    """Return the public key of the longest prefix. Raises Failure if there is none, or not the pin."""
    prefix = sealing_prefix(key, keys)
    if prefix is None:
        if pinned:
            return pinned
        cure = "an administrator creates one with `etcd-pyctl secret keygen PREFIX >KEY-FILE`"
        raise Failure(f"no prefix of {printable(key)} has a public key: {cure}")
    stored = PublicKey.parse(keys[prefix], printable(PUBLIC_KEYS + prefix))
    if pinned and str(stored) != str(pinned):
        raise Failure(
            f"{printable(prefix)} has the key pair {stored.id}, but --public-key is {pinned.id}: ask an "
            "administrator whether it was replaced; nothing was sealed"
        )
    return stored


def pinned_key(text: str | None) -> PublicKey | None:
    """Return the key of --public-key, which is the key itself or a file with it. Raises InputError."""
    if text is None:
        return None
    if "etcd-py-public-key-" in text or "PRIVATE KEY" in text:  # A private key must not be quoted as a path.
        return PublicKey.parse(to_bytes(text), "--public-key")
    try:
        return PublicKey.parse(Path(text).read_bytes(), text)
    except OSError as error:
        raise InputError(
            f"--public-key {text}: {error.strerror}; expected a public key or its file"
        ) from None


def read_secret(key: str, value: str | None) -> bytes:
    """Return the value to seal: the argument, standard input, or what a person types. Raises Failure."""
    if value is None and sys.stdin.isatty():
        value = click.prompt(f"Value of {key}", hide_input=True, confirmation_prompt=True, err=True)
    secret = sys.stdin.buffer.read() if value is None else to_bytes(value)
    if not secret:
        raise Failure("expected a value to seal, on standard input", ARGUMENTS)
    if secret.endswith(b"\n") and secret.count(b"\n") == 1:
        echo("Warning: the line break at its end is a part of the value; `printf %s` adds none", err=True)
    return secret
