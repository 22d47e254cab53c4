"""All errors of the API: the text of etcd, the gRPC status code, the HTTP status.

Clients of etcd recognise an error by its text (etcd v3.7, api/v3rpc/rpctypes/error.go), so the texts are part
of the protocol. The classes are grouped by how a client should react:

    EtcdError
    ├── ClientError       the request is at fault: do not repeat it unchanged
    │   ├── InvalidRequest ── KeyNotProvided, KeyNotFound, ValueProvided, LeaseProvided, TooManyOperations,
    │   │                     DuplicateKey, InvalidClientAPIVersion, InvalidSortOption, RequestTooLarge,
    │   │                     MemberBadURLs, UserNameEmpty, RoleNameEmpty, AuthenticationFailed,
    │   │                     PermissionNotGiven, InvalidAuthManagement, AuthRevisionOld,
    │   │                     WrongDowngradeVersionFormat, InvalidDowngradeTargetVersion, NoteTooLong
    │   ├── Compacted, FutureRevision, LeaseTTLTooLarge                                      (out of range)
    │   ├── LeaseNotFound, MemberNotFound, UnknownService                                       (not found)
    │   ├── LeaseExists, MemberExists, PeerURLExists, MemberNotLearner, TooManyLearners, ClusterIDMismatch,
    │   │   RootUserNotFound, RootRoleNotGranted, UserExists, UserNotFound, RoleExists, RoleNotFound,
    │   │   RoleNotGranted, PermissionNotGranted, AuthNotEnabled, BadLeaderTransferee,
    │   │   NoInflightDowngrade                                                       (failed precondition)
    │   ├── PermissionDenied, InvalidAuthToken
    │   ├── WatchCanceled, UnknownDowngradeAction, SessionExpired, NotElected, NoneElected, LeaderKeyMissing
    │   └── Unimplemented, MalformedMessage, MessageTooLarge
    ├── NotNow            nothing was changed: the same call may succeed later or at another member
    │   ├── NoSpace, DeviceFull, TooManyRequests                                       (resource exhausted)
    │   ├── NoLeader, Unhealthy                                                               (unavailable)
    │   └── NotLeader, NotCapable, NotSupportedForLearner, LearnerNotReady, MemberNotEnoughStarted,
    │       ClusterVersionUnavailable, DowngradeInProgress                            (failed precondition)
    ├── OutcomeUnknown    the change may have been made, or may still be made
    │   ├── LeaderChanged, Stopped
    │   ├── TimedOut, TimedOutLeaderFailure, TimedOutConnectionLost, TimedOutAppliedIndex,
    │   │   TimedOutLeaderTransfer
    │   └── DeadlineExceeded, RequestCanceled
    └── ServerFault       a bug of the server, or damaged data
        └── Internal, Corrupt

An instance can have another text than its class, for errors whose text etcd or grpc-go composes. The
docstring of a single error says what to do, and is shown in docs/reference/errors.md.
"""

from enum import IntEnum
from typing import ClassVar

from etcd_common.member_errors import DISK_FULL


class Code(IntEnum):
    """The status codes of gRPC."""

    OK = 0
    CANCELLED = 1
    UNKNOWN = 2
    INVALID_ARGUMENT = 3
    DEADLINE_EXCEEDED = 4
    NOT_FOUND = 5
    ALREADY_EXISTS = 6
    PERMISSION_DENIED = 7
    RESOURCE_EXHAUSTED = 8
    FAILED_PRECONDITION = 9
    ABORTED = 10
    OUT_OF_RANGE = 11
    UNIMPLEMENTED = 12
    INTERNAL = 13
    UNAVAILABLE = 14
    DATA_LOSS = 15
    UNAUTHENTICATED = 16


