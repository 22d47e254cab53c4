"""The identity of a member, and its text in the file `identity` of the data directory.

The log stores it, too (`RaftLog.identity`). Both must agree: a member with the wrong identity could
vote twice. Knows no file.
"""

from __future__ import annotations

from dataclasses import dataclass
from zlib import crc32

IDENTITY_FILE = "identity"


@dataclass(frozen=True, slots=True)
class Identity:
    """The IDs of a member and its cluster: unsigned 64-bit numbers that never change."""

    member_id: int
    cluster_id: int

    def to_text(self) -> str:
        """Two lines with the IDs, and a line with their CRC-32, which the former format did not have."""
        lines = self._lines()
        return f"{lines}checksum {crc32(lines.encode()):08x}\n"

    @classmethod
    def from_text(cls, text: str) -> Identity:
        """Parse the identity file. Raises ValueError, also when the checksum does not match."""
        match text.split():
            case ["member", member, "cluster", cluster, *_] if len(member) == len(cluster) == 16:
                found = cls(int(member, 16), int(cluster, 16))
                if text in (found.to_text(), found._lines()):
                    return found
                raise ValueError("it does not match its checksum")
        raise ValueError(f"expected the lines 'member ID' and 'cluster ID', found {text[:60]!r}")

    def _lines(self) -> str:
        return f"member {self.member_id:016x}\ncluster {self.cluster_id:016x}\n"

    def __str__(self) -> str:
        return f"member {self.member_id:x} of cluster {self.cluster_id:x}"
