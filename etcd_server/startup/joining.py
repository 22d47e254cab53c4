"""Joins a running cluster: requests its members from the peers in --initial-cluster.

The new member was added to the cluster before its start, so the peers' list must have the same URLs as the
flag. The list contains the member's ID and the cluster's; everything else comes from the leader. If the
member already has a name in the list, it has been started before, with data that is missing here. It is
refused, because it may have voted and acknowledged entries that it no longer knows.

Source: etcd server/etcdserver/{bootstrap,cluster_util}.go, server/etcdserver/api/membership/cluster.go
(ValidateClusterAndAssignIDs).
"""

from __future__ import annotations

import json
import logging
import re
from collections.abc import Callable, Iterable, Mapping
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from functools import partial
from typing import TYPE_CHECKING, NamedTuple

from etcd_server.api.proto import rpc_pb2
from etcd_server.config.settings import Config
from etcd_server.config.tls import TlsFiles
from etcd_server.machine.members import cluster_id
from etcd_server.startup.bootstrap import BootstrapError, check_members, parse_initial_cluster
from etcd_server.startup.sources import sources_toward
from etcd_server.storage.directory.identity import Identity

if TYPE_CHECKING:
    import requests

log = logging.getLogger("etcd_server")

FETCH_LIMIT_S = 10.0
"""The time limit for a peer's response, as in etcd (GetClusterFromRemotePeers)."""
PROBE_LIMIT_S = 1.0
"""The time limit for a probe, which checks whether a new member is really new; as etcd's BootstrapTimeout."""
PROBE_HEADER = "X-Etcd-Py-Glance"
"""Marks a probe. A member that is itself starting for the first time responds at once that it knows no
members; otherwise first members that are started together would wait for each other."""
ATTENDED_S = 0.02
_TLS_REASON = re.compile(r"\[SSL: \w+\] (.*?) \(_ssl")
LARGEST_ANSWER_BYTES = 1024 * 1024
_RESTORE_IT = "if the cluster was restored or imported, do the same for this member, from the same source"


class FetchFailed(Exception):
    """A peer did not return the members of its cluster; the text is one line with the reason."""


@dataclass(frozen=True, slots=True)
class Remote:
    """A cluster, as returned by one of its members."""

    cluster_id: int
    members: tuple[rpc_pb2.Member, ...]


Fetch = Callable[[str, float], Remote]
"""Requests the members from a peer URL, with a time limit in s. Raises FetchFailed."""


class Joining(NamedTuple):
    """The identity of a member that joins a running cluster, and all members of the cluster."""

    identity: Identity
    remotes: tuple[rpc_pb2.Member, ...]


def fetch_members(
    peer_url: str,
    limit_s: float,
    headers: Mapping[str, str] | None = None,
    tls: TlsFiles | None = None,
    own_urls: Iterable[str] = (),
) -> Remote:
    """The cluster of the member at `peer_url`, from its page /members. Raises FetchFailed."""
    told, body = fetch_page(f"{peer_url}/members", limit_s, headers, tls, own_urls=own_urls)
    try:
        remote_id = int(told.get("X-Etcd-Cluster-Id", ""), 16)
        if not 0 < remote_id < 1 << 64:
            raise ValueError("no ID of a cluster")
        members = tuple(map(_member, json.loads(body)))
    except (ValueError, TypeError, KeyError, AttributeError, RecursionError):
        raise FetchFailed("the answer is not a list of members") from None
    if not members:
        raise FetchFailed("it does not know the members yet")
    return Remote(remote_id, members)


def fetch_page(
    url: str,
    limit_s: float,
    headers: Mapping[str, str] | None = None,
    tls: TlsFiles | None = None,
    body: bytes | None = None,
    own_urls: Iterable[str] = (),
) -> tuple[Mapping[str, str], bytes]:
    """GET a page of another member's peer port: the headers and the body of the answer. Raises FetchFailed,
    also if the status is not 200.

    own_urls: of this member; the request comes from one of their hosts if possible.
    """
    reasons = []
    for source in sources_toward(url, own_urls):
        try:
            return _fetch_from(source, url, limit_s, headers, tls, body)
        except FetchFailed as failure:
            reasons.append(str(failure))
    raise FetchFailed("; ".join(dict.fromkeys(reasons)))


