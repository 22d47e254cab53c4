"""Decides the mode and the group of a file with a secret: closed to others, and open to its service. Pure.

The template's settings come first, then the access that a closed file has already, then the service's group.
If none of them tells who must read the file, the change that brings the secret is refused.
"""

from __future__ import annotations

import stat
from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace

from etcd_agent.apply.files.plan import SENSITIVE_FILE_MODE, wanted_state
from etcd_agent.errors import GuardError, fit_for_all
from etcd_agent.model.omissions import Refusal
from etcd_agent.model.readers import Reader
from etcd_agent.model.results import FileState, RenderedFile
from etcd_agent.model.settings import Template


@dataclass(frozen=True, slots=True, kw_only=True)
class SecretFile:
    """A rendered file that is sensitive or contains a secret, with the facts needed to choose its mode and
    group.
    """

    file: RenderedFile
    template: Template
    before: FileState | None
    """The file on disk; as the agent has left it, if someone has deleted it or opened it to all users."""
    new_owner: tuple[int, int]
    """The uid and the gid of a file that the agent creates there."""
    has_plain_secret: bool
    is_secret_new: bool
    """Whether it gets a plain secret that the file on disk lacks."""
    has_no_reader: bool
    """The resource has no files yet and names no service, so there is nobody to lock out."""
    readers: Callable[[bool], Sequence[Reader]]
    """Returns the service's users. With False it asks only the units, with True the processes too."""

    def closed(self) -> tuple[RenderedFile, str]:
        """Return the file with a mode and group that let its service read it, but no other users, and a
        message.

        The message is "" if that has worked. Otherwise, as when the service's group is unknown, it is a
        warning or a ``Refusal`` of the change, and the file may keep its permissions.
        """
        file, template = self.file, self.template
        must_close = file.has_secret or self.has_plain_secret
        if file.mode is not None and file.mode & stat.S_IROTH:
            if not must_close:
                return file, ""
            cure = 'set mode = "0640" and the service\'s group in its template'
            objection = self._objection(f"its mode {file.mode:04o} lets all users read it: {cure}")
            closed = replace(file, mode=file.mode & ~stat.S_IRWXO)
            return (self._for_readers(closed) or closed) if file.has_secret else file, objection
        closed = self._without_others()
        if readable := self._for_readers(closed):
            return readable, ""
        if not self._may_lock_out or template.sensitive or template.owner is not None:
            return closed, ""
        reason = (
            "the group of its service is not known: set group in its template, or owner for a single user"
        )
        if self.has_no_reader and self.before is None:
            return closed, fit_for_all(f"{file.dest} has a secret, so only its owner can read it; {reason}")
        if self._is_open:
            reason += "; or close the file to others yourself, with chgrp and chmod 640"
        return closed if file.has_secret or self.before is None else file, self._objection(reason)

    @property
    def _is_open(self) -> bool:
        return self.before is not None and bool(self.before.mode & stat.S_IROTH)

    @property
    def _may_lock_out(self) -> bool:
        """Whether restricting the file's permissions might take away access that the service needs.

        That is so for a new file, one that all users can read now, and one that would lose its owner. It is
        never so if the template sets the mode.
        """
        if self.template.mode is not None:
            return False
        if self.before is None or self._is_open:
            return True
        loses_owner = self.file.sensitive and self.file.uid is None
        has_group = self.before.mode & stat.S_IRGRP
        return loses_owner and self.before.uid not in (0, self.new_owner[0]) and not has_group

    def _without_others(self) -> RenderedFile:
        """Return the file with a mode that denies access to other users, unless its template sets the mode.

        If the template names a group, that group may read it.
        """
        file, before = self.file, self.before
        if self.template.mode is not None:
            return file
        if self.template.group is not None and file.mode is None:
            return replace(file, mode=SENSITIVE_FILE_MODE | stat.S_IRGRP)
        if file.sensitive:  # ``wanted_state`` closes it.
            return file
        if before is None or self._is_open:
            return replace(file, mode=before.mode & stat.S_IRWXU if before else SENSITIVE_FILE_MODE)
        return replace(file, mode=before.mode)

    def _for_readers(self, file: RenderedFile) -> RenderedFile | None:
        """Return ``file``, which other users cannot read, with read access for the service's group if that is
        needed.

        Returns None if the service could not read the file and no suitable group is known.
        """
        template, before = self.template, self.before
        if template.group is not None:
            is_new = before is None and template.mode is None and file.mode is not None
            return replace(file, mode=(file.mode or 0) | stat.S_IRGRP) if is_new else file
        if template.mode is not None and not template.mode & stat.S_IRGRP:
            return file
        try:
            state = wanted_state(file, before, self.new_owner)
        except GuardError:  # Another user owns it. That is no danger if the group is the service's.
            state = FileState(b"", SENSITIVE_FILE_MODE, *self.new_owner)
        if not self._is_open and state.mode & stat.S_IRGRP and state.gid != self.new_owner[1]:
            return replace(file, mode=state.mode, gid=state.gid)  # Someone has chosen this group.
        readers = self.readers(self._may_lock_out and not template.sensitive)
        locked_out = [each for each in readers if not each.may_read(state)]
        needy = [each for each in locked_out if file.dest not in each.environment_files]
        # A service may also open its environment file by itself, as long as all users can.
        gid = _common_group(locked_out if self._is_open else needy)
        if gid is None and (gid := _common_group(needy)) is None:
            return None if needy else file
        return replace(file, mode=state.mode | stat.S_IRGRP, gid=gid)

    def _objection(self, reason: str) -> str:
        """Return the message for a file with a secret whose permissions cannot be restricted, because of
        ``reason``.

        It is a ``Refusal`` if the file gains a secret, has a decrypted value, or is declared private. For a
        plain secret that the file on disk has already, it is only a warning.
        """
        if self.file.has_secret or self.is_secret_new:
            text = f"{self.file.dest} would have a secret, and {reason}"
            return Refusal(text, text)
        return fit_for_all(f"all users can read a secret in {self.file.dest}, and {reason}")


def _common_group(readers: Sequence[Reader]) -> int | None:
    """Return the ID of a group that contains all of these users and is the own group of one; None if there is
    none.
    """
    groups = (each.own_group for each in readers if each.own_group is not None)
    return next((gid for gid in groups if all(gid in each.groups for each in readers)), None)
