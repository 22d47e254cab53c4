"""The options that override the guard of writes (`etcd_client._tools.guard`). Both programs offer them."""

from __future__ import annotations

from collections.abc import Callable
from enum import StrEnum
from typing import Any, TypeVar

F = TypeVar("F", bound=Callable[..., Any])

TRAILER = "Etcd-Override"
"""Begins the line of a commit message that gives such options to `apply`."""


class Override(StrEnum):
    """The command-line options that override the safety checks on writes. Each turns off only its
    own rules.
    """

    DELETIONS = "--allow-deletions"
    OLDER_COMMIT = "--allow-older-commit"
    OVERWRITE = "--allow-overwrite"
    PLAIN = "--allow-plain"
    CIPHERTEXT = "--allow-ciphertext"
    FORCE = "--force"
    RETRY = "--retry"

    @property
    def parameter(self) -> str:
        return self.removeprefix("--").replace("-", "_")


_HELP = {
    Override.DELETIONS: "Delete most keys of a prefix, also on the hosts, or most users of a password file.",
    Override.OLDER_COMMIT: "Apply this commit even if a later one was applied.",
    Override.OVERWRITE: "Also take back what others have changed since the last apply.",
    Override.PLAIN: "Store a private key, or replace a sealed value, without sealing it.",
    Override.CIPHERTEXT: "Take ciphertext of SOPS, ansible-vault or git-crypt, or a pointer of Git LFS.",
    Override.FORCE: "Write a sealed value even if a host cannot open it, or its key pair was replaced.",
    Override.RETRY: "Send the stopped writes of the same part out again, together with this write.",
}
OF_VALUES = (Override.DELETIONS, Override.PLAIN, Override.CIPHERTEXT, Override.FORCE)
"""The overrides of every command that writes values."""


def override_options(*overrides: Override) -> Callable[[F], F]:
    """Return a decorator that adds these override flags to a click command, which reads them with
    `take_overrides`.
    """
    import click  # The library's wheel has this module, and lacks click.

    def decorate(command: F) -> F:
        for each in reversed(overrides):
            command = click.option(each.value, is_flag=True, help=_HELP[each])(command)
        return command

    return decorate


def take_overrides(options: dict[str, Any]) -> frozenset[Override]:
    """Remove the flags that override safety checks from a command's parsed options, and return those set."""
    return frozenset(each for each in Override if options.pop(each.parameter, False))