def _fetch_from(
    source: str | None,
    url: str,
    limit_s: float,
    headers: Mapping[str, str] | None,
    tls: TlsFiles | None,
    body: bytes | None,
) -> tuple[Mapping[str, str], bytes]:
    """GET a page from one local address; None lets the kernel choose. Raises FetchFailed."""
    import requests  # imported here, because a single member does not need it

    try:
        with requests.Session() as session:
            session.trust_env = False
            if url.startswith("https:"):
                _secure(session, tls or TlsFiles())
            if source is not None:
                for adapter in session.adapters.values():
                    assert isinstance(adapter, requests.adapters.HTTPAdapter)
                    adapter.init_poolmanager(1, 1, source_address=(source, 0))
            answer = session.get(
                url, timeout=limit_s, allow_redirects=False, stream=True, headers=headers, data=body
            )
            with answer:
                told = answer.raw.read(LARGEST_ANSWER_BYTES, decode_content=True)
    except requests.Timeout:
        raise FetchFailed("no answer in time") from None
    except (requests.RequestException, OSError) as error:
        raise FetchFailed(_reason(error)) from None
    if answer.status_code == 403:  # The text names the address for which the certificate is not valid.
        raise FetchFailed(f"status 403: {' '.join(told.decode(errors='replace').split())[:300]}")
    if answer.status_code != 200:
        raise FetchFailed(f"status {answer.status_code}")
    return answer.headers, told


def _secure(session: requests.Session, tls: TlsFiles) -> None:
    """Use the certificates that links to other members use."""
    import urllib3

    from etcd_client.connection.over_requests import TlsAdapter
    from etcd_server.runtime.tls.peer_verifier import peer_verifier

    session.verify = not tls.auto
    try:
        session.mount("https://", TlsAdapter(peer_verifier(tls), tls.server_name or None))
    except ValueError as error:
        raise FetchFailed(str(error)) from None
    # --peer-auto-tls does not identify members, and the member warns of that at its start.
    urllib3.disable_warnings(urllib3.exceptions.InsecureRequestWarning)


def is_probe(headers: Iterable[tuple[str, str]]) -> bool:
    """Whether a request with these headers, whose names are in lower case, is a probe."""
    return any(name == PROBE_HEADER.lower() for name, _ in headers)


def _member(told: Mapping[str, object]) -> rpc_pb2.Member:
    return rpc_pb2.Member(
        ID=told["id"],  # type: ignore[arg-type]
        name=told.get("name", ""),  # type: ignore[arg-type]
        peerURLs=told.get("peerURLs") or [],  # type: ignore[arg-type]
        clientURLs=told.get("clientURLs") or [],  # type: ignore[arg-type]
        isLearner=bool(told.get("isLearner")),
    )


def _reason(error: Exception) -> str:
    from etcd_client.connection.transport import causes_of

    for cause in causes_of(error):
        if refusal := getattr(cause, "verify_message", ""):
            return f"TLS: its certificate is not valid: {refusal}"
    text = " ".join(str(error).split())
    if of_tls := _TLS_REASON.search(text):
        return f"TLS: {of_tls[1]}"
    return "connection refused" if "Connection refused" in text else text[:120]


def join(config: Config, identity: Identity | None = None, fetch: Fetch | None = None) -> Joining:
    """Find this member in the cluster that --initial-cluster describes. Raises BootstrapError.

    identity: of this member, if an earlier start has stored it but no entry of the leader has been applied.
    """
    named = parse_initial_cluster(config.initial_cluster)
    check_members(config, named)
    fetch = fetch or partial(fetch_members, tls=config.peer_tls, own_urls=config.own_peer_urls)
    remote = _ask_one(_peer_urls(config, named), fetch)
    _check_same(config, named, remote)
    own_urls = frozenset(named[config.name])
    [own] = [member for member in remote.members if own_urls == frozenset(member.peerURLs)]
    if identity is not None:
        _check_identity(config, identity, Identity(own.ID, remote.cluster_id))
    elif own.name:
        raise BootstrapError(
            f'member {own.ID:x} has been started before, as "{own.name}", or is a first member, and its data '
            f"are not in {config.data_dir}: bring them back, or remove the member from the cluster and add "
            f"it again{'' if own.clientURLs else f'; {_RESTORE_IT}'}"
        )
    return Joining(Identity(own.ID, remote.cluster_id), remote.members)


