"""Writes each host's reports to the store. etcd_fleet/protocol/reports.py has their keys.

The states are those of OpAMP's remote configuration status. Only changes are written, and changes within
``settle_s`` are written together. report_pace.py says which changes wait longer; its periodic refresh comes
every ``REVISION_S``. An idle agent writes nothing. A report contains no value from the store, and for a
sensitive resource only the public part of an error. The exception is the address of a failing probe.

The main loop passes each status on without waiting; a thread writes them. While the store is unreachable,
the newest status of each resource is kept, and written afterwards. A store may also refuse reports, because
the login is read-only or it has only the v2 API. That is logged once, and tried again about once a minute.

A clone of the host overwrites these keys, and its end deletes the host's key. So the thread checks them three
times in each TTL, and writes all reports again when the clone has ended. Each report names its agent, so
two running agents with one name notice each other. They keep each other's reports, and say so in the host's
key if they have a resource in common.
"""

from __future__ import annotations

import json
import logging
import random
import threading
import time
from collections.abc import Callable, Sequence
from dataclasses import asdict
from importlib import metadata
from typing import Any

from etcd_agent.errors import ConfigError, public_part
from etcd_agent.fleet.report_pace import Document, ReportPacer
from etcd_agent.fleet.twins import Twins, has_missed_renewal
from etcd_agent.model.key_use import KeyUse
from etcd_agent.model.probe import LABELS
from etcd_agent.model.protection import Protection
from etcd_agent.model.results import ResourceStatus, State
from etcd_agent.model.settings import AgentConfig, Resource, Retry
from etcd_agent.process.backoff import backoff_s
from etcd_agent.render.sealed import key_pairs
from etcd_agent.store.expiry import expiries
from etcd_agent.store.follower import with_remedy
from etcd_agent.store.keyspace import REPORTS
from etcd_agent.store.public_errors import SENSITIVE, public_error
from etcd_client import Client, EtcdError, KeyValue, Lease, NotFound, PermissionDenied, RequestError, ops
from etcd_client._tools.sealed_writes import KEY_PAIRS, REPLACED_PAIRS
from etcd_fleet.protocol.paths import host_key, resource_key
from etcd_fleet.protocol.records import MAX_ERROR
from etcd_fleet.protocol.reports import BY_HAND
from etcd_fleet.protocol.subtrees import overlap
from etcd_fleet.state.batches import batches, read_all

logger = logging.getLogger(__name__)

SETTLE_S = 0.2
REVISION_S = 60.0
_MOST_WARNINGS = 5
_CHECKS_PER_TTL = 3
_RETRY = Retry(backoff_s=0.5, max_backoff_s=15.0)
_RETRY_AFTER_REFUSAL = Retry(backoff_s=1.0, max_backoff_s=60.0)


def document_of(status: ResourceStatus, *, sensitive: bool) -> dict[str, Any]:
    """Return the report of a resource, with only the public parts of the texts of a sensitive one."""
    shown = tuple(sorted(status.warnings, key=lambda each: not each.startswith(BY_HAND))[:_MOST_WARNINGS])
    if sensitive:
        public = (each if each.startswith(LABELS) else public_part(each) or SENSITIVE for each in shown)
        shown = tuple(dict.fromkeys(public))
    warnings = [warning[:MAX_ERROR] for warning in shown]
    hides_error = sensitive and status.state is not State.WAITING_PROBE and status.error != status.held_text
    held = json.loads(json.dumps([asdict(part) for part in status.held]))  # with lists, as in the store
    return {
        "state": str(status.state),
        "revision": status.revision,
        "hash": status.hash,
        "since": round(status.since, 3),
        "error": public_error(
            status.error, sensitive=hides_error, is_store_replaced=status.is_store_replaced
        ),
        "reload_pending": status.reload_pending,
        "drift": list(status.drift),
        **({"warnings": warnings} if warnings else {}),
        **({"held": held, "other_parts": str(status.other_parts)} if held else {}),
        **({"failing_checks": list(status.failing_checks)} if status.failing_checks else {}),
        **({"crashing": True} if status.is_crashing else {}),
        **(_protection_fields(status.protection) if status.protection else {}),
    }


