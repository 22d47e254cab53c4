"""Keeps the bytecode of the packaged modules complete for the Python that runs this file.

The packages contain bytecode only for the Pythons of the machine that built them, and the programs write
none. select-python runs this file after each installation, upgrade and removal of a package. The files that
it writes belong to no package, so Python checks them against their sources, and it removes them with these.

fapolicyd denies bytecode that belongs to no package, unless its list of trusted files has it. So these files
are put on that list, and none of them is read here after it was written.
"""

import contextlib
import hashlib
import marshal
import os
from collections.abc import Iterator
from importlib.util import MAGIC_NUMBER, cache_from_source, source_from_cache, source_hash
from pathlib import Path

FOLDERS = ("site-packages", "sqlite3mc")
TRUST_FILE = Path("/etc/fapolicyd/trust.d/etcd-py")
# The header of a .pyc file (PEP 552). The files of the packages are not checked against their sources.
FLAGS, HASH = slice(4, 8), slice(8, 16)
CHECKED = (0b11).to_bytes(4, "little")


def bytecode_of(source: Path, cache: Path) -> bytes:
    """Return the content of the cache, which is written first unless it is up to date. Raises SyntaxError."""
    text = source.read_bytes()
    with contextlib.suppress(FileNotFoundError, PermissionError):
        content = cache.read_bytes()
        if content.startswith(MAGIC_NUMBER) and content[HASH] == source_hash(text):
            return content
    code = compile(text, source, "exec", dont_inherit=True)
    content = MAGIC_NUMBER + CHECKED + source_hash(text) + marshal.dumps(code)
    cache.parent.mkdir(exist_ok=True)
    replace(cache, content)
    return content


def replace(path: Path, content: bytes) -> None:
    new = path.with_name(f".{path.name}.new")
    new.unlink(missing_ok=True)
    new.write_bytes(content)
    new.replace(path)


def update(folder: Path) -> Iterator[str]:
    """Bring a folder's bytecode up to date, and yield fapolicyd's line for each file of no package."""
    for cache in list(folder.rglob("__pycache__/*.pyc")):
        if not os.path.exists(source_from_cache(str(cache))):
            cache.unlink()
            with contextlib.suppress(OSError):  # The folder has other files.
                os.removedirs(cache.parent)
    for source in folder.rglob("*.py"):
        cache = Path(cache_from_source(str(source)))
        with contextlib.suppress(SyntaxError):  # It is a module for another Python.
            content = bytecode_of(source, cache)
            if content[FLAGS] == CHECKED:
                yield f"{cache} {len(content)} {hashlib.sha256(content).hexdigest()}\n"


if __name__ == "__main__":
    trusted = sorted(line for name in FOLDERS for line in update(Path(__file__).resolve().parent / name))
    if os.path.isdir(TRUST_FILE.parent):
        replace(TRUST_FILE, "".join(("# Written by select-python of etcd-py.\n", *trusted)).encode())
