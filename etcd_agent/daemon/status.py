"""The agent's status: one immutable value, as JSON in the state directory and as one ASCII line.

``etcd-py-agent status`` asks the running agent, and reads the file ``status.json`` only if there is none.
systemd shows the line. Neither contains a value from the store.
"""

from __future__ import annotations

import contextlib
import json
import logging
import os
import time
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, replace
from functools import lru_cache
from typing import Any

from etcd_agent.errors import FilesError
from etcd_agent.model.fields import fields_of
from etcd_agent.model.protection import Protection
from etcd_agent.model.results import ResourceStatus, State
from etcd_common.display import printable
from etcd_common.display.columns import padded
from etcd_fleet.protocol.reports import held_of

logger = logging.getLogger(__name__)

_ASK_LIMIT_S = 10.0
_RETRY_S = 5.0
_LEAST_GAP_S = 0.05
_HEARTBEAT_S = 1.0
"""The file waits so long for the passes after a leased write, since most of those change nothing."""
_GAP_FOR_EACH_S = 0.001  # a long file is written less often, because it delays the syncs of passes


@dataclass(frozen=True, slots=True)
class AgentStatus:
    """The state of the agent and its resources at one moment.

    ``store_error`` is "" while the store answers; ``started`` and ``written`` are in seconds since the epoch
    (Unix time).
    """

    pid: int
    config: str
    started: float
    written: float
    nodes: tuple[str, ...]
    revision: int
    store_error: str
    stopping: bool
    ready: bool
    cluster_id: int
    services: Mapping[str, str]
    resources: tuple[ResourceStatus, ...]
    is_store_replaced: bool = False
    """The agent refuses the store's keys until ``accept-cluster``."""
    reload_error: str = ""
    """Why the last reload of the configuration was refused; the agent runs with the one before."""

    @property
    def degraded(self) -> bool:
        return bool(self.store_error or self.reload_error) or any(
            each.state in (State.FAILED, State.ROLLED_BACK, State.WAITING_PROBE) or each.reload_pending
            for each in self.resources
        )


def summary(status: AgentStatus) -> str:
    """The line for systemd's STATUS=: "rev 4711, 3/3 applied, watching", with problems first."""
    applied = sum(each.state is State.APPLIED for each in status.resources)
    parts = [f"rev {status.revision}", f"{applied}/{len(status.resources)} applied"]
    for state in (State.FAILED, State.ROLLED_BACK, State.WAITING_PROBE, State.NOT_RUNNING):
        names = [each.name for each in status.resources if each.state is state]
        if names:
            parts.append(f"{state.lower().replace('_', ' ')}: {', '.join(names[:5])}")
    for resource in [resource for resource in status.resources if _waits_for_others(resource)][:5]:
        parts.append(f"the files of {resource.name} wait ({resource.waiting})")
    if status.reload_error:
        parts.append(f"reload refused ({status.reload_error})")
    parts.append("store unreachable" if status.store_error else "watching")
    text = ", ".join(parts)
    return f"stopping: {text}" if status.stopping else f"degraded: {text}" if status.degraded else text


def _waits_for_others(resource: ResourceStatus) -> bool:
    """Whether the resource waits for its group, a trigger or another resource, and not just for a time."""
    is_open = resource.state in (State.WAITING_SLOT, State.PENDING, State.UNKNOWN)
    return is_open and bool(resource.waiting) and not resource.due_at


def status_path(state_dir: str) -> str:
    return f"{state_dir}/status.json"


def write_status(state_dir: str, status: AgentStatus) -> None:
    """Replace the file atomically. It is not synced, because it can be made again."""
    path = status_path(state_dir)
    temporary = f"{path}.new"
    with open(temporary, "w", encoding="utf-8") as file:
        head = json.dumps({name: value for name, value in fields_of(status).items() if name != "resources"})
        lines = ",\n".join(map(_line, status.resources))
        file.write(f'{head[:-1]}, "resources": [\n{lines}\n]}}\n')
    os.replace(temporary, path)


@lru_cache(maxsize=4096)
def _line(status: ResourceStatus) -> str:
    """Cached: few of many resources change between two writes, and passes wait for the interpreter."""
    return json.dumps(status, default=fields_of)


def read_status(state_dir: str) -> AgentStatus:
    """The last status that the agent of this state directory wrote.

    Raises FilesError if it cannot be read.
    """
    path = status_path(state_dir)
    try:
        with open(path, encoding="utf-8") as file:
            return _parse(json.load(file))
    except OSError as error:
        raise FilesError(f"{path}: {error.strerror}: has the agent run with this state_dir?") from error
    except (ValueError, KeyError, TypeError) as error:
        raise FilesError(f"{path}: not a status file: {error}") from error


def present_status(state_dir: str) -> AgentStatus:
    """The status from the running agent itself: its file may be old, as on a full disk.

    Raises FilesError if it does not answer.
    """
    from etcd_agent.daemon import control_client  # slow to import

    try:
        return _parse(control_client.present_status(state_dir, _ASK_LIMIT_S))
    except (ValueError, KeyError, TypeError) as error:
        raise FilesError(f"the answer of the running agent is not a status: {error}") from error


def _parse(document: Mapping[str, Any]) -> AgentStatus:
    resources = tuple(map(_parse_resource, document["resources"]))
    return AgentStatus(**{**document, "resources": resources, "nodes": tuple(document["nodes"])})


