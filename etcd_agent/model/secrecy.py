"""Whether a resource has had a sealed value, which makes it sensitive with nothing configured."""

from __future__ import annotations

import hmac
import os
import stat
from dataclasses import dataclass, field

from etcd_agent.model.results import FileState


@dataclass(slots=True)
class Secrecy:
    """The one mutable part of a resource, which all copies of that resource share. It is only switched on.

    So code that has got the resource before its first sealed value sees the change too. It stays on, because
    the files, the saved generations and the service keep a secret after its key is gone.
    """

    salt: bytes = field(default=b"", repr=False)
    """Random, and known only to this host; empty while it is off."""

    @property
    def is_on(self) -> bool:
        return bool(self.salt)

    def switch_on(self) -> None:
        self.salt = self.salt or os.urandom(32)

    def may_be_in(self, file: FileState | None) -> bool:
        """Whether a file may have an opened value. The agent writes none into a file that all may read."""
        return self.is_on and file is not None and not file.mode & stat.S_IROTH

    def blinded(self, files_hash: str) -> str:
        """Return the hash of files for reports, whose readers could test guesses with the plain hash."""
        return hmac.digest(self.salt, files_hash.encode(), "sha256").hex() if self.salt else files_hash
