"""What a prefix means in our own commands: /shop is that key and /shop/, never /shop-staging/. Pure."""

from __future__ import annotations

_SEPARATORS = (b"/", b".", b":", b"_", b"-")


def below(prefix: bytes) -> bytes:
    """Return the prefix with a slash appended, unless it is empty or already ends with a separator."""
    return prefix if not prefix or prefix.endswith(_SEPARATORS) else prefix + b"/"


def covers(prefix: bytes, key: bytes) -> bool:
    """Whether the key is the prefix, or lies below it."""
    return key == prefix or key.startswith(below(prefix))
