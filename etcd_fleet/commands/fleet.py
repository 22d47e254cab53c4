"""The command ``fleet``: all hosts at a glance, from their reports in the store."""

from __future__ import annotations

import json
import sys
import time
from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress

import click

from etcd_client import Client, PermissionDenied
from etcd_common.display.progress import waiting
from etcd_common.display.sizes import counted
from etcd_common.display.streams import echo
from etcd_fleet.commands.caller import NOT_WELL, Caller, json_option, redraws, watch_option
from etcd_fleet.operator import actions
from etcd_fleet.operator.doubts import doubt_about_twin
from etcd_fleet.operator.errors import NotApplicable
from etcd_fleet.operator.groups import readable_groups
from etcd_fleet.operator.queries import read_group, read_hosts, read_overview
from etcd_fleet.operator.status import shared_names, template_remarks
from etcd_fleet.protocol.reports import HostReports
from etcd_fleet.state.group import Group
from etcd_fleet.views.hosts import fleet_document, held_lines, rows, summary, table


@click.command()
@json_option
@watch_option
@click.option("--forget", metavar="HOST", help="remove the records of a host that no longer exists")
def fleet(caller: Caller, as_json: bool, watch: bool, forget: str | None) -> None:
    """Show all hosts that report to the store.

    Exit status 0: all live and all resources are applied; 6: something is not well, such as an agent that
    has refused its new configuration.

    \b
    Example:
      PROGRAM fleet --watch
    """
    prefix = caller.report_prefix
    with caller.connect() as client:
        if forget is not None:
            _forget(client, caller, forget)
        elif watch:
            for _ in redraws(client, [f"{prefix}/"], as_json):
                _show(client, caller, as_json, compact=True)
        else:
            sys.exit(_show(client, caller, as_json))


def _forget(client: Client, caller: Caller, host: str) -> None:
    """Delete a host's reports and exposures. Raises NotApplicable if it is alive, or has neither."""
    deleted, freed = actions.forget_host(client, caller.report_prefix, host), 0
    try:
        for paths in readable_groups(client, caller.rollout_prefix, caller.user):
            freed += actions.forget_exposures(client, read_group(client, paths), host)
    except PermissionDenied as error:
        echo(f"warning: {host} may still fill a place in a rollout's stage: {error}", err=True)
    if not deleted and not freed:
        raise NotApplicable(f"{host} has not reported under {caller.report_prefix}")
    echo(f"{host} is forgotten, with {counted(deleted, 'report')}")


def read_reports(client: Client, prefix: str) -> list[HostReports]:
    """Read the reports of all hosts, with a line of progress. Raises EtcdError."""
    with waiting("reading the reports of the hosts"):
        return read_hosts(client, prefix)


def _print_json(fleet: Mapping[str, object], warnings: list[str], *, compact: bool) -> None:
    document = {**fleet, "warnings": warnings} if warnings else fleet
    click.echo(json.dumps(document, separators=(",", ":")) if compact else json.dumps(document, indent=1))


def _shared_ids(groups: Iterable[Group], hosts: Sequence[HostReports]) -> list[str]:
    """Return a warning for each id that several agents have."""
    names = {host.name for host in hosts if host.has_twin}
    names.update(*(shared_names(group, {host.name for host in hosts}) for group in groups))
    return [doubt_about_twin(name).reason for name in sorted(names)]


def _groups_of(client: Client, caller: Caller, hosts: Sequence[HostReports]) -> list[Group]:
    """Read the groups that these hosts are in, as far as the user may."""
    names = {host.group for host in hosts} - {""}
    with suppress(PermissionDenied):
        readable = readable_groups(client, caller.rollout_prefix, caller.user) if names else []
        return [read_overview(client, paths) for paths in readable if paths.group in names]
    return []


def _show(client: Client, caller: Caller, as_json: bool, *, compact: bool = False) -> int:
    """Print the fleet, and return the exit status."""
    prefix = caller.report_prefix
    hosts = read_reports(client, prefix)
    groups = _groups_of(client, caller, hosts)
    shared = _shared_ids(groups, hosts)
    warnings = shared + [remark for group in groups for remark in template_remarks(group)]
    if as_json:
        _print_json(fleet_document(hosts), warnings, compact=compact)
    elif hosts:
        for line in (*table(list(rows(hosts, time.time()))), "", *held_lines(hosts), summary(hosts)):
            echo(line)
        for warning in warnings:
            echo(f"warning: {warning}", err=True)
    else:
        echo(f"no host has reported under {prefix}; does an agent run, and may it write there?", err=True)
    return 0 if hosts and not shared and all(host.well for host in hosts) else NOT_WELL
