"""``etcd-py-agent fleet``: all hosts at a glance, from their reports in the store."""

from __future__ import annotations

import json
import sys
import time
from collections.abc import Iterator, Sequence

import click

from etcd_agent.cli.person import as_person
from etcd_agent.cli.support import CHANGES
from etcd_agent.cli.terminal import counted, echo, json_option, progress
from etcd_agent.errors import StoreError
from etcd_agent.model.settings import AgentConfig
from etcd_agent.operations.client import client_of
from etcd_client import Client
from etcd_client._fleet.operator import actions
from etcd_client._fleet.operator.queries import read_hosts
from etcd_client._fleet.operator.watching import changes_below
from etcd_client._fleet.protocol.reports import HostReports
from etcd_client._fleet.views.hosts import fleet_document, rows, summary, table

_REDRAW_S = 1.0

watch_option = click.option("--watch", is_flag=True, help="show every change, until interrupted")


@click.command()
@json_option
@watch_option
@click.option("--forget", metavar="HOST", help="remove the reports of a host that no longer exists")
@as_person
def fleet(config: AgentConfig, as_json: bool, watch: bool, forget: str | None) -> None:
    """Show all hosts that report to the store.

    Exit status 0: all live and all resources are applied; 6: something is not well; 4: no store.
    """
    prefix = config.report.prefix
    with client_of(config) as client:
        if forget is not None:
            deleted = actions.forget_host(client, prefix, forget)
            echo(f"{forget} is forgotten, with {counted(deleted, 'report')}")
        elif watch:
            for _ in redraws(client, [f"{prefix}/"], as_json):
                _show(read_reports(client, prefix), prefix, as_json, compact=True)
        else:
            sys.exit(_show(read_reports(client, prefix), prefix, as_json))


def read_reports(client: Client, prefix: str) -> list[HostReports]:
    """Read the reports of all hosts, with a line of progress. Raises EtcdError."""
    with progress("reading the reports of the hosts"):
        return read_hosts(client, prefix)


def _show(hosts: Sequence[HostReports], prefix: str, as_json: bool, *, compact: bool = False) -> int:
    """Print the fleet, and return the exit status."""
    if as_json:
        document = fleet_document(hosts)
        click.echo(json.dumps(document, separators=(",", ":")) if compact else json.dumps(document, indent=1))
    elif hosts:
        for line in (*table(list(rows(hosts, time.time()))), "", summary(hosts)):
            echo(line)
    else:
        echo(f"no host has reported under {prefix}; is report.enabled set on them?", err=True)
    return 0 if hosts and all(host.well for host in hosts) else CHANGES


def redraws(client: Client, prefixes: Sequence[str], as_json: bool) -> Iterator[None]:
    """Yield whenever ``--watch`` must print its view, and clear the terminal or separate the views.

    It ends only by an interruption, or by an error such as a lost permission.
    """
    is_screen = sys.stdout.isatty() and not as_json
    for _ in changes_below(client, prefixes, at_least_every_s=_REDRAW_S if is_screen else None):
        if is_screen:
            click.clear()
        yield
        if not is_screen and not as_json:
            click.echo()
    raise StoreError("store: the watch has ended")
