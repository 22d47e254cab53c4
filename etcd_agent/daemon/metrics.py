"""The agent's metrics in Prometheus' text format: counted by the main loop, read by the HTTP endpoints."""

from __future__ import annotations

import contextlib
import time
from collections.abc import Callable, Iterable, Iterator, Mapping

from prometheus_client import CollectorRegistry, Counter, Gauge, Histogram, ProcessCollector
from prometheus_client.exposition import CONTENT_TYPE_LATEST, generate_latest
from prometheus_client.metrics_core import GaugeMetricFamily
from prometheus_client.registry import Collector

from etcd_agent.daemon.status import AgentStatus
from etcd_agent.errors import AgentError, ProbeError
from etcd_agent.model.protection import ServedCertificate
from etcd_agent.model.results import (
    APPLIED,
    RESUMED,
    ROLLED_BACK,
    WAITING,
    WRITTEN,
    PassOutcome,
    ResourceStatus,
    State,
)
from etcd_fleet.protocol.codes import RolloutPhase
from etcd_fleet.protocol.progress import Progress

_BUCKETS_S = (0.001, 0.003, 0.01, 0.03, 0.1, 0.3, 1, 3, 10, 30, 100)


class _Rollouts(Collector):
    def __init__(self, rollouts: Callable[[], Iterable[tuple[str, Progress]]]) -> None:
        self._rollouts = rollouts

    def collect(self) -> Iterator[GaugeMetricFamily]:
        labels = ("group", "resource", "state")
        states = GaugeMetricFamily(
            "etcd_agent_rollout_state",
            "1 for the state of the latest rollout, on its coordinator. By group, resource and state.",
            labels=labels,
        )
        hosts = GaugeMetricFamily(
            "etcd_agent_rollout_hosts",
            "Hosts of the latest rollout. By group, resource and state: affected or done.",
            labels=labels,
        )
        for group, each in self._rollouts():
            for state in RolloutPhase:
                states.add_metric((group, each.resource, state.replace(" ", "_")), each.state == state)
            hosts.add_metric((group, each.resource, "affected"), each.hosts)
            hosts.add_metric((group, each.resource, "done"), each.done)
        yield from (states, hosts)


class _Certificates(Collector):
    def __init__(self, expiries: Callable[[], Mapping[str, int]]) -> None:
        self._expiries = expiries

    def collect(self) -> Iterator[GaugeMetricFamily]:
        days = GaugeMetricFamily(
            "etcd_agent_certificate_days_left",
            "Days until client_cert, and the last CA of client_cakeys, expire. By file.",
            labels=["file"],
        )
        for path, expires_s in self._expiries().items():
            days.add_metric([path], (expires_s - time.time()) / 86_400)
        yield days


class _ServedCertificates(Collector):
    def __init__(self) -> None:
        self.by_resource: dict[str, tuple[ServedCertificate, ...]] = {}

    def collect(self) -> Iterator[GaugeMetricFamily]:
        left = GaugeMetricFamily(
            "etcd_agent_served_certificate_days_left",
            "Days until a certificate that a resource has written expires. By resource and file.",
            labels=("resource", "file"),
        )
        lifetime = GaugeMetricFamily(
            "etcd_agent_served_certificate_lifetime_seconds",
            "Time for which a certificate that a resource has written was issued. By resource and file.",
            labels=("resource", "file"),
        )
        for name, certificates in self.by_resource.copy().items():
            for each in certificates:
                left.add_metric((name, each.file), (each.expires - time.time()) / 86_400)
                lifetime.add_metric((name, each.file), each.expires - each.begins)
        yield from (left, lifetime)


class _ProbeFailures(Collector):
    def __init__(self) -> None:
        self.by_resource: dict[str, tuple[tuple[str, str, str], ...]] = {}

    def collect(self) -> Iterator[GaugeMetricFamily]:
        labels = ("resource", "target", "address", "cause")
        failing = GaugeMetricFamily(
            "etcd_agent_probe_failing",
            "1 for each failure that a change waits for. By resource, target, address and cause.",
            labels=labels,
        )
        for name, failures in self.by_resource.copy().items():
            for failure in failures:
                failing.add_metric((name, *failure), 1)
        yield failing


