"""Finds an internal name of the product, which only some programs have."""

from __future__ import annotations

from contextlib import suppress
from pkgutil import resolve_name
from typing import Any


def find(*places: str) -> Any:
    """The first of the "module:name" that exists, or None.

    If today's is None, the lines that it gave are missing, and the test of the record fails.
    """
    for place in places:
        with suppress(ImportError, AttributeError):
            return resolve_name(place)
    return None
