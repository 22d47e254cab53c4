"""``rollout undo``: it chooses what goes back, asks the hosts, and puts the keys back."""

from __future__ import annotations

import shlex
from collections.abc import Collection, Sequence
from dataclasses import KW_ONLY, dataclass
from functools import partial

from etcd_client import Client, PermissionDenied
from etcd_client._tools.guard import Write
from etcd_client.changeset import KeyChange
from etcd_common.display.questions import is_confirmed, is_interactive
from etcd_common.display.sizes import counted
from etcd_common.display.streams import echo
from etcd_common.overrides import Override
from etcd_fleet.commands.caller import Caller
from etcd_fleet.commands.held import held_changes, name_held
from etcd_fleet.commands.reviewing import changes_to_review, check_number, review
from etcd_fleet.operator.actions import check_is_latest
from etcd_fleet.operator.errors import KeysNotRestored, NotApplicable
from etcd_fleet.operator.guarding import NotPermitted, Refused, guard, permits
from etcd_fleet.operator.held import command_for, held_by, latest_stops, plan_held_restore
from etcd_fleet.operator.queries import read_group
from etcd_fleet.operator.restore_keys import WayBack, plan_earlier_restore, plan_restore, restore_keys
from etcd_fleet.operator.review import (
    changes_of,
    is_plainly_meant,
    may_revert,
    objection_to_undo,
    undone_rollouts,
)
from etcd_fleet.operator.undo import await_first_host, plan_undo, request_undo
from etcd_fleet.protocol.changes import MOST_NAMES, Change
from etcd_fleet.protocol.paths import Paths
from etcd_fleet.protocol.progress import Progress
from etcd_fleet.state.group import Group
from etcd_fleet.state.undo_scope import UndoTargets, is_followed, undoable_rollouts
from etcd_fleet.views.rollouts import change_line

_SHOWN_KEYS = 20
_EARLIER_ROLLOUTS = 3


