"""The service of a resource during one pass: its reload, its health test, its bake time and its state.

The plugins are asked for the state before a reload, until it shows its effect, and after the health test.
The last answer also serves the end of the pass, unless another health test has taken time since.
"""

from __future__ import annotations

import contextlib
from collections.abc import Callable
from functools import partial

from etcd_agent.apply.hardening import with_remedy
from etcd_agent.apply.observer import Observer, Reloading, States
from etcd_agent.apply.reloads import Reloads
from etcd_agent.apply.swap import templates_of
from etcd_agent.disk.manifest import Content, Manifest, changed_keys
from etcd_agent.disk.state_folder import StateFolder
from etcd_agent.errors import AgentError, HealthError, ReloadError
from etcd_agent.hooks.loader import PluginSet
from etcd_agent.model.gate import Gate
from etcd_agent.model.results import Applied, Problem
from etcd_agent.model.settings import Resource

# The action with the greatest effect comes first: one action covers all changed files.
_ACTIONS = ("restart", "reload-or-restart", "reload")
_BAKE_STEP_S = 0.125


class BakeInterruptedError(Exception):
    """Urgent keys or an undo cannot wait for the end of the bake time."""


class Service:
    """``gate``: that of the resource's rollout group, if it has one. ``step``: as ``FileSystem.step``.

    ``reloading`` is the latest reload of this pass.
    """

    def __init__(
        self,
        resource: Resource,
        state: StateFolder,
        *,
        plugins: PluginSet,
        observer: Observer,
        reloads: Reloads,
        gate: Gate | None,
        sleep: Callable[[float], None],
        step: Callable[[str, str], None],
    ) -> None:
        self._resource = resource
        self._state = state
        self._plugins = plugins
        self._observer = observer
        self._reloads = reloads
        self._gate = gate
        self._sleep = sleep
        self._step = step
        self._last_look: tuple[Applied, States] | None = None
        self.reloading: Reloading | None = None

    def load_new_files(self, manifest: Manifest) -> str:
        """Reload with the manifest's target and test health, also for the bake time.

        Returns a line for the log. Raises ReloadError, HealthError or BakeInterruptedError.
        """
        assert manifest.target is not None
        applied = self._applied(manifest, manifest.target, changed_keys(manifest.current, manifest.target))
        detail = self._load(applied, manifest.target)
        if self._gate is not None:
            self._bake(self._gate, applied)
        return detail

    def load_old_files(self, manifest: Manifest) -> str:
        """As ``load_new_files``, with the manifest's current files, which need no bake time."""
        return self._load(self._applied(manifest, manifest.current, (), rollback=True), manifest.current)

    def at_rest(self, content: Content) -> Applied:
        """The hooks' argument when no reload is under way. It lacks the files with ``action = "none"``."""
        known = templates_of(self._resource, content.files, content.files)
        files = tuple(dest for dest in content.files if dest not in known or known[dest].action != "none")
        return Applied(content.revision, files, (), resources=(self._resource.name,))

    def look(self, at_rest: Applied) -> States:
        """The state of the services. Raises ReloadError or CheckError."""
        if self._last_look is None or self._last_look[0] != at_rest:
            self._last_look = (at_rest, self._observer.look(self._resource, at_rest) if at_rest.files else ())
        return self._last_look[1]

    def await_health(self, applied: Applied) -> None:
        """Raises HealthError if the last retry fails too."""
        self._last_look = None
        health = self._resource.health
        found: list[Problem] = []
        for attempt in range(1 + health.retries):
            if attempt:
                self._sleep(health.interval_s)
            found = self._plugins.veto("agent_health", resource=self._resource, applied=applied)
            if not found:
                return
        raise HealthError("unhealthy: " + "; ".join(map(str, found)))

    def is_healthy(self, content: Content) -> bool | None:
        """One health test of the service as it is, as evidence for the verdict on a failure."""
        if not self._resource.rollback.enabled:
            return False
        self._last_look = None
        applied = Applied(content.revision, tuple(content.files), (), resources=(self._resource.name,))
        return self._plugins.is_healthy_before_apply(resource=self._resource, applied=applied)

    def _applied(
        self, manifest: Manifest, content: Content, keys: tuple[str, ...], *, rollback: bool = False
    ) -> Applied:
        action, name = _action(self._resource, manifest), self._resource.name
        return Applied(
            content.revision, tuple(content.files), manifest.changed, rollback, action, keys, (name,)
        )

    def _load(self, applied: Applied, content: Content) -> str:
        self._last_look = None
        reloading = self.reloading = Reloading(self._observer, self._resource, applied)
        self._step("before reload", self._resource.name)
        try:
            reload = partial(self._reload, reloading)
            detail = self._reloads.run(self._resource, applied, reload, before_sharing=reloading.look_before)
        except AgentError:
            raise
        except Exception as error:  # a bug in a provider fails this step only
            raise ReloadError(f"reload: a plugin failed: {type(error).__name__}: {error}") from error
        if reloading.after is None:  # the reload of another resource has covered this one
            reloading.confirm()
        self._step("after reload", self._resource.name)
        self.await_health(applied)
        if reloading.before:
            self._state.note_due(reloading.due(partial(self._look_after_health, reloading, content)))
        return str(detail or "no reload configured")

    def _reload(self, reloading: Reloading, applied: Applied) -> str | None:
        reloading.look_before()
        try:
            done: str | None = self._plugins.provide("agent_reload", resource=self._resource, applied=applied)
        except ReloadError as error:
            raise reloading.explained(with_remedy(error)) from error
        reloading.confirm()
        return done

    def _look_after_health(self, reloading: Reloading, content: Content) -> States:
        with contextlib.suppress(AgentError):  # the end of the pass asks again, and reports it
            if states := self.look(self.at_rest(content)):
                return states
        return reloading.look_now()

    def _bake(self, gate: Gate, applied: Applied) -> None:
        """Test health for the bake time before other hosts may follow."""
        pause_s = unchecked_s = 0.0
        while (rest_s := gate.bake(self._resource, pause_s)) != 0:
            self._last_look = None
            if rest_s is None:
                raise BakeInterruptedError
            pause_s = min(rest_s, _BAKE_STEP_S)
            self._sleep(pause_s)
            unchecked_s += pause_s
            if unchecked_s >= self._resource.health.interval_s or pause_s == rest_s:
                unchecked_s = 0.0
                self.await_health(applied)


def _action(resource: Resource, manifest: Manifest) -> str | None:
    """The action that covers all changed templates; None if none of them sets one."""
    owned = manifest.owned
    named: list[str | None] = []
    for dest in manifest.changed:
        record = owned.get(dest)
        known = record is not None and record.template < len(resource.templates)
        named.append(resource.templates[record.template].action if record is not None and known else None)
    if not any(named):
        return None
    wanted = [each or resource.reload.action for each in named]
    return next(
        (each for each in _ACTIONS if each in wanted), next((w for w in wanted if w != "none"), "none")
    )
