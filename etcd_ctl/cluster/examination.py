"""Collects what `findings.py` judges. What cannot be seen is noted as unchecked, never as a fault.

It changes no key and makes no revision. Each voter is asked for the alarms, which is an entry of the raft
log: in an idle cluster nothing else would show that a disk hangs.
"""

from __future__ import annotations

import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass, replace
from datetime import UTC, datetime, timedelta
from threading import Event
from typing import Any

from etcd_client.admin.gateway import Message, call
from etcd_client.admin.permissions import Span
from etcd_client.admin.users import Users
from etcd_client.changeset import stored
from etcd_client.client import Client
from etcd_client.errors import Corrupt, EtcdError, PermissionDenied, RequestError, Unavailable, Unsupported
from etcd_client.internal_keys import PROPOSALS
from etcd_client.ops import prefix_of, range_body
from etcd_client.past import revision_at
from etcd_client.types import KeyValue
from etcd_ctl.cluster import metrics
from etcd_ctl.cluster.endpoints import all_at_once, ask, member_list, own_version
from etcd_ctl.cluster.findings import CONNECTIONS_LEFT, SNAPSHOT_TIME, SYNCS
from etcd_ctl.cluster.key_pairs import missing_key_pairs
from etcd_ctl.cluster.observed import RETENTIONS_H, Agent, Cluster
from etcd_ctl.cluster.survey import Seen, survey
from etcd_ctl.commandline import Failure
from etcd_ctl.faults import CERTIFICATE_FAULTS, Fault, is_down
from etcd_ctl.hints import reason
from etcd_ctl.settings import Settings
from etcd_fleet.protocol.codes import State
from etcd_fleet.protocol.reports import (
    HostReports,
    certificate_of,
    held_in,
    hosts_of,
    is_only_held,
    warnings_of,
)

_HASH_S = 60.0
_ELECTION_S = 3.0
_POLL_S = 0.1
_PAGE_KEYS = 1000
GROUP_KINDS = (["state"], ["halt"], ["log"], ["coordinator"], ["policy"], ["settings"])
_FAILED = (State.FAILED, State.ROLLED_BACK)


@dataclass(frozen=True, slots=True)
class Scope:
    """The options of `doctor`. The prefixes end with a slash."""

    hashes: bool
    report_prefix: str
    rollout_prefix: str


class _OtherMember(Exception):
    """A URL has answered for one member, and now for another: it is a proxy or a load balancer."""


def examine(settings: Settings, scope: Scope) -> Cluster:
    """Ask the members for all that `doctor` judges. Raises EtcdError if the members cannot be listed."""
    with settings.client(lasting=True) as client:
        cluster = Cluster(survey(client, _members(client)), time.time())
        by_url = {each.url: each for each, _ in cluster.running}
        if by_url:
            all_at_once(lambda url: _examine_member(settings, client, cluster, by_url[url]), list(by_url))
        _measure_at_peer_ports(settings, cluster)
        _measure_without_leader(settings, cluster)
        if scope.hashes and len(cluster.reading) > 1:
            _compare_keys(settings, client, cluster)
    cluster.unchecked += [
        f"{each.name}, which could not be asked from here ({each.error}); {_how_to_ask(each)}"
        for each in cluster.unasked
        if each.metrics.get(CONNECTIONS_LEFT) != 0 and each.fault != Fault.EXPIRED  # Those are findings.
    ]
    if not any(SNAPSHOT_TIME in each.metrics for each in cluster.members):
        cluster.unchecked.append("backups and certificates: the metrics of this store do not show both")
    if not cluster.reading:
        cluster.unchecked.append("alarms, access, agents and rollouts: no member serves")
        return cluster
    # The endpoints that were given may be those of the sick member.
    with settings.client(*(each.url for each in cluster.reading), lasting=True) as client:
        cluster.proposals = _proposals(client, settings.user_name())
        _examine_keys(settings, client, cluster, scope)
    cluster.now_s = time.time()
    return cluster


def examine_endpoints(settings: Settings) -> Cluster:
    """Read only the metrics of the endpoints, for a cluster that cannot list its members.

    Their metrics need neither a leader nor a login.
    """
    seen = [Seen({"name": settings.url(each)}) for each in settings.listed()]
    for each in seen:
        with suppress(Failure):
            each.metrics = metrics.read(settings, each.name, metrics.series)
    return Cluster(seen, time.time())


