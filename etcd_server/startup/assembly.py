"""A member put together from a `Config`, and run: what is opened in which order, and closed again.

Ports are opened before anything is written, so that an address in use costs nothing; the data directory is
locked before a file in it is touched; a new one gets its first entries, the members of the new cluster, in
the log.
"""

from __future__ import annotations

import importlib
import logging
import os
import random
import sys
from collections.abc import Callable, Iterable
from contextlib import ExitStack, closing
from functools import partial
from typing import NoReturn

from etcd_server.api.proto import rpc_pb2
from etcd_server.config.flag_values import is_tls
from etcd_server.config.settings import Config
from etcd_server.machine.apply import Machine
from etcd_server.raft.node import Node
from etcd_server.raft.state import Config as RaftConfig
from etcd_server.runtime.descriptors import connection_limits, raise_descriptor_limit
from etcd_server.runtime.disk_maintenance import DiskMaintenance
from etcd_server.runtime.disk_tasks import DiskTasks
from etcd_server.runtime.interpreter import allow_deep_messages, tune_interpreter
from etcd_server.runtime.key_files import KeyFiles
from etcd_server.runtime.log_writer import LogWriter
from etcd_server.runtime.logs import duration, reopen, to_standard_error
from etcd_server.runtime.loop import Loop
from etcd_server.runtime.passwords import Passwords
from etcd_server.runtime.readers import Done, Readers
from etcd_server.runtime.releases import KeptReleases
from etcd_server.runtime.reports import start_thread
from etcd_server.runtime.scrub import Scrubber
from etcd_server.runtime.snapshots.backups import Backups
from etcd_server.runtime.snapshots.exchange import SnapshotExchange
from etcd_server.runtime.snapshots.worker import SnapshotWorker
from etcd_server.runtime.systemd import Systemd
from etcd_server.runtime.tls.certificates import CLIENT_TLS, PEER_TLS, Certificates, uses
from etcd_server.runtime.tls.generated_certificates import with_generated
from etcd_server.services.access.tokens import SignedTokens
from etcd_server.services.member.engine import SERVED, Engine
from etcd_server.services.turn.state import Settings
from etcd_server.startup.archive import open_archive
from etcd_server.startup.audit import open_audit
from etcd_server.startup.contradictions import alone_error
from etcd_server.startup.identify import identify
from etcd_server.startup.metrics import build_collector, observe
from etcd_server.startup.root_password import request_reset
from etcd_server.startup.times import open_times
from etcd_server.startup.token_keys import signed_tokens
from etcd_server.storage.database import StateDatabase
from etcd_server.storage.directory.datadir import DataDirectory
from etcd_server.storage.directory.identity import Identity
from etcd_server.storage.directory.reserve import Reserve
from etcd_server.storage.directory.upgrade import is_of_former_format
from etcd_server.storage.encryption import DataKey, check_available
from etcd_server.storage.errors import StorageError, opening, translated
from etcd_server.storage.install import Installation, recover
from etcd_server.storage.raftlog import RaftLog
from etcd_server.storage.revision_times import RevisionTimes
from etcd_server.storage.schema import STATE_SCHEMA, STATE_SCHEMA_VERSION
from etcd_server.transport.grpc import MESSAGE_OVERHEAD_BYTES, Transport
from etcd_server.transport.guard import Guard
from etcd_server.transport.http.access import AccessRules
from etcd_server.transport.http.console.handlers import Console
from etcd_server.transport.http.console.questions import Questions
from etcd_server.transport.http.front import HttpFront
from etcd_server.transport.http.pages import Pages
from etcd_server.transport.http.v2.auth import AuthV2
from etcd_server.transport.http.v2.discovery import DiscoveryPages
from etcd_server.transport.http.v2.guard import GuardV2
from etcd_server.transport.http.v2.keys import KeysV2
from etcd_server.transport.metrics.collect import Collector
from etcd_server.transport.metrics.measurements import Measurements
from etcd_server.transport.peer.links import Handshake, Links
from etcd_server.transport.peer.origins import Origins
from etcd_server.transport.peer.snapshots import SnapshotFiles
from etcd_server.transport.port import CLIENT, CLIENT_HTTP, METRICS, PEER
from etcd_server.version import CLUSTER_VERSION, ETCD_VERSION, VERSION

