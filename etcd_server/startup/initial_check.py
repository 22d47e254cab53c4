"""--initial-corrupt-check: before a member takes part, compare its keys with those of the other members
(etcd: server/etcdserver/corrupt.go InitialCheck).

Members that do not answer in time, that are behind or have compacted the revision, and that are starting
themselves, are skipped with a warning.
"""

from __future__ import annotations

import json
import logging
from collections.abc import Callable, Iterable
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from functools import partial

from etcd_server.api.proto import rpc_pb2
from etcd_server.config.settings import Config, ConfigError
from etcd_server.machine.apply import Machine
from etcd_server.startup.joining import ATTENDED_S, PROBE_HEADER, FetchFailed, fetch_page
from etcd_server.storage.directory.identity import Identity

log = logging.getLogger("etcd_server")

LIMIT_S = 7.0
"""The time limit for a member's answer, as etcd's ReqTimeout."""


@dataclass(frozen=True, slots=True)
class KeysHash:
    """The hash of a member's keys, comparable with others of the same two revisions."""

    revision: int
    compacted_revision: int
    value: int


Fetch = Callable[[str, int], KeysHash]
"""Requests the hash at a revision from a peer URL. Raises FetchFailed."""


def own_hash(machine: Machine) -> KeysHash:
    """The hash of the current keys."""
    found = machine.hasher.whole_hash()
    return KeysHash(found.revision, found.compacted_revision, found.value)


def fetch_hash(config: Config, identity: Identity, peer_url: str, revision: int) -> KeysHash:
    """The hash of the member at `peer_url`, from its page /members/hashkv. Raises FetchFailed."""
    headers = {"X-Etcd-Cluster-ID": f"{identity.cluster_id:x}", PROBE_HEADER: "1"}
    body = json.dumps({"revision": revision}).encode()
    url = f"{peer_url}/members/hashkv"
    _, answer = fetch_page(url, LIMIT_S, headers, config.peer_tls, body, config.own_peer_urls)
    try:
        found = json.loads(answer)
        return KeysHash(int(found["hash_revision"]), int(found["compact_revision"]), int(found["hash"]))
    except (ValueError, TypeError, KeyError, RecursionError):
        raise FetchFailed("the answer is not a hash") from None


def check_initially(
    config: Config,
    identity: Identity,
    machine: Machine,
    attend: Callable[[float], None],
    fetch: Fetch | None = None,
) -> None:
    """Raises ConfigError if the keys differ from those of another member.

    attend: called repeatedly, with a time limit in s, until all members have answered or timed out.
    """
    others = [member for member in machine.members.all() if identity.member_id != member.ID]
    if not others:
        return
    own = own_hash(machine)
    ask = partial(_ask, fetch or partial(fetch_hash, config, identity), own)
    with ThreadPoolExecutor(len(others)) as pool:
        asked = [pool.submit(ask, member) for member in others]
        while not all(one.done() for one in asked):
            attend(ATTENDED_S)
    compared = zip(others, asked, strict=True)
    differing = sorted(member.name or f"{member.ID:x}" for member, differs in compared if differs.result())
    if differing:
        raise ConfigError(
            f"--initial-corrupt-check: the keys in {config.data_dir} at revision {own.revision} differ from "
            f"those of {', '.join(differing)}: find out which copy is damaged with `etcd-py verify` and the "
            "hashes of all members, and replace that member"
        )
    log.info("initial corruption checking passed; no corruption", extra={"revision": own.revision})


def _ask(fetch: Fetch, own: KeysHash, member: rpc_pb2.Member) -> bool:
    """Whether the member's keys differ; False if they cannot be compared."""
    try:
        return _differs(fetch, own, member.peerURLs)
    except FetchFailed as failure:
        fields = {"remote-peer-id": f"{member.ID:x}", "revision": own.revision, "error": str(failure)}
        log.warning("cannot compare the data with those of a member", extra=fields)
        return False


def _differs(fetch: Fetch, own: KeysHash, peer_urls: Iterable[str]) -> bool:
    """Compare with the answer of the first URL that answers. Raises FetchFailed if there is none, or if the
    hashes are not of the same revisions."""
    reason = FetchFailed("it has no peer URL")
    for url in peer_urls:
        try:
            found = fetch(url, own.revision)
        except FetchFailed as failure:
            reason = failure
            continue
        if (found.revision, found.compacted_revision) != (own.revision, own.compacted_revision):
            raise FetchFailed(f"it has another compacted revision: {found.compacted_revision}")
        return found.value != own.value
    raise reason