HTTP_STATUS: dict[Code, int] = {
    Code.OK: 200,
    Code.CANCELLED: 499,
    Code.UNKNOWN: 500,
    Code.INVALID_ARGUMENT: 400,
    Code.DEADLINE_EXCEEDED: 504,
    Code.NOT_FOUND: 404,
    Code.ALREADY_EXISTS: 409,
    Code.PERMISSION_DENIED: 403,
    Code.RESOURCE_EXHAUSTED: 429,
    Code.FAILED_PRECONDITION: 400,
    Code.ABORTED: 409,
    Code.OUT_OF_RANGE: 400,
    Code.UNIMPLEMENTED: 501,
    Code.INTERNAL: 500,
    Code.UNAVAILABLE: 503,
    Code.DATA_LOSS: 500,
    Code.UNAUTHENTICATED: 401,
}
"""gRPC code -> HTTP status of the JSON gateway (grpc-gateway v2, which etcd uses since 3.6)."""


class EtcdError(Exception):
    """An error of the API. It can be raised, returned, or stored as a result.

    code: the gRPC status code. http_status: of the JSON gateway. text: the message of both.
    """

    code: ClassVar[Code] = Code.UNKNOWN
    http_status: ClassVar[int] = HTTP_STATUS[Code.UNKNOWN]
    text: str = "etcdserver: unknown error"

    def __init_subclass__(cls, code: Code | None = None, text: str | None = None) -> None:
        """A subclass inherits what it does not specify."""
        super().__init_subclass__()
        if code is not None:
            cls.code = code
            cls.http_status = HTTP_STATUS[code]
        if text is not None:
            cls.text = text

    def __init__(self, text: str | None = None) -> None:
        """text: replaces the text of the class."""
        if text is not None:
            self.text = text
        super().__init__(self.text)


def every_error() -> tuple[type[EtcdError], ...]:
    """The classes of all single errors, which are the leaves of the tree, in the order of this file."""

    def leaves(cls: type[EtcdError]) -> list[type[EtcdError]]:
        children = cls.__subclasses__()
        return [leaf for child in children for leaf in leaves(child)] if children else [cls]

    return tuple(leaves(EtcdError))


# Errors of the request ------------------------------------------------------------------------------------


class ClientError(EtcdError):
    """The request is invalid, not permitted, or not possible in the current state."""


class InvalidRequest(ClientError, code=Code.INVALID_ARGUMENT, text="etcdserver: invalid request"):
    """The request is invalid in any state. Also raised directly, with a text that names the field."""


class KeyNotProvided(InvalidRequest, text="etcdserver: key is not provided"):
    """Give a key; in a txn, in each compare and operation."""


class KeyNotFound(InvalidRequest, text="etcdserver: key not found"):
    """`ignore_value` and `ignore_lease` need a key that exists. As in etcd, it is also the error for an
    operation of a txn that has no request.
    """


class ValueProvided(InvalidRequest, text="etcdserver: value is provided"):
    """A put with ignore_value has a value. Leave out the value, or `ignore_value`."""


class LeaseProvided(InvalidRequest, text="etcdserver: lease is provided"):
    """A put with ignore_lease has a lease. Leave out the lease, or `ignore_lease`."""


class TooManyOperations(InvalidRequest, text="etcdserver: too many operations in txn request"):
    """Split the txn, or raise `--max-txn-ops`."""


class DuplicateKey(InvalidRequest, text="etcdserver: duplicate key given in txn request"):
    """Change each key once on each path through the txn."""


class InvalidClientAPIVersion(InvalidRequest, text="etcdserver: invalid client api version"):
    """Send a version such as `3.6.0`, or none."""


class InvalidSortOption(InvalidRequest, text="etcdserver: invalid sort option"):
    """Use the values of `SortOrder` and `SortTarget`."""


class RequestTooLarge(InvalidRequest, text="etcdserver: request is too large"):
    """Make it smaller, or raise `--max-request-bytes`."""


MAX_NOTE_BYTES = 1000


class NoteTooLong(InvalidRequest, text=f"etcdserver: the note is longer than {MAX_NOTE_BYTES} bytes"):
    """Only etcd-py has notes. Shorten the note."""


class MemberBadURLs(InvalidRequest, text="etcdserver: given member URLs are invalid"):
    """Give URLs such as `http://10.0.0.1:2380`."""