log = logging.getLogger("etcd_server")

KEPT_ENTRY_BYTES = 16 << 10
"""The mean size up to which all of --snapshot-catchup-entries are kept."""

DEFAULT_QUOTA_BYTES = 2 * 1024**3
DEFAULT_COMMIT_INTERVAL_S = 0.1
# What is under way to a member that catches up fits into the queue of its link.
MESSAGE_BYTES = 512 * 1024
MESSAGES_IN_FLIGHT = 64
SCRUBBER_GRACE_S = 1.0
CERTIFICATES_GRACE_S = 1.0
# How long systemd is to wait while a file is written anew, on a slow disk.
UPGRADE_PATIENCE_S = 60.0
UPGRADE_BYTES_PER_S = 10 * 1024 * 1024


def settings_of(config: Config, member_id: int, cluster_id: int) -> Settings:
    """What the services need of the configuration."""
    return Settings(
        cluster_id=cluster_id,
        member_id=member_id,
        member_name=config.name,
        client_urls=config.advertise_client_urls,
        server_version=ETCD_VERSION,
        cluster_version=CLUSTER_VERSION,
        heartbeat_interval_s=config.heartbeat_interval_ms / 1000,
        election_timeout_s=config.election_timeout_ms / 1000,
        max_txn_operations=config.max_txn_ops,
        max_request_bytes=config.max_request_bytes,
        quota_bytes=config.quota_backend_bytes or DEFAULT_QUOTA_BYTES,
        snapshot_count=config.snapshot_count,
        catch_up_entries=config.snapshot_catchup_entries,
        # An archive that is slow or unavailable needs the entries for as long as possible.
        catch_up_bytes=None if config.archive_dir else config.snapshot_catchup_entries * KEPT_ENTRY_BYTES,
        compact_near_quota=config.compact_near_quota,
        auto_compaction_mode=config.auto_compaction_mode,
        auto_compaction_retention=config.auto_compaction_retention,
        progress_notify_interval_s=config.watch_progress_notify_interval_s,
        corrupt_check_interval_s=config.corrupt_check_interval_s,
        compact_hash_check_interval_s=(
            config.compact_hash_check_interval_s if config.compact_hash_check_enabled else 0.0
        ),
        strict_reconfig_check=config.strict_reconfig_check,
        max_learners=config.max_learners,
        initial_ticks=initial_ticks(config),
        client_cert_auth=config.client_tls.client_cert_auth,
        auth_token_ttl_s=config.auth_token_ttl,
        bcrypt_cost=config.bcrypt_cost,
        cheap_invited_logins=config.cheap_invited_logins,
        commit_interval_s=config.backend_batch_interval_s or DEFAULT_COMMIT_INTERVAL_S,
    )


def election_ticks(config: Config) -> int:
    """Heartbeat intervals in an election time-out."""
    return config.election_timeout_ms // config.heartbeat_interval_ms


def initial_ticks(config: Config) -> int:
    """All of the first time-out but two heartbeats, within which a leader would be heard (etcd:
    server/etcdserver/server.go adjustTicks)."""
    return max(election_ticks(config) - 2, 0) if config.initial_election_tick_advance else 0


