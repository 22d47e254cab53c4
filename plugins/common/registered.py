"""Reads the instances of a service: keys that people put, and keys that programs register. Pure.

The agent's ``[service]`` and ``etcd_client.registry`` write ``{"Op":0,"Addr":"host:port","Metadata":...}``
under any ID. A registration is not written for one reader, so it must not make a resource fail: an ID becomes
a name that every service accepts, metadata that does not fit is ignored, and an instance without a usable
address is left out with a warning. So is any other key in the folder of services, which many programs share.
"""

from __future__ import annotations

import contextlib
import glob
import hashlib
import re
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass, replace
from functools import lru_cache
from typing import Any

from etcd_agent import RenderError, Resource, Table, View, tables, warn
from etcd_client import registry
from etcd_client._discovery import drain, formats

from . import urgent
from .key_reader import NAME, Reader, host_port

SETTING = "services"
_MOST_REASON = 200  # characters: it may quote the value
_PLAIN_ID = re.compile(r"[A-Za-z0-9][A-Za-z0-9_.:-]{0,99}")
# Each pass reads all registrations several times, and few of them have changed.
_parse = lru_cache(maxsize=1 << 13)(registry.parse)
_host_port = lru_cache(maxsize=1 << 13)(host_port)


@dataclass(frozen=True, slots=True)
class Instance:
    """``fields`` are unchecked. A registration has only the field "address", and ``metadata`` is not None."""

    key: str
    fields: Mapping[str, Any]
    metadata: Mapping[str, Any] | None = None
    is_drained: bool = False

    def weighted(self, most: int) -> dict[str, Any]:
        """The fields, with the metadata ``weight`` reduced to ``most``, or the weight 0 if it is drained."""
        weight = 0 if self.is_drained else formats.weight_of(self.metadata or {})
        return dict(self.fields) if weight is None else {**self.fields, "weight": min(weight, most)}


@dataclass(frozen=True, slots=True)
class Registrations:
    """The absolute key of each registered address, and the addresses that are drained."""

    keys: Mapping[str, str]
    drained: frozenset[str]


def registrations(view: View, plugin: str) -> Registrations:
    """Find the registered and the drained addresses among all keys, whichever template reads them."""
    instances = Instances(view, plugin)
    marks = drain.marks_in(
        (key, view.get_bytes(key).decode(errors="replace"))
        for key in filter(drain.is_mark, view.keys())
        if not key.endswith("/")
    )
    keys, drained = {}, set()
    for key in view.keys():  # noqa: SIM118 (View is no dict)
        with contextlib.suppress(ValueError, RenderError):  # Most keys name no server.
            is_registered = instances.is_of_program(key)
            if not is_registered and not marks:
                continue
            address = instances.address_in(key)
            if drain.is_drained(key, address, marks):
                drained.add(_host_port(str(address)))
            elif is_registered:
                keys[_host_port(str(address))] = view.absolute(key)
    return Registrations(keys, frozenset(drained))


def urgent_keys(resource: Resource, plugin: str, tops: Iterable[str], names: str = "") -> list[str] | None:
    """Answer ``agent_urgent_keys`` with the folder of services and the marks of drained instances.

    ``tops`` are patterns of the plugin's own folders of instances, such as "/upstreams/*/servers".
    ``names`` is a pattern of the services' names, if people's keys lie in their folder too.
    """
    if resource.settings(plugin) is None or resource.has_whole_files:
        return None
    # The mark lies beside the last part of the ID, and an ID may be HOST/PORT.
    patterns = [f"{top}{deeper}/{drain.FOLDER}" for top in tops for deeper in ("", "/*")]
    if folder := glob.escape(_folder(resource, plugin)):
        patterns.append(f"{folder}/{names}" if names else folder)
    return urgent.absolute(resource, patterns)


def _folder(resource: Resource, plugin: str) -> str:
    return str((resource.settings(plugin) or {}).get(SETTING, "")).rstrip("/")


def setting(table: Table, resource: Resource) -> str:
    """The setting ``services``: the folder whose children are services; "" for none. Raises ConfigError."""

    def convert(value: Any) -> str:
        folder = tables.string(value).rstrip("/")
        if value and not folder.startswith("/"):
            raise ValueError(f'expected a key such as "/services", not {tables.describe(value)}')
        below = any(key.startswith(f"{folder}/") for key in resource.visible_keys)
        if folder and not below and not resource.covers(folder):
            raise ValueError(f"{folder} is not watched; add it to the resource's keys")
        return folder

    return table.take(SETTING, convert, "")


