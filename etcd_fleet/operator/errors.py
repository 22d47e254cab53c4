"""Why an operator's command is refused although the store works. Each program chooses the exit statuses."""

from __future__ import annotations

import shlex
from collections.abc import Iterator
from contextlib import contextmanager

from etcd_client.errors import PermissionDenied


class FleetError(Exception):
    """The root of these errors. Its text is one line for a person."""


class NotApplicable(FleetError):
    """The command names something that does not exist, or is not in a state for it. Nothing was written."""


class KeysNotRestored(FleetError):
    """The keys of an undone change cannot be put back safely. The hosts still go back."""


@contextmanager
def needing(permission: str, *grant_options: str) -> Iterator[None]:
    """Name the permission in a refusal of the store, which does not say what it has refused.

    grant_options: those of `etcd-pyctl grant` that give the permission.
    """
    try:
        yield
    except PermissionDenied as error:
        if isinstance(error.__cause__, PermissionDenied):  # An inner block has named it.
            raise
        text = f"{error.text}: this needs a role that may {permission}"
        if grant_options:
            command = shlex.join(["etcd-pyctl", "grant", "USER", *grant_options])
            text += f"; for an invited person, an administrator runs `{command}`"
        raise PermissionDenied(text, code=error.code) from error