class UserNameEmpty(InvalidRequest, text="etcdserver: user name is empty"):
    """Log in, or give a name. As in etcd, a call without a token gets it while authentication is enabled."""


class RoleNameEmpty(InvalidRequest, text="etcdserver: role name is empty"):
    """Give a name."""


class AuthenticationFailed(
    InvalidRequest, text="etcdserver: authentication failed, invalid user ID or password"
):
    """Check both."""


class PermissionNotGiven(InvalidRequest, text="etcdserver: permission not given"):
    """Give a permission."""


class InvalidAuthManagement(InvalidRequest, text="etcdserver: invalid auth management"):
    """The user root must keep the role root while authentication is on."""


class AuthRevisionOld(InvalidRequest, text="etcdserver: revision of auth store is old"):
    """Users or roles have changed since the token was issued. Clients log in again by themselves."""


class WrongDowngradeVersionFormat(InvalidRequest, text="etcdserver: wrong downgrade target version format"):
    """Write `3.5` or `3.5.0`."""


class InvalidDowngradeTargetVersion(InvalidRequest, text="etcdserver: invalid downgrade target version"):
    """Go down one minor version."""


class UnknownDowngradeAction(ClientError, code=Code.UNKNOWN, text="etcdserver: unknown method"):
    """Use VALIDATE, ENABLE or CANCEL. As in etcd, it has no gRPC code of its own."""


class Compacted(
    ClientError, code=Code.OUT_OF_RANGE, text="etcdserver: mvcc: required revision has been compacted"
):
    """Read again without a revision; watch from `compact_revision` of the answer."""


class FutureRevision(
    ClientError, code=Code.OUT_OF_RANGE, text="etcdserver: mvcc: required revision is a future revision"
):
    """Ask for at most the revision in a header."""


class LeaseTTLTooLarge(ClientError, code=Code.OUT_OF_RANGE, text="etcdserver: too large lease TTL"):
    """At most 9,000,000,000 s."""


class LeaseNotFound(ClientError, code=Code.NOT_FOUND, text="etcdserver: requested lease not found"):
    """The lease has expired or was revoked: grant another."""


class MemberNotFound(ClientError, code=Code.NOT_FOUND, text="etcdserver: member not found"):
    """Look up the ID with `etcd-pyctl member list`."""


class UnknownService(ClientError, code=Code.NOT_FOUND, text="unknown service"):
    """A health check has named a service that this server does not have."""


class LeaseExists(ClientError, code=Code.FAILED_PRECONDITION, text="etcdserver: lease already exists"):
    """Leave out the ID, or use another."""


class MemberExists(ClientError, code=Code.FAILED_PRECONDITION, text="etcdserver: member ID already exist"):
    """The member has been added already."""


class PeerURLExists(ClientError, code=Code.FAILED_PRECONDITION, text="etcdserver: Peer URLs already exists"):
    """Another member has one of these URLs."""


class MemberNotLearner(
    ClientError, code=Code.FAILED_PRECONDITION, text="etcdserver: can only promote a learner member"
):
    """It votes already."""


class TooManyLearners(
    ClientError, code=Code.FAILED_PRECONDITION, text="etcdserver: too many learner members in cluster"
):
    """Promote or remove one first."""


class ClusterIDMismatch(ClientError, code=Code.FAILED_PRECONDITION, text="etcdserver: cluster ID mismatch"):
    """A member of another cluster: check the peer URLs. To join this one, empty its data directory."""


class RootUserNotFound(
    ClientError, code=Code.FAILED_PRECONDITION, text="etcdserver: root user does not exist"
):
    """Add the user root first."""


class RootRoleNotGranted(
    ClientError, code=Code.FAILED_PRECONDITION, text="etcdserver: root user does not have root role"
):
    """Grant it first."""


class UserExists(ClientError, code=Code.FAILED_PRECONDITION, text="etcdserver: user name already exists"):
    """Use another name."""