def refuse_second_beginning(
    config: Config,
    identity: Identity,
    fetch: Fetch | None = None,
    attend: Callable[[float], None] | None = None,
) -> None:
    """Refuse to start a first member without data if its peers know that it was started before (etcd:
    isMemberBootstrapped), or if they expect it in a cluster that has data. Raises BootstrapError.

    fetch: by default as `fetch_members`, but it fails at once if the peer itself starts for the first time.

    attend: called repeatedly, with a time limit in s, until all peers have responded or timed out.
    """
    named = parse_initial_cluster(config.initial_cluster)
    peer_urls = _peer_urls(config, named)
    fetch = fetch or partial(
        fetch_members, headers={PROBE_HEADER: "1"}, tls=config.peer_tls, own_urls=config.own_peer_urls
    )
    for found in _probe_all(peer_urls, fetch, attend):
        for member in found.members:
            if identity.member_id == member.ID and member.clientURLs:
                raise BootstrapError(
                    f"member {member.ID:x} has already been bootstrapped, and its data are not in "
                    f"{config.data_dir}: bring them back, or remove the member from the cluster, add it "
                    "again and start it with --initial-cluster-state existing"
                )
        # The ID of a new cluster follows from its members, until they change.
        is_new = found.cluster_id in (identity.cluster_id, cluster_id(each.ID for each in found.members))
        if not is_new and any(set(each.peerURLs) == set(named[config.name]) for each in found.members):
            raise BootstrapError(
                f"cluster ID mismatch: {config.data_dir} is empty, so it would begin cluster "
                f"{identity.cluster_id:x} at revision 1, but its peers have the data of cluster "
                f"{found.cluster_id:x} ({_listed(found.members)}): {_RESTORE_IT}; if the member was added, "
                "start it with --initial-cluster-state existing"
            )


def _peer_urls(config: Config, named: Mapping[str, Iterable[str]]) -> list[str]:
    """The peer URLs of all other members, sorted."""
    return sorted(url for name, urls in named.items() if name != config.name for url in urls)


def _ask_one(peer_urls: Iterable[str], fetch: Fetch) -> Remote:
    """The first successful response."""
    reasons = []
    for url in peer_urls:
        try:
            return fetch(url, FETCH_LIMIT_S)
        except FetchFailed as failure:
            log.warning("failed to get cluster response", extra={"address": url, "error": str(failure)})
            reasons.append(f"{url}: {failure}")
    why = "; ".join(reasons) or "--initial-cluster names no other member"
    raise BootstrapError(
        "cannot fetch cluster info from peer urls: could not retrieve cluster information from the given "
        f"URLs ({why})"
    )


def _probe_all(peer_urls: list[str], fetch: Fetch, attend: Callable[[float], None] | None) -> list[Remote]:
    """The responses of the peers to probes, which are sent in parallel, as the peers may be starting, too."""

    def probe(url: str) -> Remote | None:
        try:
            return fetch(url, PROBE_LIMIT_S)
        except FetchFailed:
            return None

    if not peer_urls:
        return []
    with ThreadPoolExecutor(len(peer_urls)) as pool:
        asked = [pool.submit(probe, url) for url in peer_urls]
        while attend is not None and not all(one.done() for one in asked):
            attend(ATTENDED_S)
        return [found for one in asked if (found := one.result()) is not None]


def _check_same(config: Config, named: Mapping[str, Iterable[str]], remote: Remote) -> None:
    if len(named) != len(remote.members):
        raise BootstrapError(
            f"error validating peerURLs: member count is unequal: --initial-cluster names {len(named)}, "
            f"cluster {remote.cluster_id:x} has {len(remote.members)} ({_listed(remote.members)})"
        )
    known = {frozenset(urls) for urls in named.values()}
    for member in remote.members:
        if frozenset(member.peerURLs) not in known:
            raise BootstrapError(
                "error validating peerURLs: PeerURLs: no match found for existing member "
                f"({member.ID:x}, [{' '.join(member.peerURLs)}]) in --initial-cluster "
                f"{config.initial_cluster}"
            )


def _check_identity(config: Config, identity: Identity, found: Identity) -> None:
    if identity.cluster_id != found.cluster_id:
        raise BootstrapError(
            f"cluster ID mismatch: {config.data_dir} belongs to cluster {identity.cluster_id:x}, the peers "
            f"of --initial-cluster to {found.cluster_id:x}; to join them, the directory must be emptied"
        )
    if identity.member_id != found.member_id:
        raise BootstrapError(
            f"member ID mismatch: {config.data_dir} belongs to member {identity.member_id:x}, in cluster "
            f"{found.cluster_id:x} the member with these peer URLs is {found.member_id:x}; remove the "
            "directory if the member was removed and added again"
        )


def _listed(members: Iterable[rpc_pb2.Member]) -> str:
    return ", ".join(f"{member.name or 'unnamed'}={','.join(member.peerURLs)}" for member in members)
