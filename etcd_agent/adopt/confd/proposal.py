"""The agent's files for a confd, with the proof that they render the files that confd has written."""

from __future__ import annotations

import itertools
import os
import re
import tempfile
import tomllib
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import closing, contextmanager, suppress
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path
from typing import Any

from etcd_agent.adopt import settings_files
from etcd_agent.adopt.confd.installed import Confd
from etcd_agent.adopt.confd.lag import lasting
from etcd_agent.adopt.draft import Draft
from etcd_agent.adopt.place import AgentPlace
from etcd_agent.apply.preview import Change, Preview, preview_of
from etcd_agent.config.toml_edit import with_settings
from etcd_agent.convert import confd as converter
from etcd_agent.daemon.passes import applier_of
from etcd_agent.errors import RenderError, StoreError
from etcd_agent.model.results import Snapshot
from etcd_agent.model.settings import AgentConfig, Resource
from etcd_agent.store.follower import Store

_OWNER = re.compile(r"(?im)^[ \t]*(owner|group)[ \t]*=.*\n?")
_OF_SYSTEMD = re.compile(r"NOTIFY_SOCKET|INVOCATION_ID|JOURNAL_STREAM|WATCHDOG_.*|.*_DIRECTORY|_")
_CHOSEN = {
    "etcd": 'the agent reads the v2 API, as confd 0.16 does; for a later confd set [backend] type = "etcdv3"',
    "etcdv3": 'the agent reads the v3 API; if your programs write through v2, set [backend] type = "etcd"',
}
"""The notes for a confd whose program does not tell which API it reads."""


@dataclass(frozen=True, slots=True)
class Proposal:
    """``files`` are texts by their paths below the agent's folder. They use confd's ``variables``."""

    place: AgentPlace
    agent_text: str
    files: Mapping[str, str]
    password: str
    variables: Mapping[str, str]
    notes: Sequence[str]

    def with_settings(self, settings: Mapping[str, Any]) -> Proposal:
        """Return the proposal with these settings of agent.toml."""
        return replace(self, agent_text=with_settings(self.agent_text, settings, self.place.path))

    @contextmanager
    def loaded(self) -> Iterator[AgentConfig]:
        """Load the files from a temporary folder, with a state of their own. Raises ConfigError."""
        with tempfile.TemporaryDirectory(prefix="etcd-py-agent-adopt-") as folder:
            for name, text in self.files.items():
                Path(folder, name).parent.mkdir(parents=True, exist_ok=True)
                Path(folder, name).write_bytes(os.fsencode(text))
            places = {"confdir": folder, "state_dir": f"{folder}/state", "runtime_dir": f"{folder}/state"}
            config = Draft(self.place, self.with_settings(places).agent_text).config
            if self.password:
                login = replace(config.credentials, password_file=None, password=self.password)
                config = replace(config, credentials=login)
            yield config


def private_path(place: AgentPlace, name: str) -> Path:
    """Return the path of a file with secrets, in the folder in which ``join`` saves a login."""
    return Path(place.path).with_suffix(".login") / name


def propose(place: AgentPlace, confd: Confd, options: Mapping[str, Any]) -> tuple[Proposal, list[Preview]]:
    """Return the proposal, and the previews of its resources that differ from confd's files, or fail.

    The versions of confd read the same settings in different ways, so each way is tried. Raises AgentError.
    """
    backends = confd.backends
    joinings = (True, False) if confd.settings.get("prefix") else (True,)
    tried = []
    for backend, joins_prefixes in itertools.product(backends, joinings):
        proposal = _converted(place, confd, options, joins_prefixes=joins_prefixes)
        if backend == "etcd":
            proposal = proposal.with_settings({"backend.type": backend})
        if len(backends) > 1:
            if backend == "etcd" and not _has_keys_of_v2(proposal):
                continue
            proposal = replace(proposal, notes=[*proposal.notes, _CHOSEN[backend]])
        os.environ.update(proposal.variables)  # for the processes that render
        for reading in _with_and_without_owners(proposal):
            with reading.loaded() as config:
                tried.append((reading, differences(config)))
            if not tried[-1][1]:
                return tried[-1]
    nearest, different = min(tried, key=lambda pair: sum(1 if each.plan else 2 for each in pair[1]))
    if any(each.plan for each in different):  # A key may have changed during the comparison.
        with nearest.loaded() as config:
            different = lasting(partial(differences, config))
    return nearest, different


def _has_keys_of_v2(proposal: Proposal) -> bool:
    """Whether a resource has keys in the v2 API. A store may lack that API."""
    with proposal.loaded() as config, suppress(StoreError), closing(Store(config)) as store:
        return any(store.v2.read(resource.ranges).entries for resource in config.resources)
    return False


def _with_and_without_owners(proposal: Proposal) -> Iterator[Proposal]:
    """Yield the proposal, and then without ``owner`` and ``group``, which only confd's fork obeys."""
    yield proposal
    files = {
        name: _OWNER.sub("", text) if name.startswith("conf.d/") else text
        for name, text in proposal.files.items()
    }
    if files != proposal.files:
        note = "owner and group are left out, because this confd ignores them"
        yield replace(proposal, files=files, notes=[*proposal.notes, note])


def _read_present(config: AgentConfig, store: Store, resource: Resource) -> Snapshot:
    return store.read(resource.ranges)


def differences(
    config: AgentConfig, read: Callable[[AgentConfig, Store, Resource], Snapshot] = _read_present
) -> list[Preview]:
    """Render the keys of ``read``, and return the previews that have an error or would change a file."""
    applier = applier_of(config)
    try:
        with closing(Store(config)) as store:
            found = [
                preview_of(applier, each, partial(read, config, store), Change({}), check=False)
                for each in config.resources
            ]
    finally:
        applier.stop()
    return [each for each in found if each.plan is None or each.error or each.plan.actions]


def _converted(
    place: AgentPlace, confd: Confd, options: Mapping[str, Any], *, joins_prefixes: bool
) -> Proposal:
    """Convert confd's settings and files. The options outrank the settings."""
    settings = dict(confd.settings)
    password = str(settings.pop("password", "")) if settings.get("username") else ""
    if settings.get("client_cakeys") or settings.get("client_cert"):
        settings["scheme"] = "https"
    if settings.get("backend", "etcd") == "etcd":
        settings["backend"] = "etcdv3"
    settings.setdefault("nodes", ["127.0.0.1:2379"])
    conversion = converter.convert_with(confd.folder, confd.file, settings, joins_prefixes=joins_prefixes)
    if conversion.problems:
        remedy = f"Finish these by hand, after `etcd-py-agent convert confd {confd.folder}`"
        raise RenderError(f"{'; '.join(conversion.problems)}. {remedy}. Nothing was changed")
    taken = {"nodes": None, **tomllib.loads(conversion.files.pop("agent.toml"))}
    if password := "" if options["password_file"] else password:
        taken["password_file"] = str(private_path(place, "password"))
    no_dns = {"srv_domain": None, "srv_record": None}
    text = settings_files.agent_file(place, options, no_dns, defaults=taken)
    named = set(re.findall(r"""(?:\$\{?|["'])(\w+)""", "\n".join(conversion.files.values())))
    variables = {
        name: value
        for name, value in confd.environment.items()
        if name in named and not _OF_SYSTEMD.fullmatch(name)
    }
    notes = list(conversion.notes)
    if variables:
        notes.append(f"the agent gets these variables of this host's confd: {', '.join(sorted(variables))}")
    return Proposal(place, text, conversion.files, password, variables, notes)
