"""Keeps the bytecode of the packaged modules complete for the Python that runs this file.

The packages contain bytecode only for the Pythons of the machine that built them, and the programs write
none. select-python runs this file after each installation, upgrade and removal of a package. The files that
it writes belong to no package, so Python checks them against their sources, and it removes them with these.
"""

import contextlib
import os
import py_compile
from importlib.util import MAGIC_NUMBER, cache_from_source, source_from_cache, source_hash
from pathlib import Path

FOLDERS = ("site-packages", "sqlite3mc")
HASH = slice(8, 16)
"""Where the header of a .pyc file has the hash of its source (PEP 552)."""


def is_compiled(source: Path) -> bool:
    try:
        with open(cache_from_source(str(source)), "rb") as cache:
            header = cache.read(HASH.stop)
    except FileNotFoundError:
        return False
    return header.startswith(MAGIC_NUMBER) and header[HASH] == source_hash(source.read_bytes())


def update(folder: Path) -> None:
    for cache in list(folder.rglob("__pycache__/*.pyc")):
        if not os.path.exists(source_from_cache(str(cache))):
            cache.unlink()
            with contextlib.suppress(OSError):  # The folder has other files.
                os.removedirs(cache.parent)
    for source in folder.rglob("*.py"):
        if not is_compiled(source):
            py_compile.compile(str(source), invalidation_mode=py_compile.PycInvalidationMode.CHECKED_HASH)


if __name__ == "__main__":
    for name in FOLDERS:
        update(Path(__file__).resolve().parent / name)