def _protection_fields(protection: Protection) -> dict[str, Any]:
    """Return what is not tested, and the certificate whose renewal is due first."""
    first = min(protection.certificates, key=lambda each: each.overdue, default=None)
    fields = {
        "untested": protection.is_untested,
        "next_change": protection.next_change and str(protection.next_change),
        "untried": [text[:MAX_ERROR] for text in protection.untried[:_MOST_WARNINGS]],
        "certificate": first and {"file": first.file, "overdue": first.overdue, "expires": first.expires},
    }
    return {name: value for name, value in fields.items() if value}


def _key_use_fields(use: KeyUse) -> dict[str, Any]:
    """Return the fields of a resource's status report that say how its templates have used the keys.

    They give the number of keys, the new keys that no template has read, and whether the v2 API is used.
    ``put --wait`` reads them to notice that nothing uses a newly written key.
    """
    fields = {"v2": use.is_v2, "unread": list(use.unread)}
    counted = {} if use.key_count is None else {"key_count": use.key_count}
    return counted | {name: value for name, value in fields.items() if value}


def _has_key(lease: Lease) -> bool:
    """Whether a key is attached to the lease, also a key that the user may not read."""
    try:
        return bool(lease.time_to_live(keys=True).keys)
    except PermissionDenied:
        return True


def reader_of_reports(config: AgentConfig) -> Resource | None:
    """Return one of this host's resources that reads the keys in which hosts report their status, or None.

    A host with such a resource must not write status reports: each report would change the resource's files,
    which would cause another report.
    """
    prefix = config.report.prefix
    for resource in config.resources:
        if any(overlap(prefix, top) for top in resource.ranges if top or f"{prefix}/" != REPORTS):
            return resource
    return None


def check_prefixes(config: AgentConfig) -> None:
    """Raises ConfigError if a resource watches the keys of rollouts or plans, and its agent writes them.

    Each slot would then be a change that needs the next slot.
    """
    written = {
        "rollout.prefix": config.rollout.prefix if config.rollout.group else None,
        "rollout.last_good_prefix": config.rollout.last_good_prefix if config.rollout.group else None,
        "plan.prefix": config.plan.prefix if config.plan.is_answering else None,
    }
    for setting, prefix in written.items():
        for resource in config.resources:
            for top in resource.ranges:
                if prefix is not None and overlap(prefix, top):
                    raise ConfigError(
                        f"{resource.source}: watches {top or '/'}, which meets {setting} {prefix or '/'}: "
                        f"expected keys apart from those that agents write"
                    )


