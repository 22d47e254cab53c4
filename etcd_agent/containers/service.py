"""Observes, reloads and restarts a container, with the interface and the rules of ``systemd/units.py``.

- A container that is not running is not started, unless it has failed during the agent's own change.
- If a unit runs the container, that unit is observed and restarted.
- New variables need a new container, which only its unit or compose can create.
"""

from __future__ import annotations

import contextlib
import logging
import os
import time
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path

from etcd_agent.containers import crashes, engine, environment, privileged
from etcd_agent.containers.container import Container
from etcd_agent.containers.owners import compose_command, owner_of
from etcd_agent.containers.stops import was_stopped_through_engine
from etcd_agent.errors import ReloadError
from etcd_agent.model.results import Applied
from etcd_agent.model.service import DEFAULT_START_TIMEOUT_S, Activity, ServiceState
from etcd_agent.model.settings import Resource
from etcd_agent.process import procfs
from etcd_agent.systemd import units

logger = logging.getLogger(__name__)

PROGRAMS = {"nginx": ("nginx", "openresty"), "haproxy": ("haproxy",)}
"""The names of the processes that reload, by plugin. The same signal would end most other programs."""
_SIGNALS = {"nginx": "HUP", "haproxy": "USR2"}
_HEALTH_TIMEOUT_S = 30.0  # the engines' default
ENVIRONMENT_SOURCES = (":env.j2", ".env.j2", ":environment.j2")


