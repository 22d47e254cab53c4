"""Finds the members that run with --force-new-cluster, before a further member is lost to that flag."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from dataclasses import replace

from etcd_client.admin.gateway import Message
from etcd_common.display.streams import echo
from etcd_ctl.cluster import metrics
from etcd_ctl.cluster.endpoints import all_at_once
from etcd_ctl.cluster.findings import FORCED, forced_cluster
from etcd_ctl.commandline import Failure
from etcd_ctl.settings import Settings


def forced_members(settings: Settings, members: Sequence[Message]) -> list[str]:
    """Return one line for each member with the flag. Those that do not show their metrics are left out."""
    impatient = replace(settings, command_timeout_s=settings.dial_timeout_s)

    def read(url: str) -> dict[str, float]:
        with suppress(Failure):
            return metrics.read(impatient, url, metrics.series)
        return {}

    # A member may advertise a URL that only its own host reaches, so the endpoints are asked too.
    urls = {*settings.listed(), *(url for each in members for url in each["clientURLs"])}
    pages = [page for page in all_at_once(read, sorted(urls)) if page.get(FORCED)]
    lines = []
    for member in members:
        if any(f'etcd_server_id{{server_id="{member["ID"]:x}"}}' in page for page in pages):
            finding = forced_cluster(member["name"], len(members))
            lines.append(f"{finding.text}: remove the flag or ETCD_FORCE_NEW_CLUSTER there, and restart it")
    return lines


def warn_of_forced_members(settings: Settings, members: Sequence[Message]) -> None:
    """Name these members on standard error, which leaves the output for scripts as it is."""
    for line in forced_members(settings, members):
        echo(f"Warning: {line}", err=True)
