"""``services.d/*.toml``: the services that a host registers, each one ``[service]`` with its ``[check]``."""

from __future__ import annotations

import glob
import os
from dataclasses import replace
from typing import Any

from etcd_agent.config import converters
from etcd_agent.config import toml_table as tables
from etcd_agent.config.toml_table import Table, read_toml
from etcd_agent.errors import ConfigError
from etcd_agent.model.keys import key_part
from etcd_agent.model.settings import ServiceCheck, ServiceConfig


def load_services(confdir: str, host: str) -> tuple[ServiceConfig, ...]:
    """All of ``confdir/services.d/*.toml``, by file name. Raises ConfigError; keys must not repeat."""
    services: list[ServiceConfig] = []
    for path in sorted(glob.glob(f"{glob.escape(confdir)}/services.d/*.toml")):
        service = load_service(path, host)
        for other in services:
            if other.key == service.key:
                raise ConfigError(f"{path}: the key {service.key} is also used by {other.source}")
        services.append(service)
    return tuple(services)


def load_service(path: str, host: str) -> ServiceConfig:
    """One file; ``%H`` in addresses, ``key`` and ``value`` is the host's id. Raises ConfigError."""
    root = read_toml(path)
    root.expect_tables("service", "check")
    table = root.table("service")
    if "service" not in root:
        raise root.error("expected a table [service]")
    name = table.take("name", converters.name, os.path.basename(path).removesuffix(".toml"))
    service = ServiceConfig(
        name=name,
        source=path,
        address=table.require("address", lambda value: _address(value, host)),
        key=table.take("key", lambda value: _key(value, host), f"/services/{name}/{key_part(host)}"),
        metadata=table.take("metadata", tables.string_map, {}),
        ttl_s=round(table.take("ttl", converters.ttl, 15.0)),
        check=_check(root.table("check"), host),
        keep_on_stop=table.take("keep_on_stop", tables.boolean, False),
        unit=table.take("unit", tables.string, None),
    )
    stored = table.take("value", lambda value: _rendered(value, service, host), None)
    table.finish()
    root.finish()
    return replace(service, value=stored)


def _check(table: Table, host: str) -> ServiceCheck:
    check = ServiceCheck(
        tcp=table.take("tcp", lambda value: _address(value, host), None),
        http=table.take("http", lambda value: converters.url(tables.string(value).replace("%H", host)), None),
        expect=table.take("expect", tables.integer(100, 599), 200),
        cmd=table.take("cmd", tables.command, None),
        interval_s=table.take("interval", converters.positive_duration, 5.0),
        timeout_s=table.take("timeout", converters.positive_duration, 2.0),
        rise=table.take("rise", tables.integer(1, 1000), 2),
        fall=table.take("fall", tables.integer(1, 1000), 3),
    )
    table.finish()
    return check


def _address(value: Any, host: str) -> str:
    from etcd_client.registry import check_address  # slow to import

    return check_address(tables.string(value).replace("%H", host))


def _key(value: Any, host: str) -> str:
    key = tables.string(value).replace("%H", key_part(host)).rstrip("/")
    if "/" not in key:
        raise ValueError("expected a key such as /services/web/%H")
    return key


def _rendered(value: Any, service: ServiceConfig, host: str) -> str:
    """Render the template of a service's value."""
    from jinja2 import StrictUndefined, TemplateError  # slow to import
    from jinja2.sandbox import SandboxedEnvironment

    from etcd_client.registry import Endpoint

    endpoint = Endpoint(service.name, service.address)
    variables = {
        "name": service.name,
        "address": service.address,
        "host": endpoint.host,
        "port": endpoint.port,
        "metadata": dict(service.metadata),
    }
    source = tables.string(value).replace("%H", host)
    try:
        return SandboxedEnvironment(undefined=StrictUndefined).from_string(source).render(variables)
    except (TemplateError, TypeError, ArithmeticError) as error:
        raise ValueError(f"{error}; expected a template with {', '.join(variables)}") from None
