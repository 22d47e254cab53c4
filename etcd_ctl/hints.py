"""What to do next, for each error that has an answer. The end of the line on standard error."""

from __future__ import annotations

from etcd_client import errors
from etcd_client.connection.auth import CommonNameRefused
from etcd_client.errors import EtcdError
from etcd_common.member_errors import DISK_FULL

# The first row whose class and text fit is used.
_HINTS: tuple[tuple[type[EtcdError], str, str], ...] = (
    (errors.Compacted, "", "give a newer revision, or none"),
    (errors.FutureRevision, "", "`etcd-pyctl endpoint status -w fields` shows the present revision"),
    (errors.NoSpace, DISK_FULL, "free some space on the member's disk; `etcd-pyctl doctor` names it"),
    (errors.NoSpace, "", "`etcd-pyctl doctor` prints the commands that make room"),
    (errors.InvalidArgument, "key is not provided", 'with --prefix, "" is every key'),
    (errors.InvalidArgument, "trying to send message larger", "raise --max-request-bytes"),
    (errors.NotFound, "lease not found", "`etcd-pyctl lease list` shows the leases"),
    (errors.NotFound, "member not found", "`etcd-pyctl member list` shows the members"),
    (errors.PermissionDenied, "", "`etcd-pyctl auth can USER read KEY`, or write, shows what a user may do"),
    (errors.Unauthenticated, "user name is empty", "give --user NAME, or ETCDCTL_USER"),
    (CommonNameRefused, "", ""),
    (errors.Unauthenticated, "", "check --user and --password, or whether the credentials were revoked"),
    (errors.FailedPrecondition, "root user does not exist", "`etcd-pyctl user add root`"),
    (errors.Unsupported, "", "the server's version has no such call"),
    (errors.Unreachable, "Connection refused", "is the server running, and are --endpoints right?"),
    (errors.Unreachable, "", ""),
    (errors.OutcomeUnknown, "", "read the key before trying again"),
    (errors.NotNow, "no leader", "`etcd-pyctl endpoint status --cluster` shows the members that respond"),
    (errors.NotNow, "unhealthy cluster", "try again when all members run; see `etcd-pyctl doctor`"),
    (errors.NotNow, "", "try again, or with a longer --command-timeout"),
)


def reason(error: EtcdError) -> str:
    """The error without its endpoint, for a line that names it already."""
    return f"{error.text}; {error.diagnosis}" if error.diagnosis else error.text


def told(error: EtcdError) -> str:
    """The error and the next step, in one line."""
    if error.diagnosis and not isinstance(error, errors.OutcomeUnknown):
        return str(error)
    for kind, text, hint in _HINTS:
        if isinstance(error, kind) and text in error.text:
            return f"{error}; {hint}" if hint else str(error)
    return str(error)
