"""The main loop of ``etcd-py-agent run``, with its threads, signals, systemd and the lock of
the state directory.

The main loop owns the scheduler, the mirrors of the store's keys and the status; it never waits for the store
or for a command. Followers (one thread and one watch for all subtrees below one key) and passes (threads of
``Workers``) send messages to its inbox. SIGTERM stops the agent after the running passes, at most
``STOP_LIMIT_S`` later; unfinished work is in the manifests and is resumed at the next start. SIGHUP loads the
configuration again; a wrong one is refused and the old one stays in force.
"""

from __future__ import annotations

import contextlib
import logging
import math
import os
import queue
import random
import signal
import threading
import time
from collections import Counter
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from functools import partial
from typing import TYPE_CHECKING

from etcd_agent.apply.applier import ResourceApplier, exit_status
from etcd_agent.apply.service import service_watch
from etcd_agent.apply.service.reloads import Reloads, services_of
from etcd_agent.apply.service.startup import Startup
from etcd_agent.config.agent_file import load
from etcd_agent.daemon import passes
from etcd_agent.daemon.control import Endpoints, Order
from etcd_agent.daemon.passes import Finished
from etcd_agent.daemon.scheduler import Scheduler
from etcd_agent.daemon.status import AgentStatus, StatusFile, summary
from etcd_agent.daemon.systemd import Notifier
from etcd_agent.disk import paths
from etcd_agent.disk.locks import DestinationLocks, StateLock, state_lock
from etcd_agent.errors import AgentError, ConfigError, GuardError, ProbeError, StoppedError
from etcd_agent.fleet.plans import PlanResponder
from etcd_agent.fleet.sharing import Services
from etcd_agent.hooks.loader import PluginSet
from etcd_agent.model.results import PassOutcome, ResourceStatus, Snapshot
from etcd_agent.model.settings import AgentConfig, Resource
from etcd_agent.process.workers import Workers
from etcd_agent.store import members
from etcd_agent.store.expiry import expiries
from etcd_agent.store.follower import Store
from etcd_agent.store.layers import with_readable_layers
from etcd_agent.store.sources import Sources
from etcd_agent.store.watch_groups import GroupChanged, GroupEvent, GroupFailed, GroupListed
from etcd_fleet.protocol.codes import WaitReason

if TYPE_CHECKING:
    from etcd_agent.daemon.metrics import Metrics

logger = logging.getLogger(__name__)

STOP_LIMIT_S = 20.0
_LONGEST_WAIT_S = 1.0
_STUCK_AFTER_S = 60.0
# Passes that are still running hold up the boot this long after `start_grace`, at most.
_LONGEST_START_S = 120.0
# As a rule, a rollout group ends these waits within a moment.
_SHORT_WAITS = (WaitReason.NO_ANSWER, WaitReason.KEYS, WaitReason.SLOT)


@dataclass(frozen=True, slots=True)
class _Wake:
    """A slot is available for the resource."""

    name: str


@dataclass(frozen=True, slots=True)
class _Swapping:
    """A pass is about to replace files of the resource."""

    name: str


@dataclass(frozen=True, slots=True)
class _Written:
    """The first pass of the resource has written its files, and its reload waits for READY=1."""

    name: str


@dataclass(frozen=True, slots=True)
class _ServiceChanged:
    """The service of the resource has started or stopped."""

    resource: Resource


Message = (
    Finished
    | _Wake
    | _Swapping
    | _Written
    | _ServiceChanged
    | Order
    | GroupListed
    | GroupChanged
    | GroupFailed
    | signal.Signals
)


