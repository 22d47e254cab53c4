"""Carries out ``adopt folder``. The order is: backup, differing files, keys, the agent's files.

After a kill at any point the service has its files, and the same command completes the work.
"""

from __future__ import annotations

import os
import shutil
from collections.abc import Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager

from etcd_agent.adopt import backup as backups
from etcd_agent.adopt import settings_files
from etcd_agent.adopt.backup import Backup, digests
from etcd_agent.adopt.one_apply import one_apply
from etcd_agent.adopt.undo import changing
from etcd_agent.adopt.whole_files import FilesPlan
from etcd_agent.disk.files import temporary_path
from etcd_agent.errors import ConfigError, FilesError, GuardError, StoreError
from etcd_agent.model.settings import AgentConfig
from etcd_client import Client, EtcdError, PermissionDenied, Unauthenticated, changeset
from etcd_client.types import to_bytes
from etcd_fleet.setup import profiles

_TRANSACTION_BYTES = 1 << 20


def transactions(values: Mapping[str, bytes]) -> list[list[changeset.KeyChange]]:
    """Return the new keys, in as few transactions as the store's default limits allow."""
    parts: list[list[changeset.KeyChange]] = []
    size = 0
    for key, value in values.items():
        size += len(key) + len(value)
        if not parts or size > _TRANSACTION_BYTES or len(parts[-1]) == changeset.MAX_CHANGES:
            parts.append([])
            size = len(key) + len(value)
        parts[-1].append(changeset.KeyChange(to_bytes(key), value))
    return parts


@contextmanager
def writer_of(client: Client, plan: FilesPlan) -> Iterator[Client]:
    """Yield a client that may store the new keys: the given one, or that of the person's profile.

    An invited agent may only read. Raises an AgentError, also for errors of the store inside the context.
    """
    parts = transactions(plan.new_values)
    with ExitStack() as stack:
        try:
            if parts and not _may_write(client, parts[0]) and (name := profiles.current()):
                personal = stack.enter_context(Client.from_profile(name))
                if _may_write(personal, parts[0]) and personal.cluster_id == client.cluster_id:
                    client = personal
            for changes in parts:
                _check(client, changes)
            yield client
        except (PermissionDenied, Unauthenticated, ValueError) as error:
            raise ConfigError(
                f"store: {error}; the first host stores its files, so adopt first on a member, or name a "
                f"user who may write {plan.resource.prefix}/ with --user"
            ) from error
        except EtcdError as error:
            raise StoreError(f"store: {error}") from error


def _may_write(client: Client, changes: Sequence[changeset.KeyChange]) -> bool:
    try:
        changeset.check(client, [changeset.KeyChange(changes[0].key, b"")])
    except PermissionDenied:
        return False
    return True


def _check(client: Client, changes: Sequence[changeset.KeyChange]) -> None:
    try:
        changeset.check(client, changes)
    except changeset.TooLarge as error:
        largest = max(changes, key=lambda change: len(change.value or b""))
        raise GuardError(f"{os.fsdecode(largest.key)}: {error}. Nothing was changed") from error


def take_over(
    config: AgentConfig, plan: FilesPlan, writer: Client, settings: Mapping[str, str], changed: Sequence[str]
) -> tuple[list[str], Backup]:
    """Make the change, and return a line for each step. ``changed``: the files that differ from their keys.

    ``settings`` are the texts of the agent's files. Raises an AgentError or EtcdError.
    """
    resource, done = plan.resource, []
    own = {path: os.fsencode(text) for path, text in settings.items() if path != config.source}
    folder = backups.next_folder(config.state_dir, resource.name)
    backup = Backup(folder, resource.source, plan.text, {}, digests(own), {})
    with changing(config), ExitStack() as undo:
        undo.callback(backup.remove)
        backup.save(also=changed)
        backup.save_links(plan.links)
        if changed:
            with one_apply(config, resource, resource.templates, {}) as apply:
                done.append(f"applied    {len(changed)} files: {apply.run(plan.keys).detail}")
            undo.pop_all()  # The backup has the only copy of the old files.
        done += _write_keys(writer, plan.new_values, f"adopted from {config.host_id}")
        undo.callback(backup.restore_links)
        for path in plan.links:
            _replace_by_copy(path)
        done += [settings_files.write(path, text, undo, force=True) for path, text in settings.items()]
        undo.pop_all()
        backup.complete(None)
    return done, backup


def _write_keys(client: Client, values: Mapping[str, bytes], note: str) -> list[str]:
    """Create the keys. Hosts that adopt at the same time write the same keys; the first wins."""
    for changes in transactions(values):
        try:
            changeset.write(client, changes, note=note)
        except changeset.KeysChanged as error:
            found = changeset.stored(client, (each.key for each in changes))
            if any(each.key not in found or found[each.key].value != each.value for each in changes):
                raise GuardError(f"{error}: another host has stored other files; adopt again") from error
    return [f"created    {len(values)} {'key' if len(values) == 1 else 'keys'}"] if values else []


def _replace_by_copy(link: str) -> None:
    """Replace a link by its target's content, owner, mode, label and time, so that no reload is due."""
    try:
        status = os.stat(link)
        copy = shutil.copy2(link, temporary_path(link))
        os.chown(copy, status.st_uid, status.st_gid)
        os.replace(copy, link)
    except OSError as error:
        raise FilesError(f"{link}: cannot be replaced by a copy: {error.strerror}") from error
