"""`python traced_member.py FILE FLAG...` runs a member, and writes to FILE the classes of the
mutable objects that were arguments of functions in more than one thread."""

from __future__ import annotations

import enum
import json
import sys
import threading
from pathlib import Path
from types import FrameType

from etcd_server.cli import main

# The ID of an object -> the object, which is kept so that its ID is not used again, and its threads.
_users: dict[int, tuple[object, set[str]]] = {}


def _is_mutable(kind: type) -> bool:
    is_frozen = getattr(getattr(kind, "__dataclass_params__", None), "frozen", False)
    return not is_frozen and not issubclass(kind, tuple | enum.Enum | BaseException)


def _record(frame: FrameType, event: str, argument: object) -> None:
    code = frame.f_code
    if code.co_name == "__init__":  # One thread may build what another one uses.
        return
    for name in code.co_varnames[: code.co_argcount]:
        value = frame.f_locals.get(name)
        if str(type(value).__module__).startswith("etcd_server.") and _is_mutable(type(value)):
            _users.setdefault(id(value), (value, set()))[1].add(threading.current_thread().name)


def shared_classes() -> dict[str, list[str]]:
    found: dict[str, set[str]] = {}
    for value, threads in list(_users.values()):
        if len(threads) > 1:
            found.setdefault(type(value).__name__, set()).update(threads)
    return {name: sorted(threads) for name, threads in found.items()}


if __name__ == "__main__":
    report = Path(sys.argv.pop(1))
    threading.settrace(_record)
    sys.settrace(_record)
    try:
        sys.exit(main())
    finally:
        report.write_text(json.dumps(shared_classes()))