def cannot_be_created(name: str) -> str:
    """Return the message for a container that cannot get new variables."""
    return (
        f"a restart of the container {name} keeps its old variables, and neither a unit nor compose creates "
        "it again: run it with quadlet, `podman generate systemd --new` or compose"
    )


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
        container, unit = engine.find(self.name), self._unit()
        states = unit.observe() if unit else []
        if not states or (states[0].is_running and not states[0].pid):  # The unit does not watch it.
            states.insert(0, self._state(container))
        elif unit and states[0].activity is Activity.FAILED and was_stopped_through_engine(self.name, unit):
            states[0] = replace(
                states[0], activity=Activity.STOPPED, detail="", restarts=0, awaits_restart=False
            )
        if container and container.pid:
            # A container that was created with the present file would get the same variables again.
            since_s = 0.0 if applied.changed else container.created_s
            outdated = self._lack_of_variables(container, applied, since_s)
            # The service works with the files that it has, so only a change is worth a restart.
            old_mount = self._old_mount(container, applied.files)
            has_workers = bool(self._reloader(container))
            states[0] = replace(
                states[0],
                outdated=outdated or (old_mount if applied.changed else ""),
                drift="" if outdated else old_mount or self._lack_of_variables(container, applied),
                can_reload=has_workers and not old_mount,
                is_ready=has_workers and not PROGRAMS.keys().isdisjoint(self.resource.plugins),
            )
        return states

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
                    f"{os.path.dirname(dest)}, or a folder above, where its service reads the file"
                )
            elif (
                container.get("HostConfig", "AutoRemove")
                and not can_create
                and self._is_restarted(container, dest)
            ):
                return f"a crash would remove the container {self.name}: omit --rm, or run it in a unit"
        return ""

    def overridden(self, dest: str, content: bytes) -> str:
        """Return why a new container would not get a variable of this new file, or ""."""
        container = engine.remembered(self.name)
        if container is None or not procfs.is_alive(container.pid) or self.resource.reload.cmd is not None:
            return ""
        if not (self._is_loaded(dest) and self._is_environment(container, dest)):
            return ""
        owner, present = owner_of(container), container.variables
        for name, value in self._variables_in(container, dest, content).items():
            if present.get(name, value) != value and f"{name}={present[name]}" in owner.assignments:
                return (
                    f"{owner.unit or 'the compose file'} also sets {name}, which overrides {dest}: "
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
        container, needs_start = engine.find(self.name), False
        if container:
            crashes.reset(container)
            if old_mount := self._old_mount(container, applied.files):
                logger.warning("%s: restarting %s: %s", self.resource.name, self.name, old_mount)
            needs_start = bool(old_mount) or any(
                self._is_environment(container, dest) for dest in applied.changed or applied.files
            )
        if container and container.pid and not needs_start:
            pid, signal = self._reloader(container) or (container.pid, "")
            if action.startswith("signal:"):
                signal = action.removeprefix("signal:").removeprefix("SIG")
            if signal and action != "restart":
                if unit := self._unit():  # As at a unit's own reload, earlier crashes no longer count.
                    privileged.run(("systemctl", "reset-failed", "--", unit.name))
                # After `podman kill`, the restart policy would no longer hold.
                self._run(("sh", "-c", 'kill -s "$0" "$1" || [ ! -e "/proc/$1" ]', signal, str(pid)))
                return f"container {self.name}: SIG{signal}"
        if unit := self._unit():
            if was_stopped_through_engine(self.name, unit):
                return f"{unit.name}: not running, so it is not reloaded"
            return unit.reload(applied, units.RESTART)
        state = self._state(container)
        has_run = state.name in applied.was_running or (
            applied.rollback and state.name not in applied.was_stopped
        )
        if container is None or not (state.is_running or (state.activity is Activity.FAILED and has_run)):
            return f"{state.name}: not running, so it is not reloaded"
        if owner_of(container).creates and needs_start:
            self._run(compose_command(container))
            return f"{state.name}: created again by compose"
        self._run((container.engine, "restart", container.id))
        crashes.follow_engine(container)
        return f"{state.name}: restart"

    def health_problem(self, applied: Applied) -> str:
        """Return why the container is not healthy, or "". Its own check runs if the resource has none."""
        container, health = engine.find(self.name), self.resource.health
        if container is None or not container.pid:
            is_stopped = self.observe(applied)[0].activity is Activity.STOPPED
            return "" if is_stopped else "it is not running"
        # A unit may be active before its container exists, so the observation may have missed this.
        if applied.changed and (lack := self._lack_of_variables(container, applied)):
            return lack
        if health.http or health.cmd or not container.health_command:
            return ""
        # The engine's own verdict is minutes late.
        timeout_s = (container.get("Config", "Healthcheck", "Timeout") or 0) / 1e9 or _HEALTH_TIMEOUT_S
        timeout_s += health.timeout_s
        result = privileged.run(
            (container.engine, "exec", container.id, *container.health_command), timeout_s
        )
        result = replace(result, output="") if self.resource.sensitive else result
        return "" if result.ok else f"its health check fails: {result.ending(timeout_s)}"

    def _unit(self) -> units.Unit | None:
        """Return the unit that runs the container, even if its stop has removed the container."""
        known = engine.remembered(self.name)
        name = self.resource.reload.unit or (owner_of(known).unit if known else None)
        return units.Unit(name, self.resource, restarts=True) if name else None

    def _state(self, container: Container | None) -> ServiceState:
        stopped = ServiceState(
            f"container {self.name}", Activity.STOPPED, start_timeout_s=DEFAULT_START_TIMEOUT_S
        )
        if container is None:
            return replace(stopped, detail="there is no such container")
        state = replace(
            stopped,
            restarts=crashes.count(container),
            new_errors=str if self.resource.sensitive else partial(engine.log_since, container, time.time()),
            age_s=time.time() - container.time_s("StartedAt"),
            ran_s=container.ran_s,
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
        for plugin, programs in PROGRAMS.items():
            pid = container.process(*programs)
            if pid and (plugin in self.resource.plugins or pid == container.pid) and procfs.children(pid):
                return pid, _SIGNALS[plugin]
        return None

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

    def _is_environment(self, container: Container, dest: str) -> bool:
        if owner_of(container).env_reader(dest):
            return True
        is_named_so = dest.endswith(".env") or self._source(dest).endswith(ENVIRONMENT_SOURCES)
        return is_named_so and container.inside(dest) is None

    def _source(self, dest: str) -> str:
        template = self.resource.template_of(dest)
        return template.src if template else ""

    def _variables_in(self, container: Container, dest: str, content: bytes) -> dict[str, str]:
        reader = owner_of(container).env_reader(dest)
        settings = self.resource.settings(self._source(dest).partition(":")[0])
        written_for = reader if settings is None else settings.get("env_reader", "")
        return environment.variables_in(os.fsdecode(content), written_for)

    def _lack_of_variables(self, container: Container, applied: Applied, since_s: float = 0.0) -> str:
        """Return how the container's variables differ from environment files written since then, or ""."""
        # Only a file that the agent has just written, or would have repaired, has the agent's content.
        dests = applied.files if self.resource.drift == "repair" else applied.changed
        for dest in () if applied.rollback else dests:
            if not (self._is_loaded(dest) and self._is_environment(container, dest)):
                continue
            reader = owner_of(container).env_reader(dest)
            with contextlib.suppress(OSError):  # The pass reports a file that is missing.
                if os.path.getmtime(dest) < since_s:
                    continue
                wanted = self._variables_in(container, dest, Path(dest).read_bytes())
                gets_all = reader in ("docker", "compose")
                if found := environment.difference(wanted, container.variables, gets_all=gets_all):
                    return f"compared with {dest}, the container has {found}"
        return ""

    def _run(self, command: Sequence[str]) -> None:
        timeout_s = self.resource.reload.timeout_s
        result = privileged.run(command, timeout_s, is_logged=True)
        if not result.ok:
            shown = replace(result, output="") if self.resource.sensitive else result
            raise ReloadError(f"reload: {shown.reason(tuple(command), timeout_s)}")
