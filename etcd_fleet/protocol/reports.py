"""Reads the reports that hosts write about themselves, with or without a rollout group. Pure.

    <prefix>/<host>             {version, started, group, labels, canary, plans, services}, with a lease: the
                                key is there while the agent lives; with TLS it also has certificate_expires
    <prefix>/<host>/<resource>  {state, revision, hash, since, error, reload_pending, drift, keys}, without a
                                lease: the last report stays readable when the host is gone; `untested` is
                                true for a resource with neither a probe nor a health check

While parts of a resource are held, its report has `held`, and in `other_parts` the state that it would have
without them; `revision` is then that of the other parts. A host that only leaves out what others have stopped
is APPLIED, and has `held` too. `failing_checks` names the health checks that fail.

These fields are there only if they apply. `crashing`: the service has failed, or keeps restarting.
`untried`: the probes that cannot be tried. `certificate`: {file, overdue, expires} of the certificate whose
renewal is due first, with Unix times. `v2`: the keys and the revision are those of the v2 API. `group`: the
rollout group of the resource. `key_count`: the number of its keys without a lease, so a new key is reported
at once. `unread`: those of its ten newest keys that no template reads.
`tried`: with a failure outside of a group, a revision whose keys the host has tried.
`agent`: which agent has written the report, and its lease.
`next_change`: by a rule of the agent's release, the next change "rewrites" the files, or is "refused".

Reports stay plain JSON objects, because ``--json`` passes on the fields of every release. Any field may be
missing or of another type. etcd_agent/fleet/report.py writes them.
"""

from __future__ import annotations

import json
from collections import defaultdict
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field, replace
from typing import TYPE_CHECKING, Any, NamedTuple
from urllib.parse import unquote

from etcd_fleet.protocol.changes import Change, HeldPart, PartPattern
from etcd_fleet.protocol.codec import load, parse_object
from etcd_fleet.protocol.codes import State
from etcd_fleet.protocol.entries import in_subtree

if TYPE_CHECKING:
    from etcd_client import KeyValue

BY_HAND = "by hand: "
"""The label of a warning about an overwritten edit, or about a file without a key."""

ResourceReport = Mapping[str, Any]


@dataclass(frozen=True, slots=True)
class HeldReport:
    """A held part, as reports and the agent's status name it."""

    name: str = ""
    state: str = ""
    keys: tuple[str, ...] = ()
    authors: tuple[str, ...] = ()
    cause: str = ""
    patterns: tuple[PartPattern, ...] = ()
    is_among_others: bool = False
    is_stopped_elsewhere: bool = False
    revision: int = field(default=0, compare=False)
    """The store had the stopped values at this revision. Hosts that hold the same writes may differ in it."""
    later: tuple[str, ...] = ()

    @classmethod
    def of(cls, part: HeldPart) -> HeldReport:
        """Return the report of a held part."""
        keys, authors = tuple(part.keys), tuple(part.authors)
        told = cls(part.name, str(part.state), keys, authors, part.cause, part.patterns, part.is_among_others)
        revision = part.revision if part.is_stopped else 0  # Each test of a waiting write gives it another.
        return replace(
            told, is_stopped_elsewhere=part.is_stopped_elsewhere, revision=revision, later=part.later
        )

    def as_part(self) -> HeldPart:
        """Return the held part, without the revisions of its writes."""
        changes = tuple(Change(keys=self.keys, author=author) for author in self.authors or ("",))
        part = HeldPart(self.name, self.state, self.cause, changes, patterns=self.patterns)
        return replace(part, is_among_others=self.is_among_others, revision=self.revision, later=self.later)

    def __str__(self) -> str:
        return str(self.as_part())


@dataclass(frozen=True, slots=True)
class HostReports:
    """All reports of one host."""

    name: str
    about: Mapping[str, Any] | None = None
    """Its report about itself; None if its agent does not run."""
    resources: Mapping[str, ResourceReport] = field(default_factory=dict)

    @property
    def is_alive(self) -> bool:
        """Whether its agent runs and reaches the store."""
        return self.about is not None

    @property
    def group(self) -> str:
        """Its rollout group; "" if it has none or is not alive."""
        return str((self.about or {}).get("group") or "")

    @property
    def has_refused_reload(self) -> bool:
        """Whether its agent has refused the configuration on its disk. The next change may then fail."""
        return (self.about or {}).get("reload_refused") is True

    @property
    def has_twin(self) -> bool:
        """Whether two running agents use this host's name, so that they overwrite each other's reports."""
        return (self.about or {}).get("has_twin") is True

    @property
    def well(self) -> bool:
        """Whether its one agent runs the configuration on its disk, and all its resources are well."""
        is_sound = self.is_alive and not self.has_refused_reload and not self.has_twin
        return is_sound and all(map(is_well, self.resources.values()))


