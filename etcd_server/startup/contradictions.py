"""Compares the flags of a member with what its data directory says about the member and its cluster.

As in etcd, the --initial-* flags have no effect once the directory belongs to a member, and they become stale
when members are added, removed or moved. So a difference is a warning, and none if the membership explains
it. Only two starts are refused, because they would split a cluster: that of a directory that was restored for
a single member with the flags of several, and that of one member's directory with the flags of another.
"""

from __future__ import annotations

import ipaddress
import logging
from collections.abc import Mapping, Sequence
from urllib.parse import urlsplit

from etcd_common.member_errors import RUNS_ALONE
from etcd_server.api.proto import rpc_pb2
from etcd_server.config.flags import FLAGS
from etcd_server.config.settings import Config
from etcd_server.machine.members import Members, member_id
from etcd_server.startup.bootstrap import BootstrapError, parse_initial_cluster

log = logging.getLogger("etcd_server")

Named = Mapping[str, Sequence[str]]
"""The peer URLs of --initial-cluster, by the name of their member."""


def check_flags(config: Config, own_id: int, members: Members, *, is_restored: bool) -> None:
    """Warn of each flag that contradicts the directory. Raises BootstrapError."""
    own = members.get(own_id)
    if own is None:
        return  # The directory is new, or its member was removed.
    named = _named(config)
    is_first_start = is_restored and not own.clientURLs
    if not config.force_new_cluster:
        _refuse_another_member(config, own, members.all())
        if is_first_start and len(members.all()) == 1 and len(named) > 1:
            raise BootstrapError(
                f"{config.data_dir} was restored as a cluster of one member ({_listed([own])}), but "
                f"--initial-cluster names {len(named)} members, so each host would become a cluster of its "
                "own: empty the directory, and restore or import it with this member's --name, "
                "--initial-cluster and --initial-advertise-peer-urls; to run it alone, leave out "
                "--initial-cluster"
            )
    found = {"--name": own.name} if own.name not in ("", config.name) else {}
    if not _has_urls(config, own) and not (config.force_new_cluster and moved_urls(config, own)):
        found["--initial-advertise-peer-urls"] = ",".join(own.peerURLs)
    if not config.force_new_cluster and _has_other_members(config, named, members, is_first_start):
        found["--initial-cluster"] = _listed(members.all())
    for flag, stored in found.items():
        fields = {"flag": flag, "data-dir": config.data_dir, "in-data-dir": stored, "effect": _EFFECTS[flag]}
        log.warning("a flag contradicts the data directory", extra=fields)


def alone_error(config: Config, own_id: int, members: Members) -> str:
    """Return the error of a member that has always been alone, but has the flags of a cluster; or ""."""
    named = _named(config)
    was_always_alone = [member.ID for member in members.all()] == [own_id] and not members.has_removed
    if len(named) < 2 or not was_always_alone or config.force_new_cluster:
        return ""
    others = ", ".join(name for name in named if name != config.name)
    return (
        f"this member {RUNS_ALONE}, without {others} of --initial-cluster, because it was first started "
        f"alone: export the keys that you need, stop it, empty {config.data_dir}, and start it again; "
        "to stay alone, remove --initial-cluster"
    )


def _named(config: Config) -> Named:
    try:
        return parse_initial_cluster(config.initial_cluster) if config.has_initial_cluster else {}
    except BootstrapError:
        return {}  # The flag has no effect here, so it need not be valid.


_EFFECTS = {
    "--name": "the member is renamed; if this is the directory of another member, stop it",
    "--initial-advertise-peer-urls": "the other members use the URLs in the directory, unless `etcdctl "
    "member update` has changed them",
    "--initial-cluster": "the members are those in the directory; add others with `etcdctl member add`, or "
    "empty the directory and make it again with these flags",
}


def _refuse_another_member(config: Config, own: rpc_pb2.Member, members: Sequence[rpc_pb2.Member]) -> None:
    """Refuse a data directory that belongs to another member.

    Two processes with one member ID would vote twice.
    """
    for other in members:
        if own.name != other.name == config.name and _same(
            other.peerURLs, config.initial_advertise_peer_urls
        ):
            raise BootstrapError(
                f'{config.data_dir} belongs to member "{own.name}" ({",".join(own.peerURLs)}), but --name '
                f'and --initial-advertise-peer-urls are those of member "{other.name}": use the directory of '
                "that member, or empty this one and restore or import it with these flags"
            )


def moved_urls(config: Config, own: rpc_pb2.Member) -> tuple[str, ...]:
    """This member's new peer URLs for --force-new-cluster; empty if it keeps those in its directory.

    --initial-advertise-peer-urls is often stale after `member update`. It counts as stale if the member
    listens at the stored URLs, or if it has the URLs of the first start and the member does not listen there.
    """
    urls, listens_at = config.initial_advertise_peer_urls, set(config.listen_peer_urls)
    if urls == (FLAGS["initial-advertise-peer-urls"].default,) or set(urls) == set(own.peerURLs):
        return ()
    is_stale = listens_at >= set(own.peerURLs) or member_id(urls, config.initial_cluster_token) == own.ID
    return () if is_stale and not listens_at >= set(urls) else tuple(sorted(urls))


def _has_urls(config: Config, own: rpc_pb2.Member) -> bool:
    """Whether --initial-advertise-peer-urls is not given, or has the member's URLs of now or of its first
    start."""
    urls = config.initial_advertise_peer_urls
    return (
        urls == (FLAGS["initial-advertise-peer-urls"].default,)
        or _same(own.peerURLs, urls)
        or member_id(urls, config.initial_cluster_token) == own.ID
    )


def _has_other_members(config: Config, named: Named, members: Members, is_first_start: bool) -> bool:
    """Whether --initial-cluster differs from the members in a way that their changes do not explain."""
    known = members.all()
    if is_first_start and named and len(named) != len(known):
        return True
    if members.has_removed:
        return False  # Their names and URLs are not kept.
    return not all(
        name == config.name
        or members.get(member_id(urls, config.initial_cluster_token)) is not None
        # The URLs of a member that has run may have been changed by `member update`.
        or any(_same(each.peerURLs, urls) or (each.name == name and each.clientURLs) for each in known)
        for name, urls in named.items()
    )


def _same(urls: Sequence[str], others: Sequence[str]) -> bool:
    """Whether the URLs can be the same. A first start has compared host names with addresses; a later one
    does not wait for DNS."""
    return len(urls) == len(others) and all(any(_can_be(url, other) for other in others) for url in urls)


def _can_be(url: str, other: str) -> bool:
    if url == other:
        return True
    one, two = urlsplit(url), urlsplit(other)
    (host, _, port), (other_host, _, other_port) = one.netloc.rpartition(":"), two.netloc.rpartition(":")
    return (one.scheme, port) == (two.scheme, other_port) and (
        (_is_name(host) and _is_address(other_host)) or (_is_address(host) and _is_name(other_host))
    )


def _is_name(host: str) -> bool:
    """Whether the host is a name to resolve. As at the first start, "localhost" is not resolved."""
    return host not in ("", "localhost") and not _is_address(host)


def _is_address(host: str) -> bool:
    try:
        ipaddress.ip_address(host.strip("[]"))
    except ValueError:
        return False
    return True


def _listed(members: Sequence[rpc_pb2.Member]) -> str:
    return ",".join(f"{member.name}={url}" for member in members for url in member.peerURLs)
