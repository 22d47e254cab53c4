"""The tables of ordinary changes. Each module is one kind, and has its changes in `CHANGES`."""

from __future__ import annotations

import importlib
import pkgutil

from tests.ordinary.model import Change


def _all_changes() -> dict[str, Change]:
    found: dict[str, Change] = {}
    for kind in pkgutil.iter_modules(__path__):
        for change in importlib.import_module(f"{__name__}.{kind.name}").CHANGES:
            name = f"{kind.name}: {change.name}"
            assert name not in found, f'two changes are called "{name}"'
            found[name] = change
    return found


CHANGES = _all_changes()
"""By "KIND: NAME", as the tests and `exceptions.py` call them."""
