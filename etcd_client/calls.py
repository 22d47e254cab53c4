"""The calls of etcd's v3 API as coroutines, which `Client` and `etcd_client.aio.Client` make public.

Errors are those of `etcd_client.errors`; which calls are repeated, and which never, is `session.py`'s rule.
"""

from __future__ import annotations

import os
from collections.abc import Callable, Iterable
from functools import partial
from random import Random
from typing import TYPE_CHECKING, Any, BinaryIO, ClassVar, Generic, Self, TypeVar, Unpack
from weakref import WeakSet

from etcd_client import _large_reads, ops
from etcd_client._fork import ProcessLock
from etcd_client.arguments import check, check_given
from etcd_client.compare import Compare
from etcd_client.connection.auth import Credentials, GivenToken, Tokens
from etcd_client.connection.endpoints import parse_endpoints
from etcd_client.connection.runtime import Runtime, Scope, With
from etcd_client.connection.session import BaseSession, parsed
from etcd_client.connection.srv import Srv
from etcd_client.connection.tls import Tls
from etcd_client.connection.transport import AsyncTransport, Transport
from etcd_client.errors import InputError, MessageTooLarge, NotFound
from etcd_client.ops import Operation, RangeOptions, prefix_of
from etcd_client.types import (
    BytesLike,
    DeleteResult,
    Header,
    Json,
    KeyValue,
    LeaseInfo,
    Member,
    PutResult,
    RangeResult,
    Status,
    TxnResult,
    base64_text,
)

if TYPE_CHECKING:
    from etcd_client.lease import BaseLease
    from etcd_client.watch import BaseWatch

T = TypeVar("T")
W = TypeVar("W", bound="BaseWatch")

_REFUSAL = {"alarm": "CORRUPT", "memberID": "1"}
"""The alarm that makes a cluster refuse changes. IDs of members are hashes, so it is not the alarm of one."""

DEFAULT_IDLE_TIMEOUT_S = 60.0
MAX_NOTE_BYTES = 1000


