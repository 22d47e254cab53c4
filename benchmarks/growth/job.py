"""What the benchmark and its tables share: a row, and the input of one run."""

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from pathlib import Path

DIMENSIONS = {"keys": 1000, "bytes": 50_000, "lines": 2000}
"""The usual number of keys, of bytes in a value, and of lines in a value."""


@dataclass(frozen=True)
class Job:
    """One run: `count` is the size in its dimension, `folder` is empty, and `url` is the server's."""

    dimension: str
    count: int
    folder: Path
    url: str

    @property
    def keys(self) -> int:
        return self.count if self.dimension == "keys" else 1

    def text(self, version: int = 0) -> str:
        """A value. Versions differ in every tenth line; half of the lines are repeated, as in real files."""
        if self.dimension == "keys":
            return f"Some text-{version}"
        if self.dimension == "bytes":
            words = (f"aWord{at}={version}, <é> " for at in range(self.count // 12 + 1))
            return "".join(words).encode()[: self.count].decode(errors="ignore")
        return "\n".join(
            "}" if at % 2 else f"name{at} = {version if at % 10 == 0 else 'é'} {{" for at in range(self.count)
        )

    def values(self, version: int = 0) -> dict[str, str]:
        """Keys in one folder each."""
        return {f"/s/n{at}/h{at}": self.text(version) for at in range(self.keys)}


@dataclass(frozen=True)
class Row:
    """`run` is measured, `prepare` is not. A run with `until` is interrupted when that is true."""

    name: str
    run: Callable[[Job], object]
    prepare: Callable[[Job], object] | None = None
    until: Callable[[Job], bool] | None = None
    status: int = 0
    uses_server: bool = False
    dimensions: Sequence[str] = tuple(DIMENSIONS)
