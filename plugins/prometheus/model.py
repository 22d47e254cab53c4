"""Prometheus's targets and their labels, read from keys, and the groups of a ``file_sd`` file. Pure."""

from __future__ import annotations

import json
import re
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any

from etcd_agent import View

from ..common.key_reader import host_port, shown
from ..common.registered import Instance, Instances

PLUGIN = "prometheus"
# A valid name of a label (its data model, "Metric names and labels").
LABEL = re.compile(r"[a-zA-Z_][a-zA-Z0-9_]*")
_HOST_AND_PORT = re.compile(r"(?:\[.*\]|[^:/]*):[^:/]*")
_PROBED = re.compile(r'[^\s"]+')


@dataclass(frozen=True, slots=True, order=True)
class Target:
    """``labels`` as sorted pairs."""

    labels: tuple[tuple[str, str], ...]
    address: str


def targets(view: View, job: str, common: Mapping[str, str]) -> tuple[Target, ...]:
    """The targets of ``job`` ("" means all jobs, each with a label job). RenderError names the wrong key."""
    reader = _Reader(view, PLUGIN)
    jobs = [job] if job else sorted({*reader.children("/targets"), *reader.services()})
    found: dict[Target, Instance] = {}
    for name in jobs:
        more = {**common} if job else {**common, "job": name}
        for instance in reader.of(f"/targets/{name}", name).values():
            for target in reader.targets(instance, more):
                # A program that restarts under a new ID is registered twice until its old lease ends.
                if target in found and instance.metadata is None and found[target].metadata is None:
                    reader.fail(instance.key, f"{target.address} is there already, by {found[target].key}")
                found[target] = instance
    return tuple(sorted(found))


class _Reader(Instances):
    def targets(self, instance: Instance, common: Mapping[str, str]) -> list[Target]:
        key, fields = instance.key, instance.fields
        self.names(key, fields, ("address", "targets", "labels"))
        if ("address" in fields) == ("targets" in fields):
            self.fail(key, "expected an address, or targets, a list of them")
        addresses: list[str]
        if "address" in fields:
            addresses = [self.field(key, fields, "address", _target)]
        else:
            addresses = self.field(key, fields, "targets", _addresses)
        labels = {**_metadata_labels(instance), **common, **self.field(key, fields, "labels", labels_of, {})}
        return [Target(tuple(sorted(labels.items())), address) for address in addresses]


def _metadata_labels(instance: Instance) -> dict[str, str]:
    """Texts and numbers whose names are labels, but not those that control the scrape or name its target."""
    return {
        name: value if isinstance(value, str) else json.dumps(value)
        for name, value in (instance.metadata or {}).items()
        if LABEL.fullmatch(name) and not name.startswith("__") and name not in ("job", "instance")
        if isinstance(value, int | float) or (isinstance(value, str) and value.isprintable())
    }


def _addresses(value: Any) -> list[str]:
    if not isinstance(value, list) or not value:
        raise ValueError(f"expected a list of addresses, not {shown(value)}")
    return list(map(_target, value))


def _target(value: Any) -> str:
    """Check a target. Exporters that probe, such as blackbox and SNMP, take URLs and names without a port."""
    if isinstance(value, str) and _HOST_AND_PORT.fullmatch(value):
        return host_port(value)
    if not isinstance(value, str) or not value.isprintable() or not _PROBED.fullmatch(value):
        raise ValueError(f"expected host:port, a host or a URL, not {shown(value)}")
    return value


def labels_of(value: Any) -> dict[str, str]:
    """``{"name": "value"}``, checked."""
    if not isinstance(value, Mapping):
        raise ValueError(f"expected an object of names and values, not {shown(value)}")
    for name, text in value.items():
        if not isinstance(name, str) or not LABEL.fullmatch(name):
            raise ValueError(f"expected the name of a label, not {shown(name)}")
        if not isinstance(text, str):
            raise ValueError(f"{name}: expected a string, not {shown(text)}")
    return dict(value)


def groups(found: tuple[Target, ...]) -> list[dict[str, Any]]:
    """The structure of file_sd: targets with the same labels in one group."""
    made: dict[tuple[tuple[str, str], ...], list[str]] = {}
    for target in found:
        made.setdefault(target.labels, []).append(target.address)
    return [
        {"targets": addresses, **({"labels": dict(labels)} if labels else {})}
        for labels, addresses in made.items()
    ]


def to_json(found: tuple[Target, ...]) -> str:
    return json.dumps(groups(found), indent=2, ensure_ascii=False) + "\n"


def to_yaml(found: tuple[Target, ...]) -> str:
    from etcd_common.textfiles.yaml_text import dump_yaml  # slow to import

    return dump_yaml(groups(found))


def addresses_of(text: str) -> list[str] | None:
    """The addresses in a file of this plugin, JSON or YAML (JSON is YAML); None for another file."""
    import yaml  # slow to import

    try:
        data = yaml.safe_load(text)
        return sorted({address for group in data for address in group["targets"]})
    except (yaml.YAMLError, TypeError, KeyError):
        return None


def missing(api: Mapping[str, Any], path: str, wanted: list[str]) -> list[str]:
    """The addresses from the file ``path`` that Prometheus does not have, by its API ``/api/v1/targets``."""
    data = api.get("data", {})
    known = {
        each.get("discoveredLabels", {}).get("__address__")
        for each in (*data.get("activeTargets", ()), *data.get("droppedTargets", ()))
        if each.get("discoveredLabels", {}).get("__meta_filepath") == path
    }
    return [address for address in wanted if address not in known]
