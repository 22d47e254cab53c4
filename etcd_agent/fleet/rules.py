"""Decides how the rollout of one resource goes on. Pure.

Each decision follows from the group's keys and the grants that are out, so any host can take over at any
moment. docs/adr/0028-rollouts.md gives the reasons for the rules.
"""

from __future__ import annotations

from dataclasses import replace

from etcd_agent.fleet import acceptance, failures, grants, undo
from etcd_agent.fleet.decision import Context, Decision
from etcd_agent.fleet.definitions import may_differ, text_of
from etcd_agent.fleet.group import RESTORED, Group
from etcd_agent.fleet.observed import Tally
from etcd_agent.fleet.records import MOST_NAMES, HostState, Phase, Progress, Result, Version
from etcd_agent.fleet.stages import NAMED, AbsentCanary, Stage, size_of, stages_of
from etcd_agent.fleet.subtrees import subtree_of

DEPLOYMENT_S = 60.0
"""So long a rollout waits for a new template to be deployed on further hosts."""


def decide(group: Group, resource: str, context: Context) -> Decision:
    out = Decision(group, resource, context)
    if out.progress.is_open and out.progress.inherited is None and out.observed.statuses:
        _inherit(out)
    for member, exposure in out.observed.exposures.items() - out.state.exposures.items():
        out.write("exposed", member, document=exposure)
    # Both change the last good state or the exposed set, which the next decision must see first.
    if not undo.begin(out) and not undo.end(out):
        _follow_changes(out)
        failures.review(out)
        if out.progress.is_open:
            _advance(out)
        if out.progress.is_open or not out.state.progress.is_open:
            acceptance.accept_without_rollout(out)
        grants.answer(out)
        _list_lagging_hosts(out)
    _tidy(out)
    if out.progress != out.state.progress:
        out.write("state", document=out.progress)
    return out


def _inherit(out: Decision) -> None:
    """Take over a rollout of 0.2.0, which counted only the living hosts that had the change.

    If some were missing, they may fill the stage. Each records its exposure when it returns.
    """
    progress, stages = out.progress, stages_of(out.policy)
    full = size_of(stages[min(progress.stage, len(stages) - 1)], progress.followers)
    inherited = progress.done if progress.hosts >= progress.followers else max(progress.done, full)
    out.update(inherited=inherited, stage_hosts=progress.followers, known_hosts=progress.followers)


def _follow_changes(out: Decision) -> None:
    """Begin a rollout when a host needs one, and anew when an exposed host needs a further change."""
    observed, before = out.observed, out.progress
    asking = [member for member in observed.statuses if observed.wants_change(member)]
    exposed = observed.exposures.keys() & observed.statuses.keys()
    templates = tuple(sorted({*map(text_of, observed.new_templates.values())})[:MOST_NAMES])
    # One that has not seen the end of the rollout yet asks for what is now the last good state.
    is_renamed = observed.exposures and not before.number
    is_needed = exposed or is_renamed or any(not observed.is_catching_up(member) for member in asking)
    if before.is_undone if before.is_open else not is_needed:
        return
    if not before.is_open or _is_replaced(out, asking, templates):
        _begin(out, asking)
    elif not exposed <= observed.current or not (exposed or asking):
        return  # they will show whether the newer keys change a file
    keys = {*out.progress.keys, *(key for member in asking for key in observed.statuses[member].keys)}
    out.update(keys=tuple(sorted(keys)[:MOST_NAMES]), targets=observed.targets)
    out.update(has_all_keys=out.progress.has_all_keys and len(keys) < MOST_NAMES and not observed.old)
    out.update(templates=templates or out.progress.templates)


def _is_replaced(out: Decision, asking: list[str], templates: tuple[str, ...]) -> bool:
    observed, progress, exposures = out.observed, out.progress, out.observed.exposures
    if exposures.keys().isdisjoint(observed.statuses):
        names = (
            (progress.targets.get(key, Version()).name, each.name) for key, each in observed.targets.items()
        )
        has_new_templates = progress.stage > 0 and not {*templates} <= {*progress.templates}
        return bool(asking) and (has_new_templates or any(old != new for old, new in names))
    pairs = ((exposures[each], observed.statuses[each]) for each in exposures.keys() & asking)
    return any(
        had.rollout == progress.number
        and (had.change != now.change or may_differ(had.template, now.template))
        for had, now in pairs
    )


