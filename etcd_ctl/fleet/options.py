"""What the commands that write keys share: the guard, `--check`, `--wait`, and warnings of undone values.

`put` loads this module at each start, so it imports the fleet's code only when that is used.
"""

from __future__ import annotations

import functools
import math
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from typing import TYPE_CHECKING, Any

import click

from etcd_client.client import Client
from etcd_client.internal_keys import AGENTS
from etcd_common.display import printable
from etcd_common.display.streams import echo
from etcd_common.overrides import Override, take_overrides
from etcd_ctl.commandline import ARGUMENTS, REJECTED, Failure
from etcd_ctl.fleet.delivery_options import DeliveryOptions
from etcd_ctl.settings import Duration, Settings

if TYPE_CHECKING:
    from etcd_client._tools.guard import Write
    from etcd_client._tools.proposal_format import Proposal
    from etcd_client.changeset import KeyChange
    from etcd_client.types import Event
    from etcd_fleet.operator.guarding import Prefixes
    from etcd_fleet.operator.problems import Problem

AGENTS_PREFIX = click.option(
    "--agents-prefix",
    default=AGENTS,
    metavar="KEY",
    callback=lambda context, option, prefix: prefix.rstrip("/"),
    help=f"Above the agents' status/, rollout/ and plan/.  [default: {AGENTS}]",
)
PUBLIC_KEY = click.option(
    "--public-key", metavar="KEY|FILE", help="Seal only with this public key, as `secret list` prints it."
)


@dataclass(frozen=True, slots=True)
class Delivery(DeliveryOptions):
    """What a command does about the hosts, before and after its write. Methods raise Failure."""

    def covering(self, keys: Iterable[bytes]) -> Delivery:
        """Let --wait cover these keys and folders too: what an earlier run has written may not run yet."""
        return replace(self, scope=tuple(key.decode("utf-8", "surrogateescape").rstrip("/") for key in keys))

    def of_put(self, client: Client, key: bytes) -> Delivery:
        """Return these options, set up so that --wait fails if the put creates a key that no template reads.

        Call it before the write, because it checks whether the key exists.
        """
        is_new = self.wait and not client.range(key, count_only=True).count
        return replace(self, new_key=key.decode("utf-8", "surrogateescape")) if is_new else self

    def before(self, client: Client, changes: Iterable[KeyChange], proposal: Proposal | None = None) -> None:
        """Warn of undone values, and refuse the changes if the hosts do, or if they could not be followed."""
        values = _values(changes)
        self.warn_of_undone(client, {*values, *self._retried_keys})
        if not self.retried:
            self._warn_of_failed(client, values)
        if self.wait:
            from etcd_ctl.fleet.wait import look_before

            self.files_before.update(look_before(self.settings, client, self.agents_prefix))
        if self.check:
            from etcd_ctl.fleet.check import check_on_hosts

            check_on_hosts(
                client,
                self.agents_prefix,
                self._with_retried(client, values),
                proposal,
                self.exclusion,
                allows_stopped=self.allows_stopped,
                has_permit=self._write(()).permits_deletions,
            )

    def after(
        self, client: Client, changes: Iterable[KeyChange], revision: int = 0, *, is_proposal: bool = False
    ) -> None:
        """With --wait, follow the changes and exit. revision: of the write or proposal, if any."""
        values = _values(changes)
        if self.wait and (values or self.scope):
            from etcd_ctl.fleet.wait import Waiter

            waiter = Waiter(replace(self, scope=(*self.scope, *self._retried_keys)), client, values)
            outcome = waiter.for_proposal(revision) if is_proposal else waiter.for_hosts(revision)
            self._warn_of_held(client, values, told=outcome.reason)
            waiter.end(outcome)

    def guard(
        self,
        client: Client,
        changes: Sequence[KeyChange],
        read_prefixes: Callable[[], Prefixes] | None = None,
        commits: Mapping[bytes, Sequence[str]] | None = None,
        **about: Any,
    ) -> None:
        """Run the safety checks for writes, and raise Failure if the changes would lose data or
        leak a secret.

        Call it before the changes are shown or sent anywhere. `read_prefixes` returns the stored keys by
        prefix, for the check against mass deletion. `commits` has the IDs of the git commits that were
        already applied to each prefix. `about` sets further fields of the `Write` object that the checks
        examine.
        """
        from etcd_fleet.operator.guarding import Refused, guard

        write = self._write(changes, **about)
        try:
            guard(client, f"{self.agents_prefix}/status", write, read_prefixes=read_prefixes, commits=commits)
        except Refused as error:
            raise Failure(str(error), REJECTED) from None

    def permits(self, client: Client, changes: Sequence[KeyChange]) -> list[KeyChange]:
        """Return the marker keys to write in the same transaction as `changes`, as signals to the hosts.

        One kind of marker says that a large deletion is intended. The other asks the hosts to try a stopped
        write again. Raises Failure if the user may not write a marker that is needed.
        """
        from etcd_fleet.operator.errors import FleetError
        from etcd_fleet.operator.guarding import permits

        try:
            found = permits(client, f"{self.agents_prefix}/status", self._write(changes))
            if self.retried:
                from etcd_fleet.operator.retries import requests_for

                found += requests_for(client, self.retried, _values(changes))
        except FleetError as error:
            raise Failure(str(error), REJECTED) from None
        return found

    def held_beside(self, client: Client, keys: Collection[str]) -> list[Problem]:
        """Return the held writes that affect the same part of a resource, such as an upstream, as
        any of `keys`.

        Only the rollout records and status reports that the user may read are searched.
        """
        from etcd_fleet.operator.undone import held_beside

        prefixes = f"{self.agents_prefix}/rollout", f"{self.agents_prefix}/status"
        return [problem for _, problem in held_beside(client, *prefixes, self._user, keys)]

    def refuse_stopped(self, client: Client, reverted: Iterable[Event]) -> None:
        """Raise Failure if reverting the writes `reverted` would bring back a value that was
        rolled back or undone.

        The option --retry turns this check off.
        """
        from etcd_fleet.operator.undone import stopped_values

        if Override.RETRY in self.overrides:
            return
        prefixes = f"{self.agents_prefix}/rollout", f"{self.agents_prefix}/status"
        for key in stopped_values(client, *prefixes, self._user, reverted):
            raise Failure(
                f"{printable(key)} would get back a value that was rolled back or undone; nothing was "
                f"written. Write a value that works, or give {Override.RETRY} if you mean it",
                REJECTED,
            )

    @property
    def _retried_keys(self) -> list[str]:
        return sorted(key for keys in self.retried for key in keys if key.startswith("/"))

    def _with_retried(self, client: Client, values: Mapping[str, bytes | None]) -> Mapping[str, bytes | None]:
        """Return the keys and values of a write, plus those of the stopped writes that are
        retried along with it.

        The latter are read from the store. This lets a preview show all that the hosts will get.
        """
        from etcd_fleet.operator.stored_keys import read_values

        return {**read_values(client, self._retried_keys), **values} if self.retried else values

    def _write(self, changes: Sequence[KeyChange], **about: Any) -> Write:
        from etcd_client._tools.guard import Write

        return Write(changes, self.overrides, self.is_restore, **about)

    def warn_of_undone(self, client: Client, keys: Collection[str], revision: int = 0) -> None:
        """Name the held writes beside these keys; with --wait, after that. revision: the one before."""
        if not self.wait:
            self._warn_of_held(client, keys, revision)

    def _warn_of_held(self, client: Client, keys: Collection[str], revision: int = 0, told: str = "") -> None:
        from etcd_fleet.operator.undone import held_warnings

        prefixes = f"{self.agents_prefix}/rollout", f"{self.agents_prefix}/status"
        for warning in held_warnings(client, *prefixes, self._user, keys, revision, told=told):
            echo(warning, err=True)

    def _warn_of_failed(self, client: Client, values: Mapping[str, bytes | None]) -> None:
        """Name those of the values that have failed in any group."""
        from etcd_fleet.operator.undone import value_warnings

        for warning in value_warnings(client, f"{self.agents_prefix}/rollout", self._user, values):
            echo(warning, err=True)

    @property
    def _user(self) -> str | None:
        with suppress(OSError, LookupError, ValueError):  # A certificate from a pipe cannot be read again.
            return self.settings.user_name()
        return None


