"""The status of hosts and rollouts for the page: what `fleet` and `rollout status` show."""

from __future__ import annotations

import shlex
import time
from collections.abc import Iterator, Sequence

from etcd_ctl.cluster.examination import agents_of
from etcd_ctl.cluster.findings import findings_of_hosts
from etcd_ctl.cluster.observed import Cluster
from etcd_ctl.console.asking import Document, Question
from etcd_ctl.console.health import finding_documents
from etcd_ctl.console.records import (
    change_documents,
    part_names,
    read_groups,
    read_hosts,
    read_records,
    rollout_document,
)
from etcd_ctl.console.returned import WAITING, Returned, is_behind, is_returned, read_returned
from etcd_ctl.console.situations import Situation, is_stopped, situations_of, without_errors
from etcd_fleet.operator.actions import promotable
from etcd_fleet.operator.status import (
    GroupView,
    all_held,
    rollout_behind_halt,
    shared_names,
    template_remarks,
    view_of,
)
from etcd_fleet.protocol.advice import advice_for
from etcd_fleet.protocol.codes import Reason, RolloutPhase, RolloutResult, State
from etcd_fleet.protocol.paths import Paths
from etcd_fleet.protocol.policy import EVERY_HOST, stages_of
from etcd_fleet.protocol.progress import Progress
from etcd_fleet.protocol.reports import HostReports, held_of, is_only_held, warnings_of
from etcd_fleet.state.group import Group
from etcd_fleet.views import policies

_SHOWN_INCIDENTS = 10
_ORDER = (RolloutPhase.HALTED, RolloutPhase.BLOCKED, RolloutPhase.PAUSED, RolloutPhase.IN_PROGRESS)


def answer_fleet(question: Question) -> Document:
    """Return the data for the console's fleet page: the hosts, the rollout groups, and the
    problems that need an operator.

    If the request names a `group`, the result's `groups` and `situations` (the problems) cover
    only that group.
    """
    hosts, groups = read_hosts(question), read_groups(question)
    without_records = {host.group for host in hosts} - {"", *(group.paths.group for group in groups)}
    for group in groups:
        for kv in read_records(question, group.paths, _further_kinds(group, hosts)):
            group.take(kv)
    groups += [Group(Paths(question.rollout_prefix, name)) for name in sorted(without_records)]
    cluster = Cluster((), time.time(), agents=agents_of(hosts))
    found = finding_documents(findings_of_hosts(cluster, groups))
    returned = read_returned(question, groups)
    chosen = question.fields.get("group")
    groups = [group for group in groups if chosen in (None, group.paths.group)]
    situations = situations_of(groups, [host for host in hosts if chosen in (None, host.group)])
    return {
        "situations": [_situation(question, each) for each in situations],
        "findings": found,
        "groups": [_group(question, view_of(group, hosts, 0), hosts, situations) for group in groups],
        "hosts": [_host(host, returned) for host in hosts],
    }


def _further_kinds(group: Group, hosts: Sequence[HostReports]) -> list[str]:
    """Return the kinds of a rollout group's records that must be read, besides the summary, to
    display the group.

    The kind "good", which agents of an earlier release have written, is included if any host is down. The
    kind "exposed", which tells which hosts have tried a change, is included if a host holds a slot.
    """
    wanted = {"good": not all(host.is_alive for host in hosts), "exposed": bool(group.slots)}
    return [kind for kind, is_wanted in wanted.items() if is_wanted]


# --- hosts; any host may write anything, so each field of a report is converted ---


def _list(field: object) -> list[object]:
    return field if isinstance(field, list) else []


def _number(field: object) -> float:
    return field if isinstance(field, int | float) and 0 <= field < 2**53 else 0


def _host(host: HostReports, returned: Returned) -> Document:
    about = host.about or {}
    return {
        "name": host.name,
        "group": host.group,
        "isAlive": host.is_alive,
        "isCanary": about.get("canary") is True,
        "hasRefusedReload": host.has_refused_reload,
        "isBehind": is_behind(host, returned),
        "offers": [_offer(each) for each in _list(about.get("services")) if isinstance(each, dict)],
        "resources": [_resource(host, name, returned) for name in host.resources],
    }


