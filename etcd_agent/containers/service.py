"""Observes, reloads and restarts a container, with the interface and the rules of ``systemd/units.py``.

- A container that is not running is not started, unless it has failed during the agent's own change.
- If a unit runs the container, that unit is observed and restarted.
- Each replica of a compose service is treated like the named container.
- New variables need a new container: its unit creates that, or ``compose/service.py``.
"""

from __future__ import annotations

import contextlib
import logging
import os
import time
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path

from etcd_agent.containers import crashes, engine, environment, health, privileged, signals
from etcd_agent.containers.compose.service import ComposeService, remembered_reader
from etcd_agent.containers.container import Container
from etcd_agent.containers.files import ContainerFiles
from etcd_agent.containers.owners import owner_of
from etcd_agent.containers.replacement import Replacement
from etcd_agent.containers.signals import PROGRAMS
from etcd_agent.containers.stops import was_stopped_through_engine
from etcd_agent.errors import ReloadError
from etcd_agent.model.results import Applied
from etcd_agent.model.service import DEFAULT_START_TIMEOUT_S, Activity, ServiceState
from etcd_agent.model.settings import Resource
from etcd_agent.process import procfs
from etcd_agent.systemd import units

logger = logging.getLogger(__name__)

ENVIRONMENT_SOURCES = (":env.j2", ".env.j2", ":environment.j2")


def cannot_be_created(name: str) -> str:
    """Return the message for a container that cannot get new variables."""
    return (
        f"a restart of the container {name} keeps its old variables, and neither a unit nor compose creates "
        "it again: run it with quadlet, `podman generate systemd --new` or compose"
    )


def is_task(name: str) -> str:
    """Return the message for a task of Swarm."""
    return (
        f"the container {name} is a task of Swarm, which replaces it under another name: "
        "use `docker service update` as the `cmd` of [reload], and name no container"
    )


def warnings(resource: Resource) -> tuple[str, ...]:
    """Return what stands in the way of later changes of the resource's container, or would undo them."""
    with contextlib.suppress(ReloadError):  # The pass reports an engine that does not answer.
        if service := ContainerService.of(resource):
            return tuple(service.doubts())
    return ()


