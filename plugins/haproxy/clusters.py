"""The backends whose servers are members of a Patroni cluster. Pure.

The leader is a single server with a fixed name, so a failover changes only an address, and needs no reload.
Nothing that Patroni writes makes the file fail.
"""

from __future__ import annotations

import contextlib
import re
from collections.abc import Mapping
from dataclasses import replace

from etcd_agent import View, warn

from ..common import patroni
from ..common.directives import Keys, Table, Values
from ..common.key_reader import host_port
from . import fields

LEADER = "patroni::leader"
"""How the name of a leader's server begins."""
MEMBER = "patroni::"
"""How the name of any member's server begins."""
_NOWHERE = "127.0.0.1:1"
_NO_LEADER = f"{LEADER} {_NOWHERE} weight 1 disabled".encode()
_LEADER_LINE = re.compile(
    rf"(?m)^(backend (\S+)\n(?: .*\n)*?    server )({LEADER}\S* \S+ weight 1(?: disabled)?)".encode()
)
_LEADER_ADDRESS = re.compile(rf"(?m)^(    server {LEADER} )(?:[0-9.]+|\[[0-9a-f:]+\]):[0-9]+ ".encode())
# Patroni checks its members itself. The usual timeouts would end each idle connection within a minute.
_DEFAULTS = {"mode": "tcp", "check": "off", "tunnel_timeout": "24h"}
_BACKEND: Table = {
    name: replace(field, default=_DEFAULTS.get(name, field.default)) for name, field in fields.BACKEND.items()
}


def backend(view: View, keys: Keys, top: str) -> tuple[Values, dict[str, Values]]:
    """Return the values and the servers of a backend with the key ``patroni``. Raises RenderError."""
    values = keys.folder(top, _BACKEND, ["servers"])
    cluster, role = values["patroni"], values.get("role", "leader")
    if view.ls(f"{top}/servers"):
        keys.fail(top, "expected either servers or patroni")
    if values["mode"] != "tcp":
        keys.fail(top, "patroni needs mode tcp")
    for name in ("leader", "members", *["sync"] * (role == "synchronous")):
        if not view.resource.covers(f"{cluster}/{name}"):
            keys.fail(f"{top}/patroni", f"{cluster}/{name} is not among the resource's keys")
    addresses = _addresses(view, top, cluster, role)
    if not addresses:
        return values, {LEADER if role == "leader" else f"{MEMBER}none": _server(_NOWHERE, fields.MAINT)}
    if role != "leader":
        if not view.exists(f"{top}/check"):  # A dead replica keeps its key until its lease ends.
            values["check"] = "tcp"
        return values, {MEMBER + re.sub(r"[\[\]]", "", each): _server(each) for each in addresses}
    # HAProxy does not show the host name of a server, so the server's own name tells that it has moved.
    name = LEADER if fields.is_numeric(addresses[0]) else f"{LEADER}:{addresses[0]}"
    return values, {name: _server(addresses[0])}


def _addresses(view: View, top: str, cluster: str, role: str) -> list[str]:
    """Return the usable addresses of the members with a role, and warn if any is missing."""
    try:
        members = patroni.servers(view, cluster, role)
    except ValueError as error:
        warn(f"{view.absolute(top)}: {error}")
        return []
    found = []
    for host, port in members:
        with contextlib.suppress(ValueError):
            if "%" not in host:
                found.append(host_port(f"[{host}]:{port}" if ":" in host else f"{host}:{port}"))
    if len(found) < len(members):
        warn(f"{view.absolute(top)}: a member of {view.absolute(cluster)} has no usable address")
    return found


def _server(address: str, state: str = fields.READY) -> Values:
    return {"address": address, "weight": 1, "state": state}


def with_last_leaders(files: Mapping[str, bytes], previous: Mapping[str, bytes]) -> dict[str, bytes]:
    """Return the files in which a backend without a leader keeps its last leader.

    A primary may serve without its key: in Patroni's failsafe mode, or while Patroni is paused and stopped.
    """
    return {
        dest: _with_last_leaders(content, previous.get(dest, b""))
        for dest, content in files.items()
        if _NO_LEADER in content
    }


def _with_last_leaders(content: bytes, before: bytes) -> bytes:
    last: dict[bytes, bytes] = {name: server for _, name, server in _LEADER_LINE.findall(before)}

    def kept(found: re.Match[bytes]) -> bytes:
        head, name, server = found.groups()
        return head + (last.get(name, server) if server == _NO_LEADER else server)

    return _LEADER_LINE.sub(kept, content)


def without_leaders(content: bytes) -> bytes:
    """Return a file without the numeric addresses of its leaders."""
    return _LEADER_ADDRESS.sub(rb"\1", content)


def urgent_keys(view: View) -> list[str]:
    """Return the patterns of Patroni's keys, for each cluster that a backend names."""
    named = (key for key in view.keys() if re.fullmatch("/backends/[^/]+/patroni", key))  # noqa: SIM118
    tops = {view.get_bytes(key).decode(errors="replace").strip() for key in named}
    return [
        pattern
        for top in sorted(filter(fields.CLUSTER.fullmatch, tops))
        for pattern in patroni.urgent_keys(view.resource, top)
    ]
