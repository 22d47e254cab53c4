"""Follows the store: lists of keys at one revision, and one watch for all subtrees below one key.

It lists at revision R, watches from R + 1, and lists again whenever the watch cannot continue (compaction,
another cluster), when it lags, and after each ``interval``. A follower only reports; the mirror belongs to
the main loop, and the manifest records what is *acknowledged*, after a successful apply. While the store is
unreachable, the last keys and the files made from them stay.
"""

from __future__ import annotations

import copy
import logging
import random
import shlex
import threading
import time
from codecs import BOM_UTF8
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from functools import cache, partial
from typing import TYPE_CHECKING, Protocol

from etcd_agent.errors import ConfigError, StoreError
from etcd_agent.model.keys import exact_ranges, subtree_range
from etcd_agent.model.results import NO_KEYS, Entry, Snapshot
from etcd_agent.model.settings import AgentConfig, Resource, Retry
from etcd_agent.process.backoff import backoff_s
from etcd_agent.store.apis import is_of_v2
from etcd_agent.store.keyspace import in_subtree, key_text
from etcd_agent.store.members import known_nodes, learn
from etcd_agent.store.ranges import read_ranges
from etcd_agent.store.schema import schemas_of
from etcd_agent.store.split_watch import SplitWatch
from etcd_client import (
    Client,
    Compacted,
    EtcdError,
    EventKind,
    KeyValue,
    PermissionDenied,
    RangeResult,
    Srv,
    Unauthenticated,
    Unsupported,
    WatchBatch,
)
from etcd_client._discovery.grace import PROBE_INTERVAL_S, RELIST_INTERVAL_S, WAITING, Grace, probe_limit_s
from etcd_client._tools.secrets import Secrets, read_secrets
from etcd_client.connection.tls import Tls
from etcd_client.connection.transport import Transport
from etcd_client.errors import BadAnswer
from etcd_client.lag import LagCheck, Lagging
from etcd_client.v2.keys import NotPermitted
from etcd_common.textfiles import TextError, doubt_about, read_password

if TYPE_CHECKING:
    from etcd_agent.store.tree_v2 import TreeV2

logger = logging.getLogger(__name__)

_PATIENCE_S = 1.0
# etcd allows 128 operations in a transaction; for more subtrees their common parent is read.
_MOST_RANGES = 100
_NAMED = 3


def connect(config: AgentConfig, transport: Transport | None = None) -> Client:
    """A client for the store of agent.toml. Raises ValueError for unusable files."""
    backend, credentials = config.backend, config.credentials
    pair = (credentials.client_cert, credentials.client_key)
    cert = (pair[0], pair[1]) if pair[0] is not None and pair[1] is not None else None
    # As in etcd's clients: forged DNS answers must not lead to another owner of a valid certificate.
    server_name = config.srv.domain if config.srv is not None else None
    if transport is None and cert is not None:
        from etcd_agent.store.certificate_user import CertificateTransport

        transport = CertificateTransport(Tls(credentials.client_cakeys, cert, server_name))
    return Client(
        known_nodes(config) or _srv(config),
        server_name=server_name,
        timeout_s=backend.request_timeout_s,
        connect_timeout_s=backend.dial_timeout_s,
        ca_file=credentials.client_cakeys,
        cert=cert,
        user=credentials.username,
        password=credentials.password or partial(_password, credentials.password_file or ""),
        transport=transport,
    )


def _srv(config: AgentConfig) -> Srv:
    """The members' DNS records. With certificates configured, members without TLS are never used."""
    assert config.srv is not None
    secure = config.credentials.client_cakeys is not None or config.credentials.client_cert is not None
    return Srv(config.srv.domain, record=config.srv.record or "", insecure=not secure)


def _password(path: str) -> str:
    """Read for each token, so that a changed password needs no restart. Raises ValueError."""
    try:
        password = read_password(path)
    except (OSError, TextError) as error:
        raise ValueError(f"password_file {path}: cannot be read: {error}") from error
    if doubt := doubt_about(password):
        _warn_once(f"password_file {path}: {doubt}")
    return password


@cache
def _warn_once(text: str) -> None:
    logger.warning("%s", text)


def _has_mark(path: str) -> bool:
    with suppress(OSError), open(path, "rb") as file:
        return file.read(len(BOM_UTF8)) == BOM_UTF8
    return False


