"""The public surface of a release: what programs, scripts and configuration files may rely on.

`released.txt` has one line for each fact that the manual shows. `python -m tools.surface` adds a release;
tests/unit/test_surface.py checks that all lines still hold. The modules here import the product only when
they are called, because it may be that of another checkout.
"""

from pathlib import Path

RECORD = Path(__file__).with_name("released.txt")


def recorded() -> list[str]:
    """The lines of the record."""
    return _entries(RECORD)


def listed(checkout: Path) -> list[str]:
    """The Python names that the checkout's release makes public."""
    return _entries(checkout / "tools/surface/public.txt")


def _entries(path: Path) -> list[str]:
    return [line for line in path.read_text().splitlines() if line and not line.startswith("#")]
