"""Finds out after a pass what guards a resource, and which certificates its files have."""

from __future__ import annotations

from collections.abc import Callable
from functools import cache
from typing import TYPE_CHECKING, NamedTuple

from etcd_agent.apply.context import ApplyContext
from etcd_agent.apply.service.certificate_guard import CERTIFICATE, is_pem, trusted_by_host, unchecked_files
from etcd_agent.containers import engine
from etcd_agent.disk.manifest import Content
from etcd_agent.hooks.loader import PluginSet
from etcd_agent.model.probe import ProbeResult
from etcd_agent.model.protection import Protection, ServedCertificate
from etcd_agent.model.settings import Resource

if TYPE_CHECKING:
    from OpenSSL.crypto import X509Store


class _File(NamedTuple):
    sha256: str
    is_pem: bool
    certificate: ServedCertificate | None = None
    untried: str = ""


class Protections:
    """Describes all resources, for one thread per resource. It reads a file again only if that may matter."""

    def __init__(self, context: ApplyContext, plugins: PluginSet) -> None:
        self._context = context
        self._plugins = plugins
        self._files: dict[str, dict[str, _File]] = {}

    def of(self, resource: Resource) -> Protection:
        """Return the protection of the files on disk. Raises FilesError."""
        content = self._context.manifest(resource).on_disk
        files = self._files_of(resource, content)
        certificates = tuple(file.certificate for file in files if file.certificate)
        next_change = self._context.memory(resource).next_change
        if not self._context.has_services:
            return Protection(
                is_untested=bool(resource.ranges), certificates=certificates, next_change=next_change
            )
        unchecked = unchecked_files(resource, content)
        checked = [file for file in files if file.certificate and file.certificate.file not in unchecked]
        is_probed, untried = self._probes_of(resource, content)
        container = engine.remembered(resource.reload.container or "")
        has_health = resource.health.configured or bool(container and container.health_command)
        has_health |= resource.has_whole_files and self._has_plugin(resource, "agent_health")
        guards = {
            "check": resource.check.cmd is not None or self._has_plugin(resource, "agent_validate"),
            "certificate check": bool(checked),
            "probe": is_probed,
            "health check": has_health or (is_probed and _has_derived_checks(resource)),
        }
        has_only_certificates = bool(checked) and not unchecked and all(file.is_pem for file in files)
        is_tested = is_probed or has_health or has_only_certificates
        has_values = bool(resource.ranges) and not has_only_certificates
        return Protection(
            tuple(name for name, is_active in guards.items() if is_active),
            is_untested=has_values and not is_tested,
            untried=(*untried, *(file.untried for file in checked if file.untried)),
            certificates=certificates,
            next_change=next_change,
        )

    def _has_probing_plugin(self, resource: Resource) -> bool:
        """Whether a plugin may be probing the resource's values.

        That is so if the resource uses a plugin with a probe. A third-party plugin with a probe always
        counts, because it can act on resources that do not name it.
        """
        is_foreign = any("agent_probe" in each.hooks and not each.is_ours for each in self._plugins.records)
        return is_foreign or self._has_plugin(resource, "agent_probe")

    def _has_plugin(self, resource: Resource, hook: str) -> bool:
        """Whether a plugin with this hook is attached to the resource."""
        return any(
            hook in each.hooks and resource.settings(each.name) is not None for each in self._plugins.records
        )

    def _probes_of(self, resource: Resource, content: Content) -> tuple[bool, tuple[str, ...]]:
        """Return whether any target of the files can be tried, and the targets that cannot."""
        if resource.probe is None:
            return False, ()
        saved = self._context.state(resource).saved_targets().of(content.hash)
        if saved is None:  # No files have got as far as their probe.
            return resource.probe.cmd is not None or self._has_probing_plugin(resource), ()
        probes = (each.probe for each in saved.values() if each.probe)
        untried = tuple(str(probe) for probe in probes if probe.result is ProbeResult.CANNOT_BE_TRIED)
        return len(saved) > len(untried), untried

    def _files_of(self, resource: Resource, content: Content) -> list[_File]:
        """Return what the files contain, and keep that for the next call."""
        known, found, trusted = self._files.get(resource.name, {}), {}, cache(trusted_by_host)
        for dest, record in content.files.items():
            file = known.get(dest)
            # Someone may have renewed an overdue certificate by hand.
            is_overdue = file and file.certificate and file.certificate.overdue < self._context.clock()
            is_known = file and file.sha256 == record.sha256 and not is_overdue
            found[dest] = file if file and is_known else self._read(dest, record.sha256, trusted)
        self._files[resource.name] = found
        return list(found.values())

    def _read(self, dest: str, sha256: str, trusted: Callable[[], X509Store]) -> _File:
        state = self._context.files.read(dest)
        if state is None:
            return _File("", is_pem=False)
        if CERTIFICATE not in state.content:
            return _File(sha256, is_pem(state.content))
        from etcd_agent.apply.rules.certificates import lacks_known_root, watched_in  # slow to import

        chain = watched_in(state.content)
        served = ServedCertificate(dest, int(chain.begins), int(chain.expires)) if chain else None
        is_unverified = chain is not None and lacks_known_root(chain, trusted(), self._context.clock())
        cure = "add a private CA to the host's trust store, and restart the agent"
        untried = f"the chain of {dest} leads to no CA that this host trusts; {cure}" if is_unverified else ""
        return _File(sha256, is_pem=True, certificate=served, untried=untried)


def _has_derived_checks(resource: Resource) -> bool:
    """Whether HAProxy's plugin checks the traffic, which needs no ``[health]``."""
    if resource.reload.container and not (resource.settings("haproxy") or {}).get("socket"):
        return False
    return resource.settings("haproxy") is not None and resource.probe is not None and resource.probe.compare
