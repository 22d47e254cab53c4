"""What the steps do differently for urgent keys: restarts in turn, and a way back that keeps these keys."""

from __future__ import annotations

import contextlib
import re
from collections.abc import Sequence
from dataclasses import replace

from etcd_agent.apply.carry_out.work import Work
from etcd_agent.apply.files.plan import Plan
from etcd_agent.disk.generations import Generation
from etcd_agent.disk.manifest import Content
from etcd_agent.errors import AgentError
from etcd_agent.model.definitions import listed_patterns
from etcd_agent.model.results import WAITING, FileState, PassOutcome
from etcd_agent.process import workers
from etcd_fleet.protocol.subtrees import is_urgent

_WORD = re.compile(rb"[\w.-]+")


def await_turn(
    work: Work, plan: Plan, changed_keys: Sequence[str], *, moves_readers: bool
) -> PassOutcome | None:
    """Take a slot for a restart while the old value works. Returns the pass's outcome if none is free."""
    urgent, listed = work.urgent, listed_patterns(work.resource)
    if urgent is None or urgent.take_turn is None or all(is_urgent(key, listed) for key in changed_keys):
        return None
    if not _needs_restart(work) or not _does_old_value_work(work, plan, moves_readers=moves_readers):
        return None
    return take_turn(work, plan.target.revision)


def take_turn(work: Work, revision: int) -> PassOutcome | None:
    """Take a slot in a pass for urgent keys, which has none. Returns the pass's outcome if none is free."""
    if work.urgent is None or work.urgent.take_turn is None:
        return None
    with workers.idle():
        notice = work.urgent.take_turn()
    work.urgent.has_taken_turn = notice is None
    return notice and PassOutcome(WAITING, revision, detail=notice.text, wait_reason=notice.reason)


def _needs_restart(work: Work) -> bool:
    """Whether new files are known to restart the service."""
    resource, command = work.resource, work.resource.reload.cmd
    if resource.asks_for_restart:
        return True
    if not (resource.reload.unit or resource.reload.container) and "systemctl" not in str(command):
        return False
    return not all(state.can_reload for state in work.inspector.states(work.state.manifest().current))


def _does_old_value_work(work: Work, plan: Plan, *, moves_readers: bool) -> bool:
    """Whether the plan only extends or shortens a list, or moves readers, and the service works without that.

    A writer's server is not tried: a former primary may still answer, or keep a probe waiting. A health check
    may not notice a lost server, so without a probe, neither a loss nor the change after it waits.
    """
    pairs = [(_words(action.before), _words(action.after)) for action in plan.actions]
    only_adds = all(_is_subsequence(old, new) for old, new in pairs)
    only_removes = all(_is_subsequence(new, old) for old, new in pairs)
    follows_loss, work.memory.has_lost_value = work.memory.has_lost_value, only_removes
    current = work.state.manifest().on_disk
    if work.prober is None:
        may_wait = only_adds and not follows_loss
    else:
        may_wait = any((only_adds, only_removes, moves_readers)) and work.prober.does_work(
            current, instead_of=plan.target
        )
    is_running = may_wait and all(state.is_running for state in work.inspector.states(current))
    return is_running and not work.inspector.failing(current)


def _words(state: FileState | None) -> list[bytes]:
    return _WORD.findall(state.content) if state else []


def _is_subsequence(part: Sequence[bytes], whole: Sequence[bytes]) -> bool:
    rest = iter(whole)
    return all(word in rest for word in part)


def with_present_urgent_keys(work: Work, generation: Generation, failed: Content | None) -> Generation:
    """Return the generation with files from its own settings and the present urgent keys.

    It stays as it is if those cannot be rendered, are refused, or are the ``failed`` files themselves.
    A key in ``rollout.urgent`` may be a person's mistake, so it stays only if the service has worked with it.
    """
    urgent = work.urgent
    was_healthy = failed is None or failed.hash == work.memory.healthy_hash
    for takes_listed in (True, False) if was_healthy else (False,):
        version = urgent.brought_up_to_date(generation.content, takes_listed=takes_listed) if urgent else None
        if urgent is None or version is None:
            break
        with contextlib.suppress(AgentError):
            resource, snapshot = urgent.inputs_for(version)
            plan = urgent.plan(resource, snapshot)
            if plan.target.hash == generation.content.hash:
                break
            if not plan.actions and (takes_listed or failed is not None):
                continue
            work.checker.check_plan(resource, plan, snapshot, work.state.stage)
            if work.prober is not None:
                work.prober.note_targets(work.prober.compare(plan, snapshot))
            urgent.saved.note(plan.target, version)
            urgent.saved.keep(plan.target)
            return replace(generation, content=plan.target, states=_states_after(work, generation, plan))
    return generation


def _states_after(work: Work, generation: Generation, plan: Plan) -> dict[str, FileState | None]:
    """Return the generation's files, with the planned files in place of those that the agent had written."""
    states = {**generation.states, **dict.fromkeys(generation.content.files)}
    states |= {file.dest: work.files.read(file.dest) for file in plan.files}
    return states | {
        action.dest: action.after for action in plan.actions if action.after or action.dest not in states
    }
