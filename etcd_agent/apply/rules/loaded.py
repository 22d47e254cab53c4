"""Whether the services that the resource names today have loaded its files.

The record says how the files were loaded last. If someone adds or changes ``[reload]`` afterwards, or writes
a file just before its key, the agent changes no file, and yet a service may run with older ones.
"""

from __future__ import annotations

import hashlib
import shlex
from collections.abc import Iterable
from dataclasses import replace

from etcd_agent.apply.rules.seen import AtRest
from etcd_agent.disk.manifest import Content
from etcd_agent.disk.record import ServiceRecord
from etcd_agent.model.service import ServiceState
from etcd_agent.model.settings import Resource


def loaded_by(resource: Resource, services: Iterable[ServiceState]) -> frozenset[str]:
    """Return what a reload of the resource covers now: its command or actions, and each of these services."""
    return _reloads(resource) | {_entry(each) for each in services}


def lacks_files(record: ServiceRecord, resource: Resource, at_rest: AtRest, now: float) -> bool:
    """Whether a service may run with older files, because the last reload was another one than today's."""
    if record.loaded_by is None:
        return False  # nothing is known, and an upgrade must restart nothing
    is_other_reload = not _reloads(resource) <= record.loaded_by
    if not at_rest.services:
        return is_other_reload and at_rest.has_files
    missed = (each for each in at_rest.services if is_other_reload or _entry(each) not in record.loaded_by)
    return any(each.is_running and not _has_started_since(each, at_rest.written_at, now) for each in missed)


def after_finding(record: ServiceRecord, applied: Content, found: Content) -> ServiceRecord:
    """Return the record after files were ``found`` on disk. No reload has covered other than the applied."""
    both = applied.files.keys() & found.files.keys() if applied.hash != found.hash else ()
    is_same = all(applied.files[dest].sha256 == found.files[dest].sha256 for dest in both)
    return record if is_same else replace(record, loaded_by=frozenset())


def _reloads(resource: Resource) -> frozenset[str]:
    """Return what the resource's own reload does, one entry for each action of its templates."""
    reload = resource.reload
    actions = {template.action or reload.action for template in resource.templates} - {"none"}
    if reload.unit is not None:
        return frozenset(f"{action} {reload.unit.removesuffix('.service')}" for action in actions)
    if reload.cmd is not None and actions:
        command = reload.cmd if isinstance(reload.cmd, str) else shlex.join(reload.cmd)
        # The record must not repeat a password that the command has.
        return frozenset({f"command {hashlib.sha256(command.encode()).hexdigest()}"})
    return frozenset()


def _entry(service: ServiceState) -> str:
    """Return the entry of an observed service."""
    return f"service {service.name}"


def _has_started_since(service: ServiceState, written_at: float | None, now: float) -> bool:
    """Whether the service is known to have started after the files were written, and so has read them."""
    return service.age_s is not None and written_at is not None and now - service.age_s >= written_at
