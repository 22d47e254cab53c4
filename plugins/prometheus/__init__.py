"""Prometheus: targets with labels from keys, as ``file_sd`` files, with a check that it has loaded them.

Attach it with a table ``[plugins.prometheus]``; README.md is the manual. Prometheus watches its files itself,
so no reload is needed.
"""

from __future__ import annotations

import socket
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any
from urllib.parse import urlsplit

from etcd_agent import (
    Activity,
    Applied,
    Problem,
    Resource,
    ServiceState,
    View,
    attached,
    hookimpl,
    idle,
    tables,
    templates_beside,
)

from ..common import registered
from . import model

AGENT_API = ">=1,<2"
NAME = model.PLUGIN
_HOW_TO_LOAD = (
    "if no job in prometheus.yml has this file in file_sd_configs, add it, reload Prometheus, "
    "and run `etcd-py-agent apply --force RESOURCE`"
)


@dataclass(frozen=True, slots=True)
class Settings:
    """``[plugins.prometheus]``: labels for every target, and the URL of Prometheus's API."""

    labels: dict[str, str]
    api: str
    services: str


def settings_of(resource: Resource) -> Settings | None:
    """The settings for a resource, or None where the plugin is not attached. Raises ConfigError."""
    table = attached(resource, NAME)
    if table is None:
        return None
    labels: dict[str, str] = table.take("labels", model.labels_of, {})
    settings = Settings(
        labels=labels, api=table.take("api", _url, ""), services=registered.setting(table, resource)
    )
    table.finish()
    return settings


def _url(value: Any) -> str:
    text = tables.string(value)
    if text and not text.startswith(("http://", "https://")):
        raise ValueError(f'expected a URL such as "http://127.0.0.1:9090", not {tables.describe(value)}')
    return text.rstrip("/")


agent_register_templates = templates_beside(__file__, NAME)


@hookimpl
def agent_register_functions(register: Callable[[str, Callable[..., Any]], None], resource: Resource) -> None:
    settings = settings_of(resource)
    if settings is None:
        return
    labels = settings.labels

    def as_json(view: View, job: str = "") -> str:
        return model.to_json(model.targets(view, job, labels))

    def as_yaml(view: View, job: str = "") -> str:
        return model.to_yaml(model.targets(view, job, labels))

    register("file_sd_json", as_json)
    register("file_sd_yaml", as_yaml)


@hookimpl
def agent_check_settings(resource: Resource) -> None:
    settings_of(resource)


@hookimpl
def agent_urgent_keys(resource: Resource) -> list[str] | None:
    return registered.urgent_keys(resource, NAME, ["/targets/*"])


@hookimpl
def agent_observe(resource: Resource) -> ServiceState | None:
    """Report whether Prometheus runs.

    Prometheus follows its files, so it only has to run. It is never taken for starting.
    """
    settings = settings_of(resource)
    if settings is None or not settings.api:
        return None
    url = urlsplit(settings.api)
    address = (url.hostname, url.port or (443 if url.scheme == "https" else 80))
    try:
        with idle(), socket.create_connection(address, resource.health.timeout_s):
            return ServiceState("Prometheus", Activity.RUNNING)
    except OSError:
        return ServiceState("Prometheus", Activity.STOPPED, detail=f"nothing answers on {url.hostname}")


@hookimpl
def agent_reload(resource: Resource) -> str | None:
    if resource.settings(NAME) is None or resource.reload.configured:
        return None
    return "Prometheus follows its files by itself"


@hookimpl
def agent_health(resource: Resource, applied: Applied) -> Problem | None:
    """Check that Prometheus has loaded every target of the files on disk.

    If it cannot be reached, the files are not at fault, so this is no problem.
    """
    settings = settings_of(resource)
    if settings is None or not settings.api:
        return None
    url = f"{settings.api}/api/v1/targets"
    import requests  # slow to import

    from etcd_client.connection.over_requests import trust_the_system

    with requests.Session() as session:
        session.trust_env = False
        trust_the_system(session)
        try:
            with idle():
                answer = session.get(url, timeout=resource.health.timeout_s)
            found = answer.json()
        except requests.ConnectionError:
            return None
        except (requests.RequestException, ValueError) as error:
            return Problem(f"Prometheus does not say what it has found: {type(error).__name__}", url)
    for path in applied.files:
        wanted = _addresses(path)
        if wanted is None:
            continue
        if lacking := model.missing(found, path, wanted):
            reason = f"Prometheus has not found {len(lacking)} targets yet, such as {lacking[0]}"
            return Problem(f"{reason}; {_HOW_TO_LOAD}" if lacking == wanted else reason, path)
    return None


def _addresses(path: str) -> list[str] | None:
    try:
        with open(path, encoding="utf-8") as file:
            return model.addresses_of(file.read())
    except FileNotFoundError:
        return None