class Changes(Protocol):
    """A watch, of either API."""

    @property
    def last_error(self) -> EtcdError | None:
        """What keeps it from following now."""
        ...

    def __iter__(self) -> Iterator[WatchBatch]: ...

    def cancel(self) -> None:
        """End the iteration, from any thread."""
        ...


class Store:
    """The agent's requests to an etcd-compatible store. Raises StoreError, one line."""

    def __init__(self, config: AgentConfig) -> None:
        """Raises ConfigError if a certificate or a password file cannot be used."""
        backend = config.backend
        self._serializable = backend.serializable
        self._idle_s = backend.watch_idle_s
        try:
            self.client = connect(config)
        except ValueError as error:
            raise ConfigError(f"{config.source}: {error}") from error
        self.client._session.end_calls_at_silence()  # The agent repeats each write whose answer is lost.
        self._credentials = config.credentials
        self._config = config
        self._lag_checks: dict[tuple[str, str], LagCheck] = {}
        self._exact_tops: set[str] = set()  # Subtrees that the user may not read as one range.
        self._tree: TreeV2 | None = None
        self._falls_back = backend.type == "etcd"
        if backend.random_node and self.nodes:  # DNS has its own order.
            self.client._session.prefer(random.choice(self.nodes))
        if backend.type == "etcd":
            from etcd_agent.store.tree_v2 import TreeV2

            self._tree = TreeV2(self.client, quorum=not backend.serializable, idle_s=backend.watch_idle_s)

    @property
    def v2(self) -> Store:
        """This store with ``backend = "etcd"``, without its v3 keys."""
        store = copy.copy(self)
        store._falls_back = False
        return store

    @property
    def v3(self) -> Store:
        """This store without its v2 keys."""
        store = self.v2
        store._tree = None
        return store

    @property
    def nodes(self) -> tuple[str, ...]:
        """The URLs of the members; none until DNS has named them."""
        return self.client.endpoints

    def learn_members(self) -> None:
        """With ``follow_members``, use the endpoints of today's members from now on."""
        learn(self._config, self.client)

    def close(self) -> None:
        """End every watch and refuse further calls. From any thread."""
        self.client.close()

    @property
    def replacements(self) -> int:
        """How often the client found the store replaced by an older one; see ``Client.replacements``."""
        return self.client.replacements

    def read(self, tops: Sequence[str], above: str | None = None) -> Snapshot:
        """All keys of the subtrees ``tops``, at one revision.

        If a transaction cannot hold them all, the subtree ``above`` them is read instead, if it is given.
        """
        if not tops:
            return NO_KEYS
        if self._falls_back:
            return self._read_either(tops, above)
        if self._tree is not None:
            try:
                return self._tree.read(tops)
            except (EtcdError, ValueError) as error:
                raise self._error(error, tops) from error
        wanted = [above] if above is not None and len(tops) > _MOST_RANGES else list(tops)
        try:
            try:
                answers = self._read_ranges(wanted, tops)
            except PermissionDenied:
                self._find_exact_tops([top for top in wanted if top in tops])
                answers = self._read_ranges(wanted, tops)
            first = answers[0][1] if answers else None
            if first is None or not first.revision:  # even an empty store is at revision 1
                raise BadAnswer("the answer has no revision, so it is not that of a store")
            cluster_id = first.cluster_id or self.client.range(tops[0] or "\0", limit=1).cluster_id
        except (EtcdError, ValueError) as error:  # ValueError: the password file is read for this call
            raise self._error(error, wanted) from error
        entries = {
            key_text(kv.key): Entry(kv.value, kv.mod_revision, bool(kv.lease))
            for top, result in answers
            for kv in result.kvs
            if in_subtree(key_text(kv.key), top)
        }
        return Snapshot(cluster_id, first.revision, entries)

    def _read_ranges(self, wanted: Sequence[str], tops: Sequence[str]) -> list[tuple[str, RangeResult]]:
        """Read the subtrees ``wanted`` at one revision. Returns each answer with its subtree."""
        ranges = [(top, keys) for top in wanted for keys in self._ranges(top, tops)]
        results = read_ranges(self.client, [keys for _, keys in ranges], serializable=self._serializable)
        return [(top, result) for (top, _), result in zip(ranges, results, strict=True)] if results else []

    def _ranges(self, above: str, tops: Sequence[str]) -> list[tuple[str, str]]:
        return exact_ranges(above) if above in self._exact_tops and above in tops else [_range(above, tops)]

    def _find_exact_tops(self, tops: Sequence[str]) -> None:
        """Note the subtrees that are permitted without their neighbours, as by ``etcd-pyctl grant``.

        Raises PermissionDenied if one is not permitted at all.
        """
        for top in tops:
            for keys in exact_ranges(top):
                self.client.range(*keys, count_only=True, serializable=self._serializable)
            try:
                self.client.range(*subtree_range(top), count_only=True, serializable=self._serializable)
            except PermissionDenied:
                self._exact_tops.add(top)

    def _read_either(self, tops: Sequence[str], above: str | None) -> Snapshot:
        """The keys of the API that has some, as ``apis`` describes it."""
        try:
            of_v2 = self.v2.read(tops)
        except StoreError as error:
            if _is_rejection(error) and (of_v3 := self._try_v3(tops, above)) and of_v3.entries:
                return of_v3
            raise
        return of_v2 if of_v2.entries else self._try_v3(tops, above) or of_v2

    def _try_v3(self, tops: Sequence[str], above: str | None) -> Snapshot | None:
        try:
            return self.v3.read(tops, above)
        except StoreError as error:
            if _is_rejection(error):
                return None
            raise

    def _error(self, error: Exception, tops: Sequence[str]) -> StoreError:
        user, path = self._credentials.username, self._credentials.password_file
        if isinstance(error, Unauthenticated | NotPermitted) and path and _has_mark(path):
            return StoreError(
                f"store: {error}; {path} begins with a byte order mark, which is no part of the password; "
                f"if it was stored with the mark, set it again: etcd-pyctl user passwd {user}"
            )
        if isinstance(error, Unauthenticated) and self._credentials.is_from_invitation:
            return StoreError(f"store: {error}; if it was revoked, invite this host again")
        return _store_error(error, tops, self._config)

    def watch(self, above: str, tops: Sequence[str], start_revision: int) -> Changes:
        """Changes of keys below ``above`` from ``start_revision`` on. It resumes automatically, and
        raises Lagging if it falls behind the store.
        """
        if self._tree is not None:
            return self._tree.watch(above, start_revision)
        *own_key, keys = self._ranges(above, tops)
        if keys not in self._lag_checks:
            self._lag_checks[keys] = LagCheck(self.client, *keys, idle_timeout_s=self._idle_s)
        watch = self._lag_checks[keys].watch(start_revision)
        return SplitWatch(self.client, above, watch, start_revision) if own_key else watch


