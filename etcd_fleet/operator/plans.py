"""Asks the hosts what a change would do to their files. etcd_agent/fleet/plans.py answers."""

from __future__ import annotations

import json
import time
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import dataclass
from typing import NamedTuple
from urllib.parse import unquote

from etcd_client import Client, EtcdError
from etcd_client.types import base64_text, to_bytes
from etcd_fleet.operator.errors import needing
from etcd_fleet.operator.queries import read_hosts
from etcd_fleet.operator.stored_keys import Values
from etcd_fleet.operator.waiting import Patience
from etcd_fleet.protocol.codec import load
from etcd_fleet.protocol.entries import key_text
from etcd_fleet.protocol.reports import keys_read

_ANSWER_S = 30


@dataclass(frozen=True, slots=True)
class ResourcePlan:
    """What a host would change for one resource, or why it would refuse that."""

    name: str = ""
    diff: str = ""
    error: str = ""


@dataclass(frozen=True, slots=True)
class Answer:
    """One host's answer."""

    resources: tuple[ResourcePlan, ...] = ()


class Plans(NamedTuple):
    """The answers by host, and the reason of each running host that reads the keys and has given none."""

    answers: Mapping[str, Answer]
    silent: Mapping[str, str]


def request_for(values: Values) -> dict[str, object]:
    """Return the request for these values. That for one put has the form that all releases answer."""
    changes: list[dict[str, object]] = [
        {"key": base64_text(to_bytes(key)), "value": None if value is None else base64_text(value)}
        for key, value in values.items()
    ]
    return changes[0] if len(changes) == 1 and None not in values.values() else {"changes": changes}


def ask_hosts(client: Client, agents_prefix: str, values: Values, request: Mapping[str, object]) -> Plans:
    """Send the request, and wait for each host that reports to read the keys and to answer requests."""
    hosts = read_hosts(client, f"{agents_prefix}/status")
    readers = {
        host.name: bool(host.about and host.about.get("plans"))
        for host in hosts
        if any(keys_read(report, values) for report in host.resources.values())
    }
    awaited = {name for name, answers_plans in readers.items() if answers_plans}
    answers: dict[str, Answer] = {}
    if awaited or not hosts:  # Hosts without reports can answer too.
        answers = _collect(client, f"{agents_prefix}/plan", request, awaited)
    if awaited - answers.keys():  # A host learns only from a request that it may not write its answer.
        hosts = read_hosts(client, f"{agents_prefix}/status")
    about = {host.name: host.about for host in hosts}
    silent = sorted(readers.keys() - answers.keys())
    return Plans(answers, {name: _why_silent(about.get(name)) for name in silent})


def _why_silent(about: Mapping[str, object] | None) -> str:
    if not about:
        return "the agent has stopped"
    if not about.get("plans"):
        return "[plan] is not enabled in agent.toml"
    return str(about.get("plans_error") or f"{_ANSWER_S} s have passed; see `journalctl -u etcd-py-agent`")


def _collect(
    client: Client, prefix: str, request: Mapping[str, object], awaited: set[str]
) -> dict[str, Answer]:
    """Return the answers once all awaited hosts have given theirs, or when the time is up."""
    answers: dict[str, Answer] = {}
    lease, folder = client.lease(2 * _ANSWER_S), f"{prefix}/answer/"
    own_id = f"{lease.lease_id:x}"
    try:
        with needing(f"write {prefix}/request/, and read {folder}", "--plans"):
            revision = client.put(f"{prefix}/request/{own_id}", json.dumps(request), lease=lease).revision
            ends_at, patience = time.monotonic() + _ANSWER_S, Patience()
            while not (awaited and awaited <= answers.keys()) and time.monotonic() < ends_at:
                patience.sleep()
                found = client.get_prefix(folder, min_mod_revision=revision + 1)
                revision = found.revision
                for kv in found.kvs:
                    host, _, request_id = key_text(kv.key).removeprefix(folder).partition("/")
                    if request_id == own_id and (answer := load(Answer, kv.value)).resources:
                        answers[unquote(host)] = answer
    finally:
        with suppress(EtcdError):  # It expires.
            lease.revoke()
    return answers
