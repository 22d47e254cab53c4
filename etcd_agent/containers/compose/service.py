"""Brings the variables of a resource's files into a compose service, and changes nothing else."""

from __future__ import annotations

import os
import threading
from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import replace
from functools import partial

from etcd_agent.containers import engine, environment, replacement
from etcd_agent.containers.compose.definition import Definition, text_in
from etcd_agent.containers.compose.deployment import Deployment, deployments
from etcd_agent.containers.compose.interpolation import Origin, Value, expanded, text_of
from etcd_agent.containers.compose.program import Program
from etcd_agent.containers.compose.variables import Needs, OwnFile, Variables, digest
from etcd_agent.containers.container import COMPOSE, Container
from etcd_agent.containers.copies import Copy
from etcd_agent.errors import BusyError, ReloadError
from etcd_agent.model.settings import Resource
from etcd_agent.process import workers

# The engine's description of a container does not show these settings.
_ONLY_OF_COMPOSE = ("post_start", "pre_stop", "mac_address")
_HIDDEN_BY_PODMAN = ("sysctls", "ipv4_address", "ipv6_address", "device_cgroup_rules", "storage_opt", "gpus")
_KEY_IN = "a key is a part of its {}"
_STOPPED = ("created", "exited", "stopped")

_sharing: dict[tuple[str, str], list[str]] = {}
"""The warnings about other services, by resource and deployment."""
_copied: dict[str, str] = {}
"""For each resource, the latest deployment whose containers were copied as a trial."""
_projects: defaultdict[str, threading.Lock] = defaultdict(threading.Lock)


def remembered_reader(resource: Resource, container: Container, dest: str) -> str:
    """Return the ``env_reader`` of a file in the deployment, whatever the compose files say now."""
    known = deployments.get(resource.name)
    return Definition(container, known.service).env_reader(dest) if known.key == _key(container) else ""


