"""The keys that ``apply --exclude`` leaves alone. Hosts mask their values in plans. Pure."""

from __future__ import annotations

from dataclasses import dataclass
from fnmatch import fnmatchcase


@dataclass(frozen=True, slots=True)
class Exclusion:
    """The prefix and the patterns of the command. A request for plans has them under the same names."""

    prefix: str = ""
    exclude: tuple[str, ...] = ()

    def covers(self, key: str) -> bool:
        """Whether a pattern names the key or a folder above the key, with the prefix or without."""
        relative = key.removeprefix(self.prefix).removeprefix("/")
        return any(
            fnmatchcase(f"{name}/", pattern.replace("[", "[[]").rstrip("/") + "/*")
            for pattern in self.exclude
            for name in (key, relative, f"/{relative}")
        )