class Metrics:
    """All metrics of the agent. Labels have no values from the store, except addresses that fail a probe."""

    content_type = CONTENT_TYPE_LATEST

    def __init__(
        self,
        rollouts: Callable[[], Iterable[tuple[str, Progress]]] = tuple,
        expiries: Callable[[], Mapping[str, int]] = dict,
    ) -> None:
        """``rollouts`` gives those that this agent coordinates, each with its group, and ``expiries`` the
        Unix time at which each certificate file expires.
        """
        self._registry = CollectorRegistry()
        registry = self._registry
        self._passes = Counter(
            "etcd_agent_passes",
            "Attempts to bring a resource up to date. By result, such as applied, unchanged or failed.",
            ["result"],
            registry=registry,
        )
        self._failures = Counter(
            "etcd_agent_failures", "Passes that failed. By resource.", ["resource"], registry=registry
        )
        self._reloads = Counter(
            "etcd_agent_reloads",
            "Reloads, those of rollbacks included. By resource.",
            ["resource"],
            registry=registry,
        )
        self._rollbacks = Counter(
            "etcd_agent_rollbacks", "Rollbacks. By resource.", ["resource"], registry=registry
        )
        self._duration = Histogram(
            "etcd_agent_apply_duration_seconds",
            "Passes that changed something, from their start to healthy.",
            buckets=_BUCKETS_S,
            registry=registry,
        )
        self._state = Gauge(
            "etcd_agent_resources",
            "Resources in each state. By state, in lower case.",
            ["state"],
            registry=registry,
        )
        self._revision = Gauge(
            "etcd_agent_applied_revision",
            "Revision that was applied last. By resource.",
            ["resource"],
            registry=registry,
        )
        self._pending = Gauge(
            "etcd_agent_reload_pending",
            "1 while files are replaced and the service is not reloaded. By resource.",
            ["resource"],
            registry=registry,
        )
        self._drift = Gauge(
            "etcd_agent_drifted_files",
            "Files that another program has changed. By resource.",
            ["resource"],
            registry=registry,
        )
        self._waiting = Gauge(
            "etcd_agent_waiting_for_probe",
            "1 while a change waits for its probe. By resource.",
            ["resource"],
            registry=registry,
        )
        self._store_up = Gauge("etcd_agent_store_up", "1 while the store answers.", registry=registry)
        self._store_revision = Gauge(
            "etcd_agent_store_revision",
            "Newest revision of the store that the agent has seen.",
            registry=registry,
        )
        self._ready = Gauge("etcd_agent_ready", "1 when the agent has finished its start.", registry=registry)
        ProcessCollector(registry=registry)
        self._probes = _ProbeFailures()
        registry.register(self._probes)
        self._served = _ServedCertificates()
        registry.register(self._served)
        registry.register(_Rollouts(rollouts))
        registry.register(_Certificates(expiries))

    def passed(self, name: str, result: PassOutcome | AgentError, duration_s: float) -> None:
        """Count a pass that has ended."""
        self._probes.by_resource[name] = result.failures if isinstance(result, ProbeError) else ()
        if isinstance(result, ProbeError):
            self._passes.labels(WAITING).inc()
            return
        if isinstance(result, AgentError):
            self._passes.labels("failed").inc()
            self._failures.labels(name).inc()
            return
        self._passes.labels(result.kind).inc()
        if result.reloaded:
            self._reloads.labels(name).inc()
        if result.kind == ROLLED_BACK:
            self._rollbacks.labels(name).inc()
        if result.kind in (APPLIED, RESUMED, ROLLED_BACK, WRITTEN):
            self._duration.observe(duration_s)

    def changed(self, status: ResourceStatus) -> None:
        """Update the gauges of a resource."""
        self._served.by_resource[status.name] = status.protection.certificates if status.protection else ()
        self._revision.labels(status.name).set(status.revision)
        self._pending.labels(status.name).set(status.reload_pending)
        self._drift.labels(status.name).set(len(status.drift))
        self._waiting.labels(status.name).set(status.state is State.WAITING_PROBE)

    def forget(self, name: str) -> None:
        """Remove the metrics of a resource that is no longer configured."""
        self._probes.by_resource.pop(name, None)
        self._served.by_resource.pop(name, None)
        for each in (
            self._failures,
            self._reloads,
            self._rollbacks,
            self._revision,
            self._pending,
            self._drift,
            self._waiting,
        ):
            with contextlib.suppress(KeyError):
                each.remove(name)

    def page(self, status: AgentStatus | None) -> bytes:
        """The body of /metrics, with gauges read from ``status``."""
        if status is not None:
            counts = dict.fromkeys(State, 0)
            for each in status.resources:
                counts[each.state] += 1
            for state, count in counts.items():
                self._state.labels(state.lower()).set(count)
            self._store_up.set(not status.store_error)
            self._store_revision.set(status.revision)
            self._ready.set(status.ready)
        return generate_latest(self._registry)
