"""The plan of `apply --files`, and its write: all changes in one transaction, or none."""

from __future__ import annotations

import os
from collections.abc import Callable, Iterable, Mapping
from contextlib import suppress
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path

from etcd_client._tools.sealed_text import has_plain_private_key
from etcd_client.changeset import MAX_CHANGES, KeyChange, plan, stored
from etcd_client.client import Client
from etcd_client.errors import PermissionDenied
from etcd_client.types import KeyValue
from etcd_common import expected_answers
from etcd_common.display import printable
from etcd_common.display.progress import waiting
from etcd_common.display.streams import echo
from etcd_common.whole_files import EXECUTABLE, Files, has_pem_private_key, list_value, names_in
from etcd_ctl.commandline import ARGUMENTS, Failure
from etcd_ctl.data.changes import require_one_transaction
from etcd_ctl.data.last_apply import LastApply
from etcd_ctl.data.secrets import secrets_of
from etcd_ctl.data.selection import Selection
from etcd_ctl.data.value_diff import echo_diff
from etcd_ctl.data.whole_files import file_diff, read_files
from etcd_ctl.fleet import retrying
from etcd_ctl.fleet.options import Delivery
from etcd_fleet.protocol.entries import key_text
from etcd_fleet.protocol.exclusion import Exclusion

_REMEDY = (
    f"Apply at most {MAX_CHANGES} files at a time, and no more bytes than the store's --max-request-bytes"
)


@dataclass(frozen=True, slots=True, kw_only=True)
class FilesApply:
    """One run of `apply --files`. ``carry_out`` is that of confirmation.py, with the command's options."""

    path: Path
    selection: Selection
    delivery: Delivery
    exclusion: Exclusion
    prune: bool
    dry_run: bool
    exit_code: bool
    propose: bool
    show_secrets: bool
    note: str
    carry_out: Callable[..., None]

    def run(self) -> bool:
        """Show the plan and carry it out. Raises Failure or InputError.

        Returns whether a key differed, or with ``exit_code`` a file on a host.
        """
        prefix, settings = self.selection.prefix, self.delivery.settings
        files = self._read()
        skipped = [self.path / name for name in files.skipped]
        wanted = {prefix + os.fsencode(name): value for name, value in files.values.items()}
        with settings.client() as client:
            wanted |= self._list_of_executables(client, files)
            last_apply = LastApply(client, self.selection, self.path, self.delivery)
            delivery = last_apply.delivery.covering([*wanted, prefix] if self.prune else wanted)
            with waiting("comparing the keys"):
                _refuse_too_many_new(client, prefix, len(wanted))
                if self.prune:
                    kvs = self.selection.values(client).kvs
                    present = {kv.key: kv for kv in kvs if not self.exclusion.covers(key_text(kv.key))}
                else:
                    present = stored(client, wanted)
                present = {key: kv for key, kv in present.items() if key in wanted or not kv.lease}
                changes = last_apply.spare_others(plan(present, wanted))
            permanent = {prefix: [key for key, kv in present.items() if not kv.lease]}
            last_apply.guard(changes, lambda: permanent, _moved_to(skipped, changes), dry_run=self.dry_run)
            require_one_transaction(client, changes, _REMEDY)
            if not self.propose:
                delivery = retrying.for_commit(delivery, client, changes, last_apply.staying)
            _warn_of_private_keys(changes)
            secrets = secrets_of(client, self.show_secrets or not changes)
            diffs = {
                each.key: list(file_diff(each, secrets, shows_private_keys=self.show_secrets))
                for each in changes
            }
            if self.dry_run and settings.write_out == "json":
                last_apply.write_plan(changes, diffs, skipped, ())
            else:
                last_apply.show(changes)
                if changes:
                    echo_diff(line for lines in diffs.values() for line in lines)
            save = partial(last_apply.save, wanted, present, changes, ())
            is_edited = self.exit_code and self._report_changes_by_hand(client, present)
            if is_edited:  # A refusal that the edit may have caused must not replace its status.
                delivery = replace(delivery, check=False)
            if changes:
                self.carry_out(
                    client,
                    changes,
                    delivery=delivery,
                    note=last_apply.note(self.note),
                    on_made=save,
                    conditions=last_apply.conditions,
                )
            elif not self.dry_run:
                save()
                delivery.after(client, last_apply.in_force(wanted))
            return bool(changes or last_apply.staying or is_edited)

    def _report_changes_by_hand(self, client: Client, present: Mapping[bytes, KeyValue]) -> bool:
        """Print which files people have edited or added by hand on the running hosts that read
        the applied prefix.

        Returns whether there are any. The hosts' status reports tell them; with --check, the hosts are asked
        to look now. ``present`` has the keys that are in the store.
        """
        from etcd_ctl.fleet.check import look_on_hosts
        from etcd_fleet.protocol.reports import changes_by_hand, hosts_of, roots_read
        from etcd_fleet.protocol.subtrees import overlap

        top, folder = f"{self.delivery.agents_prefix}/status", key_text(self.selection.prefix).rstrip("/")
        try:
            hosts = hosts_of(top, client.get_prefix(f"{top}/").kvs)
        except PermissionDenied:
            echo(f"Warning: edits on the hosts are not reported: this user may not read {top}/", err=True)
            return False
        values = {key_text(key): kv.value for key, kv in present.items()}
        seen = look_on_hosts(client, self.delivery, hosts, values) if self.delivery.check else {}
        lines = [
            f"{host.name}: {name}: {line}"
            for host in hosts
            for name, report in host.resources.items()
            if host.is_alive and any(overlap(folder, root) for root in roots_read(report))
            for line in seen.get((host.name, name), changes_by_hand(report))
        ]
        for line in lines:
            echo(printable(line), err=True)
        return bool(lines)

    def _is_excluded(self, name: str) -> bool:
        return self.exclusion.covers(key_text(self.selection.prefix + os.fsencode(name)))

    def _read(self) -> Files:
        """Return the files, and name the skipped paths."""
        prefix, files = self.selection.prefix, read_files(self.path, self._is_excluded)
        for name, reason in files.skipped.items():
            echo(f"Warning: {printable(os.fsencode(self.path / name))} is not read: {reason}", err=True)
        if not files.values and not files.excluded:
            remedy = f"; `etcd-pyctl del --prefix {printable(prefix)}` deletes all keys" * self.prune
            raise Failure(f"{self.path}: has no files{remedy}", ARGUMENTS)
        try:
            expected_answers.parse(files.values.get(expected_answers.NAME, b""))
        except ValueError as error:
            raise Failure(f"{self.path / expected_answers.NAME}:{error}", ARGUMENTS) from None
        return files

    def _list_of_executables(self, client: Client, files: Files) -> dict[bytes, bytes]:
        """Return ``{key: value}`` for the special key that tells the hosts which of the applied
        files are executable.

        The result is empty if no file is executable and the store has no such key yet, if a single file is
        applied, or if that key is excluded. Once the key exists, it is kept even with an empty list, because
        without it the hosts would leave the modes of their files as they are.
        """
        key, before = self.selection.prefix + EXECUTABLE.encode(), None
        if not self.path.is_dir() or self._is_excluded(EXECUTABLE):
            return {}
        with suppress(PermissionDenied):  # The user needs no more than the keys of the files.
            before = client.get(key)
        others = names_in(before.value if before else b"") - files.values.keys()
        kept = {name for name in others if not self.prune or self._is_excluded(name)}
        return {key: list_value(files.executable | kept)} if before or files.executable else {}


