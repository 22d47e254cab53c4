"""Takes an adoption back, after a failure or for ``adopt --undo``.

It needs no store. The keys stay, because other hosts may follow them.
"""

from __future__ import annotations

import contextlib
import signal
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import replace
from pathlib import Path

from etcd_agent.adopt import backup as backups
from etcd_agent.adopt import running_agent
from etcd_agent.adopt.backup import Backup
from etcd_agent.adopt.draft import Draft
from etcd_agent.adopt.one_apply import one_apply
from etcd_agent.apply.preview import Preview
from etcd_agent.disk.files import FileSystem
from etcd_agent.disk.locks import state_lock
from etcd_agent.errors import AgentError, ConfigError
from etcd_agent.model.results import PassOutcome
from etcd_agent.model.settings import AgentConfig, Resource


class Undo:
    """The way back from a resource's last adoption."""

    def __init__(self, draft: Draft, name: str) -> None:
        """Raises ConfigError if no adoption is saved."""
        self._config = config = draft.config
        backup = backups.latest(config.state_dir, name)
        if backup is None:
            raise ConfigError(
                f"there is nothing to undo: no adopt of the resource {name} is saved in {config.state_dir}"
            )
        self.backup = backup
        self.resource = draft.resource(backup.source, backup.resource)

    def old_settings_files(self) -> dict[str, bytes | None]:
        """Return the old contents of the agent's files; None for one to remove. Raises GuardError."""
        return self.backup.originals(self.backup.settings_files)

    def preview(self) -> Preview:
        """Plan the return to the service's old files, and run the checks."""
        with one_apply(self._config, self.resource, (), old_service_files(self.backup)) as apply:
            return apply.preview()

    def carry_out(self, warn: Callable[[str], None]) -> PassOutcome:
        """Restore all files."""
        backup = self.backup
        with changing(self._config):
            outcome = restore_service(self._config, self.resource, backup)
            for path, old in self.old_settings_files().items():
                _restore(path, old)
            try:
                running_agent.tell(self._config, self.resource)  # first, or it would write the files again
            except AgentError as error:
                warn(str(error))
            # Without an edit of ours the administrator's files included these before.
            remove_rendered(list(backup.rendered_files) if backup.service_files else [])
            backup.restore_links()
            backup.remove()
        return outcome


def old_service_files(backup: Backup) -> dict[str, bytes]:
    """Return the old contents of the administrator's files that differ from them now."""
    return {path: old for path, old in backup.originals(backup.service_files).items() if old is not None}


def restore_service(config: AgentConfig, resource: Resource, backup: Backup) -> PassOutcome:
    """Apply the administrator's old files."""
    with one_apply(config, resource, (), old_service_files(backup)) as apply:
        return apply.run()


def _restore(path: str, content: bytes | None) -> None:
    files = FileSystem()
    state = files.read(path)
    if state is not None and content is not None:
        files.write(path, replace(state, content=content))
    else:
        files.remove(path)


def remove_rendered(paths: Sequence[str]) -> None:
    """Remove the files, and their two levels of folders if these are then empty."""
    for path in paths:
        FileSystem().remove(path)
        for folder in Path(path).parents[:2]:
            with contextlib.suppress(OSError):
                folder.rmdir()


@contextmanager
def changing(config: AgentConfig) -> Iterator[None]:
    """Allow one adopt at a time, and let neither Ctrl-C nor a lost ssh connection stop it halfway."""
    with ExitStack() as stack:
        FileSystem().make_directory(config.state_dir)
        stack.enter_context(state_lock(backups.folder_of(config.state_dir)))
        for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
            # Not SIG_IGN, which the commands of checks and reloads would inherit.
            stack.callback(signal.signal, number, signal.signal(number, lambda *_: None))
        yield
