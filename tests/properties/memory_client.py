"""A store in memory with virtual time, and the part of `Client` that the fleet's code uses."""

from __future__ import annotations

import operator
from base64 import b64decode
from bisect import bisect_left, bisect_right
from dataclasses import dataclass

from etcd_client import (
    Compacted,
    DeleteResult,
    Event,
    EventKind,
    KeyValue,
    NotFound,
    OutcomeUnknown,
    OutOfRange,
    PutResult,
    RangeResult,
    TxnResult,
    Unreachable,
    Unsupported,
    WatchBatch,
    ops,
)

RESULTS = {"EQUAL": operator.eq, "NOT_EQUAL": operator.ne, "LESS": operator.lt, "GREATER": operator.gt}


def _is_record(key):
    """Whether agents or operators keep the key, and not those who write values."""
    return key.startswith(b"/_") and not key.startswith(b"/_agents/retries/")


class MemoryStore:
    def __init__(self):
        self.now = 0.0
        self.revision = 1
        self.compacted = 0
        self.history: list[Event] = []  # of the keys outside of /_
        self._sorted: list[bytes] | None = None
        self._past: dict[int, tuple] = {}
        self.keys: dict[bytes, KeyValue] = {}
        self.log: list[WatchBatch] = [WatchBatch(0, (), 1), WatchBatch(1, (), 1)]  # by revision
        self.leases: dict[int, float] = {}
        self.last_lease = 0
        self._events: list[Event] = []

    def advance(self, seconds):
        self.now += seconds
        for lease in [lease for lease, ends in self.leases.items() if ends <= self.now]:
            self.revoke(lease)

    def backup(self):
        return dict(self.keys), list(self.log), list(self.leases), self.compacted

    def restore(self, backup, ttl_s):
        """The revision goes back, and the leases begin anew."""
        self.keys, self.log, leases, self.compacted = backup
        self.revision, self.leases = self.log[-1].revision, dict.fromkeys(leases, self.now + ttl_s)
        self.history = [each for each in self.history if each.kv.mod_revision <= self.revision]
        self._sorted, self._past = None, {}

    def revoke(self, lease):
        del self.leases[lease]
        for kv in [kv for kv in self.keys.values() if kv.lease == lease]:
            self._delete(kv.key)
        self._commit()

    def txn(self, body):
        succeeded, responses = self._run(body)
        self._commit()
        return TxnResult(self.revision, succeeded, responses)

    def _commit(self):
        if self._events:
            self.revision += 1
            self.log.append(WatchBatch(self.revision, tuple(self._events), 1))
            self.history += [each for each in self._events if not _is_record(each.kv.key)]
            self._events = []

    def _run(self, body):
        succeeded = all(map(self._holds, body["compare"]))
        operations = body["success" if succeeded else "failure"]
        leases = {int(each["request_put"].get("lease", 0)) for each in operations if "request_put" in each}
        if leases - {0} - self.leases.keys():
            raise NotFound("etcdserver: requested lease not found")
        return succeeded, tuple(getattr(self, f"_{kind}")(each[kind]) for each in operations for kind in each)

    def _holds(self, compare):
        field = next(name for name in ("mod_revision", "create_revision", "lease") if name in compare)
        found = getattr(self.keys.get(b64decode(compare["key"])), field, 0)
        return RESULTS[compare["result"]](found, int(compare[field]))

    def _request_txn(self, body):
        return TxnResult(0, *self._run(body))

    def _request_put(self, body):
        key, revision = b64decode(body["key"]), self.revision + 1
        old = self.keys.get(key)
        self._sorted = self._sorted if old else None
        value = old.value if body.get("ignore_value") else b64decode(body["value"])
        lease = old.lease if body.get("ignore_lease") else int(body.get("lease", 0))
        self.keys[key] = kv = KeyValue(
            key, value, old.create_revision if old else revision, revision, 1, lease
        )
        self._events.append(Event(EventKind.PUT, kv))
        return PutResult(revision, None)

    def _request_delete_range(self, body):
        kvs = self._request_range(body).kvs
        for kv in kvs:
            self._delete(kv.key)
        return DeleteResult(0, len(kvs), ())

    def _delete(self, key):
        del self.keys[key]
        self._events.append(Event(EventKind.DELETE, KeyValue(key, b"", 0, self.revision + 1, 0)))

    def _keys_at(self, revision):
        count = bisect_right(self.history, revision, key=lambda event: event.kv.mod_revision)
        if count not in self._past:
            keys = {
                each.kv.key: each.kv if each.kind is EventKind.PUT else None for each in self.history[:count]
            }
            self._past[count] = keys, sorted(keys)
        return self._past[count]

    def _request_range(self, body):
        keys, revision = self.keys, int(body.get("revision", 0))
        if revision:
            if revision < self.compacted:
                raise Compacted("etcdserver: mvcc: required revision has been compacted")
            if revision > self.revision:
                raise OutOfRange("etcdserver: mvcc: required revision is a future revision")
            keys, past_names = self._keys_at(revision)
        start = b64decode(body["key"])
        if "range_end" in body:
            end = b64decode(body["range_end"])
            self._sorted = self._sorted or sorted(self.keys)
            names = past_names if revision else self._sorted
            kvs = [keys.get(key) for key in names[bisect_left(names, start) : bisect_left(names, end)]]
        else:
            kvs = [keys.get(start)]
        if (
            body.get("keys_only") and body.get("sort_target") != "VALUE"
        ):  # Like etcd 3.7, it omits the leases.
            kvs = [KeyValue(kv.key, b"", kv.create_revision, kv.mod_revision, kv.version) for kv in kvs if kv]
        return RangeResult(self.revision, tuple(filter(None, kvs)), False, 0, 1)