def _refuse_too_many_new(client: Client, prefix: bytes, files: int) -> None:
    """Raise Failure if there are so many more files than keys below ``prefix`` that the new keys cannot fit
    into one transaction.

    ``files`` is the number of files to apply. Counting spares the slow comparison of each file with its key.
    """
    if files > MAX_CHANGES:
        with suppress(PermissionDenied):  # The user needs no more than the keys of the files.
            if (new := files - client.get_prefix(prefix, count_only=True).count) > MAX_CHANGES:
                text = f"{new} or more new files do not fit into one transaction; nothing was changed"
                raise Failure(f"{text}. {_REMEDY}")


def _moved_to(skipped: Iterable[Path], changes: Iterable[KeyChange]) -> dict[bytes, str]:
    """Find keys that would be deleted only because their file was renamed to one that `apply`
    skips, such as `*.bak`.

    Returns a map from each key that ``changes`` deletes to the path of a ``skipped`` file whose content
    equals the key's old value.
    """
    deleted = {each.key: each.old_value for each in changes if each.value is None and each.old_value}
    sizes = set(map(len, deleted.values()))
    copies = {it.read_bytes(): it for it in skipped if it.is_file() and it.stat().st_size in sizes}
    return {key: printable(os.fsencode(copies[value])) for key, value in deleted.items() if value in copies}


def _warn_of_private_keys(changes: Iterable[KeyChange]) -> None:
    """Print a warning for each new value that has, or may have, a private key that is not sealed (encrypted).

    The safety checks do not refuse such a value if there is no key pair to seal it with, or if it is not
    certain to be a private key.
    """
    for change in changes:
        if change.value and has_plain_private_key(name := printable(change.key), change.value):
            verb = "has" if has_pem_private_key(change.value) else "may have"
            text = f"{name} {verb} a private key that is not sealed, so the store and its backups get it"
            echo(f"Warning: {text}; see `etcd-pyctl secret`", err=True)