@dataclass(frozen=True, slots=True)
class Undo:
    """One run of the command, with its options. Raises NotApplicable, KeysNotRestored and EtcdError."""

    client: Client
    caller: Caller
    paths: Paths
    resource: str | None
    number: int | None
    to: int | None
    _: KW_ONLY
    keys: bool | None
    yes: bool
    is_forced: bool

    def run(self) -> None:
        """Take back the named change, or else the latest: a rollout or a held write."""
        group = read_group(self.client, self.paths, None if self._is_whole else self.resource)
        resource, number = self.resource, self.number
        if resource and number and not self.to and held_by(group, resource, number):
            self._undo_held(group, resource, number)
        elif resource and number and not self.to and is_followed(group, resource, number):
            self._undo_earlier(group, resource, number)
        elif not (number or self.to) and (stopped := _latest_if_held(group)):
            self._undo_held(group, stopped.resource, stopped.number)
        else:
            check_number(group, resource, number)
            self._undo_rollouts(group)

    @property
    def _is_whole(self) -> bool:
        return not self.resource or bool(self.to or self.number)

    @property
    def _wants_keys(self) -> bool:
        return is_interactive() if self.keys is None else self.keys

    def _command(self, resource: str | None, number: int | None, *options: str) -> str:
        """Return this command for one rollout, with further options."""
        words = [self.caller.program, "rollout", "undo", self.paths.group]
        for option, value in (("--resource", resource), ("--rollout", number), ("--to", self.to)):
            words += [option, str(value)] if value else []
        return shlex.join([*words, *options])

    def _ask_what_is_meant(self, group: Group, changes: Sequence[Change], undone: Sequence[Progress]) -> None:
        """Ask the user to confirm an undo, after printing the writes that it takes back and
        recent writes that stay.

        ``undone`` has the rollouts to undo, and ``changes`` their writes. Raises NotApplicable if the user
        declines, or if there is no terminal to ask at.
        """
        echo("this undo would take back:", *map(change_line, changes), err=True)
        others = [each for each in undoable_rollouts(group) if each not in undone]
        others = sorted(others, key=_recency)[-_EARLIER_ROLLOUTS:]
        if other_changes := changes_of(self.client, others):
            revert = "`etcd-pyctl revert PREFIX --change REVISION`"
            echo(f"these stay; {revert} takes one back:", *map(change_line, other_changes), err=True)
        if not is_interactive():
            named = self._commands_for(
                group, {each.resource for each in undone}, *["--keys"] * bool(self.keys)
            )
            raise NotApplicable(
                "nothing was done: what would go back is not just a stopped change or a single write of "
                f"yours. If you mean it, add --yes{f', or run: {named}' * bool(named)}"
            )
        if not is_confirmed("Undo it?"):
            raise NotApplicable("nothing was done")

    def _commands_for(self, group: Group, resources: Collection[str], *options: str) -> str:
        """Return a shell command line that undoes the latest rollout of each of these resources.

        Each command in it names its rollout by number, and has the command-line ``options`` appended.
        """
        latest = (
            group.resources[name].progress for name in sorted(resources) if self.resource in (None, name)
        )
        commands = {
            each.revision: self._command(each.resource, self.number or each.number, *options)
            for each in latest
        }
        return " && ".join(commands.values())

    def _undo_held(self, group: Group, resource: str, number: int) -> None:
        """Put back the keys of a rollout's held writes. No host has them, so no host changes."""
        review(self.caller, held_changes(group, resource, number), "Undo", is_sure=self.yes)
        if self._wants_keys:
            way = plan_held_restore(self.client, group, resource, number)
            if self._put_back(group, {resource: number - 1}, way):
                return
        command = self._command(resource, number, "--keys")
        echo(
            f"the hosts hold this change back, but its keys are still the new ones: {command} puts them back"
        )

    def _undo_earlier(self, group: Group, resource: str, number: int) -> None:
        """Undo the completed rollout ``number``, which is not the resource's latest, by writing the earlier
        values of its keys to the store.

        The changes of later rollouts stay. No host has run the resulting combination of values, so it goes to
        the canary first. Raises NotApplicable if the user does not agree to have the keys written.
        """
        rollout = next(each for each in group.resources[resource].rollouts() if each.number == number)
        review(self.caller, changes_to_review(self.client, [rollout]), "Undo", is_sure=self.yes)
        way = WayBack(plan_earlier_restore(self.client, group, rollout), [])
        if not (self._wants_keys and self._put_back(group, {resource: number - 1}, way)):
            raise NotApplicable(
                f"nothing was done: later rollouts have followed {resource} #{number}, so it goes back only "
                f"with its keys: {self._command(resource, number, '--keys')}"
            )
        echo("the later rollouts stay, and the files follow the keys, canary first")

    def _undo_rollouts(self, group: Group) -> None:
        """Send the hosts back, and then put the keys back."""
        targets = self._reviewed_targets(group)
        by = self.caller.signature()
        requested = request_undo(
            self.client, group, targets, by=by, is_whole=self._is_whole, is_forced=self.is_forced
        )
        for name, kept in targets.items():
            later = "" if kept + 1 >= group.resources[name].progress.number else " and what followed it"
            echo(f"rollout {name} #{kept + 1}{later} is being undone")
        for refused in await_first_host(self.client, self.paths, targets, requested):
            command = self._command(
                refused.resource, refused.number, *["--keys"] * bool(self.keys), "--force"
            )
            raise NotApplicable(
                f"{refused.resource}: {refused.reason}. The hosts keep what they run, and no key was put "
                f"back. To go back anyway: {command}"
            )
        if not (self._wants_keys and self._put_keys_back(group, targets)):
            # Without a number, the command would take back whatever is the latest change by then.
            commands = self._commands_for(group, targets, "--keys")
            echo(f"the keys are still the new ones: {commands} puts them back")

    def _reviewed_targets(self, group: Group) -> UndoTargets:
        """Work out how far each resource goes back, and show whose changes that takes back."""
        if not self.number:
            name_held(self.caller, group, "undo", "--keys")
        targets = plan_undo(group, self.to, self.resource)
        undone = undone_rollouts(group, targets)
        changes = changes_to_review(self.client, undone)
        if not (self.resource or self.to):
            self._name_newer_change(group, targets)
        if not (self.number or self.to):
            _refuse_bad_return(self.client, self.caller, group, targets, keys=self.keys)
        newest = max(undoable_rollouts(group), key=_recency, default=None)
        is_named = self.number or self.to or self.yes
        if is_named or is_plainly_meant(group, undone, newest, changes, self.caller.user):
            has_asked = review(self.caller, changes, "Undo", is_sure=self.yes)
        else:
            self._ask_what_is_meant(group, changes, undone)
            has_asked = True
        if has_asked:
            for name in targets:  # The request would also take back what has come during the question.
                check_is_latest(
                    read_group(self.client, self.paths), name, group.resources[name].progress.number
                )
        if len(changes) > 1:
            echo(
                "the undo covers all changes; `etcd-pyctl revert PREFIX --change REVISION` reverts one",
                err=True,
            )
        return targets

    def _name_newer_change(self, group: Group, targets: UndoTargets) -> None:
        """Say so if the group's last change stays, because an older rollout is still open."""
        newest = max(undoable_rollouts(group), key=_recency, default=None)
        if newest is not None and newest.resource not in targets:
            command = self._command(newest.resource, newest.number, "--keys")
            echo(
                f"the newer rollout {newest.resource} #{newest.number} stays; to undo that: {command}",
                err=True,
            )

    def _put_keys_back(self, group: Group, targets: UndoTargets) -> bool:
        """Restore the keys of the undone rollouts. Returns False if the operator declines."""
        try:
            return self._put_back(group, targets, plan_restore(self.client, group, targets))
        except PermissionDenied as error:
            raise NotApplicable(
                f"the hosts go back, but no key was put back: {error}. Repeat it with another --user"
            ) from None

    def _put_back(self, group: Group, targets: UndoTargets, way: WayBack) -> bool:
        """Show the key changes that restore the values from before the undone rollouts, and write
        them to the store.

        ``targets`` maps each resource to the number of the rollout that it goes back to. Returns False if the
        user declines. Raises KeysNotRestored if later writes, a safety check or a permission prevent it.
        """
        changes = way.changes
        if later := ", ".join(way.overwritten[:MOST_NAMES]):
            if not changes:
                raise KeysNotRestored(
                    f"{later}: written after the rollout, so no key was put back. The later write stays; "
                    "`etcd-pyctl history KEY` shows it"
                )
            echo(f"{later}: written after the rollout, so not put back", err=True)
        if not changes:
            echo("no key was put back: each has its last good value, has a lease, or is urgent")
            return True
        write = Write(changes, [Override.FORCE] * self.is_forced, is_restore=True)
        try:
            guard(self.client, self.caller.report_prefix, write)
            beside = permits(self.client, self.caller.report_prefix, write, self.paths.group)
        except (Refused, NotPermitted) as error:
            raise KeysNotRestored(f"the keys were not put back: {error}") from None
        confirm = partial(_confirm_keys, changes, is_sure=bool(self.keys))
        if (revision := restore_keys(self.client, group, targets, [*changes, *beside], confirm)) is None:
            return False
        echo(f"{counted(len(changes), 'key')} put back at revision {revision}")
        return True


