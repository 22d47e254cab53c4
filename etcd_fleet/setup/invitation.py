"""The text of an invitation: one line with a checksum. Pure."""

from __future__ import annotations

import base64
import json
import re
import zlib
from dataclasses import asdict, dataclass, field
from enum import StrEnum

from etcd_common.textfiles import TextError, text_of
from etcd_fleet.setup import SetupError
from etcd_fleet.setup.profiles import checked_name

_MARK = "etcd-py-invitation-1:"
MOST_BYTES = 1 << 20


class Kind(StrEnum):
    """Who is invited."""

    MEMBER = "member"
    AGENT = "agent"
    OPERATOR = "operator"
    PROGRAM = "program"

    def user(self, name: str) -> str:
        """Return the user of a host, program or person. Raises SetupError for a name that cannot be used."""
        if self is not Kind.OPERATOR:
            return f"{self}-{checked_name(name)}"
        # "program-" is not reserved, because people may have such names from before there were programs.
        if name == "root" or name.startswith(("member-", "agent-", "invitation-")):
            raise SetupError(f"the name {name!r} is reserved: expected the name of a person")
        return checked_name(name)


_PROGRAMS = {
    Kind.MEMBER: "etcd-py",
    Kind.AGENT: "etcd-py-agent",
    Kind.OPERATOR: "etcd-pyctl",
    Kind.PROGRAM: "etcd-pyctl",
}


@dataclass(frozen=True, slots=True)
class Invitation:
    """What a host, a program or a person needs to fetch their login.

    password: of the temporary user. key: decrypts the login. ca: in PEM. hosts: a member's addresses.
    private_keys: the text of a key file for an agent. Only the invitation has it, never the store.
    """

    kind: Kind
    name: str
    endpoints: list[str]
    ca: str
    password: str = field(repr=False)
    key: str = field(repr=False)
    hosts: list[str] = field(default_factory=list)
    group: str = ""
    is_shared: bool = False
    metrics_sources: list[str] = field(default_factory=list)
    private_keys: str = field(default="", repr=False)

    @property
    def user(self) -> str:
        return self.kind.user(self.name)

    def encode(self) -> str:
        # zlib's checksum and end mark show any damage.
        return _MARK + base64.b64encode(zlib.compress(json.dumps(asdict(self)).encode())).decode()


def decode(content: bytes, kind: Kind, *others: Kind) -> Invitation:
    """Parse an invitation of one of these kinds, also if a mail wraps or quotes it. Raises SetupError."""
    try:
        text = re.sub(r"[\s>]", "", text_of(content))
    except TextError as error:
        raise SetupError(f"the input is not an invitation: {error}") from None
    encoded = re.findall(rf"(?={_MARK}([A-Za-z0-9+/=]*))", text)
    if not encoded:
        found = "not an invitation" if text else "empty"
        kinds = "|".join((kind, *others))
        raise SetupError(f"the input is {found}: expected the output of `etcd-pyctl invite {kinds}`")
    if len(encoded) > 1:
        raise SetupError(f"the input has {len(encoded)} invitations: expected only one")
    try:
        fields = json.loads(_unpacked(encoded[0]))
        invitation = Invitation(**fields | {"kind": Kind(fields["kind"])})
        checked_name(invitation.name)
        if not all(str(url).startswith("https://") for url in invitation.endpoints):
            raise ValueError
    except (ValueError, TypeError, KeyError, zlib.error):
        raise SetupError("the invitation is truncated or damaged: copy all of it again") from None
    if invitation.kind not in (kind, *others):
        command = f"{_PROGRAMS[invitation.kind]} join"
        raise SetupError(f"this invites the {invitation.kind} {invitation.name}: give it to `{command}`")
    return invitation


def _unpacked(text: str) -> bytes:
    """Return the data that this Base64 begins with; other words may follow. Raises ValueError, zlib.error."""
    letters, stream = text.partition("=")[0], zlib.decompressobj()
    # A last letter that stands alone is no Base64, so it belongs to the words after the invitation.
    packed = base64.b64decode(letters[: len(letters) - (len(letters) % 4 == 1)] + "==")
    data = stream.decompress(packed)
    used = packed[: len(packed) - len(stream.unused_data)]
    if not stream.eof or not text.startswith(base64.b64encode(used).decode()):
        raise ValueError
    return data
