"""The results of the parts of a level, and the source that each result holds for."""

import hashlib
import json
import os
import subprocess
from dataclasses import asdict, dataclass

from tests.levels.pages import is_page

ALL_PAGES = "*"


class Source:
    """The hashes of a working tree, with its uncommitted changes and new files."""

    def __init__(self, root):
        command = ["git", "ls-files", "-z", "--cached", "--others", "--exclude-standard"]
        listed = subprocess.run(command, cwd=root, stdout=subprocess.PIPE, check=True).stdout
        names = [name for name in sorted(os.fsdecode(listed).split("\0")) if (root / name).is_file()]
        hashes = {name: hashlib.sha256((root / name).read_bytes()).hexdigest() for name in names}
        pages = {name: hashes.pop(name) for name in names if is_page(name)}
        self.code = _hash_of(hashes)
        self._pages = pages | {ALL_PAGES: _hash_of(pages)}

    def pages(self, names):
        """Return the hash of each of these pages; None for a page that does not exist."""
        return {name: self._pages.get(name) for name in sorted(names)}


def _hash_of(hashes):
    return hashlib.sha256(json.dumps(hashes).encode()).hexdigest()


@dataclass(frozen=True)
class Result:
    """How a part has ended. code: a hash of all files but the pages. pages: those that it has read."""

    passed: bool
    minutes: float
    code: str
    pages: dict[str, str | None]

    def holds_for(self, source):
        return self.code == source.code and self.pages == source.pages(self.pages)

    def save(self, path):
        written = path.with_suffix(".new")
        written.write_text(json.dumps(asdict(self)))
        written.replace(path)

    @classmethod
    def load(cls, path):
        """Return the saved result; None if there is none in this format."""
        try:
            return cls(**json.loads(path.read_text()))
        except (FileNotFoundError, TypeError):
            return None
