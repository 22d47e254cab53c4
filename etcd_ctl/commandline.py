"""etcdctl's command line, read with click: options anywhere, `--flag=false`, commands by their beginning.

The table of commands is in `etcd_ctl/__init__.py`. A command's module is imported when it is named.
"""

from __future__ import annotations

import os
import sys
from collections.abc import Iterator, Mapping, MutableMapping
from importlib import import_module
from typing import Any, NoReturn

import click

from etcd_common import limits
from etcd_common.display.questions import NoTerminal, require_confirmation

FAILED, CONNECTION, INPUT, FEATURE, ENDED, ARGUMENTS, INTERRUPTED = 1, 2, 3, 4, 5, 128, 130
"""etcdctl's exit statuses (pkg/cobrautl/error.go), and that of an interruption from the keyboard."""
NEEDS_OPERATOR, REJECTED, NOT_APPLIED, REPLACED, TIMED_OUT = 6, 7, 8, 9, 10
"""Those for hosts and rollouts."""
DIFFERENT = 11
"""That of `apply --dry-run --exit-code`."""
UNREAD = 12
"""That of `put --wait` for a new key that no template reads."""
UTILITY = "etcd-pyutl"
ON_FILES = frozenset({"backup", "hashkv", "import", "sql", "snapshot restore", "snapshot status"})
"""Commands that are passed on to UTILITY, which is a part of the server."""
_ONLY_V2 = frozenset({"exec-watch", "ls", "mk", "mkdir", "rm", "rmdir", "setdir", "update", "updatedir"})
_OPTIONS_OF_V2 = frozenset(
    {"-C", "-D", "-o", "-u", "--ca-file", "--cert-file", "--endpoint", "--key-file", "--output", "--peers",
     "--timeout", "--total-timeout", "--username"}
)  # fmt: skip
"""Those with a value, which looks like a command to v3."""
_ADDED = frozenset({"doctor", "grep", "log", "replace", "reseal", "revert", "rollout", "secret"})
"""They do not take the beginning of an older command away: `g` stays `get`."""
_ONLY_IN_FULL = frozenset({"grant", "invite", "join", "profile", "revoke", "upgrade"})
"""At the top level these have no short form, so that `rev` stays `revert`."""
_TRUE, _FALSE = {"1", "t", "T", "true", "True", "TRUE"}, {"0", "f", "F", "false", "False", "FALSE"}


class Failure(click.ClickException):
    """A command ends with one line on standard error, and with this exit status."""

    def __init__(self, text: str, status: int = FAILED) -> None:
        super().__init__(text)
        self.status = status


class Table(MutableMapping[str, click.Command]):
    """Commands by name. One is given as "module:attribute" and imported when it is read."""

    def __init__(self, places: Mapping[str, str]) -> None:
        self._found: dict[str, str | click.Command] = dict(places)

    def __getitem__(self, name: str) -> click.Command:
        found = self._found[name]
        if isinstance(found, str):
            module, _, attribute = found.partition(":")
            found = self._found[name] = getattr(import_module(f"etcd_ctl.{module}"), attribute)
        assert isinstance(found, click.Command)
        return found

    def __contains__(self, name: object) -> bool:
        """Without importing the command."""
        return name in self._found

    def __setitem__(self, name: str, command: click.Command) -> None:
        self._found[name] = command

    def __delitem__(self, name: str) -> None:
        del self._found[name]

    def __iter__(self) -> Iterator[str]:
        return iter(self._found)

    def __len__(self) -> int:
        return len(self._found)


