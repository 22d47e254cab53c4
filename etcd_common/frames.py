"""The messages between a member and the processes that answer its console.

A frame is a line of JSON with its fields and the size of its body, and then that body. After an upgrade, a
running member starts processes of the new release, so a field never changes its meaning.
"""

from __future__ import annotations

import json
from typing import IO, Any


def write_frame(stream: IO[bytes], body: bytes, **fields: object) -> None:
    """Write one message to the stream: a line of JSON with ``fields`` and the size, then ``body``. Raises
    OSError.
    """
    stream.write(json.dumps({**fields, "size": len(body)}).encode() + b"\n")
    stream.write(body)
    stream.flush()


def read_frame(stream: IO[bytes]) -> tuple[dict[str, Any], bytes]:
    """Read one message that ``write_frame`` has written, and return its JSON fields and its body.

    Raises EOFError if the stream ends before the message is complete.
    """
    line = stream.readline()
    if not line.endswith(b"\n"):
        raise EOFError
    fields = json.loads(line)
    body = stream.read(fields["size"])
    if len(body) < fields["size"]:
        raise EOFError
    return fields, body
