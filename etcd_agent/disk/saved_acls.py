"""The ACLs of a resource's private files, for when such a file is deleted and has to be created again.

In the mode of a file with an ACL, the bits of the group are the ACL's mask. The same mode without the ACL
would lock its users out, and let the group read instead.
"""

from __future__ import annotations

import contextlib
import json
import stat
from collections.abc import Iterable, Mapping
from dataclasses import replace

from etcd_agent.disk.attributes import ACL
from etcd_agent.disk.files import FileSystem
from etcd_agent.disk.manifest import FileRecord
from etcd_agent.model.results import Action, FileState


class SavedAcls:
    """The saved ACLs of one resource.

    ``path``: the file in the state directory; it exists only once a destination has had an ACL.
    """

    def __init__(self, files: FileSystem, path: str) -> None:
        self._files = files
        self._path = path

    def note(self, records: Mapping[str, FileRecord]) -> None:
        """Save the ACLs that these destinations have now."""
        private = (dest for dest, record in records.items() if not record.mode & stat.S_IROTH)
        acls = {dest: acl for dest in private if (acl := self._files.attributes(dest).get(ACL))}
        if acls != self._read():
            text = json.dumps({dest: acl.hex() for dest, acl in acls.items()})
            self._files.write_private(self._path, text.encode())

    def states_after(self, actions: Iterable[Action]) -> dict[str, FileState | None]:
        """The files that the actions leave; one that is created again gets its former ACL."""
        acls, states = self._read(), {}
        for action in actions:
            after = states[action.dest] = action.after
            if action.before is None and after is not None and not after.attributes and action.dest in acls:
                states[action.dest] = replace(after, attributes=((ACL, acls[action.dest]),))
        return states

    def _read(self) -> dict[str, bytes]:
        state = self._files.read(self._path)
        if state is None:
            return {}
        with contextlib.suppress(ValueError, TypeError, AttributeError):  # damaged: the next note repairs it
            return {dest: bytes.fromhex(acl) for dest, acl in json.loads(state.content).items()}
        return {}
