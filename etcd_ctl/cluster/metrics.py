"""Reads the page /metrics of an endpoint."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable
from urllib.request import urlopen

from etcd_ctl.commandline import Failure
from etcd_ctl.settings import Settings


def values(settings: Settings, endpoint: str) -> dict[str, float]:
    """Each metric by its name; those with labels are added up. Raises Failure."""
    return read(settings, endpoint, parsed)


def read(settings: Settings, endpoint: str, parse: Callable[[str], dict[str, float]]) -> dict[str, float]:
    """Raises Failure."""
    url = f"{settings.url(endpoint)}/metrics"
    try:
        context = settings.tls().context() if url.startswith("https:") else None
        with urlopen(url, timeout=settings.command_timeout_s, context=context) as page:
            return parse(page.read().decode())
    except (OSError, ValueError) as error:
        raise Failure(f"{url}: {error}") from None


def parsed(text: str) -> dict[str, float]:
    """Prometheus' text format: `name{label="value"} number`."""
    found: dict[str, float] = defaultdict(float)
    for name, value in series(text).items():
        found[name.partition("{")[0]] += value
    return found


def series(text: str) -> dict[str, float]:
    """By name with labels. Raises ValueError."""
    lines = (line.rpartition(" ") for line in text.splitlines() if line and not line.startswith("#"))
    return {name: float(value) for name, _, value in lines}