def separate_endpoints(settings: Settings) -> list[str]:
    """Return endpoints that belong to different clusters; none if all that answer belong to one.

    Members that were started alone with the default flags have equal IDs. So two processes that have the
    same member ID are different clusters too.
    """
    if len(endpoints := settings.listed()) < 2:
        return []
    impatient = replace(settings, command_timeout_s=settings.dial_timeout_s)
    by_cluster: dict[int, str] = {}
    by_member_and_start: dict[str, dict[float, str]] = {}

    def identify(endpoint: str) -> None:
        with suppress(EtcdError, Failure):  # The examination reports an endpoint that does not answer.
            by_cluster[ask(impatient, endpoint, "Status")["header"]["cluster_id"]] = endpoint
            found = metrics.read(impatient, endpoint, metrics.series)
            for name in found:
                if name.startswith("etcd_server_id{"):
                    started_s = found.get("process_start_time_seconds", 0)
                    by_member_and_start.setdefault(name, {})[started_s] = endpoint

    all_at_once(identify, endpoints)
    groups = [list(by_cluster.values()), *(list(starts.values()) for starts in by_member_and_start.values())]
    return sorted({endpoint for group in groups if len(group) > 1 for endpoint in group})


def are_all_down(settings: Settings) -> bool:
    """Whether each endpoint refuses the connection or is silent. An error tells only of the last one."""

    def probe(endpoint: str) -> bool:
        try:
            with settings.client(endpoint) as client:
                call(client, "Status", endpoint=client.endpoints[0])
        except EtcdError as error:
            return is_down(error)
        return False

    return all(all_at_once(probe, list(settings.listed())))


def _how_to_ask(seen: Seen) -> str:
    if seen.fault in CERTIFICATE_FAULTS:
        return "check its certificate and --cacert"
    if seen.fault == Fault.DROPPED:
        return "it may be out of file descriptors; see docs/troubleshooting.md"
    return "add its address to --endpoints"


def _members(client: Client) -> list[Message]:
    try:
        listed: list[Message] = member_list(client)["members"]
    except Unavailable as error:
        if error.diagnosis:
            raise
        # A member whose disk hangs still knows the others.
        listed = call(client, "MemberList", {"linearizable": False})["members"]
    if not all(each["ID"] for each in listed):
        raise RequestError("the endpoint is a proxy, which hides the members; give theirs in --endpoints")
    return listed


@contextmanager
def _checking(cluster: Cluster, what: str) -> Iterator[None]:
    try:
        yield
    except EtcdError as error:
        cluster.unchecked.append(f"{what}: {reason(error)}")
    except Failure as error:
        cluster.unchecked.append(f"{what}: {error.message}")


def _ask(
    client: Client, seen: Seen, method: str, body: dict[str, Any], limit_s: float | None = None
) -> Message:
    answer = call(client, method, body, endpoint=seen.url, timeout_s=limit_s)
    if answer["header"] and answer["header"]["member_id"] not in (0, seen.member["ID"]):
        raise _OtherMember
    return answer


def _examine_member(settings: Settings, client: Client, cluster: Cluster, seen: Seen) -> None:
    try:
        _outlast_election(client, seen)
        seen.release = own_version(settings, seen.url)
        with _checking(cluster, f"compaction, disk, clock and certificates of {seen.name}"):
            _measure(settings, seen)
        if seen.is_voter and seen.status and seen.status["leader"]:
            seen.read_error = _probe(settings, client, seen)
    except _OtherMember:
        seen.status, seen.metrics, seen.clock_offset_s = None, {}, None
        seen.error = f"{seen.url}: the members answer there in turn"
        seen.fault = Fault.OTHER


def _measure_at_peer_ports(settings: Settings, cluster: Cluster) -> None:
    """Read the metrics of silent members at their peer ports.

    A member without descriptors for clients still answers there, unless the port demands a certificate.
    """
    impatient = replace(settings, command_timeout_s=settings.dial_timeout_s)
    for seen in cluster.unasked:
        for url in seen.member["peerURLs"][:1]:
            with suppress(Failure, _OtherMember):
                _measure(impatient, seen, url)


