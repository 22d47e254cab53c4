"""A real nginx or HAProxy that the agent's applier configures from keys, within the test's process."""

from __future__ import annotations

import glob
import json
import socket
import ssl
import subprocess
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from dataclasses import replace
from pathlib import Path
from typing import Any

from etcd_agent.apply.preview import Change, Preview, preview_of
from etcd_agent.apply.service.probe_memory import ProbeMemory
from etcd_agent.config.agent_file import load
from etcd_agent.daemon.passes import applier_of
from etcd_agent.model.results import PassOutcome
from tests.limits import with_agent_limits
from tests.plugin_load import NGINX, TEMPORARY
from tests.plugin_support import ended, plugin_module, snapshot_of
from tests.servers import free_ports
from tests.tls import Issuer
from tests.unit.agent.support import write_tree
from tests.waiting import wait_until
from tests.web_origin import Origin

HAPROXY = "/usr/sbin/haproxy"
# Missing where nginx has the module built in.
LOAD_STREAM = "".join(
    f"load_module {path};\n" for path in glob.glob("/usr/lib*/nginx/modules/ngx_stream_module.so")[:1]
)


class Site:
    """``ports`` are free for keys; the proxy listens on the first. ``a`` and ``b`` are origins."""

    def __init__(self, plugin: str, folder: Path) -> None:
        self.plugin = plugin
        self.folder = folder
        self.ports = free_ports(3)
        self.addresses = [f"127.0.0.1:{port}" for port in self.ports]
        self.port, self.address = self.ports[0], self.addresses[0]
        self.issuer = Issuer(folder)
        self.origins = [Origin("a"), Origin("b")]
        self.a, self.b = self.origins
        self._keys: dict[str, str] = {}
        self._revision = 0
        self._process: subprocess.Popen[bytes] | None = None
        for name in ("conf.d", "certificates", "maps", "logs", "caches", "temp"):
            (folder / name).mkdir()

    def secure_origin(self, name: str, hosts: tuple[str, ...], *, clients: bool = False) -> Origin:
        """An origin with TLS; with ``clients`` it requires their certificates."""
        context = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH, cafile=self.issuer.ca)
        context.load_cert_chain(*self.issuer.issue(name, hosts=hosts))
        context.verify_mode = ssl.CERT_REQUIRED if clients else ssl.CERT_NONE
        self.origins.append(Origin(name, context))
        return self.origins[-1]

    def pem(self, name: str, *hosts: str) -> str:
        """A new certificate and its key."""
        return "".join(
            Path(each).read_text() for each in self.issuer.issue(name, hosts=hosts or ("localhost",))
        )

    def start(self, keys: Mapping[str, Any], settings: str = "") -> None:
        """Apply the keys (see ``flat``), with the service's check, and start the service."""
        sensitive = any(key.startswith("/certificates") for key in keys)
        main, resource, command = (_nginx if self.plugin == "nginx" else _haproxy)(self.folder)
        certificates = _CERTIFICATES.format(plugin=self.plugin, folder=self.folder) * sensitive
        write_tree(
            self.folder,
            {
                "main.conf": main,
                "agent/agent.toml": with_agent_limits(
                    f'state_dir = "{self.folder}/state"\nruntime_dir = "{self.folder}/run"\n'
                ),
                "agent/conf.d/site.toml": f'[resource]\nkeys = ["/"]\n{certificates}{resource}{settings}',
            },
        )
        config = load(str(self.folder / "agent/agent.toml"))
        self._applier, (self._resource,) = applier_of(config), config.resources
        assert self._applier.mistakes(self._resource) == []  # as by check-config
        self.change(keys)
        with (self.folder / "log").open("ab") as log:
            self._process = subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=log, stderr=log)
        wait_until(self._runs, (self.folder / "log").read_text)

    def change(self, keys: Mapping[str, Any]) -> PassOutcome:
        """Apply more keys; None deletes one. Raises the applier's errors, and then forgets these keys."""
        merged = {key: value for key, value in {**self._keys, **flat(keys)}.items() if value != "null"}
        self._revision += 1
        outcome = self._applier.run(self._resource, replace(snapshot_of(merged), revision=self._revision))
        assert not outcome.error, outcome.error
        self._keys = merged
        return outcome

    def plan_through_store(self, keys: Mapping[str, Any]) -> Preview:
        """What the host answers to ``--check``."""
        change = Change({key: value.encode() for key, value in flat(keys).items()})
        stored = snapshot_of(self._keys)
        return preview_of(
            self._applier, self._resource, lambda _: stored, change, through_store=ProbeMemory()
        )

    def check_health(self) -> PassOutcome:
        """What the host does before a promotion."""
        return self._applier._dry_runs.check_health(self._resource)

    def _runs(self) -> bool:
        """Whether a worker answers. No port of the keys is used, because limits would count that."""
        assert self._process is not None and self._process.poll() is None, (self.folder / "log").read_text()
        with socket.socket(socket.AF_UNIX) as probe:
            if probe.connect_ex(f"{self.folder}/admin.sock"):
                return False
            probe.sendall(b"GET /\r\n")
            return bool(probe.recv(1))

    def close(self) -> None:
        for origin in self.origins:
            origin.close()
        if self._process is not None:
            ended([self._process])
            self._applier.stop()


