"""The findings of `doctor` for the page.

Only the browser can reach each member as its user, so the page tells what it has seen of them. The rest is
read here, and `findings.py` judges all of it.
"""

from __future__ import annotations

import time
from collections.abc import Iterable, Sequence

from etcd_client.admin.gateway import call
from etcd_ctl.cluster.examination import GROUP_KINDS, agents_of
from etcd_ctl.cluster.findings import Finding, findings
from etcd_ctl.cluster.key_pairs import missing_key_pairs
from etcd_ctl.cluster.observed import Cluster
from etcd_ctl.cluster.survey import Seen
from etcd_ctl.console.asking import Document, Question
from etcd_ctl.console.records import group_paths, read_hosts, read_records
from etcd_ctl.console.returned import is_behind, read_returned
from etcd_fleet.operator.status import all_held, lacks_canary, template_remarks
from etcd_fleet.protocol.reports import HostReports, held_in
from etcd_fleet.protocol.wording import Phrase, Wording, listed

SHOWN_HOSTS = 20
_SITUATIONS = (
    Wording.FAILED,
    Wording.FAILING,
    Wording.WAITS_FOR_PROBE,
    Wording.HELD,
    Wording.GROUP_HALTED,
    Wording.ROLLOUT_STOPPED,
)


def finding_documents(found: Iterable[Finding]) -> list[Document]:
    """Convert the findings of `doctor` to dictionaries for the console's web page.

    Findings about failures, held writes, halts and stopped rollouts are omitted, because the page shows those
    in a list of their own.
    """
    return [
        each._asdict()
        for each in found
        if not (isinstance(each.text, Phrase) and each.text.code in _SITUATIONS)
    ]


def _seen(fields: Document) -> Seen:
    member = {"name": fields["name"], "ID": int(fields["id"], 16), "isLearner": fields["isLearner"]}
    return Seen(
        member,
        fields["url"],
        fields.get("status"),
        fields["error"],
        metrics=fields["metrics"],
        release=fields["release"],
        hash=(fields["hash"][0], fields["hash"][1]) if fields.get("hash") else None,
        read_error=fields["readError"],
        clock_offset_s=fields.get("clockOffsetS"),
    )


def answer_health(question: Question) -> Document:
    """Return the data for the console's health page: what `doctor` finds about the cluster and its hosts.

    The browser has queried the members of the store itself. It sends the results in the request's `members`,
    and the time of those queries in `nowS`.
    """
    cluster = Cluster(list(map(_seen, question["members"])), question.fields.get("nowS") or time.time())
    hosts = _examine_keys(question, cluster) if cluster.reading else []
    found, groups = findings(cluster), cluster.groups
    returned = read_returned(question, groups)
    behind = [host.name for host in hosts if is_behind(host, returned)]
    remarks = [Wording.BEHIND(hosts=listed(behind, SHOWN_HOSTS))] * bool(behind)
    untested = sorted({name for agent in cluster.agents.values() if agent.running for name in agent.untested})
    other_templates = [remark for group in groups for remark in template_remarks(group)]
    is_held = any(any(all_held(group)) for group in groups)
    return {
        "findings": finding_documents(found),
        "remarks": [*remarks, *other_templates],
        "risks": [Wording.NO_CANARY(name=group.paths.group) for group in groups if lacks_canary(group)]
        + [Wording.UNTESTED(names=listed(untested, SHOWN_HOSTS))] * bool(untested),
        "unchecked": _unchecked(question, cluster),
        "isWell": bool(cluster.running) and not (found or behind or other_templates or is_held),
        "running": sum(each.is_voter for each, _ in cluster.running),
        "total": cluster.voters,
        "compared": sum(each.hash is not None for each in cluster.members),
        "survives": max(cluster.survives, 0),
        "reading": [each.url for each in cluster.reading],
    }


def _examine_keys(question: Question, cluster: Cluster) -> Sequence[HostReports]:
    """Read the alarms, the hosts' status reports and the rollout records from the store, and put them into
    `cluster` for `doctor` to judge. Returns the hosts' reports.
    """
    client, hosts = question.client, read_hosts(question)
    cluster.alarms = call(client, "Alarm", {"action": "GET"})["alarms"]
    # A member that has asked this browser for a certificate admits no stranger.
    cluster.is_open = not question.user and not question.fields.get("hasCertificate")
    cluster.agents, cluster.held = agents_of(hosts), held_in(hosts)
    cluster.missing_key_pairs = missing_key_pairs(client, hosts, question.read)
    kinds = ["member", *(kind for (kind,) in GROUP_KINDS)]
    cluster.rollouts = {
        kv.key.decode(errors="replace").removeprefix(f"{paths.prefix}/"): kv.value
        for paths in group_paths(question)
        for kv in read_records(question, paths, kinds)
    }
    cluster.past = {hours: int(revision) for hours, revision in question["past"].items()}
    return hosts


def _unchecked(question: Question, cluster: Cluster) -> list[Phrase]:
    prefixes = (f"{question.report_prefix}/", f"{question.rollout_prefix}/")
    has_fleet = bool(cluster.reading) and all(map(question.readable, prefixes))
    return [
        *(Wording.UNREACHABLE(name=each.name) for each in cluster.unasked),
        *(Wording.METRICS(name=each.name) for each, _ in cluster.running if not each.metrics),
        *([] if has_fleet else [Wording.FLEET()]),
    ]
