"""One pass over one resource, as a thread of ``Workers`` runs it, and the objects that every pass needs."""

from __future__ import annotations

import contextlib
import logging
import time
from collections.abc import Callable, Mapping
from dataclasses import dataclass, replace
from functools import partial
from typing import Any

from etcd_agent.apply.applier import ResourceApplier, exit_status
from etcd_agent.apply.audit import Audit
from etcd_agent.apply.context import ApplyContext
from etcd_agent.apply.service.drains import Drains
from etcd_agent.apply.service.lockout import LockoutGuard
from etcd_agent.apply.service.reloads import Reloads
from etcd_agent.apply.service.startup import Startup
from etcd_agent.daemon.control import Order
from etcd_agent.disk import stage
from etcd_agent.disk.locks import DestinationLocks
from etcd_agent.errors import AgentError
from etcd_agent.fleet.group_keys import without_held_writes
from etcd_agent.fleet.registrar import problem
from etcd_agent.hooks.builtin import BuiltinPlugin
from etcd_agent.hooks.loader import PluginSet
from etcd_agent.masking.declared_secrets import DeclaredSecrets
from etcd_agent.model.gate import Gate
from etcd_agent.model.key_use import KeyUse
from etcd_agent.model.protection import Protection
from etcd_agent.model.results import APPLIED, WAITING, PassOutcome, Snapshot
from etcd_agent.model.service import LONGEST_START_TIMEOUT_S
from etcd_agent.model.settings import AgentConfig, Resource
from etcd_agent.rehearsal import launch
from etcd_agent.render.sealed import key_folder
from etcd_agent.store.apis import is_of_v2
from etcd_agent.store.follower import Store, connect, declared_secrets
from etcd_agent.store.permits import Permits
from etcd_fleet.state.authors import find_writes
from etcd_fleet.state.retries import read_retries

logger = logging.getLogger(__name__)

_NOT_APPLIED = 6
"""The exit status of an order that has to wait for the rollout group."""


def builtin_plugins() -> list[tuple[str, Any]]:
    return [("builtin", BuiltinPlugin())]


def plugins_of(config: AgentConfig) -> PluginSet:
    """Load the plugins that the configuration's resources need. Raises ConfigError."""
    return PluginSet(config.plugins, builtin_plugins(), config.resources)


def make_applier(
    config: AgentConfig,
    plugins: PluginSet,
    *,
    gate: Gate | None = None,
    locks: DestinationLocks | None = None,
    reloads: Reloads | None = None,
    startup: Startup | None = None,
    sleep: Callable[[float], None] = time.sleep,
    on_swap: Callable[[str], None] = lambda name: None,
    store: Store | None = None,
) -> ResourceApplier:
    """The applier for the resources of a configuration. With ``store``, it masks the secrets declared there.

    Raises ConfigError for refused settings of a plugin.
    """
    own = (config.source, config.credentials.client_key, config.credentials.password_file)
    launch.hide([config.state_dir, str(key_folder(config)), *filter(None, own)])
    context = ApplyContext(
        config.state_dir,
        plugins,
        safety=config.safety,
        retry=config.backend.retry,
        startup=startup,
        sleep=sleep,
        gate=gate,
        sync_only=config.sync_only,
        keep_stage=config.keep_stage_file,
        locks=locks or DestinationLocks(f"{config.runtime_dir}/destinations.lock"),
        reloads=reloads,
        resources=config.resources,
        on_swap=on_swap,
        lockout=LockoutGuard(
            config.host_id, lambda: contextlib.nullcontext(store.client) if store else connect(config)
        ),
        drains=Drains(config.services, partial(connect, config), problem) if config.services else None,
    )
    audit = Audit(f"{config.state_dir}/audit.jsonl")
    declared = DeclaredSecrets(partial(declared_secrets, store)) if store else None
    applier = ResourceApplier(
        config,
        plugins,
        context,
        gate=gate,
        audit=audit,
        limits=config.render,
        declared=declared,
        find_writes=lambda wanted: find_writes(store.client, wanted) if store else {},
        read_retries=lambda *arguments: read_retries(store.client, *arguments) if store else {},
        without_held_writes=partial(without_held_writes, config, store)
        if store and config.sync_only
        else None,
    )
    if store:
        applier.honour(Permits(store.client))
    return applier


def applier_of(config: AgentConfig, gate: Gate | None = None, store: Store | None = None) -> ResourceApplier:
    """An applier with plugins of its own. Raises ConfigError."""
    return make_applier(config, plugins_of(config), gate=gate, store=store)