class UserNotFound(ClientError, code=Code.FAILED_PRECONDITION, text="etcdserver: user name not found"):
    """Check the name."""


class RoleExists(ClientError, code=Code.FAILED_PRECONDITION, text="etcdserver: role name already exists"):
    """Use another name."""


class RoleNotFound(ClientError, code=Code.FAILED_PRECONDITION, text="etcdserver: role name not found"):
    """Check the name."""


class RoleNotGranted(
    ClientError, code=Code.FAILED_PRECONDITION, text="etcdserver: role is not granted to the user"
):
    """There is nothing to revoke."""


class PermissionNotGranted(
    ClientError, code=Code.FAILED_PRECONDITION, text="etcdserver: permission is not granted to the role"
):
    """There is nothing to revoke."""


class AuthNotEnabled(
    ClientError, code=Code.FAILED_PRECONDITION, text="etcdserver: authentication is not enabled"
):
    """Enable it first."""


class BadLeaderTransferee(
    ClientError, code=Code.FAILED_PRECONDITION, text="etcdserver: bad leader transferee"
):
    """Name a voting member."""


class NoInflightDowngrade(
    ClientError, code=Code.FAILED_PRECONDITION, text="etcdserver: no inflight downgrade job"
):
    """There is none to cancel."""


class PermissionDenied(ClientError, code=Code.PERMISSION_DENIED, text="etcdserver: permission denied"):
    """Have the permission granted to a role of the user."""


class InvalidAuthToken(ClientError, code=Code.UNAUTHENTICATED, text="etcdserver: invalid auth token"):
    """The token is unknown or has expired. Clients log in again by themselves."""


class WatchCanceled(ClientError, code=Code.CANCELLED, text="etcdserver: watch canceled"):
    """Watch again from the last revision seen."""


# The errors of locks and elections are plain Go errors in etcd (client/v3/concurrency), for which grpc-go
# answers UNKNOWN.
class SessionExpired(ClientError, code=Code.UNKNOWN, text="mutex: session is expired"):
    """The lease has expired while the client waited for the lock: grant another and try again."""


class NotElected(ClientError, code=Code.UNKNOWN, text="election: not leader"):
    """The key of the leader is gone: campaign again."""


class NoneElected(ClientError, code=Code.UNKNOWN, text="election: no leader"):
    """There is no candidate under this name."""


class LeaderKeyMissing(ClientError, code=Code.UNKNOWN, text='"leader" field must be provided'):
    """Send the `leader` of the response to Campaign."""


class Unimplemented(ClientError, code=Code.UNIMPLEMENTED, text="unknown method"):
    """The text names the method and the service; docs/reference/server.md lists those that exist."""


class MalformedMessage(ClientError, code=Code.INTERNAL, text="grpc: error unmarshalling request"):
    """The bytes are not a message of this RPC: check the client."""


class MessageTooLarge(
    ClientError, code=Code.RESOURCE_EXHAUSTED, text="grpc: received message larger than max"
):
    """The text names both sizes. As for RequestTooLarge. With `trying to send message`, the response is too
    large: read with a limit, or use RangeStream.
    """


# Errors that allow a retry --------------------------------------------------------------------------------


class NotNow(EtcdError, code=Code.UNAVAILABLE):
    """Nothing was changed, so it is safe to retry, later or at another member."""


class NoSpace(NotNow, code=Code.RESOURCE_EXHAUSTED, text="etcdserver: mvcc: database space exceeded"):
    """The quota is used up. Reads and deletes still work. Make room as `etcd-pyctl doctor` says; then run
    `etcd-pyctl alarm disarm`.
    """


class DeviceFull(NotNow, code=Code.RESOURCE_EXHAUSTED, text=f"etcdserver: {DISK_FULL}"):
    """The disk of the data directory is full, independent of the quota. Free some space; there is no alarm to
    disarm.
    """


class TooManyRequests(NotNow, code=Code.RESOURCE_EXHAUSTED, text="etcdserver: too many requests"):
    """Nothing was changed. Try again later."""