def _offer(service: Document) -> Document:
    passing = service.get("passing")
    return {name: str(service.get(name, "")) for name in ("key", "address")} | {
        "checks": list(map(str, _list(service.get("checks")))),
        "passing": passing if isinstance(passing, bool) else None,
    }


def _resource(host: HostReports, name: str, returned: Returned) -> Document:
    report = host.resources[name]
    state, held = str(report.get("state") or State.UNKNOWN), held_of(report)
    return {
        "name": name,
        "state": state,
        "isReturned": is_returned(host, name, returned),
        "revision": returned.get((host.name, name), _number(report.get("revision"))),
        "hash": str(report.get("hash", ""))[:8],
        "sinceS": _number(report.get("since")),
        "error": "" if is_only_held(report) else str(report.get("error") or ""),
        "reloadPending": report.get("reload_pending") is True,
        "drift": list(map(str, _list(report.get("drift")))),
        "warnings": warnings_of(report),
        "held": part_names(part.name for part in held) if held else None,
    }


# --- groups ---


def _situation(question: Question, situation: Situation) -> Document:
    fields = ("kind", "cause", "group", "resource", "hosts", "remedy", "running")
    return {name: getattr(situation, name) for name in fields} | {
        "rollout": situation.rollout and rollout_document(question, situation.rollout),
        "parts": part_names(situation.parts),
        "changes": change_documents(question, situation.changes),
        "behind": change_documents(question, situation.behind),
        "oldValueFails": situation.old_value_fails,
        "next": advice_for("etcd-pyctl", situation.next),
    }


def _group(
    question: Question, view: GroupView, all_hosts: Sequence[HostReports], situations: Sequence[Situation]
) -> Document:
    group, name, halt = view.group, view.group.paths.group, view.group.halt
    own = [each for each in situations if each.group == name]
    stopped = list(view.stopped)
    done, total = sum(host.well for host in view.hosts), len(view.hosts) + len(stopped)
    remarks = list(template_remarks(group))
    is_outdated = done < total or bool(remarks or shared_names(group, {host.name for host in all_hosts}))
    rollouts = sorted(view.rollouts, key=lambda each: (*_ORDER, each.state).index(each.state))
    return {
        "name": name,
        "top": group.paths.top,
        "state": _state(view, total, is_outdated=is_outdated),
        # Hosts that rightly keep the last good state are neither up to date nor behind.
        "progress": None if any(all_held(group)) or any(map(_holds_back, rollouts)) else (done, total),
        "policy": group.policy and policies.summary(policies.held_texts(group.policy)),
        "policyBy": group.policy and group.policy.by,
        "stopped": stopped,
        "remarks": remarks,
        "halt": halt and {"host": halt.host, "atS": halt.at},
        "canResume": halt is not None and rollout_behind_halt(group) is None,
        "slots": [_incident(each, each.since) for _, each in sorted(group.slots.items())[:_SHOWN_INCIDENTS]],
        "failures": list(_failures(view, [each.cause for each in own])),
        "rollouts": [_course(question, view, each, own) for each in rollouts],
    }


def _state(view: GroupView, total: int, *, is_outdated: bool) -> str:
    """Return the word with which the console sums up the state of a rollout group.

    While a rollout or a halt is under way, or hosts are still applying a change, it is a `RolloutPhase`.
    Otherwise it is "held" if writes are held, "behind" if `is_outdated` is set, "unreported" if `total`, the
    number of hosts, is 0, and else "well".
    """
    has_open_rollout = any(each.state != RolloutPhase.DONE for each in view.rollouts)
    if any(all_held(view.group)) and not (has_open_rollout or view.group.halt):
        return "held"
    if view.state != RolloutPhase.DONE:
        return view.state
    states = [report.get("state") for host in view.hosts for report in host.resources.values()]
    if view.group.slots or any(state in (*WAITING, State.APPLYING) for state in states):
        return RolloutPhase.IN_PROGRESS
    return "behind" if is_outdated else "well" if total else "unreported"


