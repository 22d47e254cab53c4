"""The text of a sealed value: `etcd-py-sealed-1:KEY-PAIR:NAME:CIPHERTEXT:CHECKSUM`. Pure.

docs/adr/0051-sealed-values.md has the format. The name and the checksum let a tool without the private key
refuse a misplaced or damaged line. They protect nothing: HPKE does that.
"""

from __future__ import annotations

import re
import zlib
from base64 import urlsafe_b64decode, urlsafe_b64encode
from contextlib import suppress
from typing import NamedTuple
from urllib.parse import quote, unquote_to_bytes

from etcd_client.errors import SealError
from etcd_common.display import printable

KEY_FILE_MARK = "# etcd-py key pair "
MARK = b"etcd-py-sealed-1:"
LINE = re.compile(MARK + rb"([0-9a-f]{16}):([\w.~%/-]+):([\w-]{108,}):[0-9a-f]{8}")
_ANY_FORMAT = re.compile(rb"etcd-py-sealed-([0-9]{1,9}):")
# A point of P-256 begins with the byte 4. So a line is also known if its beginning is damaged or lost.
_TAIL = re.compile(rb":B[A-P][\w-]{106,}+:[0-9a-f]{8}")
_SHORTEST_TAIL = 118
_BYTE_ORDER_MARK = b"\xef\xbb\xbf"


class SealedText(NamedTuple):
    """key_pair: the ID of the key pair. name: the key for which the value was sealed."""

    key_pair: str
    name: bytes
    ciphertext: bytes

    def line(self) -> bytes:
        """Return the value as it is stored."""
        fields = (self.key_pair.encode(), quote(self.name).encode(), encoded(self.ciphertext))
        text = MARK + b":".join(fields)
        return b"%b:%08x" % (text, zlib.crc32(text))


def encoded(data: bytes) -> bytes:
    """Return Base64 for URLs, without padding."""
    return urlsafe_b64encode(data).rstrip(b"=")


def decoded(text: bytes) -> bytes:
    """Return the bytes of `encoded` text. Raises ValueError."""
    return urlsafe_b64decode(text + b"==")


def has_sealed_text(value: bytes) -> bool:
    """Whether a value is or contains a sealed line, even a damaged line. No service may get it as it is."""
    return bool(_ANY_FORMAT.search(value) or (len(value) >= _SHORTEST_TAIL and _TAIL.search(value)))


def parse(key: bytes | None, value: bytes) -> SealedText:
    """Return the parts of a key's sealed value; with None, of any key's. Raises SealError."""
    line = value.removeprefix(_BYTE_ORDER_MARK).strip()
    sealed, subject = _parsed(line), "a value" if key is None else printable(key)
    if sealed is None:
        raise SealError(f"{subject} {_fault(line)}")
    if key not in (None, sealed.name):
        raise SealError(
            f"{subject} has a value that was sealed for {printable(sealed.name)}, and opens only under that "
            "name: seal the secret for this key"
        )
    return sealed


def _parsed(line: bytes) -> SealedText | None:
    if found := LINE.fullmatch(line):
        with suppress(ValueError):
            sealed = SealedText(found[1].decode(), unquote_to_bytes(found[2]), decoded(found[3]))
            return sealed if sealed.line() == line else None
    return None


def _fault(line: bytes) -> str:
    """Return why a value with sealed text is no sealed value, and the cure."""
    if (found := _ANY_FORMAT.match(line)) and found[0] != MARK:
        return f"is sealed in format {found[1].decode()}, but this release knows only format 1: upgrade it"
    if (inner := LINE.search(line)) and _parsed(inner[0]):
        return "has a sealed line among other text: seal the whole value, or give the secret a key of its own"
    return "is sealed, but truncated or damaged: seal the secret again"


def has_plain_private_key(name: str, content: bytes) -> bool:
    """Whether a whole file has a private key that is not sealed. A link has only its target's name."""
    from etcd_common.whole_files import has_private_key, link_target  # Few commands need it.

    return has_private_key(name, content) and not has_sealed_text(content) and link_target(content) is None
