"""Finds out whether the agent can apply a resource inside its unit, and which drop-in it needs for that.

A command line sees all files and has all capabilities; the unit does not. So ``check`` starts the agent's
program in the unit's sandbox. There ``answer`` does all that an apply does before it replaces files.
"""

from __future__ import annotations

import json
import os
import pickle
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import closing
from dataclasses import dataclass, field

from etcd_agent.adopt.draft import Draft
from etcd_agent.adopt.one_apply import one_apply
from etcd_agent.adopt.place import AgentPlace
from etcd_agent.adopt.release_links import lasting_folders
from etcd_agent.apply.service import hardening
from etcd_agent.daemon.passes import builtin_plugins
from etcd_agent.errors import AgentError, CheckError, StoreError
from etcd_agent.fleet.group_keys import read_keys_of_group
from etcd_agent.hooks.loader import PluginSet
from etcd_agent.model.access import ServiceAccess, Use
from etcd_agent.model.results import Snapshot
from etcd_agent.model.settings import AgentConfig, Resource
from etcd_agent.operations.config_check import missing_programs
from etcd_agent.process import procfs
from etcd_agent.store.follower import Store
from etcd_agent.systemd import drop_in
from etcd_agent.systemd.sandbox import NoSandboxError, Sandbox
from etcd_client import RequestError

INSIDE = "--inside-sandbox"
"""The option with which ``check-config`` runs ``answer``."""
_SPARE_S = 120.0


@dataclass(frozen=True, slots=True)
class Case:
    """A resource to try. ``keys`` replace those of the store; ``edited`` are new contents of other files."""

    resource: Resource
    keys: Snapshot | None = None
    edited: Mapping[str, bytes] = field(default_factory=dict)


@dataclass(frozen=True, slots=True)
class _Visible:
    """What the command line sees: the inodes of the destinations' folders, and the service's files.

    A check alone would not miss them: a wildcard may match nothing, and the unit has a /tmp of its own.
    """

    folders: Mapping[str, int]
    files: Sequence[str]

    @classmethod
    def of(cls, config: AgentConfig, resource: Resource) -> _Visible:
        folders = (written_folder(template.dest) for template in resource.templates)
        accesses = (access for service in _services(config, resource) for access in service.accesses)
        files = (str(access.target) for access in accesses if access.use is Use.READ)
        return cls(
            {folder: os.stat(folder).st_ino for folder in folders},
            [form for path in files if os.path.exists(path) for form in (os.path.realpath(path), path)],
        )

    def require(self) -> None:
        """Raise CheckError unless this process sees the same."""
        for folder, inode in self.folders.items():
            if not os.path.isdir(folder) or os.stat(folder).st_ino != inode:
                raise CheckError(f"it does not see {folder}")
        for path in self.files:
            if not os.path.exists(path):
                raise CheckError(f"it does not see {path}")


# --- on the command line ------------------------------------------------------------------------------------


def check(
    place: AgentPlace, agent_text: str, cases: Sequence[Case], drop_ins: Mapping[str, str]
) -> dict[str, str]:
    """Return the problem of each resource that would fail in the unit, with these drop-ins added.

    Raises NoSandboxError, and CheckError if the agent would not even start.
    """
    config = Draft(place, agent_text).config
    limit_s = sum((_SPARE_S + case.resource.check.timeout_s for case in cases), _SPARE_S)
    request = pickle.dumps(
        (place, agent_text, [(case, _Visible.of(config, case.resource)) for case in cases])
    )
    output = _sandbox(place, drop_ins).run(("check-config", INSIDE), request, limit_s)
    problems = json.loads(output.splitlines()[-1])  # a plugin may have printed something
    return {name: _described(place, name, problem) for name, problem in problems.items()}


def needed_directives(
    place: AgentPlace, config: AgentConfig, resource: Resource, folders: Iterable[str]
) -> list[str]:
    """Return the lines of the drop-in for a resource that writes in ``folders``."""
    try:
        hides_homes = _sandbox(place, {}).hides_homes
    except NoSandboxError:
        hides_homes = True
    if resource.reload.container:
        folders = lasting_folders(folders, (template.dest for template in resource.templates))
    services = _services(config, resource)
    return drop_in.directives(folders, services, credential_files(config), hides_homes=hides_homes)


