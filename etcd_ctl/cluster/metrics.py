"""Reads the page /metrics of an endpoint."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable
from contextlib import closing
from http import HTTPStatus
from http.client import responses

from etcd_client.connection.transport import Request, TransportError
from etcd_ctl.commandline import Failure
from etcd_ctl.settings import Settings


def values(settings: Settings, endpoint: str) -> dict[str, float]:
    """Each metric by its name; those with labels are added up. Raises Failure."""
    return read(settings, endpoint, parsed)


def read(settings: Settings, endpoint: str, parse: Callable[[str], dict[str, float]]) -> dict[str, float]:
    """Fetch and parse the metrics of an endpoint. Raises Failure."""
    from etcd_client.connection.over_requests import RequestsTransport  # most commands do without

    url = f"{settings.url(endpoint)}/metrics"
    request = Request(url, b"", settings.command_timeout_s, settings.command_timeout_s, method="GET")
    try:
        with (
            closing(RequestsTransport(settings.tls())) as transport,
            closing(transport.send(request)) as page,
        ):
            if page.status != HTTPStatus.OK:
                raise Failure(f"{url}: HTTP Error {page.status}: {responses.get(page.status, '')}")
            return parse(page.read().decode())
    except (TransportError, ValueError) as error:
        raise Failure(f"{url}: {error}") from None


def parsed(text: str) -> dict[str, float]:
    """Prometheus' text format, added up by name. The name of a counter always ends in `_total`."""
    found: dict[str, float] = defaultdict(float)
    for name, value in series(text).items():
        found[name.partition("{")[0]] += value
    return found


def series(text: str) -> dict[str, float]:
    """The samples of a page, by name with labels, which are sorted and not escaped: `name{a="1",b="2"}`.

    Raises ValueError.
    """
    from prometheus_client.parser import text_string_to_metric_families  # most commands do without

    found = {}
    for family in text_string_to_metric_families(text):
        for sample in family.samples:
            labels = ",".join(f'{name}="{value}"' for name, value in sorted(sample.labels.items()))
            found[f"{sample.name}{{{labels}}}" if labels else sample.name] = float(sample.value)
    return found