def _recency(rollout: Progress) -> tuple[int, float]:
    """Return the sort key that orders rollouts from old to new: the revision, then the start time.

    The time is needed because a rollout of new templates has no revision of its own.
    """
    return rollout.revision, rollout.started


def _latest_if_held(group: Group) -> Progress | None:
    """Return the rollout of the group's most recent change if that change is held and no rollout
    is under way.

    Otherwise it returns None.
    """
    rollouts, stops = undoable_rollouts(group), latest_stops(group).values()
    latest = max((*rollouts, *stops), key=lambda each: each.revision, default=None)
    return latest if latest in stops and not any(each.is_open for each in rollouts) else None


def _refuse_bad_return(
    client: Client, caller: Caller, group: Group, targets: UndoTargets, *, keys: bool | None
) -> None:
    """Raise NotApplicable if an undo of whatever is the latest rollout would bring bad values back."""
    rollouts = undone_rollouts(group, targets)
    for resource, to in targets.items():
        own = changes_of(client, (each for each in rollouts if each.resource == resource))
        is_doubtful = may_revert(own, caller.user)
        if objection := objection_to_undo(client, group, {resource: to}, may_be_revert=is_doubtful):
            break
    else:
        return
    for change in changes_of(client, rollouts):
        echo(change_line(change), err=True)
    numbers = {resource: group.resources[resource].progress.number for resource in targets}
    commands = (
        f"{caller.program} {command_for('undo', group.paths.group, *pair)}{' --keys' * bool(keys)}"
        for pair in numbers.items()
    )
    raise NotApplicable(
        f"this undo would return to {objection}, so nothing was done. If you mean it: {' && '.join(commands)}"
    )


def _confirm_keys(changes: Sequence[KeyChange], *, is_sure: bool) -> bool:
    """Print the first changes, and ask whether to write them unless ``--keys`` was given."""
    echo(*map(str, changes[:_SHOWN_KEYS]))
    if len(changes) > _SHOWN_KEYS:
        echo(f"and {len(changes) - _SHOWN_KEYS} more")
    return is_sure or is_confirmed(f"Put {counted(len(changes), 'key')} back?")