def credential_files(config: AgentConfig) -> list[str]:
    """Return the paths of the agent's CAs, certificate, key and password."""
    known = config.credentials
    return list(filter(None, (known.client_cakeys, known.client_cert, known.client_key, known.password_file)))


def written_folder(dest: str) -> str:
    """Return the folder in which the agent replaces a file, or creates the first of its missing folders."""
    folder = os.path.dirname(os.path.realpath(dest))
    while not os.path.isdir(folder):
        folder = os.path.dirname(folder)
    return folder


def _sandbox(place: AgentPlace, drop_ins: Mapping[str, str]) -> Sandbox:
    if not place.is_packaged:
        raise NoSandboxError(f"the unit does not read {place.path}")
    return Sandbox.of(place.unit, drop_ins)


def _services(config: AgentConfig, resource: Resource) -> list[ServiceAccess]:
    plugins = PluginSet(config.plugins, builtin_plugins())
    try:
        return plugins.gather("agent_access", resource=resource, files={}, removed=())
    except (AgentError, OSError):  # the check reports a configuration that cannot be read
        return []


def _described(place: AgentPlace, name: str, problem: str) -> str:
    wanted = hardening.directives(problem)
    remedy = f"; run `systemctl edit {place.unit}`, and add {wanted} below [Service]" if wanted else ""
    return f"{name} would fail inside {place.unit}.service: {problem}{remedy}"


# --- inside the sandbox -------------------------------------------------------------------------------------


def answer(request: bytes) -> str:
    """Try the cases that ``check`` has sent, and return their problems as one line. Raises ConfigError."""
    place, agent_text, cases = pickle.loads(request)
    config = Draft(place, agent_text).config
    problems = {}
    with closing(Store(config)) as store:
        for case, outside in cases:
            try:
                outside.require()
                _try(config, case, _keys(config, store, case))
            except AgentError as error:
                problems[case.resource.name] = str(error)
    return json.dumps(problems)


def _keys(config: AgentConfig, store: Store, case: Case) -> Snapshot:
    """Return the keys of a case. The store is asked in any event, because the unit must reach it."""
    try:
        stored = read_keys_of_group(config, store, case.resource)
    except StoreError as error:
        if case.keys is None or not isinstance(error.__cause__, RequestError):
            raise
        return case.keys  # a new agent gets its permissions afterwards
    return stored if case.keys is None else case.keys


def _try(config: AgentConfig, case: Case, keys: Snapshot) -> None:
    """Raise the AgentError that an apply would end with."""
    resource = case.resource
    with one_apply(config, resource, resource.templates, case.edited) as apply:
        plan = apply.applier.plan(apply.resource, keys, force=True)
        if not config.sync_only:
            apply.check(plan, keys)
    dests = {file.dest for file in plan.files if file.dest not in case.edited}
    dests |= {template.dest for template in resource.templates}  # also of a for_each without items
    if obstacles := list(_obstacles(config, resource, dests)):
        raise CheckError("; ".join(obstacles))


def _obstacles(config: AgentConfig, resource: Resource, dests: Iterable[str]) -> Iterator[str]:
    """Yield what would stop the steps after the check, which cannot be tried without harm."""
    for folder in sorted(set(map(written_folder, (*dests, f"{config.state_dir}/agent.lock")))):
        if not os.access(folder, os.W_OK):
            yield f"it may not write in {folder} (ReadWritePaths=)"
    if config.sync_only:
        return
    yield from missing_programs(resource)
    own = procfs.credentials(os.getpid())
    if own is not None and not own.has("CAP_KILL") and not resource.reload.configured:
        for service in _services(config, resource):
            if service.uid not in (0, own.uid):
                yield f"it may not signal {service.program}, which runs as user {service.uid} (CAP_KILL)"