class Agent:
    """``run()`` until SIGTERM or SIGINT. ``load_config`` is called at SIGHUP and may raise ConfigError."""

    def __init__(
        self,
        config: AgentConfig,
        *,
        load_config: Callable[[], AgentConfig] | None = None,
        notifier: Notifier | None = None,
        plugins: PluginSet | None = None,
    ) -> None:
        """Raises ConfigError: a plugin or its settings are refused, a certificate cannot be read."""
        self._config = config
        self._load_config = load_config or (lambda: load(config.source))
        self._notifier = notifier or Notifier()
        self._inbox: queue.SimpleQueue[Message] = queue.SimpleQueue()
        self._stopping = threading.Event()
        self._started = time.time()
        self._grace_ends_at = time.monotonic() + config.start_grace_s
        self._ready = False
        self._startup = Startup(self._note_written if self._notifier.is_heard else None)
        self._written: set[str] = set()
        self._expecting_slot: set[str] = set()
        self._reload_error = ""
        self._exit_status = 0
        self._orders: dict[str, Order] = {}
        self._metrics: Metrics | None = None
        self._workers = Workers(stopping=self._stopping)
        self._locks = DestinationLocks(f"{config.runtime_dir}/destinations.lock")
        self._reloads = Reloads()
        self._store = Store(config)
        config = self._config = with_readable_layers(config, self._store)
        self._services = Services(config, self._store.client, self._wake)
        self._applier = self._make_applier(config, self._services, self._store, plugins)
        self._scheduler = Scheduler(
            config.backend.retry,
            config.interval_s,
            config.on_error,
            random=random.random,
            clock=time.time,
            on_status=self._on_status,
            awaits_group=lambda name: self._services.awaits_group(name),
        )
        self._watch_groups = Sources(self._inbox.put)
        self._file = StatusFile(config.state_dir)
        self._turned_at = time.monotonic()
        self._endpoints = Endpoints(self)
        self._planner: PlanResponder | None = None

    def _make_applier(
        self, config: AgentConfig, services: Services, store: Store, plugins: PluginSet | None = None
    ) -> ResourceApplier:
        plugins = plugins or passes.plugins_of(config)
        if services.gate is not None:
            services.gate.plugins = plugins
        return passes.make_applier(
            config,
            plugins,
            gate=services.gate,
            locks=self._locks,
            reloads=self._reloads,
            startup=self._startup,
            sleep=self._sleep,
            on_swap=lambda name: self._inbox.put(_Swapping(name)),
            store=store if config.report.enabled or config.rollout.group else None,
        )

    def _metrics_for(self, config: AgentConfig) -> Metrics | None:
        """Return the metrics. Counting begins with the first configuration that has an address for them."""
        if self._metrics is None and (config.listen or config.metrics_listen):
            from etcd_agent.daemon.metrics import Metrics  # Its library takes time and memory.

            self._metrics = Metrics(
                lambda: self._services.rollouts, lambda: expiries(self._config.credentials)
            )
            for status in self._scheduler.statuses.values():
                self._metrics.changed(status)
        return self._metrics

    def _sleep(self, seconds: float) -> None:
        if self._stopping.wait(seconds):
            raise StoppedError

    def run(self) -> int:
        """Returns the exit status: 0 after a signal, that of the error with ``on_error = "exit"``.

        Signals are handled in the main thread only; elsewhere use ``stop``.
        """
        with state_lock(self._config.state_dir) as lock, self._signals():
            try:
                self._locks.take([self._config.state_dir])  # valid even while the directory is missing
                # First, because a status without resources would say that all are applied.
                self._scheduler.set_resources(self._config.resources, time.monotonic())
                self._endpoints.open(self._config, self._metrics_for(self._config))
                logger.info("starting with %d resources", len(self._config.resources))
                _warn_of_others(self._config)
                if not self._config.resources:
                    logger.warning("there is no resource file in %s/conf.d", self._config.confdir)
                self._expect_applied()
                self._watch_groups.follow(self._config, self._store)
                self._services.offer(self._config)
                self._answer_plans()
                threading.Thread(target=self._watch_services, name="services", daemon=True).start()
                threading.Thread(target=self._follow_members, name="members", daemon=True).start()
                while not self._stopping.is_set():
                    self._keep_state(lock)
                    self._turn()
                return self._stop()
            finally:
                self._stopping.set()
                self._endpoints.close()
                self._locks.close()

    def _follow_members(self) -> None:
        while not self._stopping.is_set():
            self._store.learn_members()
            self._stopping.wait(members.INTERVAL_S)

    @contextlib.contextmanager
    def _signals(self) -> Iterator[None]:
        if threading.current_thread() is not threading.main_thread():
            yield
            return
        previous = {
            number: signal.signal(number, lambda number, frame: self._inbox.put(signal.Signals(number)))
            for number in (signal.SIGTERM, signal.SIGINT, signal.SIGHUP)
        }
        try:
            yield
        finally:
            for number, handler in previous.items():
                signal.signal(number, handler)

    def reload(self) -> None:
        """Reload the configuration as SIGHUP does; from any thread."""
        self._inbox.put(signal.SIGHUP)

    def _answer_plans(self) -> None:
        """Answer requests for plans as the present configuration says, instead of as the former one."""
        if self._planner is not None:
            self._planner.close()
        config, gate, self._planner = self._config, self._services.gate, None
        if config.plan.is_answering:
            holds = gate.without_held_parts if gate else None
            new_applier, edits = partial(passes.applier_of, config), self._applier.overwritten_edits
            self._planner = PlanResponder(config, self._store, new_applier, holds, edits)

    def _expect_applied(self) -> None:
        """Refuse keys from the store that are older than those applied here."""
        if self._config.safety.accept_cluster:
            return
        for resource in self._config.resources:
            current = self._applier.manifest(resource).current
            self._watch_groups.expect({current.cluster_id: current.revision})

    def stop(self) -> None:
        """Stop the agent as SIGTERM does; from any thread."""
        self._inbox.put(signal.SIGTERM)

    def give(self, order: Order) -> None:
        """Queue an order, from any thread. Its answer follows when the order is done."""
        self._inbox.put(order)

    def _wake(self, name: str) -> None:
        self._inbox.put(_Wake(name))

    def _note_written(self, name: str) -> None:
        self._inbox.put(_Written(name))

    def _watch_services(self) -> None:
        """Report services that start or stop.

        This runs in a thread, because a plugin may run a command to see its service.
        """
        while not self._stopping.wait(service_watch.INTERVAL_S):
            for resource in self._applier.changed_services():
                self._inbox.put(_ServiceChanged(resource))

    def _keep_state(self, lock: StateLock) -> None:
        """Lock the state directory again if it was removed or replaced: two agents must never share one."""
        try:
            self._locks.renew()
        except AgentError as error:
            logger.error("the lock file of destinations was removed or replaced: %s", error)
        try:
            if not lock.renew():
                return
            self._endpoints.open_control(self._config)
        except AgentError as error:
            logger.error("stopping: the state directory was removed or replaced: %s", error)
            self._exit_status = error.exit_status
            self._stopping.set()
            return
        logger.error(
            "state_dir %s was removed or replaced while the agent runs; it continues with the new directory: "
            "saved generations and pending reloads may be lost",
            self._config.state_dir,
        )
        self._file.touch()
        now = time.monotonic()
        for resource in self._config.resources:
            self._scheduler.changed(resource, now)

    # One iteration of the loop.

    def _turn(self) -> None:
        now = time.monotonic()
        wait_s = min(self._notifier.watchdog_s or _LONGEST_WAIT_S, _LONGEST_WAIT_S)
        if len(self._scheduler.running) < self._workers.most:
            wait_s = min(wait_s, self._scheduler.next_at() - now)
        wait_s = min(wait_s, self._file.due_in_s(now))
        for message in self._messages(max(0.0, wait_s)):
            self._take(message)
        self._turned_at = time.monotonic()
        self._watch_groups.relist_if_due(self._turned_at, self._config.interval_s)
        self._start_passes()
        self._scheduler.show_delays(self._turned_at)
        self._scheduler.show_health(self._applier.is_service_failing)
        self._publish()

    def _messages(self, wait_s: float) -> Iterator[Message]:
        with contextlib.suppress(queue.Empty):
            yield self._inbox.get(timeout=wait_s) if wait_s > 0 else self._inbox.get_nowait()
            while True:
                yield self._inbox.get_nowait()

    def _take(self, message: Message) -> None:
        now = time.monotonic()
        match message:
            case GroupListed() | GroupChanged() | GroupFailed():
                self._take_keys(message, now)
            case Finished():
                self._finish(message, now)
            case _Wake(name):
                self._scheduler.wake(name)
            case _Swapping(name):
                self._scheduler.swapping(name)
                self._scheduler.show_attempt(name, self._applier.held_keys)
                self._services.swapping(name)
            case _Written(name):
                self._written.add(name)
                self._expecting_slot.discard(name)
            case _ServiceChanged(resource):
                self._scheduler.service_changed(resource, now)
            case Order():
                self._accept(message)
            case signal.SIGHUP:
                self._reload_config()
            case _:
                logger.info("stopping on %s", message.name)
                self._stopping.set()

    def _take_keys(self, event: GroupEvent, now: float) -> None:
        """Update the mirrors, and schedule the passes of the affected resources."""
        self._file.touch(may_be_routine=isinstance(event, GroupChanged))
        if isinstance(event, GroupChanged) and all(each.kv.lease for each in event.batch.events):
            self._file.await_passes(now)
        running = self._scheduler.running
        for resource in self._watch_groups.take(event):
            self._scheduler.changed(resource, now)
            if resource.name in running:
                self._applier.notice(resource, self._watch_groups.reader(resource, self._store))

    def _finish(self, message: Finished, now: float) -> None:
        resource, result = message.resource, message.result
        self._reloads.dismiss(resource)
        self._expecting_slot.discard(resource.name)
        if isinstance(result, PassOutcome) and result.wait_reason in _SHORT_WAITS:
            self._expecting_slot.add(resource.name)
        if message.key_use is not None:
            self._services.used_keys(resource.name, message.key_use)
        self._scheduler.finished(
            resource,
            result,
            now,
            pending=message.pending,
            complete=message.complete,
            other_parts=message.other_parts,
            protection=message.protection,
            is_service_lost=self._applier.is_service_lost(resource),
        )
        outcome = message.other_parts or result
        is_urgent = isinstance(outcome, PassOutcome) and outcome.is_urgent
        self._file.touch(may_be_routine=is_urgent)
        if not self._scheduler.running:
            self._file.end_wait()
        if message.key_mark is not None:
            self._services.saw_keys(
                resource.name, message.key_mark, is_urgent=is_urgent, revision=message.revision
            )
        if message.went_back and resource in self._config.resources:
            self._scheduler.changed(resource, now)  # only a pass with the keys can tell whether they are held
        if self._metrics is not None:
            self._metrics.passed(resource.name, result, message.duration_s)
        if isinstance(result, ProbeError):
            return
        if isinstance(result, GuardError):
            self._watch_groups.relist(resource)
        if isinstance(result, AgentError) and self._config.on_error == "exit" and not self._stopping.is_set():
            logger.error("stopping because of %s (on_error = exit)", resource.name)
            self._exit_status = exit_status(result)
            self._stopping.set()

    def _accept_cluster(self, order: Order, now: float) -> None:
        """Accept the cluster that has answered last, at any revision."""
        status = self.status()
        has_refused = status.is_store_replaced or any(found.is_store_replaced for found in status.resources)
        trouble = "" if has_refused else status.store_error
        if trouble and not status.revision:
            order.refuse(f"no cluster has answered, so none is accepted: {trouble}")
            return
        cluster_id = self._watch_groups.accept()
        self._applier.accept(cluster_id)
        for resource in self._config.resources:
            self._scheduler.changed(resource, now)
        message = f"cluster {cluster_id:x} is accepted"
        if trouble:
            message = (
                f"no other cluster has answered ({trouble}); only an older copy of the former cluster "
                f"{cluster_id:x} is accepted. For another cluster, repeat this when it answers"
            )
        logger.warning("%s", message)
        order.answer.put({"message": message, "exit_status": 0})

    def _accept(self, order: Order) -> None:
        """Start an order."""
        now = time.monotonic()
        if order.kind == "reload":
            self._reload_config()
            if self._reload_error:
                order.refuse(f"reload refused, the old configuration stays: {self._reload_error}")
            else:
                order.answer.put({"message": "the configuration is loaded again", "exit_status": 0})
            return
        if order.kind == "accept-cluster":
            self._accept_cluster(order, now)
            return
        if all(resource.name != order.name for resource in self._config.resources):
            known = ", ".join(resource.name for resource in self._config.resources) or "none"
            order.answer.put(
                {"error": f"there is no resource {order.name!r}; known: {known}", "exit_status": 1}
            )
            return
        if order.name in self._orders:
            order.refuse(f"{order.name}: another order is being carried out")
            return
        self._orders[order.name] = order
        self._scheduler.wake(order.name, goes_back=order.kind == "rollback")

    def _start_passes(self) -> None:
        now = time.monotonic()
        if self._scheduler.next_at() > now:
            return
        jobs = []
        for resource in self._scheduler.due(now):
            if len(self._scheduler.running) >= self._workers.most or self._stopping.is_set():
                self._scheduler.put_back(resource)
                continue
            defer = self._scheduler.started(resource, now)
            read = self._watch_groups.reader(resource, self._store)
            if resource.name in self._scheduler.settling:
                read = _nothing
            order = self._orders.pop(resource.name, None)
            job = partial(passes.run, self._config, self._applier, resource, read, defer=defer, order=order)
            self._reloads.expect(resource)
            jobs.append(partial(job, report=self._inbox.put))
        for job in jobs:  # only now, so that a named reload knows all passes that it has to wait for
            self._workers.submit(job)

    # Configuration.

    def _reload_config(self) -> None:
        self._notifier.reloading(time.monotonic())
        try:
            config = self._load_config()
            for name in ("state_dir", "runtime_dir"):
                if getattr(config, name) != getattr(self._config, name):
                    raise ConfigError(
                        f"{config.source}: {name} cannot change while the agent runs; restart it"
                    )
            self._take_over(config)
        except AgentError as error:
            logger.error("reload refused, the old configuration stays: %s", error)
            self._reload_error = str(error)
        else:
            self._reload_error = ""
            logger.info("configuration loaded again: %d resources", len(config.resources))
            _warn_of_others(config)
        self._file.touch()
        self._notify_ready()

    def _take_over(self, config: AgentConfig) -> None:
        """Replace the configuration. Every step that may refuse the new one comes before the old
        one is stopped.
        """
        old = self._config
        new_store = (old.follow_members, old.srv, old.nodes, old.backend, old.credentials) != (
            config.follow_members,
            config.srv,
            config.nodes,
            config.backend,
            config.credentials,
        )
        store = Store(config) if new_store else self._store
        config = with_readable_layers(config, store)
        services = self._services
        if new_store or self._services.differ(config):
            services = Services(config, store.client, self._wake)
        try:
            applier = self._make_applier(config, services, store)
            for resource in config.resources:
                applier.check_templates(resource)
            self._endpoints.change(config, self._metrics_for(config))
        except AgentError:
            if services is not self._services:
                services.close()
            if new_store:
                store.close()
            raise
        self._config, self._applier = config, applier
        if services is not self._services:
            services.adopt(self._services)
            self._services.close()
            self._services = services
            for resource in config.resources:
                if status := self._scheduler.statuses.get(resource.name):
                    services.changed(status)
        services.offer(config)
        for gone in {each.name for each in old.resources} - {each.name for each in config.resources}:
            if self._metrics is not None:
                self._metrics.forget(gone)
            if order := self._orders.pop(gone, None):
                order.refuse(f"{gone}: the resource was removed from the configuration")
        now = time.monotonic()
        self._scheduler.set_pace(config.backend.retry, config.interval_s, config.on_error)
        self._scheduler.set_resources(config.resources, now)
        for resource in config.resources:  # templates may have changed as well
            self._scheduler.changed(resource, now)
        old_store, self._store = self._store, store
        self._answer_plans()
        if new_store:
            old_store.close()
        self._watch_groups.follow(config, store, anew=new_store or old.watch != config.watch)

    # Status, systemd, end.

    def _on_status(self, status: ResourceStatus) -> None:
        self._file.touch(may_be_routine=True)
        if self._metrics is not None:
            self._metrics.changed(status)
        self._services.changed(status)

    def _publish(self) -> None:
        now = time.monotonic()
        self._services.report_offered()
        self._services.report_reload(is_refused=bool(self._reload_error))
        self._services.report_plans(self._planner.denial if self._planner else "")
        if self._watch_groups.check_troubles(now):
            self._scheduler.set_unseen(self._watch_groups.unseen, now)
            self._file.touch()
        if self._file.due_in_s(now) <= 0:
            status = self.status()
            self._file.write(status, now)
            self._notifier.status(summary(status))
        if not self._ready and self._may_be_ready():
            self._ready = True
            self._file.touch()
            logger.info("ready: %s", summary(self.status()))
        if not self._startup.is_over and self._are_files_written(now):
            self._notify_ready()
        if not self._startup.is_over and self._scheduler.running:
            self._notifier.extend_start(30.0)
        if not self._stuck(now):
            self._notifier.progress(now)

    def _notify_ready(self) -> None:
        self._notifier.status(summary(self.status()))
        self._notifier.ready()
        self._startup.end()

    def _are_files_written(self, now: float) -> bool:
        """Whether only reloads are left, or files that must not hold up the boot after ``start_grace``."""
        if now < self._grace_ends_at:
            return not self._expecting_slot and self._scheduler.passed(self._written)
        is_overdue = bool(self._scheduler.running) and now >= self._grace_ends_at + _LONGEST_START_S
        # No waiting ends a refusal of the store.
        is_refused = any(map(self._watch_groups.is_refused, self._config.resources))
        # On a busy host the agent's own passes can outlast the grace, and their files are about to come.
        is_writing = bool(self._scheduler.running.keys() - self._written)
        return self._ready or is_overdue or (not is_writing and (bool(self._written) or is_refused))

    def _may_be_ready(self) -> bool:
        """Whether the agent may report that it is ready: after the first complete pass of all resources;
        without the store, if all files are as last applied.
        """
        if self._scheduler.passed():
            return True
        return (
            time.monotonic() >= self._grace_ends_at
            and bool(self._watch_groups.trouble)
            and not self._scheduler.running
            and all(self._applier.intact(resource) for resource in self._config.resources)
        )

    def _stuck(self, now: float) -> bool:
        """Whether a pass runs far beyond its own limits. The watchdog is then not pinged."""
        running = self._scheduler.running
        if not running or now - min(running.values()) < _STUCK_AFTER_S:
            return False
        render_s = self._config.render.timeout_s
        reloads_s: Counter[str] = Counter()  # a pass may wait for all other reloads of its service
        for each in self._config.resources:
            reloads_s.update(dict.fromkeys(services_of(each), 2 * math.ceil(each.reload.timeout_s)))
        limits = {
            each.name: render_s
            + passes.limit_s(each, self._applier.start_timeout_s(each))
            + sum(reloads_s[name] for name in services_of(each))
            + self._services.granted_bake_s(each.name)
            for each in self._config.resources
        }
        return any(now - since > limits.get(name, 0.0) + _STUCK_AFTER_S for name, since in running.items())

    @property
    def healthy(self) -> bool:
        """Whether the main loop still runs. From any thread."""
        now = time.monotonic()
        return now - self._turned_at < _STUCK_AFTER_S / 2 and not self._stuck(now)

    @property
    def ready(self) -> bool:
        return self._ready

    def status(self) -> AgentStatus:
        """The present status. From any thread."""
        return AgentStatus(
            pid=os.getpid(),
            config=self._config.source,
            started=self._started,
            written=time.time(),
            nodes=self._store.nodes
            if self._config.follow_members or self._config.srv
            else self._config.nodes,
            revision=self._watch_groups.revision,
            store_error=self._watch_groups.trouble,
            is_store_replaced=self._watch_groups.is_store_replaced,
            stopping=self._stopping.is_set(),
            ready=self._ready,
            reload_error=self._reload_error,
            cluster_id=self._watch_groups.cluster_id,
            services=self._services.offered,
            resources=tuple(self._scheduler.statuses.values()),
        )

    def _stop(self) -> int:
        self._notifier.stopping()
        self._startup.end()
        self._notifier.status(summary(self.status()))
        self._watch_groups.stop()
        if self._planner is not None:
            self._planner.close()
        self._applier.stop()
        deadline = time.monotonic() + STOP_LIMIT_S
        while self._scheduler.running and time.monotonic() < deadline:
            for message in self._messages(0.1):
                if isinstance(message, Finished):
                    self._take(message)
        for name in self._scheduler.running:
            logger.warning("%s: not finished; it is resumed at the next start", name)
        for order in self._orders.values():
            order.refuse("the agent stops")
        self._services.close()
        self._store.close()
        self._file.touch()
        self._file.write(self.status(), time.monotonic())
        logger.info("stopped")
        return self._exit_status


def _warn_of_others(config: AgentConfig) -> None:
    """Warn if another user can change a configuration file, and so run commands with the agent's rights."""
    resources = (each.source for each in config.resources)
    files = [config.source, *resources, *(each.source for each in config.services)]
    for reason in dict.fromkeys(map(paths.changeable, files)):
        if reason:
            logger.warning("another user can have commands run by this agent: %s", reason)


def _nothing() -> Snapshot | None:
    """The keys for a pass that only does pending work."""
    return None