def _range(above: str, tops: Sequence[str]) -> tuple[str, str]:
    """The range to request: ``above`` and everything below it, without the key itself if it is not needed."""
    start, end = subtree_range(above)
    return (start if not above or above in tops else f"{above}/"), end


def _is_rejection(error: StoreError) -> bool:
    """Whether the store works, but does not serve this API, or not to this user."""
    return isinstance(error.__cause__, Unsupported | PermissionDenied | Unauthenticated)


def _store_error(error: Exception, tops: Sequence[str], config: AgentConfig) -> StoreError:
    """The error in one line. If a permission is missing, it names the keys."""
    if not isinstance(error, PermissionDenied):
        return StoreError(f"store: {error}")
    keys = ", ".join(top or "/" for top in tops[:_NAMED]) + (", ..." if len(tops) > _NAMED else "")
    command = grant_command(config, tops)
    remedy = f"an administrator permits it with `{command}`" if command else with_remedy(error)
    return StoreError(f"store: the agent's user may not read all of {keys}: {remedy}")


def grant_command(config: AgentConfig, tops: Sequence[str]) -> str:
    """Return the command that lets the group read these subtrees; "" unless the agent was invited."""
    if not config.rollout.group or not config.credentials.is_from_invitation:
        return ""
    options = [word for top in tops for word in ("--read", f"{top}/")]
    return shlex.join(["etcd-pyctl", "grant", config.rollout.group, *options])


