"""What the target and the unit of ``init`` say about the file that is wanted. Pure."""

from __future__ import annotations

import re
import shlex
from collections.abc import Iterator
from pathlib import PurePath

_ENVIRONMENT = dict.fromkeys(("*.env", "env", "environment", "/etc/default/*", "/etc/sysconfig/*"), "env")
_TEMPLATES = {
    "files": {
        "*.json": "json",
        "*.yaml": "yaml",
        "*.yml": "yaml",
        "*.toml": "toml",
        "*.ini": "ini",
        "*.properties": "properties",
        **_ENVIRONMENT,
    },
    "database": {
        "appsettings*.json": "dotnet.json",
        "*.json": "json",
        "application*.properties": "spring.properties",
        "*.properties": "jdbc.properties",
        "application*.y*ml": "spring.yaml",
        "database.yml": "rails.yml",
        "*.cnf": "my.cnf",
        "*.py": "django.py",
        "*.php": "php",
        **_ENVIRONMENT,
    },
    "prometheus": {"*.json": "file_sd.json", "*.yml": "file_sd.yml", "*.yaml": "file_sd.yml"},
}
"""The templates of the plugins with several formats, by a pattern for the target. The first match wins."""
_READERS = {"zones": "dnsmasq"} | {
    name: name for name in ("nginx", "haproxy", "keepalived", "logrotate", "prometheus", "rsyslog")
}
"""The service whose syntax a sample writes."""
_NAME_SERVERS = ("unbound", "coredns", "nsd", "named", "bind", "bind9", "knot", "pdns", "powerdns")
_SERVICES = {*_READERS.values(), *_NAME_SERVERS, "httpd", "apache2", "caddy", "syslog-ng"}
_MAIN_FILES = (
    "/etc/dnsmasq.conf",
    "/etc/haproxy/haproxy.cfg",
    "/etc/logrotate.conf",
    "/etc/nginx/nginx.conf",
    "/etc/prometheus/prometheus.yml",
    "/etc/rsyslog.conf",
)
_INCLUDED = {"rsyslog": "/etc/rsyslog.d/*.conf", "logrotate": "/etc/logrotate.d/*"}
"""The files that a service includes, for the plugins that cannot ask it what it has read."""


def source_for(plugin: str, target: str) -> str | None:
    """The plugin's template for a file of this name; None if the name does not tell."""
    path = PurePath(target.lower())
    while True:
        for pattern, template in _TEMPLATES.get(plugin, {}).items():
            if path.match(pattern):
                return f"{plugin}:{template}.j2"
        if not path.suffix:
            return None
        path = path.with_suffix("")  # as in .env.production


def other_reader(sample: str, target: str, unit: str) -> str | None:
    """The service that the target or the unit belongs to, if it cannot read what the sample writes."""
    path = PurePath(target)
    if sample == "environment" and path.match("*.service.d/*.conf"):
        return "systemd"
    if sample == "hosts" and (path.match("dnsmasq.d/*") or path.name == "dnsmasq.conf"):
        return "dnsmasq"
    reader = _READERS.get(sample)
    if reader is None:
        return "unbound" if sample == "hosts" and "unbound" in path.parent.parts else None
    for names in (path.parent.parts, (unit,)):
        services = _SERVICES.intersection(re.split("[.@]", name)[0] for name in names)
        # logrotate has no unit, so any unit is that of a program with a log.
        if services and reader not in services and sample != "logrotate":
            return min(services)
    return None


def doubts(sample: str, target: str, source: str) -> Iterator[str]:
    """Yield comments for a shell: what to check before the agent writes ``target`` from ``source``."""
    if sample in _TEMPLATES and source_for(sample, target) is None:
        yield f"# the name {target} tells no known format; if {source} is wrong, change src in the resource"
    if sample in _READERS and target in _MAIN_FILES:
        yield f"# the agent will replace all of {target}; to keep its settings, choose another --target"
    elif sample in _INCLUDED and not PurePath(target).match(_INCLUDED[sample]):
        yield f"# /etc/{sample}.conf must include {target}; by default it includes {_INCLUDED[sample]}"


def environment_steps(unit: str, target: str, resource_name: str) -> list[str]:
    """Lines for a shell that make the unit read the environment file."""
    folder = f"/etc/systemd/system/{unit}.d"
    # With the dash, the unit can start before the file is there.
    directive = shlex.quote(f"EnvironmentFile=-{target.replace('%', '%%')}")
    drop_in = shlex.quote(f"{folder}/etcd-py-agent-{resource_name}.conf")
    return [
        f"mkdir -p {shlex.quote(folder)}",
        f"printf '[Service]\\n%s\\n' {directive} > {drop_in}",
        "systemctl daemon-reload",
    ]
