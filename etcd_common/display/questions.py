"""The questions that commands ask before they change something."""

from __future__ import annotations

import sys

import click


class NoTerminal(click.Abort):
    """Nobody can answer the question."""


def is_interactive() -> bool:
    """Whether a person can answer questions."""
    return sys.stdin is not None and sys.stdin.isatty()


def is_confirmed(question: str) -> bool:
    """Ask for yes or no on standard error. A script may give the answer on standard input.

    Raises NoTerminal if it gives none, and click.Abort if a person interrupts.
    """
    try:
        return click.confirm(question, err=True)
    except click.Abort:
        if is_interactive():
            raise
        raise NoTerminal from None


def require_confirmation(question: str) -> None:
    """Ask at a terminal only, for commands whose standard input may hold their data.

    Raises NoTerminal, and click.Abort unless the answer is yes.
    """
    if not is_interactive():
        raise NoTerminal
    click.confirm(question, abort=True)