def run(config: Config) -> int:
    """Run a member until it is told to stop; returns the exit status.

    Raises WireError, StorageError, ConfigError: each text is one line for the user.
    """
    allow_deep_messages()
    tokens = signed_tokens(config.auth_token)
    archive_key = read_key(config.archive_key_file)
    with ExitStack() as stack:
        transport = build_transport(config)
        config, certificates, addresses = open_ports(config, transport, stack)
        directory = open_directory(config, stack)
        reserve = Reserve.open(directory.reserve_path)
        raft_log = open_log(config, directory, stack)
        if recover(directory, raft_log, reserve):
            log.info("completed the installation of a snapshot")
        database = open_state(directory, reserve)
        stack.callback(database.close)
        with opening(directory.state_path):
            machine = Machine(database)
        raft_log.check_joins(machine.applied_index)
        identity, remotes = identify(config, directory, raft_log, machine, transport)
        if machine.members.is_removed(identity.member_id):
            tell_removed(config, identity)
            return 0
        engine = build_engine(config, identity, raft_log, machine, transport.guard, tokens)
        if alone := alone_error(config, identity.member_id, machine.members):
            engine.state.alone_error = alone
            log.warning("not a member of the configured cluster", extra={"error": alone})
        disk_tasks = DiskTasks(transport.post)
        request_reset(directory.path, engine.root_password, disk_tasks)
        links = build_links(config, engine, transport, remotes, directory, disk_tasks)
        measured = Measurements()
        observer = observe(engine, measured, config)
        snapshot_worker = SnapshotWorker(directory, transport.post, measured.copied)
        files = build_files(engine, transport, snapshot_worker, links, directory)
        audit = open_audit(config, engine, transport.post, stack)
        archive_metrics = open_archive(
            config, archive_key, engine, directory, raft_log, snapshot_worker, stack
        )
        readers = Readers(
            directory.state_path, transport.post, engine.state.reading, transport.guard, observer.read
        )
        keys = [(config.data_key_file, directory.key), (config.archive_key_file, archive_key)]
        key_files = stack.enter_context(closing(KeyFiles(keys, transport.post)))
        collector = build_collector(
            config,
            engine,
            transport,
            measured,
            links,
            files,
            audit.metrics,
            archive_metrics,
            certificates,
            key_files,
        )
        times, note = open_times(directory, engine, stack)
        front = build_front(config, engine, transport, collector, readers, times, audit.tail)
        maintenance = build_maintenance(directory, reserve, raft_log, transport, database, measured, note)
        writer = LogWriter(raft_log, transport.post, measured.wrote_log, maintenance.check_free_space)
        exchange = SnapshotExchange(
            files=files,
            snapshot_worker=snapshot_worker,
            installation=Installation(directory.state_path, directory.plan_path, raft_log, reserve=reserve),
            database=database,
            writer=writer,
            maintenance=maintenance,
            readers=readers,
            backups=Backups(directory, transport.post, CLUSTER_VERSION, measured.exported),
        )
        stack.callback(Scrubber(directory, transport.post, measured.checked).close, SCRUBBER_GRACE_S)
        loop = Loop(
            engine=engine,
            transport=transport,
            front=front,
            links=links,
            exchange=exchange,
            database=database,
            writer=writer,
            maintenance=maintenance,
            disk_tasks=disk_tasks,
            readers=readers,
            passwords=Passwords(transport.post),
            audit=audit.trail,
            releases=KeptReleases(engine.state.gate, directory.path, disk_tasks.submit),
            on_serving=lambda: tell_listeners(addresses, for_clients=True),
            on_ready=lambda: announce(config, engine, readers),
            on_removed=lambda: tell_removed(config, identity),
            on_reload=lambda: reload(certificates),
        )
        tell_listeners(addresses, for_clients=False)
        loop.catch_signals()
        tune_interpreter()
        try:
            with translated(directory.state_path):
                return loop.run()
        except Exception as error:
            end_at_once(config, error)


