"""The endpoints /health, /livez, /readyz and /version as pure functions.

A health endpoint can depend on reads of the store: `reads_needed` lists them, the caller performs them and
fills a `HealthSnapshot` with their results, and `check_results` and `answer` make the response from it. Texts
and statuses are those of etcd (server/etcdserver/api/etcdhttp, v3.6 and v3.7; /health recorded from 3.5.1).
/version has the additional field "etcdpy".
"""

from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass
from enum import Enum
from typing import NamedTuple

from etcd_server.api.errors import DeviceFull
from etcd_server.transport.answers import JSON, NO_SNIFF, TEXT, HttpAnswer, error_text
from etcd_server.transport.http.protojson import dump

HEALTH = "/health"
DISK_FULL = "DISKFULL"
"""The name of a full disk on /health; `?exclude=` accepts it like the name of an alarm."""
Query = Mapping[str, list[str]]
"""The parameters of a URL, as `urllib.parse.parse_qs` returns them."""


class Read(Enum):
    """A read of one key, which tests whether the member can serve."""

    SERIALIZABLE = "serializable_read"
    LINEARIZABLE = "linearizable_read"


@dataclass(frozen=True, slots=True, kw_only=True)
class HealthSnapshot:
    """The state that the health endpoints show.

    is_disk_full: writes are refused because the device has no space, independently of the quota.
    alarms: names of the raised alarms ("NOSPACE", "CORRUPT") in the order of the alarm list.
    serializable_read, linearizable_read: the error text of the read; None if it succeeded or was not needed.
    """

    has_leader: bool
    is_learner: bool
    is_disk_full: bool = False
    alarms: tuple[str, ...] = ()
    serializable_read: str | None = None
    linearizable_read: str | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class Versions:
    """The fields of /version.

    etcdserver: the etcd release whose API is served. etcdcluster: the cluster's version, "" until it is
    decided. storage: the version of the stored format, "" if it has none. etcdpy: the release of this server.
    """

    etcdserver: str
    etcdcluster: str
    storage: str
    etcdpy: str


class CheckResult(NamedTuple):
    """The result of one check of an endpoint; error: None if it passed. The metrics count these."""

    page: str
    name: str
    error: str | None


def reads_needed(path: str, query: Query) -> frozenset[Read]:
    """The reads that an endpoint depends on. path: one of CHECK_PAGES."""
    if path == HEALTH:
        return frozenset({_health_read(query)})
    names = _selected(path, query)
    return frozenset(read for read in Read if read.value in names)


def check_results(path: str, query: Query, health: HealthSnapshot) -> list[CheckResult]:
    """The results of the checks of an endpoint, in its order. path: one of CHECK_PAGES."""
    page = path.split("/")[1]
    if path == HEALTH:
        return [CheckResult(page, "", _health_problem(query, health))]
    return [CheckResult(page, name, _CHECKS[name](health)) for name in _selected(path, query)]


def answer(path: str, query: Query, results: list[CheckResult]) -> HttpAnswer:
    """The response with the results of its checks. path: one of CHECK_PAGES."""
    if path == HEALTH:
        return _health(results[0].error)
    return _listed_checks(results, verbose="verbose" in query)


# --- /version ---------------------------------------------------------------------------------------------


def version(versions: Versions) -> HttpAnswer:
    """The endpoint /version."""
    fields = {
        "etcdserver": versions.etcdserver,
        "etcdcluster": versions.etcdcluster or "not_decided",
        "storage": versions.storage or "unknown",
        "etcdpy": versions.etcdpy,
    }
    return HttpAnswer(200, [JSON], dump(fields))


# --- /health ----------------------------------------------------------------------------------------------


def _health_read(query: Query) -> Read:
    return Read.SERIALIZABLE if query.get("serializable", [""])[0] == "true" else Read.LINEARIZABLE


def _health_problem(query: Query, health: HealthSnapshot) -> str | None:
    """The first problem in etcd's order: alarms that are not excluded, the leader, the read. A full disk,
    which etcd does not report, follows the alarms."""
    excluded = query.get("exclude", [])
    for alarm in health.alarms:
        if alarm not in excluded:
            return f"ALARM {alarm}"
    if health.is_disk_full and DISK_FULL not in excluded:
        return f"{DISK_FULL} {DeviceFull.text}"
    read = _health_read(query)
    if read is Read.LINEARIZABLE and not health.has_leader:
        return "RAFT NO LEADER"
    error = health.serializable_read if read is Read.SERIALIZABLE else health.linearizable_read
    return None if error is None else f"RANGE ERROR:{error}"


def _health(problem: str | None) -> HttpAnswer:
    if problem is None:
        return HttpAnswer(200, [TEXT], dump({"health": "true", "reason": ""}))
    return error_text(503, dump({"health": "false", "reason": problem}).decode())


# --- /livez, /readyz --------------------------------------------------------------------------------------


def _check_corruption(health: HealthSnapshot) -> str | None:
    return "alarm activated: CORRUPT" if "CORRUPT" in health.alarms else None


def _check_disk_space(health: HealthSnapshot) -> str | None:
    return DeviceFull.text if health.is_disk_full else None


def _check_learner(health: HealthSnapshot) -> str | None:
    return "not supported for learner" if health.is_learner else None


_CHECKS: dict[str, Callable[[HealthSnapshot], str | None]] = {
    "data_corruption": _check_corruption,
    "serializable_read": lambda health: health.serializable_read,
    "linearizable_read": lambda health: health.linearizable_read,
    "non_learner": _check_learner,
    "disk_space": _check_disk_space,
}
_CHECKS_BY_PAGE: dict[str, tuple[str, ...]] = {
    "/livez": ("serializable_read",),
    "/readyz": ("data_corruption", "serializable_read", "linearizable_read", "non_learner", "disk_space"),
}
CHECK_PAGES: tuple[str, ...] = (
    HEALTH,
    *_CHECKS_BY_PAGE,
    *(f"{page}/{name}" for page, names in _CHECKS_BY_PAGE.items() for name in names),
)
"""The paths of all endpoints that consist of checks. Each check of /livez and /readyz has its own path."""


def _selected(path: str, query: Query) -> tuple[str, ...]:
    """The names of the checks of an endpoint, without the excluded ones."""
    if path not in _CHECKS_BY_PAGE:
        return (path.rpartition("/")[2],)
    excluded = query.get("exclude", [])
    return tuple(name for name in _CHECKS_BY_PAGE[path] if name not in excluded)


def _lines(results: list[CheckResult]) -> Iterator[str]:
    for _, name, error in results:
        yield f"[+]{name} ok\n" if error is None else f"[-]{name} failed: {error}\n"


def _listed_checks(results: list[CheckResult], *, verbose: bool) -> HttpAnswer:
    listed = "".join(_lines(results))
    if any(result.error is not None for result in results):
        return error_text(503, listed)
    return HttpAnswer(200, [TEXT, NO_SNIFF], f"{listed if verbose else ''}ok\n".encode())
