"""What a prefix means in our own commands: /shop is that key and /shop/, never /shop-staging/. Pure."""

from __future__ import annotations

_SEPARATORS = (b"/", b".", b":", b"_", b"-")


def below(prefix: bytes) -> bytes:
    """Return what the keys below a prefix begin with. One that ends with a separator is taken as it is."""
    return prefix if not prefix or prefix.endswith(_SEPARATORS) else prefix + b"/"


def covers(prefix: bytes, key: bytes) -> bool:
    """Whether the key is the prefix, or lies below it."""
    return key == prefix or key.startswith(below(prefix))
