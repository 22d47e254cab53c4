"""Turns dataclasses into dictionaries. Pure."""

from __future__ import annotations

from typing import Any


def fields_of(value: Any) -> dict[str, Any]:
    """The fields of a dataclass, also as ``default`` of ``json.dumps``.

    ``dataclasses.asdict`` copies everything below them, which takes much longer.
    """
    return {name: getattr(value, name) for name in value.__dataclass_fields__}