class MemoryClient:
    """`is_cut`: no call arrives. `loses_answer`: the next transaction is made, but its answer is lost."""

    def __init__(self, store):
        self.store = store
        self.is_cut = self.loses_answer = False
        self.cluster_id = 1

    def reach(self):
        if self.is_cut:
            raise Unreachable("cannot connect")

    def txn(self, compare=(), success=(), failure=(), note=""):
        self.reach()
        done = self.store.txn(ops.txn_body(compare, success, failure))
        if self.loses_answer:
            self.loses_answer = False
            raise OutcomeUnknown("the connection was lost")
        return done

    def _call(self, *_, **__):
        """Like etcd, it has no log of authors."""
        raise Unsupported("not found")

    def range(self, start, end=None, **options):
        return self.txn(success=[ops.get(start, end, **options)]).responses[0]

    def get(self, key):
        return next(iter(self.range(key).kvs), None)

    def get_prefix(self, prefix, **options):
        return self.range(*ops.prefix_of(prefix), **options)

    def put(self, key, value, lease=0):
        return self.txn(success=[ops.put(key, value, lease=lease)])

    def delete_prefix(self, prefix):
        return self.txn(success=[ops.delete_prefix(prefix)]).responses[0]

    def existing_lease(self, lease_id):
        return MemoryLease(self, lease_id, 0)

    def lease(self, ttl_s):
        self.reach()
        self.store.last_lease += 1
        self.store.leases[self.store.last_lease] = self.store.now + ttl_s
        return MemoryLease(self, self.store.last_lease, ttl_s)


@dataclass
class MemoryLease:
    client: MemoryClient
    lease_id: int
    ttl_s: int

    def _store(self):
        self.client.reach()
        if self.lease_id not in self.client.store.leases:
            raise NotFound("etcdserver: requested lease not found")
        return self.client.store

    def keep_alive_once(self):
        store = self._store()
        store.leases[self.lease_id] = store.now + self.ttl_s

    def revoke(self):
        self._store().revoke(self.lease_id)