@dataclass(frozen=True, slots=True)
class ContainerService:
    """The container that serves a resource. An engine that does not answer causes a ReloadError."""

    name: str
    resource: Resource

    @classmethod
    def of(cls, resource: Resource) -> ContainerService | None:
        return cls(resource.reload.container, resource) if resource.reload.container else None

    def observe(self, applied: Applied) -> list[ServiceState]:
        """The answer of ``agent_observe``."""
        replicas, unit = self._replicas(), self._unit()
        compose = self._compose(replicas, applied.files, is_pass=True)
        states = unit.observe() if unit else []
        if not states or (states[0].is_running and not states[0].pid):  # The unit does not watch it.
            own = [self._with_files(self._state(each), each, applied, compose) for each in replicas]
            # A replica that someone has stopped is no news while another one runs.
            return (
                (own[:1] or [self._state(None)])
                + [each for each in own[1:] if each.activity is not Activity.STOPPED]
                + states
            )
        if unit and states[0].activity is Activity.FAILED and was_stopped_through_engine(self.name, unit):
            states[0] = replace(
                states[0], activity=Activity.STOPPED, detail="", restarts=0, awaits_restart=False
            )
        for replica in replicas:
            if not states[0].outdated:
                states[0] = self._with_files(states[0], replica, applied, compose)
        return states

    def _with_files(
        self, state: ServiceState, container: Container, applied: Applied, compose: ComposeService | None
    ) -> ServiceState:
        """Return the state with what a running container shows of the files, and of its start."""
        if not container.pid:
            return state
        # A container that was created with the present file would get the same variables, unlike a copy.
        is_repaired = self.resource.drift == "repair" and compose and compose.can_repair(container)
        since_s = 0.0 if applied.changed or is_repaired else container.created_s
        outdated = self._lack_of_variables(container, applied, compose, since_s)
        # The service works with the files that it has, so only a change is worth a restart.
        old_mount = self._old_mount(container, applied.files)
        has_workers = bool(self._reloader(container))
        allowed_s = container.start_timeout_s if container.start_period_s else 0.0
        return replace(
            state,
            outdated=outdated or (old_mount if applied.changed else ""),
            drift="" if outdated else old_mount or self._lack_of_variables(container, applied, compose),
            can_reload=has_workers and not old_mount,
            is_ready=has_workers and not PROGRAMS.keys().isdisjoint(self.resource.plugins),
            start_timeout_s=max(state.start_timeout_s, allowed_s),
            has_failed_to_start=container.has_failed_to_start,
        )

    def doubts(self) -> Iterator[str]:
        """Yield what stands in the way of later changes, or would undo them. Raises ReloadError."""
        replicas = self._replicas()
        if not replicas or not replicas[0].pid or self.resource.reload.cmd is not None:
            return
        if replicas[0].is_task_of_swarm:
            yield is_task(self.name)
        if self.resource.reload.unit is None and (compose := self._compose(replicas)):
            yield from (f"container {self.name}: {doubt}" for doubt in compose.doubts())
        paths = (replicas[0].inside(template.dest) for template in self.resource.templates)
        for writer in (ContainerFiles(replicas[0]).overwritten_by(path) for path in paths if path):
            yield from [f"{writer}, which undoes the agent's changes: write another file"] if writer else ()

    def obstacle(self, dests: Iterable[str]) -> str:
        """Return why one of these files could never reach the container, or ""."""
        try:
            container = engine.latest(self.name)
        except ReloadError as error:
            return str(error)
        if container is None or self.resource.reload.cmd is not None:
            return ""
        can_create = owner_of(container).creates or self.resource.reload.unit is not None
        for dest in filter(self._is_loaded, dests):
            if self._is_environment(container, dest):
                if not can_create:
                    return f"{dest}: {cannot_be_created(self.name)}"
            elif container.inside(dest) is None:
                return (
                    f"the container {self.name} does not see {dest}: create it with a -v that mounts "
                    f"{os.path.dirname(dest)}, or a directory above, where its service reads the file"
                )
            elif (
                container.get("HostConfig", "AutoRemove")
                and not can_create
                and self._is_restarted(container, dest)
            ):
                return f"a crash would remove the container {self.name}: omit --rm, or run it in a unit"
            elif container.is_task_of_swarm and self._is_restarted(container, dest):
                return is_task(self.name)
        return ""

    def overridden(self, dest: str, content: bytes) -> str:
        """Return why a variable of this new file would not reach the container, or ""."""
        container = engine.remembered(self.name)
        if container is None or not procfs.is_alive(container.pid) or self.resource.reload.cmd is not None:
            return ""
        if not (self._is_loaded(dest) and self._is_environment(container, dest)):
            return ""
        if container.is_of_compose and self.resource.reload.unit is None:
            try:
                compose = self._compose(engine.replicas(container), [dest])
            except ReloadError as error:
                return str(error)
            return compose.refusal(dest, content) if compose else ""
        owner, present = owner_of(container), container.variables
        for name, value in self._variables_in(container, dest, content).items():
            if present.get(name, value) != value and f"{name}={present[name]}" in owner.assignments:
                return (
                    f"{owner.unit} also sets {name}, which overrides {dest}: "
                    f"remove the variable there, and create the container {self.name} again"
                )
        return ""

    def restarts_into_other_files(self, container: Container, dests: Sequence[str]) -> bool:
        """Whether a change of these files restarts the container, and it then gets other mounts."""
        return bool(self._old_mount(container, dests)) or (
            any(self._is_restarted(container, dest) for dest in filter(self._is_loaded, dests))
            and any(container.replaced_mount(volume.source) for volume in container.volumes)
        )

    def reload(self, applied: Applied, action: str) -> str:
        """Make the container load its files. Returns a line for the log."""
        replicas, dests = self._replicas(), applied.changed or applied.files
        for each in replicas:
            crashes.reset(each)
        if unit := self._unit():
            if replicas and (line := self._signal(replicas[0], applied, action)):
                return line
            if was_stopped_through_engine(self.name, unit):
                return f"{unit.name}: not running, so it is not reloaded"
            return unit.reload(applied, units.RESTART)
        # Those that do not run come first: they have nothing to lose.
        due = sorted(
            (each for each in replicas if self._may_start(each, applied)), key=lambda each: bool(each.pid)
        )
        if not due:
            return f"container {self.name}: not running, so it is not reloaded"
        lines, created = {}, []
        variables = [dest for dest in filter(self._is_loaded, dests) if self._is_environment(due[0], dest)]
        if variables and (compose := self._compose(replicas, variables, is_pass=True)):
            created = compose.recreate(due, variables)
            lines = {each.name: "created again" if each in created else "has the variables" for each in due}
            # Variables that a container has already are no reason for a restart.
            has_files = any(due[0].inside(dest) for dest in filter(self._is_loaded, dests))
            due = [each for each in due if each not in created and (has_files or not each.pid)]
        lines |= {
            each.name: self._signal(each, applied, action).rpartition(" ")[2] or "restart" for each in due
        }
        Replacement(self.resource, replicas).restart([each for each in due if lines[each.name] == "restart"])
        return "; ".join(f"container {name}: {line}" for name, line in lines.items())

    def _may_start(self, container: Container, applied: Applied) -> bool:
        """Whether the container runs, or has failed during the agent's own change."""
        state = self._state(container)
        has_run = state.name in applied.was_running or (
            applied.rollback and state.name not in applied.was_stopped
        )
        return state.is_running or (state.activity is Activity.FAILED and has_run)

    def _signal(self, container: Container, applied: Applied, action: str) -> str:
        """Reload a container by a signal, and return a line for the log; "" if it needs a new start."""
        if old_mount := self._old_mount(container, applied.files):
            logger.warning("%s: restarting %s: %s", self.resource.name, container.name, old_mount)
        has_variables = any(
            self._is_environment(container, dest) for dest in applied.changed or applied.files
        )
        if old_mount or has_variables or not container.pid or action == "restart":
            return ""
        pid, signal = self._reloader(container) or (container.pid, "")
        if action.startswith("signal:"):
            signal = action.removeprefix("signal:").removeprefix("SIG")
        if not signal:
            return ""
        if unit := self._unit():  # As at a unit's own reload, earlier crashes no longer count.
            privileged.run(("systemctl", "reset-failed", "--", unit.name))
        timeout_s = self.resource.reload.timeout_s
        if not (result := signals.send(pid, signal, timeout_s)).ok:
            raise ReloadError(f"reload: SIG{signal} to {container.name}: {result.ending(timeout_s)}")
        return f"container {container.name}: SIG{signal}"

    def health_problem(self, applied: Applied) -> str:
        """Return why a replica is not healthy, or "". Their own check runs if the resource has none."""
        replicas, settings = self._replicas(), self.resource.health
        if not replicas or not replicas[0].pid:
            is_stopped = self.observe(applied)[0].activity is Activity.STOPPED
            return "" if is_stopped else "it is not running"
        compose = self._compose(replicas, applied.files) if applied.changed else None
        for each in (replica for replica in replicas if replica.pid):
            # A unit may be active before its container exists, so the observation may have missed this.
            problem = self._lack_of_variables(each, applied, compose) if applied.changed else ""
            if not (problem or settings.http or settings.cmd):
                problem = health.problem(each, self.resource)
            if problem:
                return problem if each.name == self.name else f"{each.name}: {problem}"
        return ""

    def _replicas(self) -> list[Container]:
        container = engine.find(self.name)
        return engine.replicas(container) if container else []

    def _compose(
        self, replicas: Sequence[Container], dests: Iterable[str] = (), *, is_pass: bool = False
    ) -> ComposeService | None:
        """Return the compose service, if it gets variables from these files or the resource's others."""
        if not replicas or not replicas[0].is_of_compose:
            return None
        lead, dests = replicas[0], (*dests, *(template.dest for template in self.resource.templates))
        files = (dest for dest in dests if self._is_loaded(dest) and self._is_environment(lead, dest))
        readers = {dest: self._reader(lead, dest) or "compose" for dest in files}
        return ComposeService(self.resource, replicas, readers, is_pass=is_pass) if readers else None

    def _unit(self) -> units.Unit | None:
        """Return the unit that runs the container, even if its stop has removed the container."""
        known = engine.remembered(self.name)
        name = self.resource.reload.unit or (owner_of(known).unit if known else None)
        return units.Unit(name, self.resource, restarts=True) if name else None

    def _state(self, container: Container | None) -> ServiceState:
        name = container.name if container else self.name
        stopped = ServiceState(f"container {name}", Activity.STOPPED, start_timeout_s=DEFAULT_START_TIMEOUT_S)
        if container is None:
            return replace(stopped, detail="there is no such container")
        state = replace(
            stopped,
            restarts=crashes.count(container),
            new_errors=str if self.resource.sensitive else partial(engine.log_since, container, time.time()),
            age_s=time.time() - container.time_s("StartedAt"),
            ran_s=container.ran_s,
            start_timeout_s=container.start_timeout_s,
        )
        if container.pid:
            return replace(state, activity=Activity.RUNNING, pid=container.pid)
        if container.status == "paused":  # It has read the old files, so a reload stays owed.
            return ServiceState(state.name, Activity.STARTING, detail="it is paused")
        is_between_crashes = container.restarts and container.status in ("created", "initialized")
        if is_between_crashes or (
            container.may_have_crashed and not engine.was_stopped_on_request(container)
        ):
            return replace(
                state,
                activity=Activity.FAILED,
                detail=f"exit status {container.get('State', 'ExitCode')}",
                awaits_restart=container.is_restarted_after_a_crash,
            )
        return replace(state, restarts=0, is_in_transition=container.status in ("stopping", "removing"))

    def _reloader(self, container: Container) -> tuple[int, str] | None:
        """Return the process that reloads, and its signal; None if the container needs a restart."""
        return signals.reloader(container, self.resource.plugins)

    def _old_mount(self, container: Container, dests: Iterable[str]) -> str:
        """Return why the running container no longer sees one of these files, or ""."""
        for dest in filter(self._is_loaded, dests):
            if source := container.replaced_mount(dest):
                return f"{source} was replaced, and the container keeps the old mount until its restart"
        return ""

    def _action(self, dest: str) -> str:
        template = self.resource.template_of(dest)
        return (template.action if template else None) or self.resource.reload.action

    def _is_loaded(self, dest: str) -> bool:
        return self._action(dest) != "none"

    def _is_restarted(self, container: Container, dest: str) -> bool:
        """Whether a change of this file restarts a running container."""
        action = self._action(dest)
        is_signalled = action.startswith("signal:") or (action != "restart" and self._reloader(container))
        return procfs.is_alive(container.pid) and not is_signalled

    def _reader(self, container: Container, dest: str) -> str:
        """Return who reads a file for the container's variables, or ""."""
        deployed = remembered_reader(self.resource, container, dest) if container.is_of_compose else ""
        return deployed or owner_of(container).env_reader(dest)

    def _is_environment(self, container: Container, dest: str) -> bool:
        if self._reader(container, dest):
            return True
        is_named_so = dest.endswith(".env") or self._source(dest).endswith(ENVIRONMENT_SOURCES)
        return is_named_so and container.inside(dest) is None

    def _source(self, dest: str) -> str:
        template = self.resource.template_of(dest)
        return template.src if template else ""

    def _variables_in(self, container: Container, dest: str, content: bytes) -> dict[str, str]:
        written_for = environment.written_for(self.resource, dest, self._reader(container, dest))
        return environment.variables_in(os.fsdecode(content), written_for)

    def _lack_of_variables(
        self, container: Container, applied: Applied, compose: ComposeService | None, since_s: float = 0.0
    ) -> str:
        """Return how the container's variables differ from environment files written since then, or ""."""
        # Only a file that the agent has just written, or would have repaired, has the agent's content.
        dests = applied.files if self.resource.drift == "repair" else applied.changed
        for dest in () if applied.rollback else dests:
            if not (self._is_loaded(dest) and self._is_environment(container, dest)):
                continue
            with contextlib.suppress(OSError):  # The pass reports a file that is missing.
                if os.path.getmtime(dest) < since_s:
                    continue
                if found := compose.lack(container, dest) if compose else self._lack_in_unit(container, dest):
                    return found
        return ""

    def _lack_in_unit(self, container: Container, dest: str) -> str:
        wanted = self._variables_in(container, dest, Path(dest).read_bytes())
        gets_all = self._reader(container, dest) == "docker"
        found = environment.difference(wanted, container.variables, gets_all=gets_all)
        return found and f"compared with {dest}, the container has {found}"