def read_key(path: str) -> DataKey | None:
    """The key of --data-key-file or --archive-key-file; None without a path. Raises WrongKey."""
    if not path:
        return None
    import resource

    check_available()
    # A core dump would write keys and values to the disk. Linux ignores a limit of 0 if a program receives
    # the dumps, but makes none with a limit of 1 (do_coredump in fs/coredump.c).
    most_bytes = resource.getrlimit(resource.RLIMIT_CORE)[1]
    limit_bytes = 0 if most_bytes == 0 else 1
    resource.setrlimit(resource.RLIMIT_CORE, (limit_bytes, limit_bytes))
    return DataKey.read(path)


def open_directory(config: Config, stack: ExitStack) -> DataDirectory:
    """The locked and checked data directory; `stack` closes it. Raises StorageError."""
    directory = DataDirectory.open(config.data_dir, config.wal_dir, read_key(config.data_key_file))
    stack.callback(directory.close)
    look_over(directory)
    return directory


def look_over(directory: DataDirectory) -> None:
    """What is to be said of a data directory before its files are opened. Raises StorageError."""
    if directory.mode & 0o077:
        log.warning(
            "the data directory is open to other users",
            extra={"path": str(directory.path), "mode": f"{directory.mode:04o}", "recommended": "0700"},
        )
    for repair in directory.repairs:
        log.warning(
            "corrected the checksums that another SQLite has left",
            extra={"path": repair.path, "pages": repair.pages, "proven": repair.is_proven},
        )
    directory.check_restore_is_whole()
    directory.check_log_is_there()
    for path in (directory.raft_log_path, directory.state_path):
        if is_of_former_format(path):
            size_bytes = os.path.getsize(path)
            log.info("writing a file anew in today's format", extra={"path": path, "bytes": size_bytes})
            Systemd().extend_timeout(UPGRADE_PATIENCE_S + size_bytes / UPGRADE_BYTES_PER_S)


def open_log(config: Config, directory: DataDirectory, stack: ExitStack) -> RaftLog:
    """The raft log of the member; `stack` closes it. Raises StorageError."""
    raft_log = RaftLog.open(directory.raft_log_path, is_synced=not config.unsafe_no_fsync)
    stack.callback(raft_log.close)
    return raft_log


def open_state(directory: DataDirectory, reserve: Reserve) -> StateDatabase:
    """The state of the member. Raises StorageError."""
    database = StateDatabase.open(directory.state_path, STATE_SCHEMA, STATE_SCHEMA_VERSION, reserve=reserve)
    reserve.keep_for_next_start()
    return database


def end_at_once(config: Config, error: Exception) -> NoReturn:
    """End the process because of what the loop or a thread has met: exit status 1, and one line says why.

    Nothing is closed, synced or tried again: after a failed sync it is unknown what the disk holds, and only
    the next start reads it anew. What was answered is in the log.
    """
    if isinstance(error, StorageError):
        text = str(error)
    else:
        what = f"{type(error).__name__}: {' '.join(str(error).split())}"
        text = (
            f"internal error: {what}; a mistake in etcd-py, please report it with the log; "
            "all that was answered is on the disk, and the server may be started again"
        )
        log.critical("internal error", exc_info=error)
    if not to_standard_error(config.log_outputs):
        log.critical("failed to run", extra={"error": text})
    print(f"etcd-py: {text}", file=sys.stderr, flush=True)
    os._exit(1)


def build_transport(config: Config) -> Transport:
    """The ports' side, with nothing open yet."""
    return Transport(
        SERVED,
        config.max_request_bytes,
        max_concurrent_streams=config.max_concurrent_streams,
        keepalive_min_time_s=config.grpc_keepalive_min_time_s,
        keepalive_interval_s=config.grpc_keepalive_interval_s,
        keepalive_timeout_s=config.grpc_keepalive_timeout_s,
        warning_s=config.warning_unary_request_duration_s,
    )


