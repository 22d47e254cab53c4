"""The command `doctor`: shows what `examination.py` has collected and `findings.py` has judged."""

from __future__ import annotations

from dataclasses import replace

import click

from etcd_client.errors import EtcdError
from etcd_client.internal_keys import AGENTS
from etcd_common.display.progress import waiting
from etcd_common.display.streams import echo, styled
from etcd_ctl.cluster.examination import Scope, are_all_down, examine, examine_endpoints, separate_endpoints
from etcd_ctl.cluster.findings import (
    CRITICAL,
    Finding,
    certificates,
    findings,
    findings_for_people,
    no_quorum,
    notices,
    separate_clusters,
)
from etcd_ctl.cluster.observed import Cluster
from etcd_ctl.commandline import Failure
from etcd_ctl.faults import is_down
from etcd_ctl.hints import reason, told
from etcd_ctl.output import write_json
from etcd_ctl.settings import Settings, with_settings

UNKNOWN = 3
"""The exit statuses are those of monitoring plugins."""
_STATUSES = ("ok", "warning", "critical", "unknown")


class _Plugin(click.Command):
    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        """Parse the options, and end with UNKNOWN if one is wrong.

        A missing CA file must not end with 1, which a monitoring system takes for a warning.
        """
        try:
            return super().parse_args(ctx, args)
        except click.BadParameter as error:
            raise Failure(error.format_message().rstrip("."), UNKNOWN) from error


@click.command(cls=_Plugin, short_help="Check the cluster, and say what to do.")
@click.option("--json", "as_json", is_flag=True, help="One JSON object.")
@click.option(
    "--hashes/--no-hashes", default=True, help="Compare the members' keys; each reads all of its own."
)
@click.option("--report-prefix", default=f"{AGENTS}/status", show_default=True, help="As in agent.toml.")
@click.option("--rollout-prefix", default=f"{AGENTS}/rollout", show_default=True, help="As in agent.toml.")
@with_settings
def doctor(
    settings: Settings, *, as_json: bool, hashes: bool, report_prefix: str, rollout_prefix: str
) -> None:
    """Say whether the cluster is well, and for each finding what to do.

    Tests that each member replicates and serves. Checks versions, hashes, alarms, quota, compaction, disks,
    descriptors, clocks, certificates, backups, open access, agents and rollouts. What this user or this
    server cannot show is listed as not checked.

    \b
    Exit status:
      0  OK: no finding
      1  WARNING: only warnings
      2  CRITICAL: a critical finding, also if no endpoint answers
      3  UNKNOWN: the cluster, or one of its members, could not be asked from here,
         as without the CA or credentials

    \b
    Example:
      etcd-pyctl --user root doctor
    """
    settings = settings.with_password()
    show = _show_json if as_json or settings.write_out == "json" else _show
    scope = Scope(hashes, f"{report_prefix.rstrip('/')}/", f"{rollout_prefix.rstrip('/')}/")
    try:
        with waiting("examining the cluster"):
            separate = separate_endpoints(settings)
            first = replace(settings, endpoints=separate[0], discovery_srv=None) if separate else settings
            cluster = examine(first, scope)
        found = findings(cluster) if show is _show_json else findings_for_people(cluster)
        if separate:
            found.insert(0, separate_clusters(separate))
            cluster.unchecked.append(f"other clusters than that of {separate[0]}")
    except (EtcdError, Failure) as error:
        if isinstance(error, EtcdError) and error.diagnosis:
            # A member has said that it has no leader, and without one no user can log in.
            cluster = Cluster((), 0, unchecked=["all else"])
            found = [*certificates(examine_endpoints(settings)), no_quorum(error.diagnosis)]
            found.sort(key=lambda each: each.level)
        elif isinstance(error, EtcdError) and is_down(error) and are_all_down(settings):
            cluster = Cluster((), 0, unchecked=["all else"])
            found = [no_quorum(f"no endpoint answers: {error}")]
        else:
            short, long = (
                (reason(error), told(error)) if isinstance(error, EtcdError) else [error.message] * 2
            )
            if show is _show_json:
                show(Cluster((), 0, unchecked=[f"all: {short}"]), [], UNKNOWN)
            raise Failure(f"the cluster could not be asked: {long}", UNKNOWN) from error
    without_findings = UNKNOWN if cluster.unasked else 0
    status = max((2 if each.level == CRITICAL else 1 for each in found), default=without_findings)
    show(cluster, found, status)
    raise SystemExit(status)


def _summary(cluster: Cluster) -> str:
    if not cluster.members:
        return "no member serves"
    answering = sum(each.is_voter for each, _ in cluster.running)
    text = f"{answering} of {cluster.voters} voters answer"
    if len(cluster.serving) < answering:
        text += f", but {answering - len(cluster.serving)} of them cannot serve"
    if hidden := sum(each.is_voter for each in cluster.unasked):
        return f"{text}; {hidden} could not be asked"
    more = {0: "no failure", 1: "1 failure"}.get(max(cluster.survives, 0), f"{cluster.survives} failures")
    return f"{text}; the cluster survives {more}"


def _show(cluster: Cluster, found: list[Finding], status: int) -> None:
    echo(styled(_STATUSES[status].upper(), bold=True) + f": {_summary(cluster)}")
    for each in found:
        echo(
            styled(f"{each.level}: {each.text}", fg="red" if each.level == CRITICAL else "yellow"),
            f"  {each.fix}",
        )
    for text in notices(cluster):
        echo(f"note: {text}")
    for text in sorted(cluster.unchecked):
        echo(f"not checked: {text}")


def _show_json(cluster: Cluster, found: list[Finding], status: int) -> None:
    write_json(
        {
            "status": _STATUSES[status],
            "survives_failures": max(cluster.survives, 0),
            "findings": [each._asdict() for each in found],
            **({"notes": notes} if (notes := list(notices(cluster))) else {}),
            "not_checked": sorted(cluster.unchecked),
        }
    )
