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

An instance can have another text than its class, for errors whose text etcd composes.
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
    pass


class KeyNotFound(InvalidRequest, text="etcdserver: key not found"):
    """Also for an operation of a txn that has no request, as in etcd."""


class ValueProvided(InvalidRequest, text="etcdserver: value is provided"):
    """A put with ignore_value has a value."""


class LeaseProvided(InvalidRequest, text="etcdserver: lease is provided"):
    """A put with ignore_lease has a lease."""


class TooManyOperations(InvalidRequest, text="etcdserver: too many operations in txn request"):
    pass


class DuplicateKey(InvalidRequest, text="etcdserver: duplicate key given in txn request"):
    pass


class InvalidClientAPIVersion(InvalidRequest, text="etcdserver: invalid client api version"):
    pass


class InvalidSortOption(InvalidRequest, text="etcdserver: invalid sort option"):
    pass


class RequestTooLarge(InvalidRequest, text="etcdserver: request is too large"):
    pass


MAX_NOTE_BYTES = 1000


class NoteTooLong(InvalidRequest, text=f"etcdserver: the note is longer than {MAX_NOTE_BYTES} bytes"):
    """Only etcd-py has notes."""


class MemberBadURLs(InvalidRequest, text="etcdserver: given member URLs are invalid"):
    pass


class UserNameEmpty(InvalidRequest, text="etcdserver: user name is empty"):
    """Also for a call without a token while authentication is enabled, as in etcd."""


class RoleNameEmpty(InvalidRequest, text="etcdserver: role name is empty"):
    pass


class AuthenticationFailed(
    InvalidRequest, text="etcdserver: authentication failed, invalid user ID or password"
):
    pass


class PermissionNotGiven(InvalidRequest, text="etcdserver: permission not given"):
    pass


class InvalidAuthManagement(InvalidRequest, text="etcdserver: invalid auth management"):
    pass


class AuthRevisionOld(InvalidRequest, text="etcdserver: revision of auth store is old"):
    """Users or roles have changed since the token was issued. Clients authenticate again automatically."""


class WrongDowngradeVersionFormat(InvalidRequest, text="etcdserver: wrong downgrade target version format"):
    pass


class InvalidDowngradeTargetVersion(InvalidRequest, text="etcdserver: invalid downgrade target version"):
    pass


class UnknownDowngradeAction(ClientError, code=Code.UNKNOWN, text="etcdserver: unknown method"):
    """etcd assigns no code to this error, so its clients receive UNKNOWN."""


class Compacted(
    ClientError, code=Code.OUT_OF_RANGE, text="etcdserver: mvcc: required revision has been compacted"
):
    pass


class FutureRevision(
    ClientError, code=Code.OUT_OF_RANGE, text="etcdserver: mvcc: required revision is a future revision"
):
    pass


class LeaseTTLTooLarge(ClientError, code=Code.OUT_OF_RANGE, text="etcdserver: too large lease TTL"):
    pass


class LeaseNotFound(ClientError, code=Code.NOT_FOUND, text="etcdserver: requested lease not found"):
    pass


class MemberNotFound(ClientError, code=Code.NOT_FOUND, text="etcdserver: member not found"):
    pass


class UnknownService(ClientError, code=Code.NOT_FOUND, text="unknown service"):
    """A health check of an unknown service, with the text of grpc-go."""


class LeaseExists(ClientError, code=Code.FAILED_PRECONDITION, text="etcdserver: lease already exists"):
    pass


class MemberExists(ClientError, code=Code.FAILED_PRECONDITION, text="etcdserver: member ID already exist"):
    pass


class PeerURLExists(ClientError, code=Code.FAILED_PRECONDITION, text="etcdserver: Peer URLs already exists"):
    pass


class MemberNotLearner(
    ClientError, code=Code.FAILED_PRECONDITION, text="etcdserver: can only promote a learner member"
):
    pass


class TooManyLearners(
    ClientError, code=Code.FAILED_PRECONDITION, text="etcdserver: too many learner members in cluster"
):
    pass


class ClusterIDMismatch(ClientError, code=Code.FAILED_PRECONDITION, text="etcdserver: cluster ID mismatch"):
    pass


class RootUserNotFound(
    ClientError, code=Code.FAILED_PRECONDITION, text="etcdserver: root user does not exist"
):
    pass


class RootRoleNotGranted(
    ClientError, code=Code.FAILED_PRECONDITION, text="etcdserver: root user does not have root role"
):
    pass


class UserExists(ClientError, code=Code.FAILED_PRECONDITION, text="etcdserver: user name already exists"):
    pass


class UserNotFound(ClientError, code=Code.FAILED_PRECONDITION, text="etcdserver: user name not found"):
    pass


class RoleExists(ClientError, code=Code.FAILED_PRECONDITION, text="etcdserver: role name already exists"):
    pass


class RoleNotFound(ClientError, code=Code.FAILED_PRECONDITION, text="etcdserver: role name not found"):
    pass


class RoleNotGranted(
    ClientError, code=Code.FAILED_PRECONDITION, text="etcdserver: role is not granted to the user"
):
    pass


class PermissionNotGranted(
    ClientError, code=Code.FAILED_PRECONDITION, text="etcdserver: permission is not granted to the role"
):
    pass


class AuthNotEnabled(
    ClientError, code=Code.FAILED_PRECONDITION, text="etcdserver: authentication is not enabled"
):
    pass


class BadLeaderTransferee(
    ClientError, code=Code.FAILED_PRECONDITION, text="etcdserver: bad leader transferee"
):
    pass