def open_ports(
    config: Config, transport: Transport, stack: ExitStack
) -> tuple[Config, Certificates, list[tuple[str, str]]]:
    """Load the certificates and open every listener. Returns the settings with the paths of generated
    certificates, and (name, address) of each listener. Raises ConfigError, WireError."""
    stack.callback(transport.close, 0.0)
    config = with_generated(config)
    certificates = Certificates(uses(config, transport))
    certificates.load()
    addresses = listen(transport, config)
    certificates.follow(transport.post)
    stack.callback(certificates.close, CERTIFICATES_GRACE_S)
    return config, certificates, addresses


def listen(transport: Transport, config: Config) -> list[tuple[str, str]]:
    """Open every listener: (name, address) of each. Raises WireError."""
    limits = connection_limits(raise_descriptor_limit())
    transport.limit_connections(clients=limits.clients, peers=limits.peers, metrics=limits.metrics)
    opened = []
    for name, tls, urls in (
        (CLIENT, CLIENT_TLS, config.listen_client_urls),
        (CLIENT_HTTP, CLIENT_TLS, config.listen_client_http_urls),
        (PEER, PEER_TLS, config.listen_peer_urls),
        (METRICS, CLIENT_TLS, config.listen_metrics_urls),
    ):
        opened += [(name, transport.listen(url, name, tls)) for url in urls]
    return opened


def tell_listeners(addresses: Iterable[tuple[str, str]], *, for_clients: bool) -> None:
    """Say what is served now: members and monitors once the data are open, clients when a leader is known.
    Scripts wait for these lines of etcd."""
    for name, url in addresses:
        address = {"address": url.partition("://")[2]}
        if name not in (CLIENT, CLIENT_HTTP):
            if not for_clients:
                log.info("serving metrics" if name == METRICS else "serving peer traffic", extra=address)
        elif for_clients:
            traffic = {"traffic": "http" if name == CLIENT_HTTP else "grpc+http"}
            how = "securely" if is_tls(url) else "insecurely; this is strongly discouraged!"
            log.info("serving client traffic %s", how, extra={**traffic, **address})


def build_engine(
    config: Config,
    identity: Identity,
    raft_log: RaftLog,
    machine: Machine,
    guard: Guard,
    tokens: SignedTokens | None,
) -> Engine:
    """The engine over opened files."""
    members = machine.members.all()
    node = Node(
        RaftConfig(
            member_id=identity.member_id,
            voters=tuple(member.ID for member in members if not member.isLearner),
            learners=tuple(member.ID for member in members if member.isLearner),
            hard_state=raft_log.initial()[0],
            applied_index=machine.applied_index,
            election_ticks=election_ticks(config),
            pre_vote=config.pre_vote,
            max_message_bytes=MESSAGE_BYTES,
            max_inflight=MESSAGES_IN_FLIGHT,
        ),
        raft_log,
        random.Random(),
    )
    return Engine(
        settings=settings_of(config, identity.member_id, identity.cluster_id),
        node=node,
        log_storage=raft_log,
        machine=machine,
        random=random.SystemRandom(),
        guard=guard,
        signed_tokens=tokens,
    )


def build_maintenance(
    directory: DataDirectory,
    reserve: Reserve,
    raft_log: RaftLog,
    transport: Transport,
    database: StateDatabase,
    measured: Measurements,
    note: Callable[[], None],
) -> DiskMaintenance:
    """The thread that maintains both files."""
    return DiskMaintenance(
        directory,
        reserve,
        raft_log,
        transport.post,
        lambda: database.journal_size_bytes,
        measured.checkpoint.observe,
        note,
    )