def read_resource(store: Store, schema_prefix: str, resource: Resource) -> Snapshot:
    """The keys of a resource, and the schemas of their values; without a prefix, no schemas."""
    snapshot = store.read(resource.ranges)
    if not schema_prefix:
        return snapshot
    source = store.v2 if is_of_v2(snapshot) else store.v3
    schemas = schemas_of(schema_prefix, source.read([schema_prefix]).entries)
    return Snapshot(snapshot.cluster_id, snapshot.revision, snapshot.entries, schemas)


def declared_secrets(store: Store) -> Secrets:
    """What plans mask. Raises StoreError."""
    try:
        return read_secrets(store.client)
    except (PermissionDenied, Unauthenticated, Unsupported) as error:  # etcd, or a user of its v2 API
        logger.debug("no secrets are masked: %s", error)
        return Secrets()
    except EtcdError as error:
        raise StoreError(f"store: {error}") from error


def with_remedy(error: Exception) -> str:
    """The text of an error, with the command that prints what to grant if a permission is missing."""
    if not isinstance(error, PermissionDenied) or isinstance(error, NotPermitted):
        return str(error)
    return f"{error}; `etcd-py-agent roles` prints the permissions that the agent needs"


def changes(batch: WatchBatch) -> Iterator[tuple[str, Entry | None]]:
    """A watch batch in the form that the mirror takes."""
    for event in batch.events:
        kv: KeyValue = event.kv
        entry = None if event.kind is EventKind.DELETE else Entry(kv.value, kv.mod_revision, bool(kv.lease))
        yield key_text(kv.key), entry