class HeldOnHosts(NamedTuple):
    """A part that these hosts hold. ``group`` is "" for hosts without a group."""

    group: str
    resource: str
    part: HeldReport
    hosts: list[str]


def hosts_of(prefix: str, kvs: Iterable[KeyValue]) -> list[HostReports]:
    """Parse the keys below ``prefix``, which has no final "/". Hosts and resources are sorted by name."""
    about: dict[str, Mapping[str, Any]] = {}
    resources: defaultdict[str, dict[str, ResourceReport]] = defaultdict(dict)
    for kv in kvs:
        match kv.key.decode("utf-8", "replace").removeprefix(f"{prefix}/").split("/"):
            case [host]:
                about[unquote(host)] = parse_object(kv.value)
            case [host, resource]:
                resources[unquote(host)][unquote(resource)] = parse_object(kv.value)
    return [
        HostReports(name, about.get(name), dict(sorted(resources[name].items())))
        for name in sorted({*about, *resources})
    ]


def is_well(report: ResourceReport) -> bool:
    """Whether the resource is applied and reloaded, and nothing else has changed its files since."""
    return _is_loaded(report) and not report.get("drift")


def roots_read(report: ResourceReport) -> list[str]:
    """Return the roots of the subtrees that the reported resource follows."""
    roots = report.get("keys")
    return list(map(str, roots)) if isinstance(roots, list) else []


def is_of_v2(report: ResourceReport) -> bool:
    """Whether the resource reads the keys of the v2 API, which no write of v3 changes."""
    return report.get("v2") is True


def unread_keys(report: ResourceReport) -> list[str]:
    """Return those of the resource's newest keys that none of its templates reads."""
    keys = report.get("unread")
    return list(map(str, keys)) if isinstance(keys, list) else []


def warnings_of(report: ResourceReport) -> list[str]:
    """Return the warnings about the applied files, such as that of a dead server beside working ones."""
    warnings = report.get("warnings")
    return list(map(str, warnings)) if isinstance(warnings, list) else []


def changes_by_hand(report: ResourceReport) -> list[str]:
    """Return a line for each file that someone has edited or added on the host."""
    drift = report.get("drift")
    edited = [f"{BY_HAND}{each} is edited" for each in (drift if isinstance(drift, list) else ())]
    return edited + [each for each in warnings_of(report) if each.startswith(BY_HAND)]


def omitted_tests(report: ResourceReport) -> list[str]:
    """Return a line for each test that the applied values have not had, unless a warning says so."""
    untried, warned = report.get("untried"), " ".join(warnings_of(report))
    probes = map(str, untried) if isinstance(untried, list) else ()
    lines = [f"applied, but its probe cannot be tried: {text}" for text in probes if text not in warned]
    if report.get("untested"):
        lines.append("applied without a probe or a health check")
    return lines


def certificate_of(report: ResourceReport) -> tuple[str, int, int] | None:
    """Return the file of the certificate to renew first, when that is overdue, and when it expires."""
    match report.get("certificate"):
        case {"file": str(file), "overdue": int(overdue), "expires": int(expires)}:
            return file, overdue, expires
    return None


def held_of(report: ResourceReport) -> list[HeldReport]:
    """Return the parts of the reported resource that keep their last good keys."""
    held = report.get("held")
    parts = held if isinstance(held, list | tuple) else ()
    return [load(HeldReport, json.dumps(part).encode()) for part in parts if isinstance(part, dict)]


def is_only_held(report: ResourceReport) -> bool:
    """Whether the state and the error of the resource are those of its held parts."""
    return bool(held_of(report)) and report.get("other_parts") == State.APPLIED


def held_in(hosts: Iterable[HostReports]) -> list[HeldOnHosts]:
    """Return each part that living hosts hold, once for each group."""
    found: dict[object, HeldOnHosts] = {}
    for host in (host for host in hosts if host.is_alive):
        for resource, report in host.resources.items():
            for part in held_of(report):
                first = HeldOnHosts(host.group, resource, part, [])
                found.setdefault((host.group, resource, part.name, part.keys), first).hosts.append(host.name)
    return list(found.values())


def keys_read(report: ResourceReport, keys: Iterable[str]) -> list[str]:
    """Return those of the keys that the reported resource follows."""
    roots = roots_read(report)
    return [key for key in keys if any(in_subtree(key, root) for root in roots)]


def has_applied(report: ResourceReport, revision: int) -> bool:
    """Whether the service runs the keys of this revision or of a later one."""
    applied = report.get("revision")
    return _is_loaded(report) and isinstance(applied, int) and applied >= revision


def _is_loaded(report: ResourceReport) -> bool:
    """Whether the files are applied, no write is held, and no reload is pending."""
    return report.get("state") == State.APPLIED and not (report.get("reload_pending") or report.get("held"))
