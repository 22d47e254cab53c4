"""Sealed lines and key files: nothing but the right line, name and key opens, and all else is an error."""

from __future__ import annotations

import random
from pathlib import Path

import pytest
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric import ec

from etcd_client import SealError
from etcd_client._tools.sealed_text import has_sealed_text, parse
from etcd_client.errors import InputError
from etcd_client.sealing import Keyring, PrivateKey, PublicKey, private_keys

OURS, OTHER = PrivateKey(), PrivateKey()
NAME, SECRET = b"/shop/db/password", b"hunter2"
LINE = OURS.public.seal(NAME, SECRET)


@pytest.fixture
def keyring(tmp_path: Path) -> Keyring:
    (tmp_path / "shop.key").write_text(OURS.file_text())
    return Keyring(tmp_path / "shop.key")


def refusal(keyring: Keyring, name: bytes, line: bytes) -> str:
    with pytest.raises(SealError) as raised:
        keyring.open(name, line)
    return str(raised.value)


def test_no_changed_byte_other_name_or_other_key_pair_opens(keyring: Keyring) -> None:
    draw = random.Random(1)
    for _ in range(30):
        name, secret = (draw.randbytes(draw.randrange(least, 40)) for least in (1, 0))
        line = OURS.public.seal(name, secret)
        assert keyring.open(name, line) == secret
        for at in range(len(line)):
            other = bytes([line[at] ^ draw.randrange(1, 256)])
            refusal(keyring, name, line[:at] + other + line[at + 1 :])
            refusal(keyring, name, line[:at] + line[at + 1 :])
        # Someone who knows the format corrects the name, the ID and the checksum.
        sealed, foreign = parse(name, line), parse(name, OTHER.public.seal(name, secret))
        for at in draw.sample(range(len(sealed.ciphertext)), 20):
            changed = bytearray(sealed.ciphertext)
            changed[at] ^= draw.randrange(1, 256)
            refusal(keyring, name, sealed._replace(ciphertext=bytes(changed)).line())
        assert "does not open" in refusal(keyring, name + b"2", sealed._replace(name=name + b"2").line())
        assert "does not open" in refusal(keyring, name, foreign._replace(key_pair=OURS.public.id).line())


@pytest.mark.parametrize(
    ("name", "line", "said"),
    [
        (b"/other", LINE, "sealed for /shop/db/password, and opens only under that name"),
        (NAME, OTHER.public.seal(NAME, SECRET), f"key pair {OTHER.public.id}: add its private key"),
        (NAME, LINE[:60], "truncated or damaged"),
        (NAME, LINE[30:], "truncated or damaged"),
        (NAME, LINE[:80] + b"\n" + LINE[80:], "truncated or damaged"),
        (NAME, b'{"password": "%b"}' % LINE, "seal the whole value"),
        (NAME, LINE.replace(b"sealed-1", b"sealed-2"), "format 2"),
    ],
    ids=["name", "key pair", "end", "beginning", "wrapped", "within", "format"],
)
def test_an_error_names_the_key_and_the_cure(keyring: Keyring, name: bytes, line: bytes, said: str) -> None:
    text = refusal(keyring, name, line)
    assert text.startswith(name.decode()) and said in text


def test_a_line_opens_as_people_save_it_and_a_plain_value_stays(keyring: Keyring) -> None:
    for line in (LINE + b"\n", b"\xef\xbb\xbf" + LINE + b"\r\n", b"  " + LINE):
        assert keyring.open(NAME, line) == SECRET
    draw = random.Random(1)
    for value in (b"", b"etcd-py-sealed", b"sha256:BA" + b"a" * 200, *map(draw.randbytes, range(300))):
        assert not has_sealed_text(value) and keyring.open(NAME, value) == value
    with pytest.raises(SealError, match="sealed already"):
        OURS.public.seal(NAME, LINE)


@pytest.mark.parametrize("read", [private_keys, PublicKey.parse])
def test_keys_in_another_encoding_are_refused_with_the_cause(read) -> None:
    with pytest.raises(InputError, match="f is no file of keys: line 1: not UTF-8 at byte 0"):
        read(OURS.file_text().encode("utf-16"), "f")


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig"])
def test_keys_are_read_as_people_save_them(encoding: str) -> None:
    text = (OURS.file_text() + "\n" + OTHER.file_text().rstrip()).replace("\n", "\r\n  ")
    assert [key.public.id for key in private_keys(text.encode(encoding), "f")] == [
        OURS.public.id,
        OTHER.public.id,
    ]
    assert (
        PublicKey.parse(f"/shop/: sealed with {OURS.public}\r\n".encode(encoding), "f").id == OURS.public.id
    )


def test_a_damaged_key_is_an_error_that_does_not_quote_it() -> None:
    draw, text, public = random.Random(1), OURS.file_text().encode(), str(OURS.public).encode()
    of_other_curve = ec.generate_private_key(ec.SECP384R1()).private_bytes(
        serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
    )
    for content in (b"", public, text[:150], text + text[:150], of_other_curve, draw.randbytes(99)):
        with pytest.raises(InputError, match=r"^shop\.key .*(secret keygen`|save it as UTF-8)$"):
            private_keys(content, "shop.key")
    for original, read in ((text, lambda *given: private_keys(*given)[0].public), (public, PublicKey.parse)):
        for at in range(len(original)):
            try:
                found = read(original[:at] + draw.randbytes(1) + original[at + 1 :], "f")
            except InputError as error:
                assert text.split(b"\n")[3][:8].decode() not in str(error)
            else:
                assert found.id == OURS.public.id


def test_a_keyring_finds_a_key_that_was_added_later(keyring: Keyring, tmp_path: Path) -> None:
    (tmp_path / "shop.key").write_text(OTHER.file_text())
    assert keyring.open(NAME, OTHER.public.seal(NAME, b"new")) == b"new"
    assert keyring.open(NAME, LINE) == SECRET
