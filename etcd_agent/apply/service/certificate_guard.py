"""Keeps a change, a rollback or an undo from replacing a certificate with a worse one.

It looks at the files of any resource. A refused change waits as for a probe: a certificate may become
valid, and an operator may mean to drop a name. ``rules/certificates.py`` compares two certificates.
"""

from __future__ import annotations

import contextlib
import ssl
from collections.abc import Collection, Iterator, Mapping, Sequence
from functools import cache
from pathlib import PurePath
from typing import TYPE_CHECKING

from etcd_agent.apply.files.origins import templates_of
from etcd_agent.apply.files.plan import Plan, sha256
from etcd_agent.apply.modes import Override
from etcd_agent.apply.service import probes
from etcd_agent.apply.service.probe_memory import ProbeMemory
from etcd_agent.disk.manifest import Content
from etcd_agent.errors import ProbeError
from etcd_agent.model.probe import WARNS_LABEL, Probe, ProbeResult
from etcd_agent.model.results import FileState
from etcd_agent.model.settings import Resource

if TYPE_CHECKING:
    from OpenSSL.crypto import X509Store

    from etcd_agent.apply.rules.certificates import Fault

CERTIFICATE = b"-----BEGIN CERTIFICATE-----"
_TRUSTED_CERTIFICATE = b"-----BEGIN TRUSTED CERTIFICATE-----"
PRIVATE_KEY = b"PRIVATE KEY-----"
_WAY_OUT = " (check_certificates = false below [[template]] in the host's resource file turns this check off)"


def obstacles(
    resource: Resource, plan: Plan, standing: Content, override: Override, now: float
) -> list[Probe]:
    """Return the certificates of the plan that must not replace the ``standing`` files."""
    if override is Override.ALL:
        return []
    if override is not Override.NONE:  # The group has accepted these files, and only time has passed since.
        before = {action.dest: _content(action.before) for action in plan.actions}
        after = {action.dest: _content(action.after) for action in plan.actions}
        return expired_instead_of_valid(before, after, now, unchecked_files(resource, plan.target))
    faults = _faults(resource, plan, standing, now)
    return [_failure(dest, fault.cause + _WAY_OUT) for dest, fault in faults if fault.is_certain]


def warnings(resource: Resource, plan: Plan, standing: Content, now: float) -> list[str]:
    """Return what becomes worse in the plan's certificates without evidence that it does harm."""
    faults = _faults(resource, plan, standing, now)
    return [f"{WARNS_LABEL}{_failure(dest, fault.cause)}" for dest, fault in faults if not fault.is_certain]


def unchecked_files(resource: Resource, content: Content) -> set[str]:
    """Return the files whose template has ``check_certificates = false``."""
    if all(template.check_certificates for template in resource.templates):
        return set()
    return {dest for dest, each in templates_of(resource, content).items() if not each.check_certificates}


def expired_instead_of_valid(
    present: Mapping[str, bytes], earlier: Mapping[str, bytes], now: float, unchecked: Collection[str]
) -> list[Probe]:
    """Return the expired certificates that a return to earlier files would put in place of valid ones."""
    found = []
    for dest in (
        dest for dest, content in earlier.items() if CERTIFICATE in content and dest not in unchecked
    ):
        from etcd_agent.apply.rules import certificates  # slow to import

        in_use, restored = certificates.watched_in(present[dest]), certificates.watched_in(earlier[dest])
        if in_use and restored and restored.expires < now <= in_use.expires:
            found.append(_failure(dest, certificates.fault_of_dates(restored, now) + _WAY_OUT))
    return found


def wait_for(failures: Sequence[Probe], memory: ProbeMemory, now: float) -> ProbeError:
    """Note that a change waits for these certificates, and return the error that says so."""
    # A force names these digests, so all releases must compute the same.
    causes = (f"{each.target}: {each.cause.removesuffix(_WAY_OUT)}" for each in failures)
    names = tuple(sha256(cause.encode())[:12] for cause in causes)
    return ProbeError(
        probes.describe_wait(failures),
        names,
        probes.pause_s(min(memory.note_wait(name, now) for name in names)),
        tuple((each.target, each.address, each.cause) for each in failures),
    )


def is_pem(content: bytes) -> bool:
    """Whether a file has a certificate or a private key."""
    return CERTIFICATE in content or _TRUSTED_CERTIFICATE in content or PRIVATE_KEY in content


def _faults(resource: Resource, plan: Plan, standing: Content, now: float) -> Iterator[tuple[str, Fault]]:
    """Yield each checked file that the plan makes worse, with its fault."""
    if not any(is_pem(_content(each.before)) or is_pem(_content(each.after)) for each in plan.actions):
        return
    from etcd_agent.apply.rules.certificates import Pem, fault_of_change, was_trusted_copy  # slow to import

    new = {file.dest: file.content for file in plan.files}
    old = new | {action.dest: _content(action.before) for action in plan.actions}
    old_keys, new_keys = _separate_keys(old), _separate_keys(new)
    trusted, unchecked = cache(trusted_by_host), unchecked_files(resource, plan.target)
    for dest, content in new.items():
        before, after = Pem(old[dest], old_keys), Pem(content, new_keys)
        # A service cannot start without its first files, or with a missing file.
        is_awaited = not before.content and (not standing.hash or dest in standing.files)
        if is_awaited or before == after or dest in unchecked:
            continue
        if fault := fault_of_change(before, after, trusted, now):
            twins = [Pem(new[each], new_keys) for each in new if each != dest and old[each] == old[dest]]
            is_copy = was_trusted_copy(before, after, twins, now)
            yield dest, fault._replace(is_certain=False) if is_copy else fault


def trusted_by_host() -> X509Store:
    """Load the CAs that OpenSSL trusts on this host."""
    from OpenSSL import crypto  # slow to import

    store, paths = crypto.X509Store(), ssl.get_default_verify_paths()
    with contextlib.suppress(crypto.Error, OSError):  # The host has none.
        store.load_locations(paths.cafile, paths.capath)
    return store


def _separate_keys(files: Mapping[str, bytes]) -> bytes:
    return b"\n".join(each for each in files.values() if PRIVATE_KEY in each and CERTIFICATE not in each)


def _content(state: FileState | None) -> bytes:
    return state.content if state else b""


def _failure(dest: str, cause: str) -> Probe:
    """Return a failure with the name that the certificate's part has in nginx and HAProxy."""
    return Probe(f"certificate {PurePath(dest).name.removesuffix('.pem')}", ProbeResult.FAILS, dest, cause)
