"""Asks the hosts what a change would do to their files. etcd_agent/fleet/plans.py answers."""

from __future__ import annotations

import json
import time
from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from dataclasses import asdict, dataclass, field
from typing import NamedTuple
from urllib.parse import unquote

from etcd_client import Client, EtcdError, InvalidArgument, Lease, PermissionDenied, TooManyRequests
from etcd_client.types import base64_text, to_bytes
from etcd_common.display.sizes import size
from etcd_fleet.operator.errors import NotApplicable, needing
from etcd_fleet.operator.queries import read_hosts
from etcd_fleet.operator.stored_keys import Values
from etcd_fleet.operator.waiting import Patience
from etcd_fleet.protocol.codec import load
from etcd_fleet.protocol.codes import State
from etcd_fleet.protocol.entries import key_text
from etcd_fleet.protocol.exclusion import Exclusion
from etcd_fleet.protocol.paths import PLAN_PARTS, plan_part, plan_requests
from etcd_fleet.protocol.reports import HostReports, is_of_v2, keys_read

_ANSWER_S = 30
_DENIED = "this user may not ask them; an administrator runs `etcd-pyctl grant USER --plans`"


@dataclass(frozen=True, slots=True)
class ResourcePlan:
    """What a host would change for one resource, or why it would refuse that."""

    name: str = ""
    diff: str = ""
    error: str = ""
    fails_anyway: bool = False
    """The host fails in the same way without the change."""
    by_hand: tuple[str, ...] | None = None
    """A line for each whole file that was edited or added on the host; None if the host has not looked."""


@dataclass(frozen=True, slots=True)
class Answer:
    """One host's answer."""

    resources: tuple[ResourcePlan, ...] = ()


class Plans(NamedTuple):
    """The answers by host, and the reason of each known host that reads the keys and has given none."""

    answers: Mapping[str, Answer]
    silent: Mapping[str, str]
    stopped: frozenset[str]
    """The silent hosts whose agents do not run."""


@dataclass(slots=True)
class _Audience:
    """The hosts that follow one folder of requests, and the keys whose new values they may see."""

    keys: set[str] = field(default_factory=set)
    hosts: set[str] = field(default_factory=set)


def request_for(values: Values) -> dict[str, object]:
    """Return the request for these values. That for one put has a shorter form."""
    changes: list[dict[str, object]] = [
        {"key": base64_text(to_bytes(key)), "value": None if value is None else base64_text(value)}
        for key, value in values.items()
    ]
    return changes[0] if len(changes) == 1 and None not in values.values() else {"changes": changes}


def ask_hosts(
    client: Client,
    agents_prefix: str,
    values: Values,
    proposal: Mapping[str, object] | None = None,
    exclusion: Exclusion | None = None,
    *,
    has_permit: bool = False,
) -> Plans:
    """Send the requests, and wait for each host that reports to read the keys and to answer requests.

    ``proposal`` is the request that names the proposal of these values, if there is one. ``has_permit``: the
    write will tell the hosts that its deletions are meant.
    """
    prefix, hosts = f"{agents_prefix}/plan", read_hosts(client, f"{agents_prefix}/status")
    readers, audiences = readers_and_audiences(prefix, hosts, values)
    requests = {
        folder: proposal or request_for({key: value for key, value in values.items() if key in audience.keys})
        for folder, audience in audiences.items()
    }
    about = (asdict(exclusion) if exclusion else {}) | ({"has_permit": True} if has_permit else {})
    requests = {folder: {**request, **about} for folder, request in requests.items()}
    answers: dict[str, Answer] = {}
    reasons: dict[str, str] = {}
    if requests:
        with (
            _request_lease(client) as lease,
            needing(f"write {', '.join(requests)}, and read {prefix}/answer/", "--plans"),
        ):
            denied = _send(client, lease, requests)
            reasons = {host: _DENIED for folder in denied for host in audiences[folder].hosts}
            awaited = {host for audience in audiences.values() for host in audience.hosts} - reasons.keys()
            answers = _collect(client, f"{prefix}/answer/", lease, awaited)
        if awaited - answers.keys():  # A host learns only from a request that it may not write its answer.
            hosts = read_hosts(client, f"{agents_prefix}/status")
    by_name = {host.name: host for host in hosts}
    silent = [host.name for host in readers if host.name not in answers]
    return Plans(
        answers,
        {name: reasons.get(name) or _why_silent(by_name.get(name), values) for name in silent},
        frozenset(silent) - {host.name for host in hosts if host.is_alive},
    )


