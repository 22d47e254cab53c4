"""Which keys a command on a prefix works on: not the internal ones, and only those that the user may read."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from contextlib import suppress
from dataclasses import dataclass, replace
from functools import wraps
from typing import Any

import click

from etcd_client import internal_keys
from etcd_client._tools.key_prefix import below
from etcd_client.admin.permissions import OPEN_END, Span
from etcd_client.admin.users import Users
from etcd_client.client import Client
from etcd_client.errors import PermissionDenied
from etcd_client.ops import prefix_of
from etcd_client.types import KeyValue, RangeResult, prefix_range_end, to_bytes
from etcd_common.display import printable
from etcd_common.display.streams import echo
from etcd_ctl.commandline import ARGUMENTS, Failure
from etcd_ctl.settings import Settings

EXACT = click.option("--exact", is_flag=True, help="PREFIX is one key: not those below it.")
_INCLUDE = click.option(
    "--include-internal", is_flag=True, help="Also the keys of etcd-py itself, such as those below /_agents/."
)
_INTERNAL_PREFIX = click.option(
    "--internal-prefix", multiple=True, metavar="KEY", help="Agents keep records below this key too."
)


@dataclass(frozen=True, slots=True)
class Selection:
    """The keys that a command works on.

    The prefix /shop is that key and those below /shop/. is_raw: it is all keys that begin with the prefix.
    exact: the prefix is the only key. internal_prefixes: those that agents use instead of the defaults.
    """

    prefix: bytes
    exact: bool = False
    include_internal: bool = False
    internal_prefixes: tuple[bytes, ...] = ()
    include_declarations: bool = False
    is_raw: bool = False

    @property
    def _start(self) -> bytes:
        """The bytes with which all selected keys begin: usually the prefix with a slash at its end."""
        return self.prefix if self.is_raw or self.exact else below(self.prefix)

    @property
    def _folder(self) -> Span:
        """The range of all keys below the prefix, including internal ones; with `exact`, just the one key."""
        return Span(self.prefix) if self.exact else Span(*prefix_of(self._start))

    @property
    def left_out(self) -> list[bytes]:
        """Prefixes of internal keys."""
        if self.exact or self.include_internal:
            return []
        known = internal_keys.RECORDS if self.include_declarations else internal_keys.PREFIXES
        return internal_keys.left_out(self._start, (*known, *self.internal_prefixes))

    @property
    def spans(self) -> list[Span]:
        own = [Span(self.prefix)] if self._start != self.prefix else []
        return without([*own, self._folder], self.left_out)

    def values(self, client: Client, revision: int = 0) -> RangeResult:
        """The keys at one revision; 0 is now."""
        found = client.range(self._folder.key, self._folder.range_end or None, revision=revision)
        left_out, own = tuple(self.left_out), tuple[KeyValue, ...]()
        if self._start != self.prefix:
            with suppress(PermissionDenied):  # A role for /shop/ is enough for /shop.
                own = tuple(client.range(self.prefix, revision=revision or found.revision).kvs)
        return replace(found, kvs=(*own, *(kv for kv in found.kvs if not kv.key.startswith(left_out))))

    def permanent_keys(
        self, client: Client, is_excluded: Callable[[bytes], bool] = lambda key: False
    ) -> dict[bytes, list[bytes]]:
        """Read the selected keys that have no lease, and return them as ``{prefix: keys}``.

        Keys for which ``is_excluded`` is true are left out. The check against mass deletion uses the result
        to tell what share of the keys a write deletes.
        """
        kvs = self.values(client).kvs
        return {self.prefix: [kv.key for kv in kvs if not kv.lease and not is_excluded(kv.key)]}

    def readable_spans(self, settings: Settings, client: Client, consequence: str = "") -> list[Span]:
        """The parts of the selection that the user may read, for commands that show what they can.

        Raises PermissionDenied if the user may read nothing.

        consequence: the end of the line that tells of a part.
        """
        name = settings.user_name()
        granted = Users(client).readable(name, Span(self.prefix or self._folder.key, self._folder.range_end))
        if self._start != self.prefix:  # The neighbours lie between the key and its folder.
            granted = [part for span in granted for part in _around(span, self.prefix + b"\0", self._start)]
        if self._folder not in granted:
            echo(f"Only what {name} may read: {', '.join(map(str, granted))}{consequence}", err=True)
        return without(granted, self.left_out)

    def tell_left_out(self, client: Client, verb: str) -> None:
        """Name the internal prefixes that have keys. verb: what the command would do to them."""
        names = []
        for each in self.left_out:
            with suppress(PermissionDenied):
                if client.get_prefix(each, count_only=True).count:
                    names.append(printable(each))
        if names:
            echo(f"Left out: the internal keys below {', '.join(names)}; --include-internal {verb}", err=True)


def with_selection(command: Callable[..., None]) -> Callable[..., None]:
    """Adds the options for internal keys, and passes them, `prefix` and EXACT as `selection`."""

    @wraps(command)
    def run(*arguments: Any, prefix: str, exact: bool = False, **options: Any) -> None:
        if exact and not prefix:
            raise Failure("--exact needs a key", ARGUMENTS)
        others = tuple(map(to_bytes, options.pop("internal_prefix", ())))
        selection = Selection(to_bytes(prefix), exact, options.pop("include_internal", False), others)
        command(*arguments, selection=selection, **options)

    return _INCLUDE(_INTERNAL_PREFIX(run))


def without(spans: Iterable[Span], prefixes: Iterable[bytes]) -> list[Span]:
    """What remains of the spans without the keys below these prefixes."""
    found = list(spans)
    for prefix in prefixes:
        found = [part for span in found for part in _around(span, prefix, prefix_range_end(prefix))]
    return found


def _around(span: Span, start: bytes, end: bytes) -> list[Span]:
    if end <= span.key or (span.end is not None and span.end <= start):
        return [span]
    before = [Span(span.key, start)] if span.key < start else []
    after = [Span(end, span.end or OPEN_END)] if span.end is None or end < span.end else []
    return before + after
