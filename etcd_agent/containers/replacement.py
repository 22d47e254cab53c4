"""Replaces or restarts the replicas of a service, one after another.

An original is stopped only when its copy exists, and is kept until the copy works. If the copy fails, the
original is started again. A container that cannot outlive an original is copied too, with no change.
The project's nginx and HAProxy are reloaded when a replica is back.
"""

from __future__ import annotations

import contextlib
import logging
import re
from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import replace
from functools import partial

from etcd_agent.containers import crashes, engine, health, privileged, signals
from etcd_agent.containers.container import COMPOSE, Container
from etcd_agent.containers.copies import Copy
from etcd_agent.errors import AgentError, ReloadError
from etcd_agent.model.settings import Resource

logger = logging.getLogger(__name__)

_NEW, _OLD = ".etcd-py-new", ".etcd-py-old-"
_SET_ASIDE = re.compile(rf"(.*){re.escape(_OLD)}\w+")
# Each is one command, which outlives the agent: a kill must not leave both containers stopped.
_SWAP = (
    '"$0" stop "$1" && "$0" rename "$1" "$4" && "$0" rename "$2" "$3" && { [ -z "$5" ] || "$0" start "$2"; }'
)
_SWAP_BACK = '"$0" stop "$2"; "$0" rm "$2"; "$0" rename "$1" "$3"; [ -z "$4" ] || "$0" start "$1"'
# podman-compose finds containers by their names, and podman removes none that another requires.
_WITH_ORIGINALS_ASIDE = """
for each in $1; do "$0" stop "${each%"$2"*}" && "$0" rename "${each%"$2"*}" "$each"; done >/dev/null
originals=$1 mark=$2; shift 2; "$@"; status=$?
first=${originals%%"$mark"*}
case $("$0" container inspect --format '{{.State.Status}}' "$first") in
running | exited | stopped) exit $status ;;
esac
for each in $originals; do
    "$0" container exists "$each" && "$0" rm --force --ignore "${each%"$mark"*}"
    "$0" rename "$each" "${each%"$mark"*}"; "$0" start "${each%"$mark"*}"
done >/dev/null
exit 1
"""


def dependents(originals: Collection[Container], others: Sequence[Container]) -> list[Container]:
    """Return the containers that cannot outlive the originals, each after those that it needs."""
    found = {each.id: each for each in originals}
    while more := [each for each in others if each.id not in found and any(map(each.needs, found.values()))]:
        found |= {each.id: each for each in more}
    rest, ordered = list(found.values())[len(originals) :], []
    while rest:
        ordered.append(next(each for each in rest if not any(map(each.needs, rest))))
        rest.remove(ordered[-1])
    return ordered


def affected(replicas: Sequence[Container]) -> list[Container]:
    """Return the other containers that a replacement creates again. Raises ReloadError for a foreign one."""
    return _of_project(replicas[0], dependents(replicas, engine.all_of(replicas[0].engine)))


def _of_project(replica: Container, found: Sequence[Container]) -> list[Container]:
    label = f"{COMPOSE}project"
    own = [each for each in found if each.label(label) == replica.label(label) and not each.is_one_off]
    for each in found:
        if each not in own and each.get("Dependencies"):
            raise ReloadError(
                f"podman cannot replace {replica.name} while {each.name} requires it: "
                f"remove {each.name}, or make it a service of the same compose project"
            )
    return own


def _name_aside(original: Container) -> str:
    return f"{original.name}{_OLD}{original.id[:12]}"