class ComposeService:
    """The replicas of a service, with the resource's environment files as they are on disk.

    ``readers`` has the ``env_reader`` of each such file. ``is_pass``: what is seen now is stored.
    """

    def __init__(
        self,
        resource: Resource,
        replicas: Sequence[Container],
        readers: Mapping[str, str],
        *,
        is_pass: bool = False,
    ) -> None:
        self._resource, self._replicas, self._readers = resource, replicas, readers
        self._texts = {dest: text_in(dest) for dest in readers}
        known, lead = deployments.get(resource.name), replicas[0]
        is_new = known.key != _key(lead)
        self._definition = Definition(lead, known.service)
        if is_new or not self._does_definition_name_files():
            self._definition = Definition.of(lead)
            is_new = is_new or (bool(self._definition.service) and not known.service)
            if not is_new and not self._does_definition_name_files():
                self._definition = Definition(lead, known.service)
        self._deployment = replace(known, key=_key(lead), service=self._definition.service)
        self._deployment = self._after(self._texts)
        if is_new:
            self._deployment = replace(self._deployment, settings=self._settings())
        deployments.put(resource.name, self._deployment, is_stored=is_pass)

    def lack(self, replica: Container, dest: str) -> str:
        """Return how the replica's variables differ from a file, or ""."""
        needs = self._needs(replica, [dest]) if dest in self._readers else Needs(reached={dest})
        for name, text in needs.changes.items():
            found = "no variable" if name not in replica.variables else "another value of"
            found = "the removed variable" if text is None else found
            return f"compared with {dest}, the container has {found} {name}"
        if dest in self._readers and self._new_command(replica):
            return f"compared with {dest}, the container has another command"
        return self._problem(needs, dest)

    def can_repair(self, replica: Container) -> bool:
        """Whether a deployment has given the replica other values, which nothing forbids to replace."""
        needs = self._needs(replica, list(self._readers))
        differs = bool(needs.changes or self._new_command(replica))
        return self._resource.reload.unit is None and differs and not needs.problems

    def refusal(self, dest: str, content: bytes) -> str:
        """Return why this new file cannot reach the replicas without another change, or ""."""
        self._texts[dest] = text = os.fsdecode(content)
        self._deployment = self._after({dest: text})
        lead = self._replicas[0]
        if self._readers[dest] == "docker":
            meant, read = self._file(dest).meant, environment.variables_in(text, "docker")
            if quoted := [name for name, value in meant.items() if read.get(name) != value]:
                return (
                    f'{dest}: the container would get {quoted[0]} with its quotes: set env_reader = "docker"'
                )
        needs = self._needs(lead, [dest])
        if problem := self._problem(needs, dest):
            return problem
        return self.obstacle() if needs.changes or self._new_command(lead) or self._changed_setting() else ""

    def obstacle(self) -> str:
        """Return why the replicas cannot get other variables without another change, or ""."""
        try:
            if reason := self._reason_for_compose():
                self._program(reason)
        except ReloadError as error:
            return str(error)
        return ""

    def doubts(self) -> Iterator[str]:
        """Yield what would stand in the way of a later change."""
        if not self._definition.service:
            yield "its compose files cannot be read, so only variables with the same names follow the keys"
        try:
            reason = self._reason_for_compose() or next(map(_KEY_IN.format, self._settings_for_compose()), "")
            yield from self._program(reason).guesses if reason else ()
        except ReloadError as error:
            yield str(error)
        if (
            known := (self._resource.name, f"{self._deployment.key} {self._deployment.shared}")
        ) not in _sharing:
            peers = self._peers()
            _sharing[known] = [*self._other_readers(peers), *self._needless_ties(peers)]
        yield from _sharing[known]

    def _peers(self) -> list[Container]:
        """Return a running container of each other service of the project."""
        lead, project, service = self._replicas[0], f"{COMPOSE}project", f"{COMPOSE}service"
        peers = (each for each in engine.all_of(lead.engine) if each.label(project) == lead.label(project))
        by_service = {each.label(service): each for each in peers if each.pid and not each.is_one_off}
        return [each for name, each in by_service.items() if name != lead.label(service)]

    def _needless_ties(self, peers: Sequence[Container]) -> Iterator[str]:
        """Name each service that only its ``depends_on`` ties to the replicas."""
        for other in peers:
            if any(other.needs(each) and not other.shares_a_namespace_of(each) for each in self._replicas):
                yield (
                    f"{other.name} is down for a moment at each change, because podman makes the agent "
                    "replace it too: remove its depends_on, and deploy it again"
                )

    def _other_readers(self, peers: Sequence[Container]) -> Iterator[str]:
        """Name each service that gets variables from a file of the resource."""
        for other in peers:
            definition = Definition.of(other)
            for dest in self._readers:
                is_named = os.path.realpath(dest) in map(os.path.realpath, definition.env_files([dest]))
                is_filled_in = not definition.filled_in.isdisjoint(self._deployment.names.get(dest, ()))
                if is_named or (is_filled_in and definition.env_reader(dest)):
                    yield (
                        f"{other.name} reads {dest} too, and keeps its old variables at a change: give its "
                        f"service a file of its own, and run `init --container {other.name} --name NAME`"
                    )

    def recreate(self, replicas: Sequence[Container], dests: Sequence[str]) -> list[Container]:
        """Give these replicas the variables of the files. Returns those that had to be created again."""
        lock = _projects[self._replicas[0].label(f"{COMPOSE}project")]
        with workers.idle():
            lock.acquire()
        try:
            return self._recreate(replicas, dests)
        finally:
            lock.release()

    def _recreate(self, replicas: Sequence[Container], dests: Sequence[str]) -> list[Container]:
        copies, others = (
            self._copies(replicas, dests),
            replacement.Replacement(self._resource, self._replicas),
        )
        stopped = [each for each in self._replicas if each not in replicas and each.status in _STOPPED]
        if not (copies or self._changed_setting()) or not (reason := self._reason_for_compose()):
            if any(copy.command for copy in copies):  # It is no longer the command that compose has given.
                self._note_settings(self._deployment.settings | {"command": ""})
            others.replace(copies, _injected)
            others.replace_stopped(self._copies(stopped, dests))
            return [copy.original for copy in copies]
        others.replace_by(partial(self._run, self._program(reason)), _injected, stopped)
        return list(self._replicas)

    def _copies(self, replicas: Sequence[Container], dests: Sequence[str]) -> list[Copy]:
        """Return a copy for each of these replicas that lacks a value."""
        copy = partial(Copy, injected=self._definition.injected)
        copies = (
            copy(each, self._needs(each, dests).changes, command=self._new_command(each)) for each in replicas
        )
        return [each for each in copies if each.differs]

    def _run(self, program: Program, before: Sequence[str]) -> None:
        timeout_s = self._resource.reload.timeout_s
        timeout_s += sum(each.get("Config", "StopTimeout") or 0 for each in self._replicas)
        self._note_settings({})  # After a failure, nothing is known about them.
        if not (result := program.run(before, timeout_s)).ok:
            # compose quotes the lines that it refuses.
            shown = replace(result, output="") if self._resource.sensitive else result
            message = f"reload: compose up: {self._without_values(shown.ending(timeout_s))}"
            raise engine.error(message, result.output)
        self._note_settings(self._settings())

    # Which way

    def _reason_for_compose(self) -> str:
        """Return why a copy of the containers will not do, or "". Raises ReloadError."""
        lead = self._replicas[0]
        if setting := self._changed_setting():
            return _KEY_IN.format(setting)
        hidden = () if lead.is_of_podman_compose else _ONLY_OF_COMPOSE + _HIDDEN_BY_PODMAN * lead.is_of_podman
        if setting := self._definition.has_setting(*hidden):
            return f"a copy would lose its {setting}"
        if _copied.get(self._resource.name) != self._deployment.key:
            others = replacement.affected(self._replicas)
            try:
                for container in (lead, *others):
                    Copy(container).try_out()
            except BusyError:
                raise
            except ReloadError as error:
                return str(error)
            _copied[self._resource.name] = self._deployment.key
        return ""

    def _program(self, reason: str) -> Program:
        """Return compose for the service. Raises ReloadError if it cannot keep all but the keys."""
        program = Program(self._replicas, self._definition, self._variables(self._replicas[0], self._readers))
        if obstacle := program.obstacle():
            name = self._replicas[0].name
            raise ReloadError(f"only compose can create {name} again, because {reason}; but {obstacle}")
        return program

    # Settings other than the variables

    def _settings(self) -> dict[str, str]:
        """Return the digest of each setting, as compose would fill it in."""
        scope = self._variables(self._replicas[0], self._readers).scope
        return {
            name: digest(repr([text_of(expanded(template, scope)) for template in templates]))
            for name, templates in self._definition.settings.items()
        }

    def _settings_with_keys(self) -> list[str]:
        scope = self._variables(self._replicas[0], self._readers).scope
        return [
            name
            for name, templates in self._definition.settings.items()
            if any(part.origin is Origin.OWN for each in templates for part in expanded(each, scope))
        ]

    def _settings_for_compose(self) -> list[str]:
        """Return the settings with keys, but not a command whose words each replica shows."""
        names = self._settings_with_keys()
        is_shown = "command" in names and None not in map(self._command, self._replicas)
        return [name for name in names if not (is_shown and name == "command")]

    def _command(self, replica: Container) -> list[str] | None:
        return self._variables(replica, self._readers).command(replica.get("Config", "Cmd") or [])

    def _new_command(self, replica: Container) -> list[str]:
        """Return the replica's command with the keys; nothing if it has that, or only compose can tell."""
        command = self._command(replica) if "command" in self._definition.settings else None
        return command if command and command != replica.get("Config", "Cmd") else []

    def _changed_setting(self) -> str:
        """Return a setting for compose that a key has changed since the containers were created, or ""."""
        settings, created_with = self._settings(), self._deployment.settings
        return next(
            (name for name in self._settings_for_compose() if settings[name] != created_with.get(name)), ""
        )

    def _note_settings(self, settings: dict[str, str]) -> None:
        self._deployment = replace(self._deployment, settings=settings)
        deployments.put(self._resource.name, self._deployment, is_stored=True)

    # The files

    def _needs(self, replica: Container, dests: Sequence[str]) -> Needs:
        is_older = any(
            not os.path.exists(dest) or os.path.getmtime(dest) >= replica.created_s for dest in dests
        )
        return self._variables(replica, dests).needs(removes=is_older)

    def _variables(self, replica: Container, dests: Iterable[str]) -> Variables:
        files = list(map(self._file, dests))
        return Variables(self._definition, files, self._deployment.earlier, replica.variables)

    def _problem(self, needs: Needs, dest: str) -> str:
        """Return why a value of a file cannot reach the container, or ""."""
        if needs.problems or dest in needs.reached:
            return next(iter(needs.problems), "")
        file = self._file(dest)
        if not file.meant or file.is_mounted or self._settings_with_keys():
            return ""
        return (
            f"the container {self._replicas[0].name} has no variable {next(iter(file.meant))}, nor any other "
            f"of {dest}: name the file in its env_file, and deploy the service again"
        )

    def _file(self, dest: str) -> OwnFile:
        text, names = self._texts[dest], self._deployment.names.get(dest, [])
        written_for = environment.written_for(self._resource, dest, self._readers[dest])
        meant = {
            name: value
            for name, value in environment.variables_in(text, written_for).items()
            if name in names
        }
        return OwnFile(dest, text, names, meant, self._replicas[0].inside(dest) is not None)

    def _after(self, texts: Mapping[str, str]) -> Deployment:
        """Return the deployment after the files have had these texts."""
        deployment = self._deployment
        for dest, text in texts.items():
            reader = self._readers[dest]
            scope: dict[str, Value] = {}
            for name, template in self._definition.assignments(text, reader).items():
                scope[name] = expanded(template, scope)
            meant = environment.variables_in(text, environment.written_for(self._resource, dest, reader))
            deployment = deployment.with_values(
                {name: text_of(value) for name, value in scope.items()} | meant
            )
            marked, known = environment.marked_lines(text), deployment.names.get(dest, [])
            if marked and dest not in deployment.shared:  # The earlier lines were those of others.
                deployment, known = replace(deployment, shared=[*deployment.shared, dest]), []
            own = self._definition.assignments(marked if dest in deployment.shared else text, reader)
            names = sorted({*known, *own})
            deployment = replace(deployment, names=deployment.names | {dest: names})
        return deployment

    def _does_definition_name_files(self) -> bool:
        """Whether the definition knows the files. An added file that is empty makes no new deployment."""
        definition = self._definition
        paths = [
            *definition.env_files(self._readers),
            *(definition.scope_files if definition.references else ()),
        ]
        return set(map(os.path.realpath, self._readers)) <= set(map(os.path.realpath, paths))

    def _without_values(self, text: str) -> str:
        meant = (value for dest in self._readers for value in self._file(dest).meant.values())
        return environment.masked(text, (*meant, *self._replicas[0].variables.values()))


def _key(container: Container) -> str:
    """Return what differs after a new deployment, and stays in a copy."""
    labels = (
        f"{COMPOSE}project",
        f"{COMPOSE}service",
        f"{COMPOSE}config-hash",
        "io.podman.compose.config-hash",
    )
    return " ".join(map(container.label, labels))


def _injected(container: Container) -> list[str]:
    return Definition.of(container).injected