def readers_and_audiences(
    prefix: str, hosts: Sequence[HostReports], values: Values
) -> tuple[list[HostReports], dict[str, _Audience]]:
    """Work out which hosts to ask for a plan (a preview) of writing `values`, and where to put the requests.

    Returns the hosts that read any of these keys, and a map of the key prefixes below `prefix` to which a
    request must be written. For each of those prefixes, the map has the hosts that watch it, and the keys
    whose new values they may see.
    """
    if not hosts:  # Hosts without reports can answer too.
        return [], {plan_requests(prefix): _Audience(set(values))}
    readers = [host for host in hosts if _reads_any(host, values)]
    return readers, _audiences(prefix, readers, values)


def _reads_any(host: HostReports, values: Values) -> bool:
    """Whether any resource of the host reads one of the keys in `values`. Resources on the v2 API
    do not count.
    """
    return any(keys_read(report, values) for report in host.resources.values() if not is_of_v2(report))


def _audiences(prefix: str, readers: Iterable[HostReports], values: Values) -> dict[str, _Audience]:
    """Return the audience of each folder of requests. A group gets only keys that its hosts have read."""
    audiences: defaultdict[str, _Audience] = defaultdict(_Audience)
    for host in readers:
        about = host.about or {}
        if about.get("plans"):
            folder, keys = plan_requests(prefix), list(values)
        elif about.get("group_plans") and host.group:
            folder, keys = plan_requests(prefix, host.group), _keys_seen(host, values)
        else:
            continue
        if keys:
            audiences[folder].keys.update(keys)
            audiences[folder].hosts.add(host.name)
    return audiences


def _keys_seen(host: HostReports, values: Values) -> list[str]:
    """Return those of the keys that a host follows and has read. If it may not, it reports UNKNOWN."""
    reports = [report for report in host.resources.values() if report.get("state") != State.UNKNOWN]
    return [key for report in reports for key in keys_read(report, values)]


def _why_silent(host: HostReports | None, values: Values) -> str:
    """Return why a host that follows the keys has not answered, by its reports."""
    about = host and host.about
    if not host or not about:
        return "the agent has stopped"
    if not about.get("plans") and not about.get("group_plans"):
        return "[plan] is not enabled in agent.toml"
    if about.get("group_plans") and not _keys_seen(host, values):
        return "it has not read these keys, or may not"
    return str(about.get("plans_error") or f"{_ANSWER_S} s have passed; see `journalctl -u etcd-py-agent`")


@contextmanager
def _request_lease(client: Client) -> Iterator[Lease]:
    """Give the requests a lease, whose id is theirs, and withdraw them afterwards."""
    lease = client.lease(2 * _ANSWER_S)
    try:
        yield lease
    finally:
        with suppress(EtcdError):  # It expires.
            lease.revoke()


def _send(client: Client, lease: Lease, requests: Mapping[str, Mapping[str, object]]) -> list[str]:
    """Write a request into each folder, and return the forbidden ones. Raises PermissionDenied if all are."""
    denied = []
    for folder, request in requests.items():
        text = json.dumps(request)
        try:
            _put_request(client, to_bytes(f"{folder}{lease.lease_id:x}"), text, lease)
        except PermissionDenied:  # A narrow role may ask only some of the hosts.
            denied.append(folder)
            if len(denied) == len(requests):
                raise
        except (InvalidArgument, TooManyRequests) as error:
            raise NotApplicable(
                f"--check needs a request of {size(len(text))}, "
                f"and the server refuses that: {error.text}. Nothing was written"
            ) from error
    return denied


def _put_request(client: Client, key: bytes, text: str, lease: Lease) -> None:
    """Write ``text``, a request that asks the hosts for a plan (a preview), to ``key`` in the store.

    If the store refuses it as too large, the text is split across several keys. That can happen even if the
    previewed change fits into one write, because base64 makes the text a third larger.
    """
    try:
        client.put(key, text, lease=lease)
    except (InvalidArgument, TooManyRequests):
        part_bytes = len(text) // PLAN_PARTS + 1
        for number in range(PLAN_PARTS):
            client.put(plan_part(key, number), text[number * part_bytes :][:part_bytes], lease=lease)
        client.put(key, json.dumps({"in_parts": True}), lease=lease)


def _collect(client: Client, folder: str, lease: Lease, awaited: set[str]) -> dict[str, Answer]:
    """Return the answers once all awaited hosts have given theirs, or when the time is up."""
    answers: dict[str, Answer] = {}
    ends_at, patience, revision = time.monotonic() + _ANSWER_S, Patience(), 0
    while not (awaited and awaited <= answers.keys()) and time.monotonic() < ends_at:
        patience.sleep()
        found = client.get_prefix(folder, min_mod_revision=revision + 1)
        revision = found.revision
        for kv in found.kvs:
            host, _, request_id = key_text(kv.key).removeprefix(folder).partition("/")
            if request_id == f"{lease.lease_id:x}" and (answer := load(Answer, kv.value)).resources:
                answers[unquote(host)] = answer
    return answers