def _begin(out: Decision, asking: list[str]) -> None:
    observed, before = out.observed, out.progress
    subtrees = (pair for member in asking for pair in observed.statuses[member].subtrees.items())
    accepted = {top: each[0].revision for top, each in out.state.last_good.items()}
    writes = (
        (each.since, key) for key, each in subtrees if each.since > accepted.get(subtree_of(key).top, 0)
    )
    since, key = max((write for write in writes if write[1] in observed.targets), default=(0, ""))
    author, note = out.context.author(subtree_of(key).top, since) if since else ("", "")
    revision, known_hosts = since or out.group.revision, before.known_hosts
    if not before.number:  # the new resource file may still be on its way to the other hosts
        known_hosts = max(
            len(out.group.members), *(each.progress.known_hosts for each in out.group.resources.values())
        )
    if before.is_open:
        out.end(Result.REPLACED)
    out.progress = Progress(
        out.resource, before.number + 1, revision=revision, author=author, note=note, started=out.context.now,
        revisions=(*(before.revisions if before.is_open else ()), revision)[-MOST_NAMES:],
        inherited=before.inherited if before.is_open else 0, known_hosts=known_hosts,
        stage_hosts=before.stage_hosts if before.is_open else 0, copies=out.policy.last_good_prefix,
        has_all_keys=True,
    )  # fmt: skip


def _advance(out: Decision) -> None:
    """Set the state of an open rollout, and admit hosts to its stage."""
    observed, policy = out.observed, out.policy
    stalled_s = out.context.stalled_s if out.progress.number == out.state.progress.number else 0.0
    if _abandon(out, stalled_s) or undo.hold(out):
        return
    tally = _count(out, stalled_s)
    out.sent_back = {each for each in tally.refusing if observed.keeps_untested_files(each)}
    if failures.hold(out, tally) or _promote(out, tally):
        return
    pauses = out.progress.keys or not out.progress.templates or policy.pause_templates
    has_more = tally.left or len(observed.statuses) < out.progress.known_hosts
    while (stage := _stage(out, tally)).is_over and has_more and not (stage.wave.pause and pauses):
        out.update(stage=out.progress.stage + 1, stage_hosts=len(observed.statuses))
    obstacle, at_fault = stage.obstacle()
    if not (tally.left or obstacle or (has_more and stage.is_over)):
        if acceptance.finish(out, tally):
            return
        obstacle = acceptance.UNTESTED
    # A host that has restarted during its change goes on with it.
    baking = {
        name
        for name, each in observed.exposures.items()
        if each.is_baking and each.rollout == out.progress.number
    }
    out.admitted = [each for each in tally.ready if each in baking]
    out.admitted += stage.admitted if not obstacle or stage.wave is NAMED else []
    canary = f"canary: {', '.join(policy.canary[:3]) or 'another host goes first'}"
    out.reason = canary if stage.is_canary else "wave: other hosts go first"
    limit_s = policy.deadline_s + policy.longest_bake_s
    if obstacle:
        can_go_on = tally.ready or (tally.tested and obstacle != acceptance.UNTESTED)
        can_go_on = can_go_on and (tally.tested or not tally.refusing)
        out.report(Phase.BLOCKED, obstacle, out.command("promote" if can_go_on else "undo"), at_fault)
        out.reason = f"blocked: {obstacle}"
    elif stage.is_over:
        out.report(Phase.PAUSED, f"{stage.title} is done", out.command("promote"))
        out.reason = f"paused after {stage.title}"
    else:
        out.report(Phase.IN_PROGRESS, stage.title, waiting=stage.waiting)
        if stalled_s > limit_s and out.progress.mark == out.state.progress.mark:
            reason = f"no progress for {limit_s:g} s in {stage.title}"
            out.report(Phase.BLOCKED, reason, out.command("promote"), stage.waiting)


def _abandon(out: Decision, stalled_s: float) -> bool:
    """End the rollout of a resource that no host has any longer, unless an exposed host is dead."""
    observed = out.observed
    if observed.statuses or not observed.exposures.keys() <= observed.members.keys():
        return False
    if observed.exposures:
        is_over = stalled_s > DEPLOYMENT_S
    else:
        is_over = stalled_s > out.policy.deadline_s and not out.failures
    if is_over:
        out.end(Result.ABANDONED, "no living host has this resource")
    return is_over