class NoInflightDowngrade(
    ClientError, code=Code.FAILED_PRECONDITION, text="etcdserver: no inflight downgrade job"
):
    pass


class PermissionDenied(ClientError, code=Code.PERMISSION_DENIED, text="etcdserver: permission denied"):
    pass


class InvalidAuthToken(ClientError, code=Code.UNAUTHENTICATED, text="etcdserver: invalid auth token"):
    """The token is unknown or has expired. Clients authenticate again automatically."""


class WatchCanceled(ClientError, code=Code.CANCELLED, text="etcdserver: watch canceled"):
    pass


class SessionExpired(ClientError, code=Code.UNKNOWN, text="mutex: session is expired"):
    """The lease of a client has ended while it waited for a lock. The errors of locks and elections are plain
    Go errors in etcd (client/v3/concurrency), for which grpc-go answers UNKNOWN."""


class NotElected(ClientError, code=Code.UNKNOWN, text="election: not leader"):
    pass


class NoneElected(ClientError, code=Code.UNKNOWN, text="election: no leader"):
    pass


class LeaderKeyMissing(ClientError, code=Code.UNKNOWN, text='"leader" field must be provided'):
    pass


class Unimplemented(ClientError, code=Code.UNIMPLEMENTED, text="unknown method"):
    """Raised with a text that names method and service, as by grpc-go."""


class MalformedMessage(ClientError, code=Code.INTERNAL, text="grpc: error unmarshalling request"):
    """The bytes of a request are not a message of its type. Code and text are those of grpc-go."""


class MessageTooLarge(
    ClientError, code=Code.RESOURCE_EXHAUSTED, text="grpc: received message larger than max"
):
    """A request or a response exceeds the limit for messages. Raised with a text that has both sizes, as by
    grpc-go."""


# Errors that allow a retry --------------------------------------------------------------------------------


class NotNow(EtcdError, code=Code.UNAVAILABLE):
    """Nothing was changed, so it is safe to retry, later or at another member."""


class NoSpace(NotNow, code=Code.RESOURCE_EXHAUSTED, text="etcdserver: mvcc: database space exceeded"):
    pass


class DeviceFull(NotNow, code=Code.RESOURCE_EXHAUSTED, text=f"etcdserver: {DISK_FULL}"):
    """The device of the data directory is full. NoSpace is about the quota."""


class TooManyRequests(NotNow, code=Code.RESOURCE_EXHAUSTED, text="etcdserver: too many requests"):
    pass


class NoLeader(NotNow, text="etcdserver: no leader"):
    pass


class Unhealthy(NotNow, text="etcdserver: unhealthy cluster"):
    """The change of the membership would leave too few connected members."""


class NotLeader(NotNow, code=Code.FAILED_PRECONDITION, text="etcdserver: not leader"):
    pass


class NotCapable(NotNow, code=Code.FAILED_PRECONDITION, text="etcdserver: not capable"):
    """The version of the cluster does not support the call yet."""


class NotSupportedForLearner(
    NotNow, code=Code.FAILED_PRECONDITION, text="etcdserver: rpc not supported for learner"
):
    pass


class LearnerNotReady(
    NotNow,
    code=Code.FAILED_PRECONDITION,
    text="etcdserver: can only promote a learner member which is in sync with leader",
):
    pass


class MemberNotEnoughStarted(
    NotNow,
    code=Code.FAILED_PRECONDITION,
    text="etcdserver: re-configuration failed due to not enough started members",
):
    pass


class ClusterVersionUnavailable(
    NotNow, code=Code.FAILED_PRECONDITION, text="etcdserver: cluster version not found during downgrade"
):
    pass


class DowngradeInProgress(
    NotNow, code=Code.FAILED_PRECONDITION, text="etcdserver: cluster has a downgrade job in progress"
):
    pass


# Errors with an unknown outcome ---------------------------------------------------------------------------


class OutcomeUnknown(EtcdError, code=Code.UNAVAILABLE):
    """The requested change may have been made, or may still be made. Read before repeating it."""


class LeaderChanged(OutcomeUnknown, text="etcdserver: leader changed"):
    pass


class Stopped(OutcomeUnknown, text="etcdserver: server stopped"):
    pass


class TimedOut(OutcomeUnknown, text="etcdserver: request timed out"):
    pass


class TimedOutLeaderFailure(
    OutcomeUnknown, text="etcdserver: request timed out, possibly due to previous leader failure"
):
    pass


class TimedOutConnectionLost(
    OutcomeUnknown, text="etcdserver: request timed out, possibly due to connection lost"
):
    pass


class TimedOutAppliedIndex(
    OutcomeUnknown,
    text="etcdserver: request timed out, waiting for the applied index took too long",
):
    pass


class TimedOutLeaderTransfer(
    OutcomeUnknown,
    code=Code.UNKNOWN,
    text="etcdserver: request timed out, leader transfer took too long",
):
    """etcd assigns no code to this error, so its clients receive UNKNOWN."""


class DeadlineExceeded(
    OutcomeUnknown, code=Code.DEADLINE_EXCEEDED, text="etcdserver: context deadline exceeded"
):
    pass


class RequestCanceled(OutcomeUnknown, code=Code.CANCELLED, text="etcdserver: request canceled"):
    pass


# Errors of the server -------------------------------------------------------------------------------------


class ServerFault(EtcdError, code=Code.INTERNAL):
    """The cause is this member, not the request."""


class Internal(ServerFault, text="etcdserver: internal error"):
    """A bug. The text says what was found; the log has the details."""


class Corrupt(ServerFault, code=Code.DATA_LOSS, text="etcdserver: corrupt cluster"):
    """The data of the members differ, or the data of this member are damaged."""
