"""Reads ``[health]`` of a resource file."""

from __future__ import annotations

import re
from collections.abc import Container, Iterator
from typing import Any

from etcd_agent.config import converters
from etcd_agent.config import toml_table as tables
from etcd_agent.config.toml_table import Table
from etcd_agent.model.settings import Health, UpstreamCheck

_HOST = re.compile(r"\w[\w.-]*(:[0-9]{1,5})?", re.ASCII)


def health_settings(table: Table, plugins: Container[str]) -> Health:
    """Return the checks of a resource that attaches these plugins. Raises ConfigError."""
    health = Health(
        http=table.take("http", converters.url, None),
        host=table.take("host", _host, None),
        expect=table.take("expect", tables.integer(100, 599), 200),
        cmd=table.take("cmd", tables.command, None),
        upstreams=tuple(_upstream_checks(table.table("upstreams"))),
        waits_for_start="retries" not in table,
        retries=table.take("retries", tables.integer(0, 1000), 5),
        interval_s=table.take("interval", tables.duration, 1.0),
        timeout_s=table.take("timeout", converters.positive_duration, 5.0),
    )
    table.finish()
    if health.host and not health.http:
        raise table.error("health.host is a header of the request to health.http: expected that too", "host")
    if health.upstreams and "nginx" not in plugins:
        raise table.error("health.upstreams: expected a resource with [plugins.nginx]", "upstreams")
    return health


def _upstream_checks(table: Table) -> Iterator[UpstreamCheck]:
    """Yield the checks of ``[health.upstreams.NAME]`` that are enabled."""
    no_statuses: tuple[int, ...] = ()
    for name in table.keys():  # noqa: SIM118 (Table is no dict)
        own = table.table(name)
        check = UpstreamCheck(
            upstream=name,
            http=own.require("http", converters.url),
            host=own.take("host", _host, None),
            ignore=own.take("ignore", _statuses, no_statuses),
        )
        is_enabled = own.take("enabled", tables.boolean, True)
        own.finish()
        if is_enabled:
            yield check


@tables.accepts(type="string", description="The Host header of the request.")
def _host(value: Any) -> str:
    if not _HOST.fullmatch(tables.string(value)):
        raise ValueError(f'expected a host name such as "shop.example.com", not {value!r}')
    return str(value)


@tables.accepts(type="array", items={"type": "integer"}, description="Statuses that are no failure.")
def _statuses(value: Any) -> tuple[int, ...]:
    if not isinstance(value, list):
        raise ValueError(f"expected a list of statuses such as [503], not {tables.describe(value)}")
    return tuple(map(tables.integer(500, 599), value))
