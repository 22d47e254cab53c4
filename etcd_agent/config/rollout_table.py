"""Reads ``[rollout]``: that of agent.toml, and that of a resource, which overrides some of it."""

from __future__ import annotations

import re
from dataclasses import replace
from typing import Any, NamedTuple

from etcd_agent.config import converters
from etcd_agent.config import toml_table as tables
from etcd_agent.config.toml_table import Table
from etcd_agent.model.settings import Rollout, Wave
from etcd_fleet.protocol.group_policy import with_stated
from etcd_fleet.protocol.policy import check_waves

_MOST = 10**6
_AMOUNT = re.compile(r"([1-9][0-9]{0,6})|(100|[1-9][0-9]?) ?%")
_NUMBER = {"type": "integer", "minimum": 1, "maximum": _MOST}
_AMOUNTS = [_NUMBER, {"type": "string", "pattern": f"^({_AMOUNT.pattern})$"}]


def group_settings(table: Table, labels: dict[str, str]) -> Rollout:
    """``[rollout]`` of agent.toml."""
    default = Rollout()
    canary = table.take("canary", _canary, None) or ()
    spread = table.take("spread", tables.string, "")
    if spread and spread not in labels:
        known = ", ".join(labels) or "none"
        raise table.error(
            f"rollout.spread: expected a label of [host], not {spread!r}; known: {known}", "spread"
        )
    own = Rollout(
        group=table.take("group", lambda value: _group(value, labels), ""),
        canary=canary if isinstance(canary, tuple) else (),
        canaries=canary if isinstance(canary, int) else 0,
        spread=spread,
        pause_templates=True,
        prefix=table.take("prefix", tables.key_path, default.prefix),
        last_good_prefix=table.take("last_good_prefix", tables.key_path, default.last_good_prefix),
    )
    return _shared(table, own)


def resource_settings(table: Table, default: Rollout) -> Rollout:
    """``[rollout]`` of a resource file. ``urgent = true`` takes the resource out of the group."""
    urgent = table.take("urgent", _urgent, None)
    rollout = _shared(table, default)
    if urgent is True:
        return Rollout(auto_urgent=rollout.auto_urgent)
    return replace(rollout, urgent=urgent or ())


def _shared(table: Table, default: Rollout) -> Rollout:
    given: int | _Amount = default.max_concurrent
    limit = table.take("max_concurrent", _limit, given)
    rollout = replace(
        default,
        bake_s=table.take("bake", tables.duration, default.bake_s),
        max_failures=table.take("max_failures", tables.integer(0, _MOST), default.max_failures),
        lease_ttl_s=table.take("lease_ttl", converters.ttl, default.lease_ttl_s),
        waves=table.take("waves", _waves, default.waves),
        deadline_s=table.take("deadline", converters.positive_duration, default.deadline_s),
        on_failure=table.take("on_failure", tables.choice("halt", "undo"), default.on_failure),
        pause_templates=table.take("pause_templates", tables.boolean, default.pause_templates),
        auto_urgent=table.take("auto_urgent", tables.boolean, default.auto_urgent),
    )
    if isinstance(limit, _Amount):
        rollout = replace(rollout, max_concurrent=1, concurrent_percent=limit.hosts)
    elif "max_concurrent" in table:
        rollout = replace(rollout, max_concurrent=limit, concurrent_percent=0)
    table.finish()
    return with_stated(rollout, table.raw)


class _Amount(NamedTuple):
    """A number of hosts, or a share of them."""

    hosts: int
    is_percent: bool


def _amount(value: Any) -> _Amount:
    match = _AMOUNT.fullmatch(str(value)) if type(value) in (int, str) else None
    if match is None or int(match[1] or 1) > _MOST:
        found = tables.describe(value)
        raise ValueError(f'expected an integer from 1 to {_MOST}, or a share such as "10%", not {found}')
    return _Amount(int(match[1] or match[2]), is_percent=match[2] is not None)


@tables.accepts(anyOf=_AMOUNTS)
def _limit(value: Any) -> int | _Amount:
    amount = _amount(value)
    return amount if amount.is_percent else amount.hosts


@tables.accepts(type="array", items={"anyOf": [*_AMOUNTS, {"type": "object", "required": ["hosts"]}]})
def _waves(value: Any) -> tuple[Wave, ...]:
    if not isinstance(value, list):
        raise ValueError(f'expected a list such as ["1", "10%", "100%"], not {tables.describe(value)}')
    waves = tuple(map(_wave, value))
    check_waves(waves)
    return waves


def _wave(value: Any) -> Wave:
    if not isinstance(value, dict):
        return Wave(*_amount(value))
    if unknown := value.keys() - {"hosts", "bake", "pause"}:
        raise ValueError(f"unknown key {min(unknown)!r} in a wave; known here: bake, hosts, pause")
    if "hosts" not in value:
        raise ValueError('expected hosts in each wave, as in { hosts = "10%", bake = "5m" }')
    bake_s = tables.duration(value["bake"]) if "bake" in value else None
    return Wave(*_amount(value["hosts"]), bake_s=bake_s, pause=tables.boolean(value.get("pause", False)))


@tables.accepts(anyOf=[{**_NUMBER, "minimum": 0}, tables.schema_of(tables.strings)])
def _canary(value: Any) -> tuple[str, ...] | int:
    if type(value) is int:
        return tables.integer(0, _MOST)(value)
    if not isinstance(value, list):
        raise ValueError(f"expected a list of strings, or a number of hosts, not {tables.describe(value)}")
    return tables.strings(value)


@tables.accepts(anyOf=[{"type": "boolean"}, tables.schema_of(tables.strings)])
def _urgent(value: Any) -> tuple[str, ...] | bool:
    if isinstance(value, bool):
        return value
    keys = tuple(map(tables.key_path, tables.strings(value)))
    if "" in keys:
        raise ValueError('expected keys such as "/services"; for all keys write urgent = true')
    return keys


def _group(value: Any, labels: dict[str, str]) -> str:
    """A name; ``%{role}`` stands for the host's label ``role``."""

    def label(match: re.Match[str]) -> str:
        if match[1] not in labels:
            raise ValueError(
                f"expected a label of [host], not {match[0]!r}; known: {', '.join(labels) or 'none'}"
            )
        return labels[match[1]]

    return converters.name(re.sub(r"%\{([^}]*)\}", label, tables.string(value)))