class Program(click.Group):
    """All commands, in families for the help. Its own options can stand before the command's name as well."""

    def __init__(self, *arguments: Any, families: Mapping[str, Mapping[str, str]], **options: Any) -> None:
        super().__init__(*arguments, **options)
        self.families = families
        places = {name: place for family in families.values() for name, place in family.items()}
        self.commands = Table(places)

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        return super().parse_args(
            ctx, self.arranged(args, ctx.command_path, strict=not ctx.resilient_parsing)
        )

    def arranged(self, args: list[str], program: str = "etcd-pyctl", *, strict: bool = True) -> list[str]:
        """`-w json lease li --hex=false` -> `lease list -w json`: whole names of commands, then options.

        Raises Failure for an unknown command, if `strict`.
        """
        if args[:1] == ["help"]:
            args = [*args[1:], "--help"]
        path: list[str] = []
        options: list[str] = []
        rest = list(args)
        command: click.Command = self
        while isinstance(command, click.Group) and rest:
            word = rest.pop(0)
            if word.startswith("-") and word not in ("-", "--"):
                options.append(word)
                if word in self._with_value and rest:
                    options.append(rest.pop(0))
                continue
            name = _named(command, word)
            if name is None:
                if not strict:
                    return args
                if " ".join([*path, word]) in ON_FILES:
                    _become_utility(args)
                words = " ".join([program, *path])
                advice = f"see {words} --help"
                if not path and (word in _ONLY_V2 or _OPTIONS_OF_V2.intersection(options)):
                    advice = "this is a command line of the v2 API: set ETCDCTL_API=2"
                raise Failure(f'unknown command "{word}" for "{words}"; {advice}')
            path.append(name)
            command = command.commands[name]
        return [*path, *_plain([*options, *rest], command)] if path else args

    @property
    def _with_value(self) -> set[str]:
        options = (each for each in self.params if isinstance(each, click.Option) and not each.is_flag)
        return {name for option in options for name in option.opts}

    def format_commands(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        """List the families with their commands."""
        known = {name for family in self.families.values() for name in family}
        more = [name for name in self.commands if name not in known]
        limit = formatter.width - max(map(len, self.commands)) - 6
        for title, names in (*self.families.items(), ("More commands", more)):
            rows = [(name, self.commands[name].get_short_help_str(limit)) for name in sorted(names)]
            if rows:
                with formatter.section(title):
                    formatter.write_dl(rows)


def _become_utility(args: list[str]) -> NoReturn:
    """Replace this process by UTILITY: the one beside this program, or one in PATH. Raises Failure."""
    from shutil import which

    found = which(UTILITY, path=os.path.dirname(sys.argv[0])) or which(UTILITY)
    if found is None:
        raise Failure(
            f"this command needs {UTILITY}, which was not found; install the package etcd-py, "
            "or use etcdutl if the store is etcd"
        )
    os.execv(found, [found, *args])


def _named(group: click.Group, word: str) -> str | None:
    """The command with this name, or the only one that begins so."""
    if word in group.commands:
        return word
    found = [name for name in group.commands if name.startswith(word)]
    if isinstance(group, Program):
        found = [name for name in found if name not in _ONLY_IN_FULL]
    found = [name for name in found if name not in _ADDED] or found
    return found[0] if len(found) == 1 else None


def _plain(args: list[str], command: click.Command) -> list[str]:
    """`--flag=true`, `--flag=false` and `-w=json`, which Go programs accept, in the forms of click."""
    options = {name: each for each in command.params if isinstance(each, click.Option) for name in each.opts}
    found: list[str] = []
    for position, word in enumerate(args):
        if word == "--":
            return found + args[position:]
        name, equals, value = word.partition("=")
        option = options.get(name)
        if option is None or not equals:
            found.append(word)
        elif not option.is_flag:
            found += [word] if name.startswith("--") else [name, value]
        elif value in _TRUE:
            found.append(name)
        elif value in _FALSE:
            found += option.secondary_opts[:1]
        else:
            raise Failure(f'invalid argument "{value}" for "{name}": expected true or false')
    return found


def confirm(question: str, *, yes: bool, otherwise: str = "--yes or --dry-run") -> None:
    """Ask before a change, unless `yes`. Raises click.Abort, and Failure if nobody can be asked."""
    if yes:
        return
    try:
        require_confirmation(question)
    except NoTerminal:
        raise Failure(f"without a terminal to confirm the changes: expected {otherwise}", ARGUMENTS) from None


def standard_input() -> bytes:
    """Read all of standard input. Raises Failure if it is too large."""
    try:
        return limits.read_stream(sys.stdin.buffer)
    except OSError as error:
        raise Failure(f"standard input: {error.strerror}", ARGUMENTS) from None
