"""Keeps a resource sensitive once it has had a sealed value, also after a restart of the agent."""

from __future__ import annotations

import contextlib
import os
from collections.abc import Callable, Iterable
from dataclasses import replace

from etcd_agent.disk.files import FileSystem
from etcd_agent.errors import FilesError
from etcd_agent.model.results import Action
from etcd_agent.model.settings import Resource

SALT_FILE = "sealed"
"""In a resource's state folder. It has the salt of ``Secrecy``."""


class SealedResources:
    """Reads and writes the ``Secrecy`` of resources. ``folder_of`` returns a resource's state folder."""

    def __init__(
        self, resources: Iterable[Resource], files: FileSystem, folder_of: Callable[[Resource], str]
    ) -> None:
        self._files = files
        self._folder_of = folder_of
        for resource in resources:
            if os.path.lexists(path := f"{folder_of(resource)}/{SALT_FILE}"):
                with contextlib.suppress(FilesError):  # Any salt will do for a preview by another user.
                    resource.secrecy.salt = state.content if (state := files.read(path)) else b""
                resource.secrecy.switch_on()

    def save(self, resource: Resource) -> None:
        """Store the resource's secrecy, before a secret reaches a file. Raises FilesError."""
        if resource.secrecy.is_on:
            folder = self._folder_of(resource)
            stored = self._files.read(f"{folder}/{SALT_FILE}")
            if stored is None or stored.content != resource.secrecy.salt:
                self._files.make_directory(folder)
                self._files.write_private(f"{folder}/{SALT_FILE}", resource.secrecy.salt)


def without_old_secrets(resource: Resource, actions: tuple[Action, ...]) -> tuple[Action, ...]:
    """Mark each action as sensitive whose old file may have an opened value, so that no diff shows it."""
    if not resource.secrecy.is_on:
        return actions
    return tuple(
        replace(action, sensitive=True) if resource.secrecy.may_be_in(action.before) else action
        for action in actions
    )
