"""Reads the instances of a service: keys that people put, and keys that programs register. Pure.

The agent's ``[service]`` and ``etcd_client.registry`` write ``{"Op":0,"Addr":"host:port","Metadata":...}``
under any ID. A registration is not written for one reader, so it must not make a resource fail: an ID becomes
a name that every service accepts, metadata that does not fit is ignored, and an instance without a usable
address is left out with a warning. So is any other key in the folder of services, which many programs share.
"""

from __future__ import annotations

import hashlib
import re
from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from typing import Any

from etcd_agent import RenderError, Resource, Table, View, tables, warn
from etcd_client import registry

from .key_reader import NAME, Reader, host_port

SETTING = "services"
_MOST_REASON = 200  # characters: it may quote the value
_PLAIN_ID = re.compile(r"[A-Za-z0-9][A-Za-z0-9_.:-]{0,99}")
_NUMBER = re.compile(r"\s*([0-9]{1,18})(?:\.0*)?\s*")


@dataclass(frozen=True, slots=True)
class Instance:
    """``fields`` are unchecked. A registration has only the field "address", and ``metadata`` is not None."""

    key: str
    fields: Mapping[str, Any]
    metadata: Mapping[str, Any] | None = None

    def weighted(self, most: int) -> dict[str, Any]:
        """The fields, and the metadata ``weight`` if it is a whole number, reduced to ``most``."""
        number = _NUMBER.fullmatch(str((self.metadata or {}).get("weight")))
        return {**self.fields, "weight": min(int(number[1]), most)} if number else dict(self.fields)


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
        self.folder: str = (view.resource.settings(plugin) or {}).get(SETTING, "").rstrip("/")

    def services(self) -> list[str]:
        """The names in the folder of the setting ``services``."""
        return list(filter(NAME.fullmatch, self._view.lsdir(self.folder))) if self.folder else []

    def watches(self, top: str, service: str) -> bool:
        """Whether the resource would see an instance below ``top``, or one of the service."""
        return any(map(self._view.resource.covers, self._tops(top, service)))

    def of(self, top: str, service: str = "") -> dict[str, Instance]:
        """The instances below ``top`` and those of the service, by name. One below ``top`` comes first."""
        found: dict[str, Instance] = {}
        for each in filter(self._view.resource.covers, self._tops(top, service)):
            for instance in self._own(top) if each == top else self._shared(each):
                found.setdefault(_name(instance.key[len(each) + 1 :]), instance)
        return found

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
        return self._view.keys(f"{top}/")

    def is_registration(self, key: str) -> bool:
        return "Addr" in self.fields(key, "address")

    def registered(self, key: str) -> Iterator[Instance]:
        """The instance that the key registers; none if it has no usable address."""
        try:
            endpoint = registry.parse(key, self._view.getv(key))
            if "%" in host_port(endpoint.address):
                raise ValueError("expected an address without %: an interface has no meaning on other hosts")
        except (ValueError, RecursionError, RenderError) as error:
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
