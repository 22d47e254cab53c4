"""The command `grep`: where a text is used. It holds one page of keys at a time."""

from __future__ import annotations

import re
from collections.abc import Iterator, Sequence

import click

from etcd_client.admin.permissions import Span
from etcd_client.client import Client
from etcd_client.types import KeyValue
from etcd_common.display import printable
from etcd_common.display.streams import write_lines
from etcd_ctl.commandline import ARGUMENTS, Failure
from etcd_ctl.completion import complete_key
from etcd_ctl.data.secrets import SHOW_SECRETS, secrets_of
from etcd_ctl.data.selection import Selection, with_selection
from etcd_ctl.formats import Unsupported
from etcd_ctl.output import write_json
from etcd_ctl.settings import Settings, with_settings

_FIRST_KEYS, _MOST_KEYS = 20, 5000
_PAGE_BYTES = 4 << 20
_CONTEXT = 100
"""Characters of a long line on each side of the match."""


@click.command(short_help="Find text in keys and values.")
@click.argument("text")
@click.argument("prefix", default="", shell_complete=complete_key)
@click.option("-i", "--ignore-case", is_flag=True, help="Capital and small letters are the same.")
@click.option("-E", "--regexp", is_flag=True, help="TEXT is a regular expression of Python.")
@click.option("-l", "--keys-only", is_flag=True, help="Only the keys.")
@SHOW_SECRETS
@with_selection
@with_settings
def grep(
    settings: Settings,
    *,
    text: str,
    selection: Selection,
    ignore_case: bool,
    regexp: bool,
    keys_only: bool,
    show_secrets: bool,
) -> None:
    """Find TEXT in the names and values of the keys below PREFIX that you may read.

    Prints KEY:LINE: TEXT for each line of a value that has it, and the key alone if only its name has it.
    Secrets are searched too, but masked. Internal keys are searched if PREFIX names them. Exit status 1:
    nothing was found.

    \b
    Examples:
      etcd-pyctl grep 10.0.0.12
      etcd-pyctl grep -i -l db1.example.com /app/
    """
    if settings.write_out not in ("simple", "json"):
        raise Unsupported(settings.write_out)
    try:
        pattern = re.compile(text if regexp else re.escape(text), re.MULTILINE | re.IGNORECASE * ignore_case)
    except re.error as error:
        raise Failure(f"{text!r} is no regular expression: {error}", ARGUMENTS) from None
    is_found = False
    with settings.client(lasting=True) as client:
        secrets = secrets_of(client, show_secrets or keys_only)
        for kv in _keys(client, selection.readable_spans(settings, client)):
            is_in_value = pattern.search(_text(kv.value)) is not None
            if not (is_in_value or pattern.search(_text(kv.key))):
                continue
            is_found, lines = True, []
            if is_in_value and not keys_only:
                shown = secrets.masked(kv.key, kv.value)
                lines = list(_lines(pattern, _text(shown))) or [(0, "***")] * (shown != kv.value)
            _show(printable(kv.key), lines, as_json=settings.write_out == "json")
    if not is_found:
        raise SystemExit(1)


def _text(content: bytes) -> str:
    return content.decode("utf-8", "surrogateescape")


def _keys(client: Client, spans: Sequence[Span]) -> Iterator[KeyValue]:
    """Read the keys of the spans, page by page.

    Each page has the keys as they are then, so a compaction meanwhile does not end the search.
    """
    limit = _FIRST_KEYS
    for span in spans:
        start, has_more = span.key, True
        while has_more:
            page = client.range(start, span.range_end, limit=limit)
            yield from page.kvs
            if has_more := page.more:
                start = page.kvs[-1].key + b"\0"
                largest_bytes = max(len(kv.key) + len(kv.value) for kv in page.kvs)
                limit = max(1, min(4 * limit, _MOST_KEYS, _PAGE_BYTES // largest_bytes))


def _lines(pattern: re.Pattern[str], value: str) -> Iterator[tuple[int, str]]:
    for number, line in enumerate(value.split("\n"), 1):
        if found := pattern.search(line):
            start, end = max(0, found.start() - _CONTEXT), found.end() + _CONTEXT
            yield number, "..." * (start > 0) + printable(line[start:end]) + "..." * (end < len(line))


def _show(key: str, lines: Sequence[tuple[int, str]], *, as_json: bool) -> None:
    """Print the matching lines of a key. A line without a number is within a secret."""
    if as_json:
        write_json(
            {"key": key, "lines": [{"number": number or None, "text": text} for number, text in lines]}
        )
    else:
        write_lines(*(f"{key}:{number or ''}: {text}" for number, text in lines) if lines else (key,))