class Instances(Reader):
    """The instances that one plugin sees. Each method raises a RenderError that names the key."""

    def __init__(self, view: View, plugin: str) -> None:
        super().__init__(view)
        self.folder = _folder(view.resource, plugin)

    def services(self) -> list[str]:
        """The names in the folder of the setting ``services``."""
        return list(filter(NAME.fullmatch, self._view.lsdir(self.folder))) if self.folder else []

    def watches(self, top: str, service: str) -> bool:
        """Whether the resource would see an instance below ``top``, or one of the service."""
        return any(map(self._view.resource.covers, self._tops(top, service)))

    def of(self, top: str, service: str = "") -> dict[str, Instance]:
        """The instances below ``top`` and those of the service, by name. One below ``top`` comes first."""
        found: dict[str, Instance] = {}
        folders = list(filter(self._view.resource.covers, self._tops(top, service)))
        marks = [mark for folder in folders for mark in self._marks(folder)]
        for folder in folders:
            for instance in self._own(top) if folder == top else self._shared(folder):
                identifier = instance.key[len(folder) + 1 :]
                is_drained = drain.is_drained(identifier, instance.fields.get("address"), marks)
                found.setdefault(
                    _name(identifier), replace(instance, is_drained=True) if is_drained else instance
                )
        return found

    def _marks(self, folder: str) -> list[drain.Mark]:
        """The marks of the drained instances below ``folder``, relative to it."""
        keys = filter(drain.is_mark, self._view.keys(f"{folder}/"))
        return drain.marks_in(
            (key[len(folder) + 1 :], self._view.get_bytes(key).decode(errors="replace"))
            for key in keys
            if not key.endswith("/")
        )

    def _tops(self, top: str, service: str) -> list[str]:
        return list(filter(None, (top, self.folder and service and f"{self.folder}/{service}")))

    def _own(self, top: str) -> Iterator[Instance]:
        """The ID of a registration may contain "/". Another key at that depth is a misplaced field."""
        if self._view.exists(top):
            self.fail(top, "expected one key below it for each instance, and no value here")
        for key in self._below(top):
            name, slash, _ = key[len(top) + 1 :].partition("/")
            if not key.endswith("/") and self.is_registration(key):
                yield from self.registered(key)
            elif slash or not name:
                self.fail(f"{top}/{name}", "expected one value here and no keys below it")
            else:
                yield Instance(key, self.fields(key, "address"))

    def _shared(self, top: str) -> Iterator[Instance]:
        if self._view.exists(top):
            self._leave_out(top, "expected one key below it for each instance, and no value here")
        for key in self._below(top):
            yield from self.registered(key)

    def _below(self, top: str) -> list[str]:
        return [key for key in self._view.keys(f"{top}/") if not drain.is_mark(key)]

    def is_registration(self, key: str) -> bool:
        return "Addr" in self.fields(key, "address")

    def is_of_program(self, key: str) -> bool:
        """Whether a key has a lease, lies in the folder of services, or has the form of a registration."""
        if self.folder and key.startswith(f"{self.folder}/"):
            return True
        may_be_one = b'"Addr"' in self._view.get_bytes(key)  # That spares parsing all other values.
        return self._view.has_lease(key) or (may_be_one and self.is_registration(key))

    def address_in(self, key: str) -> Any:
        """The address of a registration or of a server's key. Raises ValueError or RenderError."""
        try:
            return _parse(key, self._view.getv(key), has_lease=self._view.has_lease(key)).address
        except ValueError:
            return self.fields(key, "address").get("address")

    def registered(self, key: str) -> Iterator[Instance]:
        """The instance that the key registers; none if it has no usable address."""
        try:
            endpoint = _parse(key, self._view.getv(key), has_lease=self._view.has_lease(key))
            if "%" in _host_port(endpoint.address):
                raise ValueError("expected an address without %: an interface has no meaning on other hosts")
        except (ValueError, RenderError) as error:
            self._leave_out(key, str(error))
        else:
            yield Instance(key, {"address": endpoint.address}, endpoint.metadata)

    def _leave_out(self, key: str, reason: str) -> None:
        warn(f"key {self._view.absolute(key)} is left out: {reason[:_MOST_REASON]}")


def _name(identifier: str) -> str:
    """The ID if HAProxy takes it as a name. Otherwise a hash keeps different IDs apart."""
    if _PLAIN_ID.fullmatch(identifier):
        return identifier
    digest = hashlib.sha256(identifier.encode(errors="surrogateescape")).hexdigest()[:12]
    return "_".join([*re.findall(r"[A-Za-z0-9]+", identifier[:60]), digest])