@dataclass(frozen=True, slots=True)
class Finished:
    """A pass has ended. ``pending``: a reload is still due; ``complete``: it had the store's keys;
    ``went_back``: it was an operator's rollback.
    """

    resource: Resource
    result: PassOutcome | AgentError
    pending: bool
    complete: bool
    duration_s: float
    went_back: bool = False
    key_mark: tuple[int, int] | None = None
    """The newest revision and the number of its keys: a put raises the one, a deletion lowers the other."""
    other_parts: PassOutcome | None = None
    """Their outcome, if ``result`` is the failure of held parts."""
    protection: Protection | None = None
    key_use: KeyUse | None = None
    revision: int = 0
    """That of the store when it had these keys."""


def run(
    config: AgentConfig,
    applier: ResourceApplier,
    resource: Resource,
    read: Callable[[], Snapshot | None],
    *,
    defer: bool,
    order: Order | None,
    report: Callable[[Finished], None],
) -> None:
    """Run one pass with the keys that ``read`` returns.

    Never raises: ``report`` gets the result in any case.

    ``defer``: it is too early for a reload. ``order``: the pass was ordered, and the order gets an answer.
    """
    started_s = time.monotonic()
    snapshot: Snapshot | None = None
    pending = True
    result: PassOutcome | AgentError
    goes_back = order is not None and order.kind == "rollback"
    try:
        if order is not None and goes_back:
            present = None
            with contextlib.suppress(AgentError):  # a rollback needs no store
                present = read()
            result = applier.roll_back(resource, order.number, present)
        else:
            snapshot = read()
            if order is not None:
                applier.request_retry(resource)
            force = order is not None and order.force
            with applier.ordered_logins(resource) if order else contextlib.nullcontext():
                result = applier.run(
                    resource, snapshot, noop=config.noop, defer=defer and order is None, force=force
                )
        pending = applier.is_reload_pending(resource)
        if result.kind is APPLIED and not goes_back and len(result.changed) > stage.MANY_FILES:
            applier.prepare_next_pass(resource)
    except AgentError as error:
        result = error
        with contextlib.suppress(AgentError):
            pending = applier.is_reload_pending(resource)
    except Exception as error:  # a bug must not end all further passes of the resource
        logger.exception("%s: unexpected", resource.name)
        result = AgentError(f"{type(error).__name__}: {error} (a bug of the agent; see its log)")
    took_s = time.monotonic() - started_s
    key_mark = (snapshot.data_revision, len(snapshot.entries)) if snapshot else None
    others = applier.take_other_parts(resource)
    protection, key_use = None, None
    try:
        key_use = replace(applier.key_use(resource), is_v2=is_of_v2(snapshot)) if snapshot else None
        protection = applier.protections.of(resource)
    except Exception:  # any error: the result of the pass must be reported
        logger.debug("%s: its guards or the use of its keys are not known", resource.name, exc_info=True)
    is_complete = snapshot is not None
    report(
        Finished(
            resource,
            result,
            pending,
            is_complete,
            took_s,
            goes_back,
            key_mark,
            others,
            protection,
            key_use,
            snapshot.revision if snapshot else 0,
        )
    )
    if order is not None:
        order.answer.put(answer_of(result))


def answer_of(result: PassOutcome | AgentError) -> Mapping[str, Any]:
    """The answer to an order: a message or an error, with the exit status."""
    if isinstance(result, AgentError):
        return {"error": str(result), "exit_status": exit_status(result)}
    message = " ".join(filter(None, (result.kind.replace("_", " "), f"at revision {result.revision}")))
    findings = result.findings
    notes = (findings.service, findings.unhealthy, *findings.warnings, *map(str, findings.held_parts))
    detail = "; ".join(filter(None, (result.error or result.detail, *notes)))
    status = _NOT_APPLIED if result.kind == WAITING else exit_status(result)
    status = status or (_NOT_APPLIED if result.wait_reason else 0)
    return {"message": f"{message}: {detail}" if detail else message, "exit_status": status}


def limit_s(resource: Resource, start_timeout_s: float = LONGEST_START_TIMEOUT_S) -> float:
    """The longest time of a pass with a rollback, in seconds, by the limits of the resource."""
    health = resource.health
    check_s = resource.check.timeout_s * max(1, len(resource.templates)) + resource.probe_limit_s
    health_s = (1 + health.retries) * (2 * health.timeout_s + health.interval_s)
    health_s += 3 * start_timeout_s  # a start that is under way, then the stop and the start of a restart
    bake_s = resource.rollout.longest_bake_s + health_s if resource.rollout.group else 0.0
    applies = 4 if resource.rollout.group else 1  # also urgent keys and the last good state
    return 2 * applies * (check_s + resource.reload.timeout_s + health_s + 2 * health.timeout_s) + bake_s
