"""Runs the commands of one release, each in a forked process, because the imports cost more than a command.

The release's own Python runs this file, so it imports nothing of the tests. It first prints the release's
version and folder. For each request, a line of JSON, it prints the child's process ID, then its exit status.
"""

from __future__ import annotations

import atexit
import gc
import importlib
import json
import os
import pkgutil
import sys
from functools import cache
from importlib import metadata
from pathlib import Path
from typing import NoReturn

PROGRAMS = ("etcd-py-agent", "etcd-pyctl")
PACKAGES = ("etcd_agent", "etcd_agent_plugins", "etcd_client", "jinja2")
NOT_IMPORTED = {"__main__", "tests", "aio"}  # The last needs aiohttp, which a release has only for its tests.


def import_below(name: str) -> None:
    """Import a module and all modules below it; the commands would import them only when they need them."""
    for module in pkgutil.iter_modules(getattr(importlib.import_module(name), "__path__", ())):
        if module.name not in NOT_IMPORTED:
            import_below(f"{name}.{module.name}")


def read_metadata_once() -> None:
    """Spare each agent the search for its plugins in the metadata of all packages; they do not change."""
    metadata.entry_points = cache(metadata.entry_points)
    metadata.Distribution.version = property(cache(metadata.Distribution.version.fget))
    for plugin in metadata.entry_points(group="etcd_py_agent"):
        assert plugin.dist.version


def become(main, command: list[str], log: str, environment: dict[str, str]) -> NoReturn:
    """Make this process the command, with its output in the file `log`."""
    os.dup2(os.open(os.devnull, os.O_RDONLY), 0)
    os.dup2(os.open(log, os.O_WRONLY | os.O_CREAT | os.O_TRUNC), 1)
    os.dup2(1, 2)
    os.environ.update(environment)
    sys.argv = command
    try:
        status = main()
    except SystemExit as ended:
        status = ended.code
    # This is an ordinary exit, except that it spares the time for freeing all modules.
    atexit._run_exitfuncs()
    sys.stdout.flush()
    sys.stderr.flush()
    os._exit(status or 0)


def answer(value: object) -> None:
    print(json.dumps(value), flush=True)


def serve() -> None:
    read_metadata_once()
    scripts = metadata.entry_points(group="console_scripts")
    programs = {name: scripts[name].load() for name in PROGRAMS}
    for package in PACKAGES:
        import_below(package)
    gc.freeze()
    version = importlib.import_module("etcd_server.version").VERSION
    answer({"version": version, "checkout": str(Path(sys.modules["etcd_agent"].__file__).parents[1])})
    for line in sys.stdin.buffer:  # etcd-pyctl reconfigures sys.stdin, which must not have been read.
        request = json.loads(line)
        if not (child := os.fork()):
            become(programs[request["command"][0]], **request)
        answer(child)
        answer(os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]))


if __name__ == "__main__":
    serve()
