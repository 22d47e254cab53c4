"""Which rollbacks still count, and the halts that follow from them. Pure."""

from __future__ import annotations

from etcd_agent.fleet.decision import Decision
from etcd_agent.fleet.definitions import may_differ, text_of
from etcd_agent.fleet.observed import Tally
from etcd_agent.fleet.records import By, Halt, Phase, Request, Result, rolled_back


def review(out: Decision) -> None:
    """Delete the failures of earlier versions, and set or end the group's halt by the others."""
    observed, progress = out.observed, out.progress
    # Without statuses, only agents of 0.1.0 may have the resource.
    if not observed.statuses or not (out.state.failures or out.halt):
        out.failures = dict(out.state.failures)
        return
    current = {observed.members[each].host: observed.statuses[each] for each in observed.current}
    wanted = {(each.change, text) for each in current.values() for text in ("", text_of(each.template))}
    newest = max((version.revision for version in observed.latest.values()), default=0)
    number = progress.number if progress.result in ("", Result.COMPLETED) else 0
    for host, failure in out.state.failures.items():
        if status := current.get(host):
            is_open = failure.change == status.change and not may_differ(
                failure.template or status.template, status.template
            )
        else:
            is_open = 0 < number == failure.rollout or (failure.change, text_of(failure.template)) in wanted
            is_open = is_open or (not failure.template and failure.revision > newest)
        if is_open:
            out.failures[host] = failure
        else:
            out.write("failed", host, is_guarded=True)
    is_too_many = len(out.failures) > out.policy.max_failures
    if out.halt is None and is_too_many:
        last = max(out.failures.values(), key=lambda each: each.at)
        members = [name for name in observed.statuses if observed.members[name].host == last.host]
        tops = tuple(sorted(observed.tops(members or list(observed.statuses)[:1])))
        out.halt = Halt(
            By.AGENT, last.host, out.resource, last.revision, last.change, tops, last.error, last.at
        )
        out.write("halt", document=out.halt, is_guarded=True)
    elif _has_halted_group(out) and not is_too_many:
        out.write("halt", is_guarded=True)  # it holds until the deletion is seen


def _has_halted_group(out: Decision) -> bool:
    return out.halt is not None and (out.halt.by, out.halt.resource) == (By.AGENT, out.resource)


def hold(out: Decision, tally: Tally) -> bool:
    """Whether failures or a halt keep all hosts from taking the change. If so, it says why."""
    observed, progress, halt = out.observed, out.progress, out.halt
    is_trial = progress.stage < progress.stages - 1 and (progress.stage == 0 or not tally.tested)
    has_failed = _has_halted_group(out) or (out.failures and (is_trial or not (tally.left or tally.tested)))
    if has_failed and not (halt and halt.by != By.AGENT):
        last = max(out.failures.values(), key=lambda each: each.at, default=halt)
        assert last is not None
        if out.policy.on_failure == "undo" and out.state.last_good:
            out.write("undo", document=Request(progress.number, by="on_failure"), is_guarded=True)
        # A host that has restarted during this change would otherwise stay with its untested files.
        baking = {name for name, each in observed.exposures.items() if each.is_baking}
        out.sent_back = baking.intersection([*tally.ready, *tally.pending, *tally.refusing])
        out.report(Phase.HALTED, f"{rolled_back(last)}: {last.error}", out.command("undo"))
        out.reason = rolled_back(last)
    elif halt is not None:
        out.report(Phase.HALTED, halt.reason, f"etcd-py-agent rollout resume {out.group.paths.group}")
        out.reason = halt.reason
    return bool(out.reason)
