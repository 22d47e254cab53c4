"""The commands `alarm`, `defrag` and `downgrade`."""

from __future__ import annotations

import time

import click

from etcd_client.admin.gateway import call
from etcd_client.errors import EtcdError
from etcd_common.display.progress import waiting
from etcd_common.display.streams import echo
from etcd_common.durations import duration
from etcd_ctl.cluster.endpoints import CLUSTER, ask, chosen
from etcd_ctl.formats import show, write
from etcd_ctl.output import show_answer
from etcd_ctl.settings import Settings, with_settings


@click.group()
def alarm() -> None:
    """Alarms: list, disarm. A member raises one if its space is used up or its data are damaged.

    \b
    Example:
      etcd-pyctl alarm list
    """


@alarm.command("list")
@with_settings
def list_(settings: Settings) -> None:
    """List the alarms of all members.

    \b
    Example:
      etcd-pyctl alarm list
    """
    show_answer(settings, "Alarm", {"action": "GET"})


@alarm.command(short_help="End all alarms.")
@with_settings
def disarm(settings: Settings) -> None:
    """End all alarms, after their cause has been removed, and print them.

    \b
    Example:
      etcd-pyctl alarm disarm
    """
    with settings.client() as client:
        found = call(client, "Alarm", {"action": "GET"})
        ended = []
        for each in found["alarms"]:
            request = {"action": "DEACTIVATE", "memberID": str(each["memberID"]), "alarm": each["alarm"]}
            ended += call(client, "Alarm", request)["alarms"]
    show(settings, "Alarm", {"header": None, "alarms": ended})


@click.command(short_help="Return free space of the databases to the disk.")
@CLUSTER
@with_settings
def defrag(settings: Settings, *, cluster: bool) -> None:
    """Return free space of the databases to the disk, one member after the other.

    \b
    Example:
      etcd-pyctl defrag --cluster --command-timeout 60s
    """
    failures = 0
    for endpoint in chosen(settings, cluster):
        began_s = time.monotonic()
        try:
            with waiting(f"defragmenting {endpoint}"):
                ask(settings, endpoint, "Defragment")
        except EtcdError as error:
            took = duration(time.monotonic() - began_s)
            text = f"Failed to defragment etcd member[{endpoint}]. took {took}. ({error.text})"
            echo(text, err=True)
            failures += 1
        else:
            took = duration(time.monotonic() - began_s)
            write(f"Finished defragmenting etcd member[{endpoint}]. took {took}\n")
    if failures:
        raise SystemExit(1)


@click.group(short_help="Downgrade a cluster by one minor version.")
def downgrade() -> None:
    """Downgrades by one minor version: validate, enable, cancel. etcd has them from version 3.5 on.

    \b
    Example:
      etcd-pyctl downgrade validate 3.6
    """


@downgrade.command()
@click.argument("version")
@with_settings
def validate(settings: Settings, *, version: str) -> None:
    """Ask whether the cluster could be downgraded to VERSION.

    \b
    Example:
      etcd-pyctl downgrade validate 3.6
    """
    _downgrade(settings, "validate", version)


@downgrade.command()
@click.argument("version")
@with_settings
def enable(settings: Settings, *, version: str) -> None:
    """Begin a downgrade to VERSION. The members are then replaced one after the other.

    \b
    Example:
      etcd-pyctl downgrade enable 3.6
    """
    _downgrade(settings, "enable", version)


@downgrade.command()
@with_settings
def cancel(settings: Settings) -> None:
    """End the downgrade that was begun.

    \b
    Example:
      etcd-pyctl downgrade cancel
    """
    _downgrade(settings, "cancel", "")


def _downgrade(settings: Settings, action: str, version: str) -> None:
    show_answer(settings, "Downgrade", {"action": action.upper(), "version": version}, action=action)