def _values(changes: Iterable[KeyChange]) -> Mapping[str, bytes | None]:
    return {change.key.decode("utf-8", "surrogateescape"): change.value for change in changes}


def with_delivery(function: Callable[..., None]) -> Callable[..., None]:
    """Add the options to a command below `with_settings`. It gets them and its overrides as `delivery`."""

    @click.option(
        "--check", is_flag=True, help="Write nothing if a host would refuse it, or does not answer."
    )
    @click.option("--wait", is_flag=True, help="Follow it through approval and rollout; 0: it runs.")
    @click.option("--timeout", "timeout_s", type=Duration(), help="With --wait: wait no longer than this.")
    @click.option(
        "--allow-stopped/--require-all",
        default=None,
        help="Whether --check and --wait leave out hosts whose agents are stopped.  [default: require-all]",
    )
    @AGENTS_PREFIX
    @functools.wraps(function)
    def command(
        settings: Settings,
        /,
        *,
        check: bool,
        wait: bool,
        timeout_s: float | None,
        allow_stopped: bool | None,
        agents_prefix: str,
        **options: Any,
    ) -> None:
        if timeout_s and not wait:
            raise Failure("--timeout needs --wait; the limit of a request is --command-timeout")
        if allow_stopped is not None and not (wait or check):
            option = "--allow-stopped" if allow_stopped else "--require-all"
            raise Failure(f"{option} needs --wait or --check", ARGUMENTS)
        if wait and options.get("dry_run"):
            raise Failure("--wait and --dry-run exclude each other", ARGUMENTS)
        function(
            settings,
            delivery=Delivery(
                settings,
                check,
                wait,
                timeout_s or math.inf,
                agents_prefix,
                allows_stopped=bool(allow_stopped),
                overrides=take_overrides(options),
            ),
            **options,
        )

    return command
