"""Shows what SELinux would deny, in the same way for each command."""

from __future__ import annotations

from collections.abc import Iterable

from etcd_agent.cli.terminal import echo
from etcd_agent.selinux.denials import Denial
from etcd_common.display.streams import styled


def show_denials(denials: Iterable[Denial]) -> None:
    """Resources of one service have the same remedies; each is shown once."""
    first: dict[object, Denial] = {}
    for denial in denials:
        first.setdefault(denial.commands or denial.message, denial)
    for denial in first.values():
        commands = (f"    {each}" for each in denial.commands)
        echo(styled(f"SELinux: {denial.message}", fg="yellow"), *commands, err=True)
