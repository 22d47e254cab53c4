"""`--wait`: follows a change through its approval and its rollouts, and ends with a status for its result."""

from __future__ import annotations

import time
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import asdict
from functools import partial
from typing import NoReturn

import click

from etcd_client import changelog
from etcd_client._tools.proposal_format import folder_of, stored_prefix
from etcd_client.admin.permissions import Span
from etcd_client.client import Client
from etcd_client.errors import Compacted, NotNow
from etcd_client.proposals import NotOpen, Outdated, Proposals
from etcd_client.types import to_bytes
from etcd_common.display.streams import echo
from etcd_ctl import commandline
from etcd_ctl.fleet.delivery_options import DeliveryOptions
from etcd_ctl.output import write_json
from etcd_ctl.settings import Settings
from etcd_fleet.operator.following import ChangeFollower, Outcome, Result
from etcd_fleet.operator.groups import readable_groups
from etcd_fleet.operator.queries import read_hosts
from etcd_fleet.operator.reach import FileHashes, Reach, file_hashes
from etcd_fleet.operator.stored_keys import Values, read_values
from etcd_fleet.operator.waiting import Patience
from etcd_fleet.protocol.advice import advice_for, takes_keys_back
from etcd_fleet.protocol.changes import MOST_NAMES
from etcd_fleet.views.rollouts import change_line

_STATUSES = {
    Result.APPLIED: 0,
    Result.PAUSED: commandline.NEEDS_OPERATOR,
    Result.REJECTED: commandline.REJECTED,
    Result.FAILED: commandline.NOT_APPLIED,
    Result.UNDONE: commandline.NOT_APPLIED,
    Result.REPLACED: commandline.REPLACED,
    Result.TIMED_OUT: commandline.TIMED_OUT,
    Result.UNREAD: commandline.UNREAD,
}


def look_before(settings: Settings, client: Client, agents_prefix: str) -> FileHashes:
    """Return the hashes of the hosts' files. Raises PermissionDenied if the user cannot follow a change."""
    hosts = read_hosts(client, f"{agents_prefix}/status")
    readable_groups(client, f"{agents_prefix}/rollout", settings.user_name())
    return file_hashes(hosts)


def _reach_line(reach: Reach) -> str:
    """Return the line that counts the hosts."""
    parts = [f"{reach.changed} changed", f"{reach.unaffected} not affected"]
    if reach.behind:
        parts.append(f"{reach.behind} waiting or failed")
    if reach.absent:
        parts.append(f"{len(reach.absent)} without a running agent ({_some(reach.absent)})")
    is_without_effect = reach.unaffected and not reach.changed and not reach.behind
    return f"hosts: {', '.join(parts)}" + ("; no file has changed" if is_without_effect else "")


def _some(hosts: Sequence[str]) -> str:
    """Return the first of the hosts as a list for people."""
    return ", ".join(hosts[:MOST_NAMES]) + (", ..." if len(hosts) > MOST_NAMES else "")


class Waiter:
    """Waits for one change. Each new step of it is a line on standard error, for a pipeline's log."""

    def __init__(self, delivery: DeliveryOptions, client: Client, values: Values) -> None:
        self._delivery = delivery
        self._settings = delivery.settings
        self._client = client
        self._values = values
        self._folder = folder_of(list(map(to_bytes, values)))
        self._ends_at = time.monotonic() + delivery.timeout_s
        self._last_progress = ""

    def for_proposal(self, number: int) -> Outcome:
        """Wait until the proposal is closed, and then for the hosts if it was approved."""
        return self._poll(partial(self._look_at_proposal, number))

    def for_hosts(self, revision: int) -> Outcome:
        """Wait for the hosts to apply the values."""
        return self._poll(partial(self._follow, revision))

    def end(self, outcome: Outcome) -> NoReturn:
        """Print the result, and exit with its status."""
        advice = advice_for("etcd-pyctl", outcome.advice)
        if self._delivery.is_commit and takes_keys_back(advice):
            advice = "git revert COMMIT  # the one that has failed; then run this job again"
        reach = outcome.reach
        for warning, hosts in outcome.warnings[:MOST_NAMES]:
            echo(f"warning: {_some(hosts)}: {warning}", err=True)
        if self._settings.write_out == "json":
            result = {"result": outcome.result.value, "reason": outcome.reason, "next": advice}
            write_json(
                result | {"hosts": reach._asdict(), "other_changes": list(map(asdict, outcome.other_changes))}
            )
        else:
            if outcome.other_changes:
                echo("the rollout also carries:", *map(change_line, outcome.other_changes), err=True)
            if any(reach):
                echo(_reach_line(reach), err=True)
            echo(f"{outcome.result}: {outcome.reason}", *([f"next: {advice}"] if advice else []))
        raise click.exceptions.Exit(_STATUSES[outcome.result])

    def _poll(self, look: Callable[[], Outcome | None]) -> Outcome:
        """Repeat a look until it has an outcome. A wait of hours must outlast a restart of the store."""
        patience = Patience()
        while True:
            try:
                if outcome := look():
                    return outcome
            except NotNow as error:
                self._show_progress(f"the store does not answer: {error}")
            if time.monotonic() >= self._ends_at:
                return Outcome(Result.TIMED_OUT, self._last_progress)
            patience.sleep()

    def _follow(self, revision: int) -> Outcome:
        prefix = self._delivery.agents_prefix
        groups = readable_groups(self._client, f"{prefix}/rollout", self._settings.user_name())
        follower = ChangeFollower(
            self._client,
            groups,
            f"{prefix}/status",
            self._values,
            revision,
            self._delivery.scope,
            self._delivery.files_before,
            allows_stopped=self._delivery.allows_stopped,
            new_key=self._delivery.new_key,
        )
        return follower.wait(self._ends_at, self._show_progress)

    def _look_at_proposal(self, number: int) -> Outcome | None:
        """Return None while the proposal is open and can be approved."""
        proposals = Proposals(self._client, self._settings.user_name(), self._folder)
        try:
            review = proposals.review(proposals.get(number))
            if review.outdated:
                proposals.get(number)  # Its own approval may just have changed the keys.
                proposals.check_current(review)
        except Outdated as error:
            return Outcome(Result.REPLACED, str(error))
        except NotOpen as error:
            revision = self._closing_revision(number)
            if read_values(self._client, self._values, revision) == self._values:
                return self.for_hosts(revision)
            return Outcome(Result.REJECTED, str(error))
        self._show_progress(f"proposal {number} is not approved yet")
        return None

    def _closing_revision(self, number: int) -> int:
        """Return the revision that has closed a proposal; the present one if that is compacted."""
        prefix = stored_prefix(self._folder)
        with suppress(Compacted):
            for kv in self._client.get_prefix(
                prefix, revision=number, min_mod_revision=number, keys_only=True
            ).kvs:
                later = changelog.log(self._client, [Span(kv.key)], min_revision=number + 1, keys_only=True)
                return min((change.revision for change in later), default=0)
        return self._client.get_prefix(prefix, count_only=True).revision

    def _show_progress(self, text: str) -> None:
        if text != self._last_progress:
            self._last_progress = text
            echo(f"waiting: {text}", err=True)