def build_front(
    config: Config,
    engine: Engine,
    transport: Transport,
    collector: Collector,
    readers: Readers,
    times: RevisionTimes,
    audit_tail: Callable[[], bytes] | None,
) -> HttpFront:
    """The HTTP side of the ports."""
    guard = GuardV2(engine)
    keys = KeysV2(engine, guard)
    pages = Pages(engine, transport, collector, VERSION, readers.run, times, guard)
    has_console = config.enable_console and config.enable_grpc_gateway

    def client_urls() -> list[str]:
        return [url for member in engine.machine.members.all() for url in member.clientURLs]

    access = AccessRules(
        frozenset(config.cors),
        frozenset(config.host_whitelist),
        client_urls if has_console else tuple,
        config.advertise_client_urls,
    )
    listener = CLIENT_HTTP if config.listen_client_http_urls else CLIENT
    start = partial(start_thread, post=readers.post)
    max_message_bytes = config.max_request_bytes + MESSAGE_OVERHEAD_BYTES
    questions = Questions(start, lambda then: readers.post(Done(then)), max_message_bytes)
    console = Console(access, readers.run, pages.has_certified_user, audit_tail, questions)
    return HttpFront(
        transport,
        SERVED,
        max_message_bytes,
        pages,
        access,
        beside=readers.run,
        listener=listener,
        has_gateway=config.enable_grpc_gateway,
        keys=keys.take if config.enable_v2 else None,
        auth=AuthV2(engine, guard).take if config.enable_v2 else None,
        tokens=DiscoveryPages(engine, guard, keys).take if config.enable_v2 else None,
        guard=guard,
        console=console if has_console else None,
    )


def build_links(
    config: Config,
    engine: Engine,
    transport: Transport,
    remotes: Iterable[rpc_pb2.Member],
    directory: DataDirectory,
    disk_tasks: DiskTasks,
) -> Links:
    """The links to the other members, and from them to here."""
    origins = Origins(engine.settings.member_name, engine.machine, directory.path, disk_tasks.submit)
    links = Links(
        transport.peers, own_handshake(engine), engine.machine, remotes, origins, config.listen_peer_urls
    )
    transport.peers.links = links
    return links


def build_files(
    engine: Engine, transport: Transport, worker: SnapshotWorker, links: Links, directory: DataDirectory
) -> SnapshotFiles:
    """The snapshots from and to the other members."""
    own, is_encrypted = own_handshake(engine), directory.key is not None
    files = SnapshotFiles(transport.peers, worker, engine, own, links.check, encrypted_only=is_encrypted)
    transport.peers.files = files
    return files


def own_handshake(engine: Engine) -> Handshake:
    """Who this member says it is."""
    settings = engine.settings
    own_id = settings.member_id
    return Handshake(settings.cluster_id, own_id, own_id, settings.server_version, release=settings.release)


def reload(certificates: Certificates) -> None:
    """What SIGHUP does: open the log's files again, and load the certificates."""
    reopen()
    certificates.reload()


def tell_removed(config: Config, identity: Identity) -> None:
    """Say why the member ends."""
    text = (
        f"member {identity.member_id:x} has been permanently removed from cluster {identity.cluster_id:x}; "
        f"its data in {config.data_dir} cannot be used again: to come back it is added anew and starts with "
        "an empty directory"
    )
    log.error(text)
    if not to_standard_error(config.log_outputs):
        print(f"etcd-py: {text}", file=sys.stderr, flush=True)


def import_metrics() -> Callable[[], None]:
    """Import the code of the metrics in a reader thread, so that the first page need not wait for it."""
    importlib.import_module("etcd_server.transport.metrics.exposition")
    return lambda: None


def announce(config: Config, engine: Engine, readers: Readers) -> None:
    """Say the two things that others wait for in the log (etcd's own words). What is not needed before is
    imported now, beside the loop."""
    readers.run(import_metrics)
    member_id, client_urls = f"{engine.settings.member_id:x}", config.advertise_client_urls
    log.info(
        "published local member to cluster through raft",
        extra={
            "local-member-id": member_id,
            "local-member-attributes": f"{{Name:{config.name} ClientURLs:[{' '.join(client_urls)}]}}",
            "cluster-id": f"{engine.settings.cluster_id:x}",
            "publish-timeout": duration(engine.settings.request_timeout_s),
        },
    )
    for url in config.listen_client_urls:
        log.info("ready to serve client requests", extra={"local-member-id": member_id, "address": url})