class Follower(threading.Thread):
    """Follows the subtrees ``tops``, all of them below ``above``, and reports from its own thread.

    ``on_list(snapshot)`` is called after each list, ``on_batch(batch)`` for each following batch,
    ``on_trouble()`` when the store becomes unreachable. In this order they give the keys at each revision.
    ``denied``: the store's user may not read everything below ``above``. ``rejected``: the last attempt
    failed because the API is not served, or not to this user. ``quiet``: the caller logs the trouble.
    ``grace`` holds reports back after an outage, while expired registrations may still return.
    ``poll_s``: without ``watch``, only ``tops`` are listed, again after each such pause.
    """

    def __init__(
        self,
        store: Store,
        above: str,
        tops: Sequence[str],
        *,
        watch: bool,
        retry: Retry,
        on_list: Callable[[Snapshot], None],
        on_batch: Callable[[WatchBatch], None],
        on_trouble: Callable[[], None],
        quiet: bool = False,
        grace: Grace[str] | None = None,
        poll_s: float | None = None,
    ) -> None:
        super().__init__(name=f"follow {above or '/'}", daemon=True)
        self.above = above
        self.tops = tuple(tops)
        self._store = store
        self._watching = watch
        self._poll_s = poll_s
        self._retry = retry
        self._on_list = on_list
        self._on_batch = on_batch
        self._on_trouble = on_trouble
        self._lock = threading.Lock()
        self._watch: Changes | None = None
        self._stopping = threading.Event()
        self._wake = threading.Event()
        self._list_error: StoreError | None = None
        self._lost_at_s: float | None = None
        self._quiet = quiet
        self._grace: Grace[str] = grace or Grace()
        self._is_probing = False
        self.denied = False
        self.rejected = False

    def trouble(self, now_s: float) -> str | None:
        """Why the store is unreachable, or None. A watch that is replaced within a second does not count.

        For one caller only.
        """
        if self._list_error is not None:
            return str(self._list_error)
        if self._grace.is_waiting:
            return f"store: {WAITING}"
        watch = self._watch
        lost = watch.last_error if watch is not None else None
        if lost is None:
            self._lost_at_s = None
            return None
        self._lost_at_s = now_s if self._lost_at_s is None else self._lost_at_s
        if now_s - self._lost_at_s < _PATIENCE_S:
            return None
        # A watch waits for a new password instead of failing, so the advice for a login is added here.
        is_refused = isinstance(lost, Unauthenticated)
        return str(self._store._error(lost, self.tops)) if is_refused else f"store: {lost}"

    def relist(self) -> None:
        """List again soon, to correct anything that was missed. From any thread."""
        self._wake.set()
        with self._lock:
            if self._watch is not None:
                self._watch.cancel()

    def stop(self) -> None:
        """End the thread; does not wait for it."""
        self._stopping.set()
        self.relist()

    def run(self) -> None:
        failures = 0
        while not self._stopping.is_set():
            self._wake.clear()
            began_s = time.monotonic()
            try:
                self._list_and_follow()
                failures = 0
                continue
            except StoreError as error:
                trouble = error
            except Exception as error:  # a bug must not end the watch
                logger.exception("watch of %s: unexpected", self.above or "/")
                trouble = StoreError(f"store: {type(error).__name__}: {error} (a bug; see the log)")
            if self._stopping.is_set():
                return
            has_worked = self._list_error is None and time.monotonic() - began_s > self._retry.max_backoff_s
            failures = 1 if has_worked else failures + 1
            self._fail(trouble, failures)
            self._wake.wait(backoff_s(self._retry, failures, random.random))

    def _list_and_follow(self) -> None:
        replacements = self._store.replacements
        try:
            snapshot = self._store.read(self.tops, None if self._poll_s else self.above)
        except StoreError as error:
            self._note_denied(error.__cause__)
            self._grace.note_failed_listing()
            raise
        if self._list_error is not None:
            logger.info("store: answers again at revision %d", snapshot.revision)
        self._list_error, self.rejected = None, False
        has_lease = {key: self._is_leased(key, entry) for key, entry in snapshot.entries.items()}
        if not self._grace.accept_listing(has_lease, time.monotonic()):
            self._stopping.wait(RELIST_INTERVAL_S)
            return
        self._on_list(snapshot)
        if self._watching:
            self._follow(snapshot, replacements)
        else:
            self._wake.wait(self._poll_s)

    def _follow(self, listed: Snapshot, replacements: int) -> None:
        """Read batches until the watch ends for a reason that a new list resolves.

        ``replacements`` is the value before the list: list and watch must be of the same store.
        """
        self._start_probing()
        with self._lock:
            if self._wake.is_set():
                return
            watch = self._watch = self._store.watch(self.above, self.tops, listed.revision + 1)
        try:
            for batch in watch if self._store.replacements == replacements else ():
                if self._grace.is_cut_off(time.monotonic()):
                    return
                has_lease = {key: self._is_leased(key, entry) for key, entry in changes(batch)}
                self._grace.note_changes(has_lease, time.monotonic())
                self._start_probing()
                self._on_batch(batch)
        except (Compacted, Lagging) as error:
            # A compaction is usual for keys that rarely change. A lag has been logged.
            logger.debug("watch of %s: %s; listing again", self.above or "/", error)
        except EtcdError as error:
            self._note_denied(error)
            raise self._store._error(error, [self.above]) from error
        finally:
            with self._lock:
                self._watch = None
            watch.cancel()

    def _is_leased(self, key: str, entry: Entry | None) -> bool:
        """Whether the key has a lease and is followed; the watch also reports its neighbours."""
        return entry is not None and entry.leased and any(in_subtree(key, top) for top in self.tops)

    def _start_probing(self) -> None:
        if self._grace.leased and not self._is_probing:
            self._is_probing = True
            threading.Thread(target=self._probe, name=f"probe {self.above or '/'}", daemon=True).start()

    def _probe(self) -> None:
        """Read one registration at intervals, and list again when the store answers after a silence."""
        while not self._stopping.wait(PROBE_INTERVAL_S):
            if leased := self._grace.leased:
                with suppress(StoreError):  # The watch reports a store that is away.
                    with self._store.client._session.limited(probe_limit_s(self._store.nodes)):
                        self._store.read([min(leased)])
                    self._grace.note_answer(time.monotonic())
                    if self._grace.is_cut_off(time.monotonic()):
                        self.relist()

    def _note_denied(self, error: BaseException | None) -> None:
        if isinstance(error, PermissionDenied) and self.above not in self.tops and not self._poll_s:
            self.denied = True

    def _fail(self, error: StoreError, failures: int) -> None:
        first = self._list_error is None
        was_rejected = self.rejected
        self._list_error, self.rejected = error, _is_rejection(error)
        # Without permission for the common parent, each subtree gets its own watch: that is no trouble.
        log = logger.warning if first and not self.denied and not self._quiet else logger.debug
        log("%s; the last files stay (attempt %d)", error, failures)
        if first or self.rejected != was_rejected:
            self._on_trouble()
