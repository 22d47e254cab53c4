"""The output formats, `-w`: one module for each, with a function `text(response, hexadecimal)`.

The modules are imported when they are used. A response that a format cannot show raises `Unsupported`.
"""

from __future__ import annotations

import sys
from dataclasses import dataclass, field
from importlib import import_module
from typing import Any, Protocol

from etcd_client.admin.gateway import Message
from etcd_common.display import printable, streams
from etcd_ctl.commandline import Failure

# The format is the name of its module.
FORMATS = {
    "simple": "etcdctl's text, for people and pipes",
    "fields": "etcdctl's lines of name and value",
    "json": "etcdctl's JSON: keys and values in base64, numbers as numbers",
    "table": "columns",
    "protobuf": "etcd's messages, as bytes",
    "yaml": "YAML: keys and values as text where they are text",
}
OWN_VERSION = "etcdPyVersion"
"""What `status` adds to a response of Status. The formats show it last, and only if it is there."""


class Form(Protocol):
    """What Settings say about the output."""

    @property
    def write_out(self) -> str: ...
    @property
    def hexadecimal(self) -> bool: ...


class Unsupported(Exception):
    """The format, by its name, has no form for this response."""


@dataclass(frozen=True, slots=True)
class Response:
    """A response to show.

    method: the name in `gateway.methods()`, or of a list of endpoints: "Health", "Statuses", "Hashes".
    message: the response; for a list of endpoints `{"rows": [...]}`. given: what the command line said, such
    as the name of the user that was added, for formats that repeat it.
    """

    method: str
    message: Message
    given: dict[str, Any] = field(default_factory=dict)


def show(form: Form, method: str, message: Message, **given: Any) -> None:
    """Print a response in this form. Raises Unsupported."""
    module = import_module(f"{__name__}.{form.write_out}")
    try:
        found: str | bytes = module.text(Response(method, message, given), form.hexadecimal)
    except Unsupported:
        raise Unsupported(form.write_out) from None
    # The bytes of protobuf have no lines.
    write(printable(found) + "\n" if isinstance(found, bytes) and sys.stdout.isatty() else found)


def write(text: str | bytes) -> None:
    """Print text, escaped only on a terminal: `\\udcXX` is the byte XX. Raises Failure without space."""
    try:
        streams.write(text)
    except BrokenPipeError:
        raise  # the reader has ended, as in `get --prefix / | head`; click ends the program silently
    except OSError as error:
        raise Failure(f"the output cannot be written: {error.strerror}") from None


def as_text(value: bytes) -> str:
    """Bytes as text that `write` turns into the same bytes."""
    return value.decode("utf-8", "surrogateescape")
