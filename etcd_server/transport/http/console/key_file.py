"""The program that reads a file for the console's Import, with the code of `etcd-pyctl apply`.

It runs in a process of its own (`imports.py`), from one JSON object on standard input to one on standard
output. It has no access to the store.
"""

from __future__ import annotations

import json
import os
import resource
import sys
from base64 import b64decode, b64encode
from contextlib import suppress
from typing import Any

from etcd_client._tools.keyimport import Lookup, keys_of, whole_keys
from etcd_client.errors import InputError

REFUSED = 2
"""The exit status if the output is the reason."""
_MEMORY_BYTES = 1 << 30
_MOST_MIB = 64
"""Of all keys and values. A short YAML file can repeat a long value with aliases."""


class _UnansweredError(Exception):
    """The result depends on the store; `args[0]` is the question."""


def answer(request: dict[str, Any]) -> dict[str, Any]:
    """The keys and warnings for an uploaded file. Raises InputError."""
    try:
        name, kind, answers = str(request["name"]), request.get("keys"), list(request.get("answers", ()))
        content, prefix = (b64decode(request.get(each, ""), validate=True) for each in ("content", "prefix"))
    except (KeyError, TypeError, ValueError):
        raise InputError("expected an object with name, and content in base64") from None
    if kind not in (None, "whole", "relative"):
        raise InputError('keys: expected "whole" or "relative"')

    def ask(question: dict[str, Any]) -> bool:
        if not answers:
            raise _UnansweredError(question)
        return bool(answers.pop(0))

    store = Lookup(
        has_any=lambda keys: ask({"has_any": list(map(_base64, keys))}),
        has_prefix=lambda prefix: ask({"has_prefix": _base64(prefix)}),
    )
    warnings: list[str] = []
    keys = keys_of(name, content, warnings.append)
    if not keys:
        warnings.append(f"{name}: has no keys")
    if sum(len(prefix) + len(key) + len(value) for key, value in keys.items()) > _MOST_MIB << 20:
        raise InputError(f"{name}: the keys have over {_MOST_MIB} MiB; use etcd-pyctl apply")
    try:
        found = whole_keys({name: keys}, prefix, kind, store, warnings.append)
    except _UnansweredError as unanswered:
        return dict(unanswered.args[0])
    return {"keys": [list(map(_base64, pair)) for pair in sorted(found.items())], "warnings": warnings}


def _base64(content: bytes) -> str:
    return b64encode(content).decode()


def main() -> int:
    with suppress(OSError):  # the filter of system calls in the systemd unit forbids it
        os.nice(10)
    resource.setrlimit(resource.RLIMIT_AS, (_MEMORY_BYTES, _MEMORY_BYTES))
    try:
        sys.stdout.write(json.dumps(answer(json.load(sys.stdin.buffer))))
    except (InputError, ValueError, RecursionError, MemoryError) as error:
        reason = str(error) or "the file needs too much memory; use etcd-pyctl apply"
        sys.stdout.write(json.dumps({"code": 3, "message": reason}))
        return REFUSED
    return 0


if __name__ == "__main__":
    sys.exit(main())