def _holds_back(rollout: Progress) -> bool:
    is_planned = rollout.state == RolloutPhase.PAUSED or rollout.reason_code == Reason.GROUP_HALTED
    return rollout.is_undo_in_force or (is_stopped(rollout) and not is_planned)


def _incident(record: object, at_s: float) -> Document:
    return {name: getattr(record, name) for name in ("host", "resource", "revision")} | {"atS": at_s}


def _failures(view: GroupView, told: list[str]) -> Iterator[Document]:
    """Yield the failures on a group's hosts for display in the console, without repeating an error message.

    `told` lists the texts that the page already shows. A failure whose message is in one of them gets an
    empty `error`. Each failure's message is appended to `told`.
    """
    for failure in view.failures[:_SHOWN_INCIDENTS]:
        is_told = any(without_errors(text, [failure.error]) != text for text in told)
        yield _incident(failure, failure.at) | {"error": "" if is_told else failure.error}
        told.append(failure.error)


def _course(question: Question, view: GroupView, rollout: Progress, own: Sequence[Situation]) -> Document:
    """Describe a resource's latest rollout for the console: its progress, its stages, and which actions the
    user can take.

    `own` lists the problems that the page already shows for this group. Their error messages are cut out of
    the rollout's `reason`, so that they do not appear twice.
    """
    group, resource = view.group, rollout.resource
    told = [each.cause for each in own if each.rollout == rollout]
    told += [each.error for each in (group.halt, *view.failures[:_SHOWN_INCIDENTS]) if each]
    reports = [host.resources.get(resource, {}) for host in view.hosts]
    waits_for_probe = rollout.reason_code == Reason.PROBE_FAILS
    is_probing = any(each.get("state") == State.WAITING_PROBE and not held_of(each) for each in reports)
    force = shlex.join(["etcd-pyctl", "rollout", "force", group.paths.group, "--resource", resource])
    is_spreading = rollout.state != RolloutPhase.DONE and not rollout.is_undone
    baking = {each.host for each in group.resources[resource].exposures.values() if each.is_baking}
    is_completed = rollout.result == RolloutResult.COMPLETED
    return rollout_document(question, rollout) | {
        "reason": without_errors(rollout.reason, told),
        # A promotion does not make a probe pass. It would only take the canary's stage away.
        "canPromote": rollout in promotable(group, to_all=False) and not waits_for_probe,
        "canUndo": not rollout.is_undone and (rollout.is_open or (is_completed and rollout.number > 1)),
        "force": force if (is_probing or waits_for_probe) and not rollout.is_undone else "",
        "reached": [host for host in rollout.exposed if is_spreading and host not in rollout.failed],
        "dead": rollout.dead,
        "waiting": rollout.waiting,
        "failed": rollout.failed,
        "stage": rollout.stage,
        "stages": list(_stages(group, resource)) if is_spreading and not rollout.rushed_by else [],
        "baking": [_incident(slot, slot.since) for slot in group.slots.values() if slot.host in baking],
    }


def _stages(group: Group, resource: str) -> Iterator[Document]:
    """Yield a description of each stage of a resource's rollouts, such as its size and bake time, for the web
    page.

    Yields nothing if the group's coordinator is an older agent, which does not publish the settings.
    """
    in_force = group.resources[resource].settings
    if in_force is None:
        return
    policy = in_force.settings
    reload_bake_s = policy.bake_s if policy.reload_bake_s is None else policy.reload_bake_s
    for index, wave in enumerate(stages_of(policy)):
        is_canary = index == 0 and bool(policy.canary or policy.canaries)
        is_all = (wave.hosts, wave.is_percent) == (EVERY_HOST.hosts, EVERY_HOST.is_percent)
        yield {
            "kind": "canaries" if is_canary else "all" if is_all else "wave",
            "size": (is_canary and ", ".join(policy.canary)) or f"{wave.hosts}{'%' * wave.is_percent}",
            "bakeS": policy.bake_s if wave.bake_s is None else wave.bake_s,
            "reloadBakeS": reload_bake_s if wave.bake_s is None else wave.bake_s,
            "pauses": wave.pause,
        }