def _measure_without_leader(settings: Settings, cluster: Cluster) -> None:
    """Read the metrics of the members that have no leader.

    Such a member logs nobody in, but its metrics may show the cause: an expired peer certificate.
    """
    for seen in cluster.members:
        if seen.status is None and seen.fault == Fault.NO_LEADER:
            with suppress(Failure, _OtherMember):
                _measure(settings, seen, seen.member["clientURLs"][0])


def _outlast_election(client: Client, seen: Seen) -> None:
    """Wait briefly until the member knows a leader. A change of the leader is no fault."""
    end_s = time.monotonic() + _ELECTION_S
    with suppress(EtcdError):
        while seen.status and not seen.status["leader"] and time.monotonic() < end_s:
            Event().wait(_POLL_S)
            seen.status = _ask(client, seen, "Status", {})


def _measure(settings: Settings, seen: Seen, url: str = "") -> None:
    """Read a member's metrics, and the offset of its clock. Raises Failure, _OtherMember."""
    began_s = time.time()
    found = metrics.read(settings, url or seen.url, metrics.series)
    own = f'etcd_server_id{{server_id="{seen.member["ID"]:x}"}}'
    if own not in found and any(name.startswith("etcd_server_id{") for name in found):
        raise _OtherMember
    seen.metrics = found
    if "etcdpy_time_seconds" in found:
        seen.clock_offset_s = found["etcdpy_time_seconds"] - (began_s + time.time()) / 2


def _probe(settings: Settings, client: Client, seen: Seen) -> str:
    """Why the member does not apply and sync a new entry and serve a linearizable read; empty if it does."""
    syncs, has_entry = seen.metrics.get(f"{SYNCS}_count", 0), False
    try:
        with suppress(RequestError):
            _ask(client, seen, "Alarm", {"action": "GET"})
            has_entry = True
        # These refusals come after the leader has confirmed the read.
        with suppress(RequestError, Corrupt):
            _ask(client, seen, "Range", {**range_body("health"), "count_only": True})
    except EtcdError as error:
        return f"a linearizable read failed: {reason(error)}"
    # A leader applies what its followers have synced, even if its own disk hangs.
    end_s = time.monotonic() + settings.command_timeout_s
    with suppress(Failure):
        while has_entry and syncs:
            _measure(settings, seen)
            if seen.metrics.get(f"{SYNCS}_count") != syncs:
                break
            if time.monotonic() > end_s:
                return f"its disk has not synced a new entry for {settings.command_timeout_s:g} s"
            Event().wait(_POLL_S)
    return ""


def _compare_keys(settings: Settings, client: Client, cluster: Cluster) -> None:
    by_url = {each.url: each for each in cluster.reading}
    revision = min(status["header"]["revision"] for each, status in cluster.running if each.url in by_url)
    body = {"revision": str(revision)}

    def compare(url: str) -> None:
        seen = by_url[url]
        with _checking(cluster, f"hash of {seen.name}"):
            try:
                answer = _ask(client, seen, "HashKV", body, max(settings.command_timeout_s, _HASH_S))
            except _OtherMember:
                raise Failure("another member has answered") from None
            seen.hash = (answer["compact_revision"], answer["hash"])

    all_at_once(compare, list(by_url))
    if len({each.hash[0] for each in cluster.members if each.hash}) > 1:
        cluster.unchecked.append("hashes of all members: they were at different compactions")


def _examine_keys(settings: Settings, client: Client, cluster: Cluster, scope: Scope) -> None:
    with _checking(cluster, "alarms"):
        cluster.alarms = call(client, "Alarm", {"action": "GET"})["alarms"]
    with _checking(cluster, "access"):
        # A refused stranger would leave a line in the member's log at each run.
        cluster.is_open = not _has_users(client) and any(_is_open(settings, url) for url in client.endpoints)
    hosts: list[HostReports] = []
    with _checking(cluster, "agents"):
        reports = (kv for _, kv in _below(client, scope.report_prefix))
        hosts = hosts_of(scope.report_prefix.removesuffix("/"), reports)
        cluster.agents, cluster.held = agents_of(hosts), held_in(hosts)
    with _checking(cluster, "sealed values"):
        cluster.missing_key_pairs = missing_key_pairs(
            client, hosts, lambda top: (kv for _, kv in _below(client, top))
        )
    with _checking(cluster, "rollouts"):
        cluster.rollouts = _rollouts(client, scope.rollout_prefix)
    cluster.past = _past(client)


