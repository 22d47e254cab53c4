"""Runs a command of etcd-py: launch.py MODULE:FUNCTION NAME [ARGUMENT]...

It is started as `python -I -S -B`. So it does not import other packages of the machine, no variable or
folder of the user changes the program, and other Pythons do not import the modules in this folder.
Plugins of the agent have their own folder. No files are written beside the modules: bytecode.py
compiles them.
"""

import gc
import importlib
import site
import sys
from importlib.machinery import EXTENSION_SUFFIXES
from pathlib import Path

PLUGINS = "/usr/lib/etcd-py-agent/site-packages"
ENCRYPTION = "sqlite3mc"
"""The folder of the package etcd-py-encryption, whose `apsw` comes before the usual one."""
ENCRYPTION_BY_PIP = "encryption"
"""Where pip puts the same module. That one is for one version of Python, and would not load in another."""


def main() -> object:
    target, *sys.argv = sys.argv[1:]
    module, _, function = target.partition(":")
    folder = Path(__file__).resolve().parent
    module_file = f"apsw/__init__{EXTENSION_SUFFIXES[0]}"
    encrypting = [name for name in (ENCRYPTION, ENCRYPTION_BY_PIP) if (folder / name / module_file).exists()]
    sys.path[:0] = [str(folder / name) for name in (*encrypting, "site-packages")]
    if module.startswith("etcd_agent"):
        site.addsitedir(PLUGINS)
    gc.disable()  # Imports leave little garbage, and the search for it would take a twentieth of a command.
    command = getattr(importlib.import_module(module), function)
    gc.freeze()
    gc.enable()
    return command()


if __name__ == "__main__":
    sys.exit(main())  # type: ignore[arg-type]