def _parse_resource(document: Mapping[str, Any]) -> ResourceStatus:
    fields = dict(document)
    fields |= {name: tuple(document.get(name, ())) for name in ("drift", "warnings", "failing_checks")}
    fields |= {name: State(document[name]) for name in ("state", "other_parts") if document.get(name)}
    fields["held"] = tuple(held_of(document))
    if document.get("protection"):
        fields["protection"] = Protection.of(document["protection"])
    return ResourceStatus(**fields)


def report(status: AgentStatus, *, alive: bool, now: float) -> Iterable[str]:
    """Lines of ``etcd-py-agent status`` for a person."""
    running = f"running, pid {status.pid}" if alive else "NOT running; this is what it wrote last"
    yield f"agent      {running}, since {_time(status.started)}"
    yield f"store      {', '.join(status.nodes)}: " + (
        f"AWAY: {status.store_error}" if status.store_error else f"revision {status.revision}"
    )
    if status.reload_error:
        yield f"config     reload REFUSED, the old configuration stays: {status.reload_error}"
    for name, state in status.services.items():
        yield f"service    {name}: {state}"
    for each in status.resources:
        pending = ", reload pending" if each.reload_pending else ""
        if each.waiting and not any(part.cause and part.cause in each.waiting for part in each.held):
            left = f", {max(0.0, each.due_at - now):.1f} s left" if each.due_at else ""
            pending += f", {each.waiting}{left}"
        lasted = f"for {now - each.since:.0f} s"
        name = padded(printable(each.name), 10)
        yield f"{name} {each.state} at revision {each.revision}{pending}, {lasted}"
        for dest in each.drift:
            yield f"           changed externally: {dest}"
        for warning in each.warnings:
            yield f"           warning: {warning}"
        yield from (f"           {line}" for line in _problem_lines(each))
        if each.protection is not None:
            yield from (f"           {line}" for line in _protection_lines(each.protection, now))


def _problem_lines(status: ResourceStatus) -> Iterable[str]:
    """Yield each held write and any other error, with the command to run."""
    # A forced apply would also bring back each part that was rolled back.
    may_force = {status.state, *(part.state for part in status.held)} == {State.WAITING_PROBE}
    if status.held:
        from etcd_fleet.operator.problems import reported_problems  # Slow to import, and seldom needed.

        for problem in reported_problems(status.name, status.name, (part.as_part() for part in status.held)):
            yield printable(str(problem))
            yield from () if may_force else [f"next: {printable(problem.advice)}"]
    if status.error not in status.held_text:
        yield status.error
    if may_force:
        yield f"if that is meant: etcd-py-agent apply --force {printable(status.name)}"


def _protection_lines(protection: Protection, now: float) -> Iterable[str]:
    yield str(protection)
    yield from (f"not tested: {printable(text)}" for text in protection.untried)
    for each in protection.certificates:
        if now >= each.overdue:
            verb = "expired" if now > each.expires else "expires"
            yield f"warning: the certificate in {printable(each.file)} {verb} at {_time(each.expires)}"


def _time(seconds: float) -> str:
    return time.strftime("%Y-%m-%dT%H:%M:%S%z", time.localtime(seconds))


class StatusFile:
    """Writes the status after changes, but limits the rate: with a thousand resources the file is long.

    Programs write keys all day. The revisions and counts that this changes wait for other news.
    """

    def __init__(self, state_dir: str) -> None:
        self._state_dir = state_dir
        self._news = True
        self._written_at = float("-inf")
        self._gap_s = 0.0
        self._is_failing = False
        self._written: AgentStatus | None = None
        """The file's status without its counters; None if the next status must be written in any case."""
        self._waits_until: float | None = None

    def touch(self, *, may_be_routine: bool = False) -> None:
        """Note that the status has changed. ``may_be_routine``: perhaps only in its counters."""
        self._news = True
        if not may_be_routine:
            self._written = self._waits_until = None

    def await_passes(self, now: float) -> None:
        """Note a leased write. The states through which its passes go are not worth a write."""
        if self._waits_until is None and self._written is not None:
            self._waits_until = now + _HEARTBEAT_S

    def due_in_s(self, now: float) -> float:
        """Seconds until the next write; infinite without a change. ``now`` is monotonic."""
        due_at = max(self._written_at + self._gap_s, self._waits_until or float("-inf"))
        return due_at - now if self._news else float("inf")

    def end_wait(self) -> None:
        """Note that no pass is running."""
        self._waits_until = None

    def write(self, status: AgentStatus, now: float) -> None:
        """Write the file if it has news. If that fails, the old file is removed, and it is tried again."""
        self._written_at, self._waits_until = now, None
        self._gap_s = max(_LEAST_GAP_S, _GAP_FOR_EACH_S * len(status.resources))
        written, self._written = self._written, _without_counters(status)
        try:
            if written != self._written:
                write_status(self._state_dir, status)
        except OSError as error:
            if not self._is_failing:
                logger.warning("status.json cannot be written: %s", error.strerror)
            with contextlib.suppress(OSError):
                os.unlink(status_path(self._state_dir))
            self._is_failing, self._gap_s, self._written = True, _RETRY_S, None
        else:
            self._is_failing = False
        self._news = self._is_failing


def _without_counters(status: AgentStatus) -> AgentStatus:
    """Return the status without what each pass changes."""
    return replace(status, written=0.0, revision=0, resources=tuple(map(_at_any_pass, status.resources)))


@lru_cache(maxsize=4096)
def _at_any_pass(status: ResourceStatus) -> ResourceStatus:
    """Cached like ``_line``."""
    return replace(status, revision=0, since=0.0, passes=0)
