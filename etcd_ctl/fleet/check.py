"""`--check`: shows what the hosts would do with a change, and refuses it unless they accept it."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager

from etcd_client._tools.proposal_format import Proposal
from etcd_client.client import Client
from etcd_client.types import base64_text
from etcd_common.display import printable
from etcd_common.display.progress import waiting
from etcd_common.display.sizes import counted
from etcd_common.display.streams import echo
from etcd_ctl.commandline import REJECTED, Failure
from etcd_ctl.fleet.delivery_options import DeliveryOptions
from etcd_fleet.operator.errors import NotApplicable
from etcd_fleet.operator.plans import Answer, ResourcePlan, ask_hosts
from etcd_fleet.operator.queries import read_hosts
from etcd_fleet.operator.stored_keys import Values
from etcd_fleet.protocol.codes import State
from etcd_fleet.protocol.exclusion import Exclusion
from etcd_fleet.protocol.reports import HostReports, keys_read

_SHOWN = 5


def check_on_hosts(
    client: Client,
    agents_prefix: str,
    values: Values,
    proposal: Proposal | None,
    exclusion: Exclusion | None = None,
    *,
    allows_stopped: bool = False,
    has_permit: bool = False,
) -> None:
    """Print the hosts' plans on standard error. Raises Failure unless each reader accepts."""
    # Only the proposal's readers learn its values from this request.
    request = {"proposal": base64_text(proposal.key), "number": proposal.number} if proposal else None
    with _asking():
        answers, silent, stopped = ask_hosts(
            client, agents_prefix, values, request, exclusion, has_permit=has_permit
        )
    hosts_by_plan: dict[ResourcePlan, list[str]] = {}
    for host in sorted(answers):
        for plan in answers[host].resources:
            hosts_by_plan.setdefault(plan, []).append(host)
    for plan in sorted(hosts_by_plan, key=lambda plan: (not plan.error, plan.fails_anyway))[:_SHOWN]:
        verdict = plan.error or ("would change" if plan.diff else "no file changes")
        names = _named(hosts_by_plan[plan])
        diff = plan.diff.replace("# rehearsal: ", f"# {names}: rehearsal: ", 1)  # It follows a long diff.
        by_hand = (f"# {printable(each)}" for each in plan.by_hand or ())
        echo(f"{names}: {plan.name}: {verdict}", *diff.splitlines(), *by_hand, err=True)
    if len(hosts_by_plan) > _SHOWN:
        echo(f"and {counted(len(hosts_by_plan) - _SHOWN, 'other plan')}", err=True)
    reasons = [
        f"no answer from {_named([host for host in silent if silent[host] == reason])}: {reason}"
        for reason in list(dict.fromkeys(silent.values()))[:_SHOWN]
    ]
    if not answers:
        advice = "; ".join(reasons) or "it needs running agents that read these keys and have [plan] enabled"
        raise Failure(f"no host has checked the change, so nothing was written; {advice}", REJECTED)
    accepting = _hosts_of(hosts_by_plan, [plan for plan in hosts_by_plan if not plan.error])
    broken = _hosts_of(hosts_by_plan, [plan for plan in hosts_by_plan if plan.fails_anyway])
    refusing = _hosts_of(
        hosts_by_plan, [plan for plan in hosts_by_plan if plan.error and not plan.fails_anyway]
    )
    # A host may also fail in another way.
    failing = {*broken, *(_failing_already(client, agents_prefix, answers) if refusing else ())}
    if failing:
        echo(
            f"Warning: failing without this change too: {_named(sorted(failing))}; see `etcd-pyctl fleet`",
            err=True,
        )
    if refusing or not accepting:  # If all hosts are broken, nothing shows that the change works.
        raise Failure(f"the change is refused by {_named(refusing or broken)}; nothing was written", REJECTED)
    if unchecked := [host for host in silent if not (allows_stopped and host in stopped)]:
        way_out = "add --allow-stopped" if stopped.issuperset(unchecked) else "leave out --check"
        text = f"{'; '.join(reasons)}. Nothing was written; to go on without an answer, {way_out}"
        raise Failure(text, REJECTED)
    for reason in reasons:
        echo(f"Warning: {reason}", err=True)
    echo(f"checked on {counted(len(accepting), 'host')}", err=True)


def look_on_hosts(
    client: Client, delivery: DeliveryOptions, hosts: Sequence[HostReports], stored: Mapping[str, bytes]
) -> dict[tuple[str, str], Sequence[str]]:
    """Ask the hosts which of their files have been edited or added by hand, and return that by
    (host, resource).

    It prints a warning for hosts that do not answer, or fail to look. The question is sent as a request for a
    plan (a preview), which a host only answers for keys that it reads. So the request has, for each resource,
    the key with the shortest value among ``stored``, the current keys and values.
    """
    by_size = sorted(stored, key=lambda key: len(stored[key]))
    reports = (report for host in hosts for report in host.resources.values())
    values = {key: stored[key] for report in reports for key in keys_read(report, by_size)[:1]}
    if not values:
        return {}
    with _asking():
        answers, silent, _ = ask_hosts(client, delivery.agents_prefix, values, None, delivery.exclusion)
    plans = [(host, plan) for host, answer in answers.items() for plan in answer.resources]
    failing = {host: plan.error for host, plan in plans if plan.error and plan.by_hand is None}
    for host, reason in list({**silent, **failing}.items())[:_SHOWN]:
        echo(f"Warning: {host} has not looked at its files: {reason}", err=True)
    return {(host, plan.name): plan.by_hand for host, plan in plans if plan.by_hand is not None}


@contextmanager
def _asking() -> Iterator[None]:
    try:
        with waiting("asking the hosts"):
            yield
    except NotApplicable as error:
        raise Failure(str(error)) from error


def _hosts_of(
    hosts_by_plan: Mapping[ResourcePlan, Sequence[str]], plans: Sequence[ResourcePlan]
) -> list[str]:
    return sorted({host for plan in plans for host in hosts_by_plan[plan]})


def _failing_already(client: Client, agents_prefix: str, answers: Mapping[str, Answer]) -> list[str]:
    """Return the hosts on which a resource that refuses the change has failed with the stored keys."""
    return [
        host.name
        for host in read_hosts(client, f"{agents_prefix}/status")
        if any(
            plan.error and host.resources.get(plan.name, {}).get("state") == State.FAILED
            for plan in answers.get(host.name, Answer()).resources
        )
    ]


def _named(hosts: Sequence[str]) -> str:
    more = f" and {len(hosts) - _SHOWN} more" if len(hosts) > _SHOWN else ""
    return ", ".join(hosts[:_SHOWN]) + more