class StoreReporter:
    """Writes the host's reports in a thread of its own, until ``close``. Thread-safe.

    ``settle_s`` is how long it waits for further changes before it writes. With ``is_active=False`` it
    writes nothing before ``activate``.
    """

    def __init__(
        self,
        config: AgentConfig,
        client: Client,
        *,
        settle_s: float = SETTLE_S,
        clock: Callable[[], float] = time.monotonic,
        is_active: bool = True,
    ) -> None:
        self._client = client
        self._credentials = config.credentials
        self._prefix, self._host, self._ttl_s = config.report.prefix, config.host_id, config.report.ttl_s
        self._is_ephemeral = config.report.ephemeral
        self._config = config
        self._resources = {resource.name: resource for resource in config.resources}
        self._key_pairs = key_pairs(config)
        self._keys = {resource.name: list(resource.ranges) for resource in config.resources}
        self._about: Document = {
            "version": metadata.version("etcd-py"),
            "started": round(time.time(), 3),
            "group": config.rollout.group,
            "labels": dict(config.labels),
            "canary": config.host_id in config.rollout.canary,
            "plans": config.plan.enabled,
            **({"group_plans": True} if config.plan.group else {}),
            "services": [],
        }
        self._written_about: Document = self._about
        self._settle_s = settle_s
        self._clock = clock
        self._news = threading.Condition()
        self._written: dict[str, Document] = {}
        is_member = not (config.noop or config.sync_only)
        self._in_group = {each.name for each in config.resources if each.rollout.group and is_member}
        self._pacers: dict[str, ReportPacer] = {}
        self._lease: Lease | None = None
        self._closing = False
        self._revisions_at = clock() + REVISION_S
        self._check_at = clock() + self._ttl_s / _CHECKS_PER_TTL
        self._mod_revisions: dict[bytes, int] = {}
        """By key, the revision at which this reporter has last written each report of a resource."""
        self._may_read_host_key = True
        self._has_met_clone = False
        self._twins = Twins(config, client)
        self._is_refused = False
        self._key_uses: dict[str, KeyUse] = {}
        self._thread = threading.Thread(target=self._run, name="report", daemon=True)
        if is_active:
            self._thread.start()

    def activate(self) -> None:
        """Start writing."""
        if self._thread.ident is None:
            self._thread.start()

    def follow(self, config: AgentConfig) -> None:
        """Take the resources of a new configuration, which alone learn of sealed values from now on."""
        self._resources = {resource.name: resource for resource in config.resources}
        self._note_key_pairs()

    def _note_key_pairs(self) -> None:
        """Make all reports due if the host's key pairs have changed."""
        present = key_pairs(self._config)
        with self._news:
            if present != self._key_pairs:
                self._key_pairs = present
                self._written.clear()
                self._news.notify()

    def used_keys(self, name: str, use: KeyUse) -> None:
        """Remember which keys the resource ``name`` has just used, to include that in its next status report.

        Call it before handing the resource's new status to this reporter.
        """
        self._key_uses[name] = use

    def changed(self, status: ResourceStatus) -> None:
        """Queue a resource's status. It replaces one that is not written yet."""
        resource = self._resources.get(status.name)
        document = document_of(status, sensitive=resource is None or resource.sensitive)
        document["keys"] = self._keys.get(status.name, [])
        if status.name in self._in_group:  # The host's own key names it too, but ends with the agent.
            document["group"] = self._config.rollout.group
        if use := self._key_uses.get(status.name):
            document |= _key_use_fields(use)
        with self._news:
            self._queue(status.name, document)

    def _queue(self, name: str, document: Document) -> None:
        """Give a report to the resource's pacer, and wake the thread. With the lock."""
        if name not in self._pacers:
            self._pacers[name] = ReportPacer(is_in_group=name in self._in_group)
        self._pacers[name].changed(document, self._clock())
        self._news.notify()

    def swapping(self, name: str) -> None:
        """Note that the running pass of a resource replaces files."""
        with self._news:
            if pacer := self._pacers.get(name):
                pacer.swapping()
                self._news.notify()

    def saw_keys(self, name: str, mark: object, *, is_urgent: bool = False, revision: int = 0) -> None:
        """Note which keys a pass has had, after its status. ``mark`` differs whenever the keys do."""
        with self._news:
            if pacer := self._pacers.get(name):
                pacer.saw_keys(mark, self._clock(), is_urgent=is_urgent, revision=revision)
                self._news.notify()

    def offered(self, services: Sequence[Document]) -> None:
        """Queue the state of the host's registered services, if it has changed."""
        with self._news:
            if services != self._about["services"]:
                self._about = {**self._about, "services": services}
                self._news.notify()

    def plans_denied(self, denial: str) -> None:
        """Queue why the host may not answer requests for plans, if that has changed."""
        with self._news:
            if denial != self._about.get("plans_error", ""):
                self._about = {**self._about, "plans_error": denial}
                self._news.notify()

    def reload_refused(self, is_refused: bool) -> None:
        """Queue whether the agent has refused its new configuration. The error could quote a secret."""
        with self._news:
            if is_refused != self._about.get("reload_refused", False):
                self._about = {**self._about, "reload_refused": is_refused}
                self._news.notify()

    def close(self) -> None:
        """Write the remaining reports and revoke the lease. Takes at most as long as a request."""
        with self._news:
            self._closing = True
            self._news.notify()
        if self._thread.is_alive():
            self._thread.join(self._client.timeout_s)

    def _run(self) -> None:
        """Write what is due until ``close``, after letting changes settle; retry after errors."""
        failures = 0
        while True:
            with self._news:
                while not self._has_work():
                    self._news.wait(self._next_timer_s())
                closing = self._closing
                if not closing:
                    self._news.wait_for(lambda: self._closing, timeout=self._settle_s)
            try:
                if not closing or self._lease is not None:
                    self._write()
                failures, self._is_refused = 0, False
            except Exception as error:  # any error: later reports must still be written
                failures += 1
                self._log_failure(error, is_first=failures == 1)
                retry = _RETRY_AFTER_REFUSAL if isinstance(error, RequestError) else _RETRY
                with self._news:
                    delay_s = backoff_s(retry, failures, random.random)
                    self._news.wait_for(lambda: self._closing, timeout=delay_s)
            if closing:
                self._leave()
                return

    def _log_failure(self, error: Exception, *, is_first: bool) -> None:
        """Log that a report could not be written to the store.

        Only the first failure since the last success (``is_first``) and the store's first refusal are
        warnings. Repetitions are logged at debug level.
        """
        if not isinstance(error, EtcdError):
            logger.exception("report: unexpected")
        is_refusal = isinstance(error, RequestError) and not isinstance(error, NotFound)
        if is_refusal and not self._is_refused:
            self._is_refused = True
            logger.warning(
                "report: %s. The agent goes on without reports, "
                "so `--wait`, `fleet` and `doctor` do not know this host",
                with_remedy(error),
            )
        else:
            log = logger.warning if is_first else logger.debug
            log("report: %s; tried again until it is written", with_remedy(error))

    def _has_work(self) -> bool:
        """Whether the thread must close, get a lease, check or write reports. With the lock."""
        if self._closing or self._lease is None or self._lease.lost.is_set():
            return True
        is_timer_due = self._clock() >= min(self._check_at, self._revisions_at)
        return is_timer_due or self._about is not self._written_about or bool(self._due())

    def _next_timer_s(self) -> float:
        """Return the time until the stored reports are checked or refreshed, or a delayed report is due."""
        now = self._clock()
        delayed = (pacer.next_at(now) for pacer in self._pacers.values())
        return max(0.0, min(self._check_at, self._revisions_at, *delayed) - now)

    def _due(self) -> dict[str, Document]:
        """Return the reports to write now, by resource. With the lock."""
        now = self._clock()
        # A stopped host is judged by its last report, so that has the newest revision.
        is_refresh = self._closing or now >= self._revisions_at
        return {
            name: document
            for name, pacer in self._pacers.items()
            if (document := pacer.due(self._written.get(name), now, is_refresh=is_refresh))
        }

    def _write(self) -> None:
        """Write the due reports, and the host's own if it has changed. Raises EtcdError."""
        self._note_expiry()
        self._note_key_pairs()
        lease = self._renewed_lease()
        if self._clock() >= self._check_at and not self._closing:
            self._check_at = self._clock() + self._ttl_s / _CHECKS_PER_TTL
            self._check_stored_keys(lease)
            self._note_twin()
        with self._news:
            due, about, pairs = self._due(), self._about, self._key_pairs
            if self._clock() >= self._revisions_at:
                self._revisions_at = self._clock() + REVISION_S
        lease_id = lease.lease_id if self._is_ephemeral else 0
        # They are in each report, because the host's own key ends with the agent.
        held: dict[str, object] = {KEY_PAIRS: list(pairs)} if pairs else {}
        if replaced := {old: new for new, old in pairs.items() if old}:
            held[REPLACED_PAIRS] = replaced
        puts = [
            self._put(
                self._resource_key(name), {**document, **held, **self._twins.signature(lease)}, lease_id
            )
            for name, document in due.items()
        ]
        if about is not self._written_about:
            puts.append(self._put(host_key(self._prefix, self._host), about, lease.lease_id))
        revisions: list[int] = []
        for batch in batches(puts):
            revisions += [self._client.txn(success=batch).revision] * len(batch)
        for name, revision in zip(due, revisions, strict=False):
            self._mod_revisions[self._resource_key(name).encode()] = revision
        with self._news:
            self._written.update(due if pairs is self._key_pairs else {})
            for name, document in due.items():
                self._pacers[name].wrote(document)
            self._written_about = about

    def _note_expiry(self) -> None:
        """Put the time at which the first certificate expires into the host's report."""
        expires = min(expiries(self._credentials).values(), default=None)
        with self._news:
            if expires != self._about.get("certificate_expires"):
                self._about = {**self._about, "certificate_expires": expires}

    def _renewed_lease(self) -> Lease:
        """Return the host's lease. If it is missing or lost, claim the host's keys with a new lease."""
        if self._lease is not None and not self._lease.lost.is_set():
            return self._lease
        if self._lease is not None:
            self._lease.stop_keeping_alive()
        stale = self._stale_keys()
        lease = self._client.lease(max(1, round(self._ttl_s)))
        try:
            self._claim(lease, stale)
        except RequestError:
            lease.revoke()  # otherwise each attempt would leave a lease
            raise
        self._lease = lease
        lease.keep_alive(on_lost=self._poke)
        return lease

    def _stale_keys(self) -> list[bytes]:
        """Read the keys of this host's reports about resources that no running agent has."""
        known = {self._resource_key(name).encode() for name in self._resources}
        found = self._client.get_prefix(f"{host_key(self._prefix, self._host)}/").kvs
        foreign = self._twins.notice(found, known)
        self._note_twin()
        return [kv.key for kv in found if kv.key not in known and kv.key not in foreign]

    def _note_twin(self) -> None:
        """Update ``has_twin`` in this host's status report. It says whether a second running agent, such as
        one on a cloned machine, is overwriting this agent's reports.
        """
        has_twin = self._twins.is_any_running()
        with self._news:
            if has_twin != self._about.get("has_twin", False):
                self._about = {**self._about, "has_twin": has_twin}

    def _claim(self, lease: Lease, stale: Sequence[bytes]) -> None:
        """Write the host's key with the lease, delete the stale keys, and make all reports due."""
        about = self._about
        put = self._put(host_key(self._prefix, self._host), about, lease.lease_id)
        for batch in batches([put, *map(ops.delete, stale)]):
            self._client.txn(success=batch)
        self._mod_revisions.clear()
        with self._news:
            self._written.clear()
            self._written_about = about

    def _check_stored_keys(self, lease: Lease) -> None:
        """Repair what another agent with this name has done to the host's keys. Raises EtcdError."""
        if self._may_read_host_key:
            try:
                self._reclaim_if_abandoned(lease)
            except PermissionDenied:  # An agent needs only the permission to write that key.
                self._may_read_host_key = False
        if not self._may_read_host_key:
            self._reclaim_if_overwritten(lease)

    def _reclaim_if_abandoned(self, lease: Lease) -> None:
        """Claim the host's keys if they have changed, unless a running agent holds the host's key."""
        top = host_key(self._prefix, self._host)
        reads = [ops.get(top), ops.get_prefix(f"{top}/", keys_only=True)]
        host, reports = read_all(self._client, reads)
        holder = host[0].lease if host else 0
        if holder == lease.lease_id and self._are_as_written(reports):
            return
        self._warn_of_clone()
        stale = self._stale_keys()
        # Two running agents would delete each other's reports for ever.
        if holder in (0, lease.lease_id) or has_missed_renewal(self._client.existing_lease(holder)):
            self._claim(lease, stale)

    def _reclaim_if_overwritten(self, lease: Lease) -> None:
        """Claim the host's keys if they have changed. Nothing is deleted: the other agent may still run."""
        reports = self._client.get_prefix(f"{host_key(self._prefix, self._host)}/", keys_only=True).kvs
        # A starting clone overwrites or deletes each report. So intact reports spare a refused request.
        is_alone = bool(self._mod_revisions) and not self._has_met_clone
        if not (self._are_as_written(reports) and (is_alone or _has_key(lease))):
            self._warn_of_clone()
            self._stale_keys()  # It notices the other agent.
            self._claim(lease, stale=())

    def _warn_of_clone(self) -> None:
        """Note that another writer has changed the host's keys, and log it the first time."""
        if not self._has_met_clone:
            logger.warning(
                "report: the reports of %s were overwritten or deleted; "
                "if another agent has this name, give each its own [host] id",
                self._host,
            )
        self._has_met_clone = True

    def _are_as_written(self, reports: Sequence[KeyValue]) -> bool:
        """Whether each report that this reporter has written is unchanged among the stored reports."""
        return self._mod_revisions.items() <= {(kv.key, kv.mod_revision) for kv in reports}

    def _poke(self) -> None:
        """Wake the thread, because the lease is lost."""
        with self._news:
            self._news.notify()

    def _leave(self) -> None:
        """Revoke the lease, so that the host no longer shows as alive."""
        if self._lease is not None:
            try:
                self._lease.revoke()
            except EtcdError as error:
                logger.info("report: %s; the host's key is deleted when its lease expires", error)

    def _resource_key(self, name: str) -> str:
        """Return the key of this host's report about a resource."""
        return resource_key(self._prefix, self._host, name)

    def _put(self, key: str, document: Document, lease: int = 0) -> ops.Operation:
        """Return the operation that writes a document as compact JSON."""
        return ops.put(key, json.dumps(document, separators=(",", ":")), lease=lease)
