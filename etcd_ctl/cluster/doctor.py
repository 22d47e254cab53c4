"""The command `doctor`: collects what `findings.py` judges, and shows the result."""

from __future__ import annotations

import time
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import replace

import click

from etcd_client.admin.gateway import call
from etcd_client.admin.users import Users
from etcd_client.client import Client
from etcd_client.errors import EtcdError, NotNow, PermissionDenied, Unsupported
from etcd_common.display.progress import waiting
from etcd_common.display.streams import echo, styled
from etcd_ctl.cluster import metrics
from etcd_ctl.cluster.endpoints import all_at_once, own_version
from etcd_ctl.cluster.findings import CRITICAL, Cluster, Finding, backup_s, findings
from etcd_ctl.cluster.survey import survey
from etcd_ctl.commandline import Failure
from etcd_ctl.data.changes import stored
from etcd_ctl.hints import reason, told
from etcd_ctl.output import write_json
from etcd_ctl.settings import Settings, with_settings

UNKNOWN = 3
"""The exit statuses are those of monitoring plugins."""
_HASH_S = 60.0


@click.command()
@click.option("--json", "as_json", is_flag=True, help="One JSON object.")
@click.option(
    "--hashes/--no-hashes", default=True, help="Compare the members' keys; each reads all of its own."
)
@click.option("--rollout-prefix", default="/_agents/rollout", show_default=True, help="As in agent.toml.")
@with_settings
def doctor(settings: Settings, *, as_json: bool, hashes: bool, rollout_prefix: str) -> None:
    """Say whether the cluster is well, and for each finding the command that fixes it.

    Checks the quorum, lag, versions, hashes, alarms, quota, compaction, disk latency, certificates, the last
    backup, open access and rollouts. What this user or this server cannot show is listed as not checked.

    Exit status 0: no finding; 1: a warning; 2: a critical finding; 3: the cluster could not be asked.

    \b
    Example:
      etcd-pyctl --user root doctor
    """
    settings = settings.with_password()
    as_json = as_json or settings.write_out == "json"
    with settings.client(lasting=True) as client, waiting("examining the cluster"):
        try:
            cluster = Cluster(survey(client), time.time())
        except NotNow as error:
            cluster = Cluster((), time.time(), unchecked=["all else"])
            text = f"the cluster does not serve: {error}"
            found = [Finding(CRITICAL, "quorum", text, "systemctl start etcd-py  # on the stopped members")]
        except EtcdError as error:
            if as_json:
                _show_json(Cluster((), time.time(), unchecked=[f"all: {reason(error)}"]), [], UNKNOWN)
            raise Failure(told(error), UNKNOWN) from error
        else:
            _examine(settings, client, cluster, hashes=hashes, rollout_prefix=rollout_prefix)
            found = findings(cluster)
    status = max((2 if each.level == CRITICAL else 1 for each in found), default=0)
    (_show_json if as_json else _show)(cluster, found, status)
    raise SystemExit(status)


@contextmanager
def _checking(cluster: Cluster, what: str) -> Iterator[None]:
    try:
        yield
    except EtcdError as error:
        cluster.unchecked.append(f"{what}: {reason(error)}")
    except Failure as error:
        cluster.unchecked.append(f"{what}: {error.message}")


def _examine(
    settings: Settings, client: Client, cluster: Cluster, *, hashes: bool, rollout_prefix: str
) -> None:
    running = {each.url: each for each, _ in cluster.running}
    revision = min((status["header"]["revision"] for _, status in cluster.running), default=0)
    limit_s = max(settings.command_timeout_s, _HASH_S)

    def examine_member(url: str) -> None:
        seen = running[url]
        seen.release = own_version(settings, url)
        with _checking(cluster, f"compaction, disk and certificates of {seen.name}"):
            seen.metrics = metrics.read(settings, url, metrics.series)
        if hashes and len(running) > 1 and seen.is_voter:
            with _checking(cluster, f"hash of {seen.name}"):
                answer = call(client, "HashKV", {"revision": str(revision)}, endpoint=url, timeout_s=limit_s)
                seen.hash = (answer["compact_revision"], answer["hash"])

    if running:
        all_at_once(examine_member, list(running))
    if len({each.hash[0] for each in cluster.members if each.hash}) > 1:
        cluster.unchecked.append("hashes of all members: they were at different compactions")
    if backup_s(cluster) is None:
        cluster.unchecked.append("backups and certificates: only the metrics of etcd-py 0.2.0 have both")
    if cluster.survives < 0:
        cluster.unchecked.append("alarms, access and rollouts: there is no quorum")
        return
    with _checking(cluster, "alarms"):
        cluster.alarms = call(client, "Alarm", {"action": "GET"})["alarms"]
    with _checking(cluster, "access"):
        # A refused stranger would leave a line in the member's log at each run.
        cluster.is_open = not _has_users(client) and any(
            _is_open(settings, url) for url, seen in running.items() if seen.is_voter
        )
    with _checking(cluster, "rollouts"):
        cluster.rollouts = _rollouts(client, f"{rollout_prefix.rstrip('/')}/")


def _has_users(client: Client) -> bool:
    """False also for etcd before 3.5, which does not say it."""
    try:
        return Users(client).status().enabled
    except (PermissionDenied, Unsupported) as error:
        return isinstance(error, PermissionDenied)


def _is_open(settings: Settings, url: str) -> bool:
    """Whether a client without user and certificate may read the list of users, which needs the role root."""
    stranger = replace(settings, user=None, password=None, token=None, cert_file=None, key_file=None)
    with replace(stranger, command_timeout_s=settings.dial_timeout_s).client(url) as client:
        try:
            Users(client).users()
        except Unsupported:
            raise
        except EtcdError:
            return False
    return True


def _rollouts(client: Client, prefix: str) -> dict[str, bytes]:
    """A group has several keys for each host, whose values are not needed."""
    keys = [kv.key for kv in client.get_prefix(prefix, keys_only=True).kvs]
    start = len(prefix.encode())
    wanted = [
        key for key in keys if key[start:].split(b"/")[1:2] in ([b"state"], [b"halt"], [b"coordinator"])
    ]
    return {key[start:].decode(errors="replace"): kv.value for key, kv in stored(client, wanted).items()}


def _summary(cluster: Cluster) -> str:
    voters = [each for each in cluster.members if each.is_voter]
    answering = sum(each.status is not None for each in voters)
    more = {0: "no failure", 1: "1 failure"}.get(max(cluster.survives, 0), f"{cluster.survives} failures")
    return f"{answering} of {len(voters)} voters answer; the cluster survives {more}"


def _show(cluster: Cluster, found: list[Finding], status: int) -> None:
    head = styled(("OK", "WARNING", "CRITICAL")[status], bold=True)
    echo(head + f": {_summary(cluster) if cluster.members else 'no member serves'}")
    for each in found:
        echo(
            styled(f"{each.level}: {each.text}", fg="red" if each.level == CRITICAL else "yellow"),
            f"  {each.fix}",
        )
    for text in sorted(cluster.unchecked):
        echo(f"not checked: {text}")


def _show_json(cluster: Cluster, found: list[Finding], status: int) -> None:
    write_json(
        {
            "status": ("ok", "warning", "critical", "unknown")[status],
            "survives_failures": max(cluster.survives, 0),
            "findings": [each._asdict() for each in found],
            "not_checked": sorted(cluster.unchecked),
        }
    )
