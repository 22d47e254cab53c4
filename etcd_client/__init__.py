"""A small client of etcd's v3 API over its JSON gateway, and live configuration on top of it.

    from etcd_client import Client, compare, ops

    client = Client("http://127.0.0.1:2379")
    client.put("/app/db", "postgres://db1/app")
    for batch in client.watch(prefix="/app/", start_revision=1): ...

`etcd_client.aio` has the same names for asyncio. `docs/how-to/library.md` is the guide;
`etcd_client.errors` draws the error tree.
"""

from importlib import import_module
from typing import TYPE_CHECKING, Any

from etcd_client.errors import (
    BadAnswer,
    Closed,
    ClusterChanged,
    Compacted,
    Conflict,
    Corrupt,
    EtcdError,
    FailedPrecondition,
    FutureRevision,
    InvalidArgument,
    LeaseLost,
    NoSpace,
    NotFound,
    NotNow,
    OutcomeUnknown,
    OutOfRange,
    PermissionDenied,
    RequestError,
    SealError,
    ServerError,
    StoreReplaced,
    TimedOut,
    TooManyRequests,
    Unauthenticated,
    Unavailable,
    Unreachable,
    Unsupported,
)

if TYPE_CHECKING:
    from etcd_client import compare, ops, registry
    from etcd_client.client import Client
    from etcd_client.connection.srv import Srv
    from etcd_client.connection.transport import Transport
    from etcd_client.follow import Follow, Listing
    from etcd_client.lease import Lease
    from etcd_client.live import Changes, LiveConfig, Snapshot
    from etcd_client.recipes.barrier import Barrier, DoubleBarrier
    from etcd_client.recipes.election import Election, Leaders, Leadership
    from etcd_client.recipes.lock import Lock
    from etcd_client.recipes.queue import Queue
    from etcd_client.recipes.transaction import Transaction
    from etcd_client.types import (
        DeleteResult,
        Event,
        EventKind,
        KeyValue,
        LeaseInfo,
        Member,
        PutResult,
        RangeResult,
        Status,
        TxnResult,
        WatchBatch,
    )
    from etcd_client.watch import Watch

__all__ = [
    "BadAnswer",
    "Barrier",
    "Changes",
    "Client",
    "Closed",
    "ClusterChanged",
    "Compacted",
    "Conflict",
    "Corrupt",
    "DeleteResult",
    "DoubleBarrier",
    "Election",
    "EtcdError",
    "Event",
    "EventKind",
    "FailedPrecondition",
    "Follow",
    "FutureRevision",
    "InvalidArgument",
    "KeyValue",
    "Leaders",
    "Leadership",
    "Lease",
    "LeaseInfo",
    "LeaseLost",
    "Listing",
    "LiveConfig",
    "Lock",
    "Member",
    "NoSpace",
    "NotFound",
    "NotNow",
    "OutOfRange",
    "OutcomeUnknown",
    "PermissionDenied",
    "PutResult",
    "Queue",
    "RangeResult",
    "RequestError",
    "SealError",
    "ServerError",
    "Snapshot",
    "Srv",
    "Status",
    "StoreReplaced",
    "TimedOut",
    "TooManyRequests",
    "Transaction",
    "Transport",
    "TxnResult",
    "Unauthenticated",
    "Unavailable",
    "Unreachable",
    "Unsupported",
    "Watch",
    "WatchBatch",
    "compare",
    "ops",
    "registry",
]

# What not every program needs is imported when it is first named. Some need only the errors.
_LATER = {
    **dict.fromkeys(("compare", "follow", "lease", "live", "ops", "registry", "types", "watch"), ""),
    **dict.fromkeys(("DeleteResult", "PutResult", "RangeResult", "TxnResult", "WatchBatch"), "types"),
    **dict.fromkeys(("Event", "EventKind", "KeyValue", "LeaseInfo", "Member", "Status"), "types"),
    "Client": "client",
    "Srv": "connection.srv",
    "Transport": "connection.transport",
    "Lease": "lease",
    "Watch": "watch",
    "Lock": "recipes.lock",
    "Queue": "recipes.queue",
    "Transaction": "recipes.transaction",
    **dict.fromkeys(("Barrier", "DoubleBarrier"), "recipes.barrier"),
    **dict.fromkeys(("Election", "Leaders", "Leadership"), "recipes.election"),
    **dict.fromkeys(("Follow", "Listing"), "follow"),
    **dict.fromkeys(("Changes", "LiveConfig", "Snapshot"), "live"),
}


def __getattr__(name: str) -> Any:
    if name not in _LATER:
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    module = import_module(f"{__name__}.{_LATER[name] or name}")
    value = getattr(module, name) if _LATER[name] else module
    globals()[name] = value
    return value


def __dir__() -> list[str]:
    return sorted({*globals(), *__all__})