def _count(out: Decision, stalled_s: float) -> Tally:
    observed, policy, progress, stages = out.observed, out.policy, out.progress, len(stages_of(out.policy))
    deployment_s = min(DEPLOYMENT_S, policy.deadline_s / 2) + policy.longest_bake_s
    is_deploying = progress.state == Phase.PAUSED or stalled_s < deployment_s
    tally = observed.tally(out.failures, observed.awaits_template() if is_deploying else (), progress.number)
    out.update(
        stage=min(progress.stage, stages - 1),
        stages=stages,
        stage_hosts=progress.stage_hosts or len(observed.statuses),
        hosts=tally.hosts,
        done=len(tally.tested),
        followers=max(progress.followers, tally.followers),
        known_hosts=max(progress.known_hosts, len(observed.statuses)),
        exposed=observed.hosts(observed.exposures),
        dead=observed.hosts(observed.exposures.keys() - observed.statuses.keys()),
        failed=tuple(sorted([*tally.failed, *observed.hosts(tally.refusing)])[:MOST_NAMES]),
    )
    return tally


def _stage(out: Decision, tally: Tally) -> Stage:
    absent = {}
    if out.policy.canary and out.progress.stage == 0:
        hosts = {member.host for member in out.group.members.values()}
        out.canaries = tuple(host for host in out.policy.canary if host not in hosts)
        for host in out.canaries:
            canary = out.context.absent.get(host, AbsentCanary())
            if state := canary.state(out.resource, out.observed.targets):
                absent[host] = state
    return Stage(out.observed, tally, out.progress, out.context.granted, absent, out.context.exposed)


def _promote(out: Decision, tally: Tally) -> bool:
    """Carry out a promotion. Returns whether that has ended the rollout."""
    request, progress, last = out.state.promotion, out.progress, out.progress.stages - 1
    is_for_stage = request and (request.to_all or request.stage == progress.stage)
    if not request or request.rollout != progress.number or not is_for_stage:
        return False
    for member in tally.lost:
        out.write("exposed", member, document=replace(out.observed.exposures[member], is_baking=False))
    tally.lost = []
    stage = last if request.to_all else min(progress.stage + 1, last)
    out.update(stage=stage, stage_hosts=len(out.observed.statuses), followers=tally.followers, known_hosts=0)
    is_stuck = progress.state == Phase.BLOCKED and not tally.ready and not tally.changing
    return is_stuck and (progress.stage == last or not tally.left) and acceptance.finish(out, tally)


def _list_lagging_hosts(out: Decision) -> None:
    """An ended rollout names the hosts that lack its version, until they have it."""
    observed, progress = out.observed, out.progress
    if progress.is_open or not progress.number:
        return
    statuses = observed.statuses.items()
    left = {
        name: each for name, each in statuses if each.state != HostState.DONE or name not in observed.current
    }
    hosts = {observed.members[member].host for member in left}
    refusing = [
        name for name, each in left.items() if each.state == HostState.REFUSED or each.error == RESTORED
    ]
    failed = {host for host in progress.failed if host in hosts or host in out.failures}
    failed.update(observed.hosts(refusing))
    reason = progress.reason if failed or not progress.failed else ""
    if refusing and not progress.failed:
        reason = f"not all hosts have the keys: {left[min(refusing)].error}"
    ready = (name for name, each in left.items() if each.state == HostState.READY)
    waiting = observed.hosts(each for each in ready if observed.members[each].host not in out.failures)
    out.update(reason=reason, failed=tuple(sorted(failed)[:MOST_NAMES]), waiting=waiting)
    if progress.dead:
        living = {observed.members[member].host for member in observed.statuses}
        out.update(dead=tuple(host for host in progress.dead if host not in living))


def _tidy(out: Decision) -> None:
    """Delete the requests that are used or outdated, and what dead hosts have left of ended rollouts."""
    state, progress = out.state, out.progress
    if state.promotion is not None:
        out.write("promote", is_guarded=True)
    is_renewed = out.group.paths.key("undo", out.resource) in out.writes
    if state.undo is not None and not (progress.is_open and progress.is_undone) and not is_renewed:
        out.write("undo", is_guarded=True)
    for member in state.attempts.keys() - out.observed.old:
        out.write("attempt", member, is_guarded=True)
    if not progress.is_open:
        out.clear_exposures(state.exposures.keys() - state.statuses.keys())