def _has_users(client: Client) -> bool:
    """Whether authentication is on. False also for etcd before 3.5, which does not say it."""
    try:
        return Users(client).status().enabled
    except (PermissionDenied, Unsupported) as error:
        return isinstance(error, PermissionDenied)


def _is_open(settings: Settings, url: str) -> bool:
    """Whether a client without user and certificate may read the list of users, which needs the role root."""
    stranger = replace(settings, user=None, password=None, token=None, cert_file=None, key_file=None)
    with replace(stranger, command_timeout_s=settings.dial_timeout_s).client(url) as client:
        try:
            Users(client).users()
        except Unsupported:
            raise
        except EtcdError:
            return False
    return True


def _below(client: Client, prefix: str, *, keys_only: bool = False) -> Iterator[tuple[str, KeyValue]]:
    """Each key without the prefix, a page at a time and all of one revision."""
    (key, end), revision = prefix_of(prefix), 0
    while True:
        page = client.range(key, end, limit=_PAGE_KEYS, revision=revision, keys_only=keys_only)
        yield from ((kv.key[len(prefix.encode()) :].decode(errors="replace"), kv) for kv in page.kvs)
        if not page.more:
            return
        key, revision = page.kvs[-1].key + b"\0", revision or page.revision


def agents_of(hosts: list[HostReports]) -> dict[str, Agent]:
    """Read from the reports which agents run, and which of their resources have failed."""
    agents = {}
    for host in hosts:
        unexplained = {name: report for name, report in host.resources.items() if not is_only_held(report)}
        failed = [name for name, report in unexplained.items() if report.get("state") in _FAILED]
        unproven = [
            (name, report["state"])
            for name, report in host.resources.items()
            if report.get("state") in (State.UNKNOWN, State.NOT_RUNNING) and not report.get("crashing")
        ]
        expires = (host.about or {}).get("certificate_expires")
        waiting = [
            (name, str(report.get("error")))
            for name, report in unexplained.items()
            if report.get("state") == State.WAITING_PROBE
        ]
        untested = [name for name, report in host.resources.items() if report.get("untested")]
        failing = [
            name
            for name, report in host.resources.items()
            if report.get("state") == State.APPLYING and report.get("error")
        ]
        warnings = [
            (name, found[0]) for name, report in host.resources.items() if (found := warnings_of(report))
        ]
        agents[host.name] = Agent(
            host.is_alive,
            failed,
            expires if isinstance(expires, int) else 0,
            unproven,
            waiting=waiting,
            untested=untested,
            crashing=[name for name, report in host.resources.items() if report.get("crashing")],
            served=list(filter(None, map(certificate_of, host.resources.values()))),
            next_changes=[
                (name, str(report["next_change"]))
                for name, report in host.resources.items()
                if report.get("next_change")
            ],
            failing=failing,
            warnings=warnings,
            reload_refused=host.has_refused_reload,
        )
    return agents


def _rollouts(client: Client, prefix: str) -> dict[str, bytes]:
    """Read the keys that tell the state of each rollout group.

    A group has several keys for each host, of which only that of the member is needed.
    """
    wanted = {
        kv.key: key
        for key, kv in _below(client, prefix, keys_only=True)
        if key.split("/")[1:2] in GROUP_KINDS
    }
    records = {wanted[key]: kv.value for key, kv in stored(client, list(wanted)).items()}
    for group in {key.partition("/")[0] for key in records}:
        members = f"{group}/member/"
        records.update((members + name, kv.value) for name, kv in _below(client, prefix + members))
    return records


def _proposals(client: Client, user: str | None) -> list[int]:
    """Read the numbers of the open proposals that the user may read. They say nothing about health."""
    numbers = []
    with suppress(EtcdError):
        for span in Users(client).readable(user, Span(*prefix_of(f"{PROPOSALS}/"))):
            numbers += [
                kv.mod_revision for kv in client.range(span.key, span.range_end or None, keys_only=True).kvs
            ]
    return sorted(numbers)


def _past(client: Client) -> dict[str, int]:
    """The revision that the store had each of RETENTIONS_H ago.

    Empty for etcd, which records no times; a time before the first record is left out.
    """
    found = {}
    with suppress(EtcdError):
        for hours in sorted(RETENTIONS_H):
            found[f"{hours}h"] = revision_at(client, datetime.now(UTC) - timedelta(hours=hours))
    return found