@contextmanager
def site_of(plugin: str, folder: Path) -> Iterator[Site]:
    site = Site(plugin, folder)
    try:
        yield site
    finally:
        site.close()


def flat(keys: Mapping[str, Any]) -> dict[str, str]:
    """A key that ends in "/" has a mapping of the keys below it. Each value but a string becomes JSON."""
    found: dict[str, str] = {}
    for key, value in keys.items():
        if key.endswith("/"):
            found |= flat({key + name: each for name, each in value.items()})
        else:
            found[key] = value if isinstance(value, str) else json.dumps(value)
    return found


def field_names(plugin: str) -> set[str]:
    """The names in all tables of the plugin's keys and fields."""
    kind = plugin_module("common.directives").Field
    tables = [each for each in vars(plugin_module(f"{plugin}.fields")).values() if isinstance(each, dict)]
    return {name for table in tables for name, field in table.items() if isinstance(field, kind)}


_CERTIFICATES = """
[[template]]
src = "{plugin}:certificate.pem.j2"
for_each = "/certificates/*"
dest = "{folder}/certificates/{{{{ item.name }}}}.pem"
sensitive = true
prune = true
"""


def _nginx(folder: Path) -> tuple[str, str, list[str]]:
    """The main file, the rest of the resource file, and the command."""
    temporary = "".join(f"{name}_temp_path {folder}/temp;\n" for name in TEMPORARY)
    main = f"""{LOAD_STREAM}daemon off; user root; pid {folder}/pid; error_log stderr;
events {{}}
stream {{ include conf.d/stream; }}
http {{
access_log off; types {{ text/html html; text/css css; }}
{temporary}server {{ listen unix:{folder}/admin.sock; return 404; }}
include conf.d/http;
}}
"""
    resource = f"""
[[template]]
src = "nginx:http.conf.j2"
dest = "{folder}/conf.d/http"
[[template]]
src = "nginx:stream.conf.j2"
dest = "{folder}/conf.d/stream"
[plugins.nginx]
conf = "{folder}/main.conf"
prefix = "{folder}"
pid = "{folder}/pid"
certificates = "{folder}/certificates"
caches = "{folder}/caches"
logs = "{folder}/logs"
"""
    return main, resource, [NGINX, "-p", str(folder), "-c", f"{folder}/main.conf", "-e", "stderr"]


def _haproxy(folder: Path) -> tuple[str, str, list[str]]:
    main = f"""global
    stats socket {folder}/admin.sock mode 600 level admin expose-fd listeners
    log stdout format raw local0
    maxconn 200
    nbthread 1
    setenv SECRET of-the-host
"""
    resource = f"""
[[template]]
src = "haproxy:haproxy.cfg.j2"
dest = "{folder}/conf.d/keys.cfg"
[[template]]
src = "haproxy:map.j2"
for_each = "/maps/*"
dest = "{folder}/maps/{{{{ item.name }}}}.map"
prune = true
[plugins.haproxy]
conf = ["{folder}/main.conf", "{folder}/conf.d"]
socket = "{folder}/admin.sock"
master_socket = "{folder}/master.sock"
pid = "{folder}/pid"
certificates = "{folder}/certificates"
maps = "{folder}/maps"
"""
    files = ["-f", f"{folder}/main.conf", "-f", f"{folder}/conf.d"]
    return main, resource, [HAPROXY, "-W", "-S", f"{folder}/master.sock", "-p", f"{folder}/pid", *files]
