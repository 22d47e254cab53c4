"""The interface between the agent and its plugins: one class, with a docstring for each hook.

The project name of pluggy and the entry-point group are ``etcd_py_agent``; hooks begin with ``agent_``. A
plugin may leave out any hook, and any argument of a hook. Hooks run in the thread of their resource, so a
slow one delays only that resource. Work that can block for long belongs in a command with a timeout.

The effect of an exception in a plugin depends on the class of the hook, which its docstring names:

- *collection*: called at start; an exception marks that plugin broken and leaves it out.
- *veto*: an exception counts as a refusal: the old files stay (a health veto: the old files come back).
- *provider*: the first plugin that answers is used; an exception fails the step, as a failing command would.
- *observation*: all answers are used; an exception fails the step, because the state is then unknown.
- *notification*: an exception is logged and counted, and changes nothing.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any

import pluggy

from etcd_agent.hooks.adoption import Adoption
from etcd_agent.model.access import ServiceAccess
from etcd_agent.model.probe import Probe, Target
from etcd_agent.model.results import NO_KEYS, Applied, Event, Problem, Snapshot, Staged
from etcd_agent.model.service import ServiceState
from etcd_agent.model.settings import Resource
from etcd_agent.rehearsal.sites import Sites
from etcd_agent.store.keyspace import View
from etcd_fleet.protocol.changes import PartPattern

PROJECT = "etcd_py_agent"
HOOK_API = "1.3"

hookspec = pluggy.HookspecMarker(PROJECT)
hookimpl = pluggy.HookimplMarker(PROJECT)


@dataclass(frozen=True, slots=True)
class Adapted:
    """The answer of ``agent_adapt``: new contents by destination, and a line for each part that fails.

    ``own_parts``: for each file that others write too, the part that comes from the keys.
    """

    files: Mapping[str, bytes]
    warnings: tuple[str, ...] = ()
    own_parts: Mapping[str, bytes] = field(default_factory=dict)


class AgentSpecs:
    """The hooks, in the order in which an apply calls them."""

    @hookspec
    def agent_register_templates(self, register: Callable[..., None]) -> None:
        """Offer templates. *Collection.* Since 1.0.

        ``register(name, directory)`` makes the files of ``directory`` usable as ``src = "NAME:FILE"``.
        ``register(name, directory, {FILE: syntax})`` also checks every value that the template ``FILE``
        writes against a syntax of ``etcd_agent.syntax``, so that no value can become structure of the file.

        That module has ``NGINX``, ``HAPROXY``, ``HOSTS``, ``DNSMASQ`` and ``SYSTEMD``; for another format,
        create a ``Syntax``. A value of the type ``syntax.Quoted`` may contain any printable character, and
        ``syntax.Verbatim`` is for extra lines. For a directory ``templates`` beside the plugin, the whole
        hook is ``agent_register_templates = templates_beside(__file__, "NAME")``.
        """

    @hookspec
    def agent_register_functions(
        self, register: Callable[[str, Callable[..., Any]], None], resource: Resource
    ) -> None:
        """Offer functions to the templates of ``resource``. *Collection.* Since 1.0.

        ``register(name, function)``. The function is called with the resource's keys as first argument,
        an ``etcd_agent.View``, and then with what the template passes. It raises RenderError (or
        ValueError) for a value that must not be used; the resource is then FAILED and its old files stay.
        It must depend only on its arguments and on the installed service: no clock, no network.

        If it leaves a key out instead, it calls ``etcd_agent.warn(line)``. A rule that must not stop a
        failover calls ``etcd_agent.refuse_change(line)``. The function may run in another process.
        """

    @hookspec
    def agent_check_settings(self, resource: Resource) -> Problem | str | None:
        """Refuse wrong settings of this plugin when the configuration is loaded. *Veto.* Since 1.0.

        Called for each resource; ``resource.settings(NAME)`` is None where the plugin is not attached. A
        refusal is an error of the configuration: at start the agent ends, on a reload the old
        configuration stays.
        """

    @hookspec
    def agent_urgent_keys(self, resource: Resource, keys: View) -> list[str] | None:
        """Name the keys that programs keep up to date, such as registrations. *Observation.* Since 1.3.

        Each is an absolute pattern, with wildcards as in ``rollout.urgent``, and covers the keys below it.
        Their changes skip the stages of a rollout, and are not rolled back. Keys with a lease need no naming.

        Called in every pass, so it must be quick, and must not fail for a wrong value. The answer must not
        depend on the named keys themselves.
        """

    @hookspec
    def agent_parts(self, resource: Resource) -> list[PartPattern] | None:
        """Name the independent parts of a resource, such as its upstreams. *Observation.* Since 1.3.

        A part whose change fails keeps its last good keys, and changes of the other parts go on. A key
        belongs to the first pattern that matches; all remaining keys are one more part. Keys that must change
        together belong to one part. Give a part the name of its ``Target`` and of its ``Problem.check``.

        Called in every pass, if all templates of the resource are those of one plugin and it has no trigger.
        Those of the plugin files may stand beside those of the plugin database. The answer must depend
        only on the resource's settings, so that all hosts agree.
        """

    @hookspec
    def agent_adapt(
        self,
        resource: Resource,
        files: Mapping[str, bytes],
        previous: Mapping[str, bytes],
        snapshot: Snapshot = NO_KEYS,
        foreign: Collection[str] = (),
    ) -> Adapted | None:
        """Adapt rendered files to what changes without a key, such as the answers of DNS. *Veto.*

        ``files`` are the contents by destination, after the plugins before this one; ``previous`` are those
        on disk. Called in every pass and by ``plan``. Warnings do not stop the apply: the status shows them,
        and the pass is repeated until they are gone. ``snapshot`` has the keys that were rendered.
        ``foreign`` names the files on disk that the resource has not written yet.

        ``render`` does not call it. If the hook puts the rendered text into a file that others edit too, it
        also sets ``own_parts``; their edits then do not end the hold after a rollback.
        """

    @hookspec(firstresult=True)
    def agent_restore(self, resource: Resource, dest: str, saved: bytes, present: bytes) -> bytes | None:
        """Return what a rollback writes to a file that others edit too. *Provider.* Since 1.2.

        That is ``present`` with the agent's part from ``saved``. With None, or after an exception, the whole
        saved file is restored.
        """

    @hookspec
    def agent_validate(self, resource: Resource, staged: Staged, snapshot: Snapshot) -> Problem | str | None:
        """Refuse staged files before any of them is swapped in. *Veto.* Since 1.0.

        ``staged`` names all files of the resource as they would be, changed or not, and the destinations that
        would be removed. None means no objection.

        When old files are checked again after a rollback, the ``path`` of each is its destination, and
        ``snapshot`` has no entries.
        """

    @hookspec
    def agent_targets(
        self,
        resource: Resource,
        files: Mapping[str, bytes],
        snapshot: Snapshot,
        known_values: Mapping[str, str] | None = None,
    ) -> list[Target] | None:
        """Say what the files point to, such as upstreams or databases. *Observation.* Since 1.2.

        Called in every pass unless probes are off, so it must be quick and use no network. ``files``
        are the contents by destination. ``snapshot`` has their keys, or none if these are not known.
        ``known_values`` is for ``last_known.choice_in``.
        """

    @hookspec
    def agent_probe(
        self,
        resource: Resource,
        targets: Sequence[Target],
        in_use: Mapping[str, Target] | None = None,
        planned: Mapping[str, Target] | None = None,
    ) -> list[Probe] | None:
        """Try those of the targets that this plugin has named, from this host. *Observation.* Since 1.2.

        Called before files are replaced, by ``plan``, and for the targets of earlier files. It must change
        nothing. A target without an answer cannot be tried. The agent decides whether the change waits.

        Each try must end within ``resource.probe.timeout_s``. If ``login`` is None, only test whether the
        address answers.

        If a change is to be compared (``probe.compare``), ``in_use`` has all targets of the files on disk by
        name, and ``planned`` those of the new files. Otherwise both are empty.
        """

    @hookspec(firstresult=True)
    def agent_sites(
        self, resource: Resource, files: Mapping[str, bytes], removed: Collection[str]
    ) -> Sites | None:
        """Describe a web server, so that a change of whole files can be rehearsed. *Provider.*

        This hook is meant for the plugins nginx and haproxy, and its result type is not stable yet. ``files``
        has contents by destination, and ``removed`` the destinations that would be gone; all other files
        count as they are on disk. It is called once for the old files, and once for the new files.
        """

    @hookspec
    def agent_observe(self, resource: Resource, applied: Applied) -> ServiceState | list[ServiceState] | None:
        """Say whether the service runs, and what shows which files it has loaded. *Observation.* Since 1.1.

        None: the plugin has no service for this resource. Called before and after each reload, also one by
        ``[reload]``, at the end of each pass, and from another thread while the service is not running. It
        must be quick and change nothing. The agent concludes whether a reload had an effect or is needed.

        Report STOPPED or FAILED only if the service has no process. Raise CheckError if the service's own
        configuration does not use the files; the agent reloads it once that error has gone. For a service
        with a unit, return ``etcd_agent.units.Unit("NAME.service", resource).observe()``.
        """

    @hookspec(firstresult=True)
    def agent_reload(self, resource: Resource, applied: Applied) -> str | None:
        """Make the service read its files again. *Provider.* Since 1.0.

        Returns one line that says what was done, or None to leave the reload to the next plugin. Raises
        ReloadError when it failed or had no effect. Must return within ``resource.reload.timeout_s``.
        Called at least once after the last change of the files, perhaps more often.

        A resource's own ``[reload]`` comes first. Start only the services in ``applied.was_running``. For a
        unit, call ``reload(applied, units.RELOAD)`` or ``reload(applied, units.RESTART)`` of its ``Unit``.
        """

    @hookspec
    def agent_health(self, resource: Resource, applied: Applied) -> Problem | list[Problem] | str | None:
        """Report that the service is not healthy with its new files. *Veto.* Since 1.0.

        Called after the reload of a running service, until every plugin returns None or its time is over.
        If the plugin sets ``HEALTH_BEFORE_APPLY = True``, it is also called before files are replaced, to
        learn whether the service works with the old ones; ``applied.changed`` is then empty.
        A plugin with several checks returns a list, and names each in ``Problem.check``.

        The time is ``1 + health.retries`` calls, and after a restart what the service may need to start; then
        the resource is rolled back. A check that has the name of a target does not roll back a change that
        was forced past its probe.
        """

    @hookspec
    def agent_event(self, event: Event) -> None:
        """Receive an event of a resource. *Notification.* Since 1.0."""

    @hookspec(firstresult=True)
    def agent_adopt(
        self,
        resource: Resource,
        keys: View,
        generated: Collection[str],
        addresses: bool = False,
        checked: Collection[str] | None = None,
    ) -> Adoption | None:
        """Propose how the service's present files would follow keys, and change nothing. *Provider.*

        Only ``etcd-py-agent adopt`` calls it. ``resource`` may have no templates yet. ``keys`` are all keys
        below its prefix. ``generated`` are the real paths that the agent writes, which cannot be edited.
        ``addresses``: the option ``--addresses`` was given. ``checked`` are the upstreams that need no new
        health check; None: none does.

        For each other upstream, the plugin adds an ``UpstreamCheck`` that it has tried.
        """

    @hookspec(firstresult=True)
    def agent_attach(self, resource: Resource) -> Adoption | None:
        """Propose the settings and health checks that guard a user's own template. *Provider.* Since 1.3.

        Only ``adopt confd`` calls it. Return None if the plugin's service does not read the destination.
        """

    @hookspec
    def agent_conflicts(
        self, resource: Resource, dest: str, rendered: bytes, present: bytes, snapshot: Snapshot
    ) -> list[Problem] | None:
        """Say why the agent's lines would harm an existing file, or not be in force. *Veto.* Since 1.3.

        Only ``etcd-py-agent init`` calls it, for each destination that the resource has not written. After a
        refusal it changes nothing, unless it is told to. Messages are not masked, so they must have no value.

        ``rendered`` is the template's text, before ``agent_adapt``. If it comes from example keys,
        ``snapshot`` has no entries.
        """

    @hookspec
    def agent_access(
        self, resource: Resource, files: Mapping[str, bytes], removed: Collection[str]
    ) -> ServiceAccess | None:
        """Say what the service would connect to, bind, read and write. *Observation.* Since 1.1.

        ``files`` are future contents by destination, and ``removed`` are destinations that would be gone; all
        other files of the service count as they are on disk. The commands that preview a change call it,
        and each pass over whole files. The agent concludes what SELinux would deny, which drop-in its own
        unit needs, and which stray files the service loads.

        If the service's check creates missing logs or directories, run it inside ``with
        etcd_agent.labelling_new_files(function):``, so that they get labels that the service can use.
        """


def problems(answers: Sequence[Problem | list[Problem] | str]) -> list[Problem]:
    """The refusals among a veto's answers, each as a Problem."""
    refusals = (each for answer in answers for each in (answer if isinstance(answer, list) else [answer]))
    return [Problem(refusal) if isinstance(refusal, str) else refusal for refusal in refusals]
