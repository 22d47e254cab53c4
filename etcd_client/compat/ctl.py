"""The former place of `etcd_ctl`, the command `etcd-pyctl`, for programs and launchers that name it.

The client's own wheel has no command line, so it is imported only when it is used.
"""

from importlib import import_module
from typing import Any


def __getattr__(name: str) -> Any:
    if name not in ("Failure", "commands", "main"):
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    return getattr(import_module("etcd_ctl"), name)


if __name__ == "__main__":
    __getattr__("main")()