class BaseClient(Scope, Generic[W]):
    """A connection to one cluster. W: its class of watches.

    endpoints: URLs, `host:port`s, or one comma-separated string; tried in order, the one that answers is
    kept. A Srv instead: DNS has them. It is asked at the first call, and again when all have failed.
    timeout_s: how long one call may take, repetitions included. connect_timeout_s: how long one endpoint may
    take to accept, and DNS to answer. random: the source of jitter. transport: a `Transport` that carries
    the requests in place of the library's own, as in tests.

    For https: ca_file (PEM) holds the CAs that are believed instead of the system's; cert is this
    client's `(certificate, key)`, PEM files; server_name is the name that the servers' certificates must
    have, instead of the endpoint's host; insecure_skip_tls_verify accepts any certificate, so that an
    attacker on the network can read and change everything.

    user and password: each call carries a token got with them and renewed as needed (see auth.py). password
    may be a function, which is asked each time. token: one that the program has already, such as a JWT,
    instead of them.

    lost_in_children: a forked child finds `lost` set on the locks and leases of its parent, and its
    registrations not `registered`, even while the parent holds them. By default it sees the parent's state.

    Raises ValueError for endpoints that are not URLs and for files that cannot be used, with the reason.
    Connects only when something is asked.
    """

    _runtime: ClassVar[Runtime]

    def __init__(
        self,
        endpoints: str | Iterable[str] | Srv = "http://127.0.0.1:2379",
        *,
        timeout_s: float = 5.0,
        connect_timeout_s: float = 2.0,
        ca_file: str | None = None,
        cert: tuple[str, str] | None = None,
        server_name: str | None = None,
        insecure_skip_tls_verify: bool = False,
        user: str | None = None,
        password: str | Callable[[], str] | None = "",
        token: str | None = None,
        random: Random | None = None,
        transport: Transport | AsyncTransport | None = None,
        lost_in_children: bool = False,
    ) -> None:
        check(timeout_s=timeout_s, connect_timeout_s=connect_timeout_s)
        check(lost_in_children=lost_in_children)
        if user is not None or password is not None:
            check(password=password)
        check(insecure_skip_tls_verify=insecure_skip_tls_verify)
        check_given(
            ca_file=ca_file, cert=cert, server_name=server_name, user=user, token=token, random=random
        )
        srv = endpoints if isinstance(endpoints, Srv) else None
        server_name = server_name or (srv.server_name if srv else None)
        self.random = random or Random()
        tokens: Tokens | None = GivenToken(token) if token else None
        if user and not token:
            tokens = Tokens(Credentials(user, password or ""), self._runtime)
        tls = Tls(ca_file, cert, server_name, insecure_skip_tls_verify)
        self._session = self._new_session(
            () if isinstance(endpoints, Srv) else parse_endpoints(endpoints),
            transport,
            tls,
            timeout_s=timeout_s,
            connect_timeout_s=connect_timeout_s,
            random=self.random,
            tokens=tokens,
            lost_in_children=lost_in_children,
            find=srv.targets if srv else None,
            # A program's own transport may know only the calls of the API.
            diagnoses=transport is None or getattr(transport, "has_pages", False),
        )
        self._lock = ProcessLock()
        self._is_closed = False
        self._watches: WeakSet[W] = WeakSet()

    @classmethod
    def from_profile(cls, profile: str | os.PathLike[str], **options: Any) -> Self:
        """Return a client with a login that `etcd-pyctl join` has saved.

        profile: its name, or the path of its file, which has a slash. options: further arguments of the
        class, such as timeout_s. Raises ValueError if the profile is missing or cannot be used.
        """
        from pathlib import Path

        from etcd_client.connection.members import MembersOfProfile
        from etcd_client.connection.profiles import Profile, path_of

        is_name = isinstance(profile, str) and "/" not in profile
        path = (path_of(str(profile)) if is_name else Path(profile)).absolute()
        saved = Profile.read(path)
        client = cls(
            saved.endpoints,
            ca_file=saved.ca_file,
            cert=saved.cert,
            user=saved.user,
            # Read for each login, so that the program needs no restart after it was invited again.
            password=lambda: Profile.read(path).password or "",
            **options,
        )
        if saved.follows_members:
            client._session.find_endpoints_with(MembersOfProfile(path, saved).find)
        return client

    def _new_session(
        self, endpoints: tuple[str, ...], transport: Any, tls: Tls, **options: Any
    ) -> BaseSession:
        raise NotImplementedError

    def _watch_class(self) -> type[W]:
        raise NotImplementedError

    @property
    def endpoints(self) -> tuple[str, ...]:
        """URLs; none before the first call if they come from DNS, or from the members of a profile."""
        return self._session.endpoints

    @property
    def timeout_s(self) -> float:
        """How long one call may take."""
        return self._session.timeout_s

    @property
    def replacements(self) -> int:
        """How often this client has found the store replaced, for example by a backup (see history.py).

        Revisions that were seen while this number was different cannot be compared.
        """
        return self._session.history.position.replacements

    @property
    def cluster_id(self) -> int:
        """The ID of the cluster that has answered last; 0 before the first answer."""
        return self._session.history.position.cluster_id

    async def _close(self) -> None:
        """Ends every watch of this client and refuses further calls with Closed."""
        with self._lock:
            self._is_closed = True
            watches = list(self._watches)
        for watch in watches:
            watch.cancel()
        await self._runtime.shield(self._session.close_async())

    async def _exit(self, error: BaseException | None) -> None:
        await self._close()

    async def _get(
        self, key: BytesLike, *, revision: int | None = None, serializable: bool = False
    ) -> KeyValue | None:
        """The key now, or as it was at `revision`; None when it did not exist.

        Raises Compacted or FutureRevision for a revision that cannot be read.
        """
        found = (await self._range(key, revision=revision, serializable=serializable)).kvs
        return found[0] if found else None

    async def _range(
        self, key: BytesLike, range_end: BytesLike | None = None, **options: Unpack[RangeOptions]
    ) -> RangeResult:
        """The keys of [key, range_end), or one key; options as `ops.RangeOptions`.

        range_end b"\\0" means "to the last key"; key b"\\0" with range_end b"\\0" is every key.
        """
        body = ops.range_body(key, range_end, **options)
        linearizable = not options.get("serializable")
        return await self._ask(
            "/v3/kv/range", body, RangeResult.from_json, repeatable=True, linearizable=linearizable
        )

    async def _get_prefix(self, prefix: BytesLike, **options: Unpack[RangeOptions]) -> RangeResult:
        """All keys that begin with `prefix`, at one revision; the empty prefix is every key."""
        return await self._range(*prefix_of(prefix), **options)

    async def _put(
        self,
        key: BytesLike,
        value: BytesLike = b"",
        *,
        lease: int | BaseLease = 0,
        prev_kv: bool = False,
        ignore_value: bool = False,
        ignore_lease: bool = False,
        note: str = "",
    ) -> PutResult:
        """Writes a key.

        lease: attach to this Lease, or the one with this id; 0 detaches. prev_kv: return what was there.
        ignore_value / ignore_lease: keep what is stored (the key must exist, and `value` / `lease` must not
        be given). note: why, for the log of changes (`changelog.py`); at most MAX_NOTE_BYTES. etcd drops it.
        Raises NotFound for an unknown lease, OutcomeUnknown when it may or may not have been written.
        """
        body = ops.put_body(
            key, value, lease=lease, prev_kv=prev_kv, ignore_value=ignore_value, ignore_lease=ignore_lease
        )
        return await self._ask("/v3/kv/put", body, PutResult.from_json, linearizable=True, note=note)

    async def _delete(
        self, key: BytesLike, range_end: BytesLike | None = None, *, prev_kv: bool = False, note: str = ""
    ) -> DeleteResult:
        """Deletes a key or a range; deleting nothing is not an error and moves no revision."""
        body = ops.delete_body(key, range_end, prev_kv=prev_kv)
        return await self._ask(
            "/v3/kv/deleterange", body, DeleteResult.from_json, linearizable=True, note=note
        )

    async def _delete_prefix(
        self, prefix: BytesLike, *, prev_kv: bool = False, note: str = ""
    ) -> DeleteResult:
        """Deletes all keys that begin with `prefix`; the empty prefix is every key."""
        return await self._delete(*prefix_of(prefix), prev_kv=prev_kv, note=note)

    async def _txn(
        self,
        compare: Iterable[Compare] = (),
        success: Iterable[Operation] = (),
        failure: Iterable[Operation] = (),
        *,
        note: str = "",
    ) -> TxnResult:
        """Run a transaction.

        If every comparison holds, does `success`, else `failure`, at one revision.

        See etcd_client.compare and etcd_client.ops. A txn that only reads is repeated like a read.
        """
        txn = ops.txn(compare, success, failure)
        return await self._ask(
            "/v3/kv/txn",
            txn.body["request_txn"],
            TxnResult.from_json,
            repeatable=txn.repeatable,
            linearizable=not txn.serializable,
            note=note,
        )

    async def _compact(self, revision: int, *, physical: bool = False) -> int:
        """Forgets history before `revision`; returns the store's revision.

        physical: wait until it is gone from disk. Raises Compacted, FutureRevision.
        """
        check(revision=revision, physical=physical)
        body = {"revision": str(revision), "physical": physical}
        return (await self._ask("/v3/kv/compaction", body, Header.from_json)).revision

    async def _grant(
        self, ttl_s: int, lease_id: int = 0, *, repeatable: bool = False
    ) -> tuple[int, int, float]:
        """The id and the TTL of a new lease, and the earliest time of its end on the session's clock."""
        check(ttl_s=ttl_s, lease_id=lease_id)
        body = {"TTL": str(ttl_s), "ID": str(lease_id)}
        asked_at_s = self._session.clock()
        granted = await self._ask("/v3/lease/grant", body, LeaseInfo.from_json, repeatable=repeatable)
        return granted.lease_id, granted.ttl_s, asked_at_s + granted.ttl_s

    async def _find_lease(self, lease_id: int) -> tuple[int, int, float]:
        """As `_grant`, for a lease that was granted before."""
        check(lease_id=lease_id)
        body = {"ID": str(lease_id)}
        asked_at_s = self._session.clock()
        info = await self._ask("/v3/lease/timetolive", body, LeaseInfo.from_json, repeatable=True)
        if info.ttl_s < 0:
            raise NotFound("etcdserver: requested lease not found", code=5)
        return lease_id, info.granted_ttl_s, asked_at_s + info.ttl_s

    async def _leases(self) -> tuple[int, ...]:
        """The ids of all leases."""
        return await self._ask(
            "/v3/lease/leases",
            {},
            lambda answer: tuple(int(lease["ID"]) for lease in answer.get("leases", ())),
            repeatable=True,
        )

    def watch(
        self,
        key: BytesLike | None = None,
        range_end: BytesLike | None = None,
        *,
        prefix: BytesLike | None = None,
        start_revision: int = 0,
        prev_kv: bool = False,
        progress_notify: bool = True,
        puts: bool = True,
        deletes: bool = True,
        idle_timeout_s: float = DEFAULT_IDLE_TIMEOUT_S,
    ) -> W:
        """Follows a key, a range, or everything under `prefix`, from `start_revision` (0 = from now on).

        Returns at once. "Now" is the start of its `with` block, or without one the first `next`.

        The iterator resumes by itself (see watch.py) and
        raises Compacted when history since its position is gone, StoreReplaced when the store was replaced:
        list again, then watch from the listing's revision + 1, or use `Follow`, which does so. prev_kv:
        events carry the value before. puts/deletes: False leaves those events out. idle_timeout_s: a stream
        silent for so long is replaced; keep the server's --watch-progress-notify-interval below it and a
        healthy quiet stream is never replaced.
        """
        check_given(key=key, range_end=range_end, prefix=prefix)
        check(start_revision=start_revision, idle_timeout_s=idle_timeout_s)
        check(prev_kv=prev_kv, progress_notify=progress_notify, puts=puts, deletes=deletes)
        if (key is None) == (prefix is None):
            raise ValueError("watch: expected either key or prefix")
        if start_revision < 0 or idle_timeout_s <= 0:
            raise ValueError("watch: start_revision must not be negative, idle_timeout_s must be positive")
        if prefix is not None:
            key, range_end = prefix_of(prefix)
        request: Json = {"key": base64_text(key or b"")}
        if range_end is not None:
            request["range_end"] = base64_text(range_end)
        request |= {"prev_kv": prev_kv, "progress_notify": progress_notify}
        filters = [name for name, wanted in (("NOPUT", puts), ("NODELETE", deletes)) if not wanted]
        if filters:
            request["filters"] = filters
        watch = self._watch_class()(
            self._session, request, start_revision=start_revision, idle_timeout_s=idle_timeout_s
        )
        with self._lock:
            self._watches.add(watch)
        if self._is_closed:
            watch.cancel()
        return watch

    async def _status(self, endpoint: str | None = None) -> Status:
        """What the member behind `endpoint` (None: whichever answers) says of itself."""
        check_given(endpoint=endpoint)
        target = parse_endpoints(endpoint)[0] if endpoint else None
        answer = await self._ask("/v3/maintenance/status", {}, dict, repeatable=True, endpoint=target)
        target = target or await self._session.preferred_async()
        return parsed(partial(Status.from_json, target), answer, target)

    async def _snapshot(self, file: BinaryIO, endpoint: str | None = None) -> str:
        """Writes all data of the member behind `endpoint` (None: any) to a binary file, in etcd's format for
        backups. Returns the version of its layout, "" for etcd before 3.6."""
        from etcd_client.snapshot import receive

        check(file=file)
        check_given(endpoint=endpoint)
        target = parse_endpoints(endpoint)[0] if endpoint else await self._session.preferred_async()
        return await receive(self._session, target, file)

    async def _refuse_changes(self) -> int:
        """Makes the cluster refuse all changes, by the alarm CORRUPT; returns the revision of the last one.

        Watches continue. `accept_changes` or `etcdctl alarm disarm` ends it.
        """
        body = {**_REFUSAL, "action": "ACTIVATE"}
        return (await self._ask("/v3/maintenance/alarm", body, Header.from_json)).revision

    async def _accept_changes(self) -> None:
        """Disarms the alarm of `refuse_changes`. Those of members with damaged data stay."""
        await self._ask("/v3/maintenance/alarm", {**_REFUSAL, "action": "DEACTIVATE"}, Header.from_json)

    async def _member_list(self, *, linearizable: bool = True) -> tuple[Member, ...]:
        """The members of the cluster. linearizable is ignored by etcd before 3.5."""
        check(linearizable=linearizable)
        return await self._ask(
            "/v3/cluster/member/list",
            {"linearizable": linearizable},
            lambda answer: tuple(Member.from_json(member) for member in answer.get("members", ())),
            repeatable=True,
        )

    async def _ask(
        self,
        path: str,
        body: Json,
        parse: Callable[[Json], T],
        *,
        repeatable: bool = False,
        linearizable: bool = False,
        endpoint: str | None = None,
        stream: bool = False,
        timeout_s: float | None = None,
        note: str = "",
    ) -> T:
        """Send a request, check the header of its answer, and parse it.

        `linearizable`: the answer shows everything that was committed before the call.
        """
        if note != "":
            check_note(note)
        before = self._session.history.position
        call = partial(
            self._session.call_async, repeatable=repeatable, endpoint=endpoint, timeout_s=timeout_s
        )
        try:
            answer = await call(path, body, stream=stream, note=note)
        except MessageTooLarge:
            if not (ranges := _large_reads.ranges_of(path, body)):
                raise
            ask = partial(call, _large_reads.RANGE, repeatable=True)
            answer = await _large_reads.answer_in_pages(ask, path, ranges)
        answered_by = endpoint or await self._session.preferred_async()
        if linearizable:
            header = parsed(Header.from_json, answer, answered_by)
            self._session.history.record(before, header, linearizable=True)
            self._session.linearizable_answers += 1
        return parsed(parse, answer, answered_by)


def check_note(note: str) -> None:
    """Raises InputError for a note that the server would refuse, or take for an oversized header."""
    check(note=note)
    if (size_bytes := len(note.encode("utf-8", "replace"))) > MAX_NOTE_BYTES:
        raise InputError(f"the note has {size_bytes} bytes: expected at most {MAX_NOTE_BYTES}")


def runtime_of(client: BaseClient[Any], user: Scope) -> Runtime:
    """The runtime of the client that `user` was given. Raises TypeError if only one of them blocks."""
    check(client=client)
    if isinstance(user, With) and not isinstance(client, With):
        raise TypeError("client: expected an etcd_client.Client, got one of etcd_client.aio")
    if hasattr(user, "__aenter__") and isinstance(client, With):
        raise TypeError("client: expected an etcd_client.aio.Client, got one that blocks")
    return client._runtime