class NoLeader(NotNow, text="etcdserver: no leader"):
    """Nothing was changed. Try again after an election."""


class Unhealthy(NotNow, text="etcdserver: unhealthy cluster"):
    """The change of the membership would leave too few connected members. Start the members that are down
    first.
    """


class NotLeader(NotNow, code=Code.FAILED_PRECONDITION, text="etcdserver: not leader"):
    """Ask the leader."""


class NotCapable(NotNow, code=Code.FAILED_PRECONDITION, text="etcdserver: not capable"):
    """The version of the cluster does not support the call yet. Upgrade all members first."""


class NotSupportedForLearner(
    NotNow, code=Code.FAILED_PRECONDITION, text="etcdserver: rpc not supported for learner"
):
    """Ask a voting member."""


class LearnerNotReady(
    NotNow,
    code=Code.FAILED_PRECONDITION,
    text="etcdserver: can only promote a learner member which is in sync with leader",
):
    """Wait until it has caught up."""


class MemberNotEnoughStarted(
    NotNow,
    code=Code.FAILED_PRECONDITION,
    text="etcdserver: re-configuration failed due to not enough started members",
):
    """Start the members that are down first."""


class ClusterVersionUnavailable(
    NotNow, code=Code.FAILED_PRECONDITION, text="etcdserver: cluster version not found during downgrade"
):
    """Wait until the members have agreed."""


class DowngradeInProgress(
    NotNow, code=Code.FAILED_PRECONDITION, text="etcdserver: cluster has a downgrade job in progress"
):
    """Finish or cancel it."""


# Errors with an unknown outcome ---------------------------------------------------------------------------


class OutcomeUnknown(EtcdError, code=Code.UNAVAILABLE):
    """The requested change may have been made, or may still be made. Read before repeating it."""


class LeaderChanged(OutcomeUnknown, text="etcdserver: leader changed"):
    """A change may have been made: read before you repeat it."""


class Stopped(OutcomeUnknown, text="etcdserver: server stopped"):
    """The member is stopping. A change may have been made."""


class TimedOut(OutcomeUnknown, text="etcdserver: request timed out"):
    """There was no result within 5 s plus two election timeouts. A change may still be made: read before you
    repeat it. Look for a slow disk in `etcd_disk_wal_fsync_duration_seconds`.
    """


class TimedOutLeaderFailure(
    OutcomeUnknown, text="etcdserver: request timed out, possibly due to previous leader failure"
):
    """As TimedOut."""


class TimedOutConnectionLost(
    OutcomeUnknown, text="etcdserver: request timed out, possibly due to connection lost"
):
    """As TimedOut."""


class TimedOutAppliedIndex(
    OutcomeUnknown,
    text="etcdserver: request timed out, waiting for the applied index took too long",
):
    """The member is behind: ask another, or later."""


class TimedOutLeaderTransfer(
    OutcomeUnknown,
    code=Code.UNKNOWN,
    text="etcdserver: request timed out, leader transfer took too long",
):
    """Check which member leads, then try again. As in etcd, it has no gRPC code of its own."""


class DeadlineExceeded(
    OutcomeUnknown, code=Code.DEADLINE_EXCEEDED, text="etcdserver: context deadline exceeded"
):
    """The client's own time limit. A change may have been made. On the wire the text lacks `etcdserver:`, as
    etcd's does.
    """


class RequestCanceled(OutcomeUnknown, code=Code.CANCELLED, text="etcdserver: request canceled"):
    """The client gave up. A change may have been made."""


# Errors of the server -------------------------------------------------------------------------------------


class ServerFault(EtcdError, code=Code.INTERNAL):
    """The cause is this member, not the request."""


class Internal(ServerFault, text="etcdserver: internal error"):
    """A bug of this server; its log has the details. Please report it."""


class Corrupt(ServerFault, code=Code.DATA_LOSS, text="etcdserver: corrupt cluster"):
    """A CORRUPT alarm is raised, and changes are refused. Replace the member whose data differ."""
