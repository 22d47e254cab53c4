"""The public keys in the store, and sealing with them.

The key of `/shop/` is `/_secrets/.public-keys/shop/`, where every user may read it, as the declarations.
"""

from __future__ import annotations

import os
import stat
import sys
from collections.abc import Collection, Mapping
from contextlib import suppress

import click

from etcd_client._tools.guard import Code, Stored, Write, refusals
from etcd_client._tools.secrets import PUBLIC_KEYS, read_public_keys, sealing_prefix
from etcd_client.changeset import KeyChange
from etcd_client.client import Client
from etcd_client.errors import InputError, PermissionDenied
from etcd_client.internal_keys import AGENTS
from etcd_client.sealing import PublicKey
from etcd_client.types import to_bytes
from etcd_common import limits
from etcd_common.display import printable
from etcd_common.overrides import Override
from etcd_ctl.commandline import ARGUMENTS, REJECTED, Failure, standard_input
from etcd_ctl.settings import Settings
from etcd_fleet.operator.guarding import Refused, guard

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
        cure = "an administrator creates one with `etcd-pyctl secret keygen PREFIX --output KEY-FILE`"
        raise Failure(f"no prefix of {printable(key)} has a public key: {cure}")
    stored = PublicKey.parse(keys[prefix], printable(PUBLIC_KEYS + prefix))
    if pinned and str(stored) != str(pinned):
        raise Failure(
            f"{printable(prefix)} has the key pair {stored.id}, but --public-key is {pinned.id}: ask an "
            "administrator whether it was replaced; nothing was sealed"
        )
    return stored


def key_for_files(settings: Settings, key: str, pinned_text: str | None) -> PublicKey:
    """Return the public key with which to seal (encrypt) a value of the store key ``key`` that is
    kept in a file.

    ``pinned_text`` is the argument of --public-key. If it is given, that public key is used, and the store is
    not contacted. Otherwise the public key that the store publishes for ``key`` is used. Raises Failure.
    """
    if (public := pinned_key(pinned_text)) is None:
        with settings.client() as client:
            public = public_key_for(to_bytes(key), published(client))
            _refuse_replaced(client, key, public)
    return public


def _refuse_replaced(client: Client, key: str, public: PublicKey) -> None:
    """Raise Failure if the hosts report that the encryption key ``public`` has been replaced by a newer one.

    ``key`` is the store key whose value is about to be encrypted. `apply` would refuse that value too, but by
    then it would be in git, where anyone with the old private key could decrypt it.
    """
    try:
        guard(client, f"{AGENTS}/status", Write([KeyChange(to_bytes(key), public.seal(key, ""))]))
    except Refused as error:
        for each in error.refusals:
            if each.code is Code.REPLACED_PAIR:
                raise Failure(
                    f"{each.cause}; nothing was sealed. If you mean it, give --public-key", REJECTED
                ) from None


def pinned_key(text: str | None) -> PublicKey | None:
    """Return the key of --public-key, which is the key itself or a file with it. Raises InputError."""
    if text is None:
        return None
    if "etcd-py-public-key-" in text or "PRIVATE KEY" in text:  # A private key must not be quoted as a path.
        return PublicKey.parse(to_bytes(text), "--public-key")
    try:
        with open(text, "rb") as file:
            return PublicKey.parse(limits.read_stream(file), text)
    except OSError as error:
        raise InputError(
            f"--public-key {text}: {error.strerror}; expected a public key or its file"
        ) from None


def read_secret(key: str, value: str | bytes | None, overrides: Collection[Override] = ()) -> bytes:
    """Return the value to seal: the argument, standard input, or what a person types. Raises Failure.

    A single line from a pipe loses its line break, which `echo` adds.
    """
    if value is None and sys.stdin.isatty():
        value = click.prompt(f"Value of {key}", hide_input=True, confirmation_prompt=True, err=True)
    secret = standard_input() if value is None else to_bytes(value)
    if value is None and secret.endswith(b"\n") and secret.count(b"\n") == 1 and not _is_input_a_file():
        secret = secret.removesuffix(b"\n").removesuffix(b"\r")
    if not secret:
        raise Failure("expected a value to seal, on standard input", ARGUMENTS)
    # Once the value is sealed, the guard cannot see what it is.
    found = refusals(Write([KeyChange(to_bytes(key), secret)], overrides), Stored())
    if stand_ins := [each for each in found if each.code is Code.STAND_IN]:
        raise Failure(str(Refused(stand_ins)), REJECTED)
    return secret


def _is_input_a_file() -> bool:
    """Whether standard input is redirected from a regular file that has a name on disk.

    The deleted temporary file through which some shells pass a `<<<` string does not count.
    """
    with suppress(OSError):
        status = os.fstat(sys.stdin.fileno())
        return stat.S_ISREG(status.st_mode) and status.st_nlink > 0
    return False