class Replacement:
    """One reload of a resource's replicas. Its methods raise ReloadError or StoppedError."""

    def __init__(self, resource: Resource, replicas: Sequence[Container]) -> None:
        self._resource, self._replicas = resource, replicas
        self._successors: dict[str, Container] = {}
        self._set_aside: list[Container] = []

    def restart(self, replicas: Sequence[Container]) -> None:
        """Restart these replicas."""
        for number, replica in enumerate(replicas, start=1):
            self._run(replica, "restart", (replica.engine, "restart", replica.id))
            crashes.follow_engine(replica)
            if replica.is_of_compose:
                (started,) = engine.inspect(replica.engine, replica.id)
                self._await(replica, started, partial(self._does_any_work, replicas[number:]))

    def replace(self, copies: Sequence[Copy], injected: Callable[[Container], Collection[str]]) -> None:
        """Replace the originals of these copies, and complete what a kill has interrupted.

        ``injected`` returns the files that compose has copied into a container.
        """
        others = self._without_leftovers(engine.all_of(self._replicas[0].engine))
        originals = [copy.original for copy in copies]
        affected = _of_project(self._replicas[0], dependents([*self._set_aside, *originals], others))
        for unproven in (self._successors[each.id] for each in self._set_aside):
            if unproven.id not in (each.id for each in originals):
                health.await_start(unproven, self._resource, partial(self._does_any_work, originals))
        self._replace_replicas(copies, affected)
        self._replace_dependents(affected, injected)

    def replace_stopped(self, copies: Sequence[Copy]) -> None:
        """Replace replicas that do not run, so that a later start has the variables. Failures only warn."""
        others = engine.all_of(self._replicas[0].engine) if copies else []
        for copy in (each for each in copies if not dependents([each.original], others)):
            try:
                self._swap(copy, starts=False)
                self._remove(copy.original)
            except ReloadError as error:
                logger.warning(
                    "%s: a stopped replica keeps its old variables: %s", self._resource.name, error
                )

    def replace_by(
        self,
        compose: Callable[[Sequence[str]], None],
        injected: Callable[[Container], Collection[str]],
        stopped: Collection[Container] = (),
    ) -> None:
        """Let compose replace all replicas at once. It runs as the arguments of the command that it gets.

        The successors of the ``stopped`` replicas are stopped again.
        """
        lead = self._replicas[0]
        others = self._without_leftovers(engine.all_of(lead.engine))
        affected = _of_project(lead, dependents([*self._set_aside, *self._replicas], others))
        aside = " ".join(map(_name_aside, self._replicas))
        try:
            compose(("sh", "-c", _WITH_ORIGINALS_ASIDE, lead.engine, aside, _OLD) * lead.is_of_podman_compose)
        finally:
            try:
                self._follow_compose(affected, injected, [each.id for each in stopped])
            except ReloadError as error:  # A rollback would meet the same.
                logger.warning(
                    "%s: deploy what is tied to %s again: %s", self._resource.name, lead.name, error
                )

    def _follow_compose(
        self,
        affected: Sequence[Container],
        injected: Callable[[Container], Collection[str]],
        stopped: Collection[str],
    ) -> None:
        now = engine.all_of(self._replicas[0].engine)
        by_name = {each.name: each for each in now}
        self._set_aside += (each for each in self._replicas if _name_aside(each) in by_name)
        for old in self._replicas:
            if (new := by_name.get(old.name)) and new.id != old.id:
                self._succeed(old, new)
                if new.is_meant_to_run and old.id in stopped:  # compose starts all replicas.
                    self._run(new, "stop", (new.engine, "stop", new.id))
                self._tell_proxies(old, new)
        if self._successors:
            self._replace_dependents(affected, injected)

    def _replace_dependents(
        self, affected: Sequence[Container], injected: Callable[[Container], Collection[str]]
    ) -> None:
        """Tie these containers to the successors, and remove all originals."""
        for each in affected:
            self._swap(Copy(each, {}, self._successors, injected(each)), starts=each.is_meant_to_run)
        while self._set_aside:
            # podman removes no container that another requires.
            self._remove(
                next(each for each in self._set_aside if not any(o.needs(each) for o in self._set_aside))
            )

    def _replace_replicas(self, copies: Sequence[Copy], affected: Sequence[Container]) -> None:
        swapped: list[Container] = []
        try:
            for number, copy in enumerate(copies, start=1):
                original, rest = copy.original, [each.original for each in copies[number:]]
                is_worth_waiting: Callable[[], bool] = partial(self._does_any_work, rest)
                # A container in the original's namespaces cannot wait, and the copy may need it.
                if any(each.shares_a_namespace_of(original) for each in affected):
                    is_worth_waiting = bool
                elif affected and not rest:
                    is_worth_waiting = partial(bool, self._does_any_work([original]))
                started = self._swap(replace(copy, successors=self._successors), starts=True)
                swapped.append(original)
                self._await(original, started, is_worth_waiting)
                if not any(each.needs(original) for each in affected):
                    self._remove(swapped.pop())
        except AgentError:
            for original in reversed(swapped):
                self._swap_back(original, self._successors[original.id], starts=True)
                with contextlib.suppress(ReloadError):  # as in _swap_back
                    self._tell_proxies(original, engine.inspect(original.engine, original.id)[0])
                    for each in affected:
                        if each.pid and each.shares_a_namespace_of(original):
                            self._run(each, "restart", (each.engine, "restart", each.id))
            raise

    def _swap(self, copy: Copy, *, starts: bool) -> Container:
        """Put the copy in the place of its original, and return it."""
        old = copy.original
        new = copy.create(old.name + _NEW)
        aside = _name_aside(old)
        try:
            self._run(
                old, "replace", ("sh", "-c", _SWAP, old.engine, old.id, new.id, old.name, aside, "y" * starts)
            )
        except ReloadError:
            self._swap_back(old, new, starts=starts)
            raise
        self._set_aside.append(old)
        (new,) = engine.inspect(new.engine, new.id)
        self._succeed(old, new)
        return new

    def _succeed(self, old: Container, new: Container) -> None:
        earlier = [number for number, each in self._successors.items() if each.id == old.id]
        self._successors |= dict.fromkeys((old.id, *earlier), new)

    def _swap_back(self, old: Container, new: Container, *, starts: bool) -> None:
        with contextlib.suppress(ReloadError):  # The first error is the cause, and the rollback tries again.
            self._run(
                old, "restore", ("sh", "-c", _SWAP_BACK, old.engine, old.id, new.id, old.name, "y" * starts)
            )
        crashes.follow_engine(old)

    def _await(self, old: Container, new: Container, is_worth_waiting: Callable[[], bool]) -> None:
        health.await_start(new, self._resource, is_worth_waiting)
        self._tell_proxies(old, new)

    def _tell_proxies(self, old: Container, new: Container) -> None:
        """Reload the proxies of a replica that is back.

        They resolve names only at a reload, and nginx avoids one of several servers after its failure.
        """
        if old.addresses == new.addresses and len(self._replicas) == 1:
            return
        project, service = f"{COMPOSE}project", f"{COMPOSE}service"
        for each in engine.all_of(new.engine):
            is_peer = each.label(project) == new.label(project) and each.label(service) != new.label(service)
            is_peer = is_peer and not each.addresses.keys().isdisjoint(new.addresses)
            if is_peer and (master := signals.reloader(each, signals.PROGRAMS)):
                signals.send(*master, self._resource.reload.timeout_s)

    def _without_leftovers(self, containers: Sequence[Container]) -> list[Container]:
        """Remove the copies of an interrupted replacement, and take over its originals. Returns the rest."""
        by_name: Mapping[str, Container] = {each.name: each for each in containers}
        label, others = f"{COMPOSE}project", []
        for each in containers:
            is_own = each.label(label) == self._replicas[0].label(label)
            aside = _SET_ASIDE.fullmatch(each.name)
            if is_own and each.name.endswith(_NEW):
                self._run(each, "remove", (each.engine, "rm", "--force", each.id))
            elif is_own and aside and aside[1] in by_name:
                self._set_aside.append(each)
                self._successors[each.id] = by_name[aside[1]]
            elif is_own and aside:
                self._run(each, "rename", (each.engine, "rename", each.id, aside[1]))
            else:
                others.append(each)
        return others

    def _remove(self, old: Container) -> None:
        self._run(old, "remove", (old.engine, "rm", "--force", old.id))
        self._set_aside.remove(old)

    def _does_any_work(self, replicas: Sequence[Container]) -> bool:
        return any(not health.problem(each, self._resource) for each in replicas)

    def _run(self, container: Container, verb: str, words: Sequence[str]) -> None:
        timeout_s = self._resource.reload.timeout_s + (container.get("Config", "StopTimeout") or 0)
        result = privileged.run(words, timeout_s, is_logged=True)
        if not result.ok:
            shown = replace(result, output="") if self._resource.sensitive else result
            raise engine.error(
                f"reload: {container.engine} cannot {verb} {container.name}: {shown.ending(timeout_s)}",
                result.output,
            )
