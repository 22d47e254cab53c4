"""The command `txn`: comparisons and requests, one in a line, in etcdctl's grammar."""

from __future__ import annotations

import re
import sys
from collections.abc import Callable, Iterator
from typing import TypeVar

import click

from etcd_client.types import Json, base64_text
from etcd_common import limits
from etcd_common.textfiles import MARK
from etcd_ctl.commandline import INPUT, Failure
from etcd_ctl.data.keys import delete, delete_request, get, put, put_request, range_request, write_and_show
from etcd_ctl.fleet.options import Delivery
from etcd_ctl.formats import write
from etcd_ctl.formats.go import unquoted
from etcd_ctl.notes import NOTE
from etcd_ctl.settings import Settings, with_settings

T = TypeVar("T")

_QUOTED = r'"(?:[^"\\]|\\.)*"|`[^`]*`'
_COMPARISON = re.compile(rf"(\w+)\(\s*({_QUOTED})\)\s*(\S+)\s+({_QUOTED})")
_WORD = re.compile(r""""(?:[^"\\]|\\.)*"|'[^']*'|[^'"\s]\S*[^'"\s]?""")
_RESULTS = {"=": "EQUAL", "!=": "NOT_EQUAL", ">": "GREATER", "<": "LESS"}
# name in a line: target, field of the operand
_TARGETS = {
    **dict.fromkeys(("ver", "version"), ("VERSION", "version")),
    **dict.fromkeys(("c", "create"), ("CREATE", "create_revision")),
    **dict.fromkeys(("m", "mod"), ("MOD", "mod_revision")),
    **dict.fromkeys(("val", "value"), ("VALUE", "value")),
    "lease": ("LEASE", "lease"),
}


@click.command()
@click.option("-i", "--interactive", is_flag=True, help="Say what is expected next.")
@NOTE
@with_settings
def txn(settings: Settings, *, interactive: bool, note: str = "") -> None:
    """Make several requests at once, if comparisons hold.

    Standard input has three parts, each ended by an empty line: comparisons, requests if all hold, requests
    if not. Requests are get, put and del with their options.

    \b
    Comparisons:
      mod("KEY") > "0"        revision of the last change; also create, version, lease
      value("KEY") = "text"   also !=, < and >

    \b
    Example:
      etcd-pyctl txn <<END
      mod("/app/db") = "1200"

      put /app/db postgres://db2/app

      get /app/db

      END
    """

    def part(title: str, parse: Callable[[str], T]) -> list[T]:
        if interactive:
            write(f"{title}\n")
        return [parse(line) for line in _lines()]

    request = {
        "compare": part("compares:", comparison),
        "success": part("success requests (get, put, del):", operation),
        "failure": part("failure requests (get, put, del):", operation),
    }
    write_and_show(Delivery(settings), "Txn", request, note)


def input_line() -> str:
    """The next line of standard input without a byte order mark; "" at its end. Raises Failure."""
    line = sys.stdin.readline(limits.MAX_INPUT_BYTES + 1)
    if len(line) > limits.MAX_INPUT_BYTES:
        raise Failure(f"a line of standard input is {limits.TOO_LARGE}", INPUT)
    return line.lstrip(MARK)


def _lines() -> Iterator[str]:
    """The lines up to an empty one. Raises Failure if the input ends before it."""
    while True:
        line = input_line()
        if not line.endswith("\n"):
            raise Failure("EOF: expected three parts, each ended by an empty line", INPUT)
        if not line.strip():
            return
        yield line.strip()


def comparison(line: str) -> Json:
    """Compare for a line such as `mod("key") > "0"`. Raises Failure."""
    found = _COMPARISON.match(line)
    if found is None or found[3] not in _RESULTS:
        expected = 'expected a line such as mod("key") > "0", with =, !=, < or >'
        raise Failure(f"malformed comparison: {line}; {expected}", INPUT)
    if found[1] not in _TARGETS:
        text = f"malformed comparison: {line} (unknown target {found[1]})"
        raise Failure(f"{text}; expected mod, create, version, value or lease", INPUT)
    target, field = _TARGETS[found[1]]
    key, operand = unquoted(found[2]), unquoted(found[4])
    value = base64_text(operand)
    if target != "VALUE":
        try:
            value = str(int(operand, 16 if target == "LEASE" else 10))
        except ValueError:
            raise Failure(f"invalid txn compare request: {line}; expected a number", INPUT) from None
    return {"result": _RESULTS[found[3]], "target": target, "key": base64_text(key), field: value}


def words_of(line: str) -> list[str]:
    """The words of a line: "..." with Go's escapes, '...' as it is."""

    def plain(word: str) -> str:
        if word[0] == "'":
            return word[1:-1]
        return unquoted(word).decode("utf-8", "surrogateescape") if word[0] == '"' else word

    return [plain(word) for word in _WORD.findall(line)]


def operation(line: str) -> Json:
    """RequestOp for a line such as `put key value`. Raises Failure."""
    name, *arguments = words_of(line)
    if not arguments:
        raise Failure(f"invalid txn compare request: {line}", INPUT)
    forms: dict[str, tuple[click.Command, Callable[..., Json], str]] = {
        "get": (get, range_request, "request_range"),
        "put": (put, put_request, "request_put"),
        "del": (delete, delete_request, "request_delete_range"),
    }
    if name not in forms:
        raise Failure(f"invalid txn request: {line}; expected get, put or del", INPUT)
    command, request, field = forms[name]
    if name == "put" and "--seal" in (arguments[: arguments.index("--")] if "--" in arguments else arguments):
        # Unlike the other errors, this does not quote the line, which has the secret.
        raise Failure("a txn has no --seal: put the line that `etcd-pyctl secret seal` prints", INPUT)
    try:
        options = command.make_context(name, arguments).params
        if options.get("seal") or options.get("public_key") or options.get("force"):
            raise Failure("a txn has no --seal, --public-key or --force")
        if name == "put" and options["value"] is None and not options["ignore_value"]:
            raise Failure("expected a value")
        if options.get("note"):
            raise Failure("-m is an option of txn itself")
        if options.get("propose"):
            raise Failure("a txn cannot be proposed; `apply --propose` proposes several keys")
        if options.get("check") or options.get("wait") or options.get("timeout_s"):
            raise Failure("a txn has no --check or --wait; `apply` has them for several keys")
        return {field: request(**options)}
    except click.ClickException as error:
        raise Failure(f"invalid txn request: {line}; {error.format_message()}", INPUT) from None
