"""`apply --files` and `export --files`: each file of a folder is a key with the same bytes."""

from __future__ import annotations

import os
import re
from collections.abc import Callable, Iterator, Mapping
from contextlib import suppress
from pathlib import Path

from etcd_client._tools.sealed_text import has_plain_private_key
from etcd_client._tools.secrets import Secrets
from etcd_client.changeset import MAX_CHANGES, KeyChange
from etcd_client.errors import InputError
from etcd_common import whole_files
from etcd_common.display import printable
from etcd_common.limits import TooManyFiles
from etcd_common.textfiles.differences import unified_diff
from etcd_common.whole_files import Files
from etcd_ctl.data.value_diff import hidden_changes


def read_files(path: Path, is_excluded: Callable[[str], bool]) -> Files:
    """Read a folder or a file. Raises InputError for a file that the hosts would miss, unless excluded."""
    try:
        files = whole_files.read_files(path, is_excluded)
    except TooManyFiles as error:
        raise InputError(
            f"{path}: {error.strerror}, of which at most {MAX_CHANGES} change at a time"
        ) from None
    except OSError as error:
        raise InputError(f"{error.filename}: {error.strerror}") from None
    absent = {
        name: "it is a submodule that is not checked out"
        for name in files.empty_folders
        if _is_submodule(path / name)
    }
    for name, reason in (files.unusable | absent).items():
        place = printable(os.fsencode(path / name if path.is_dir() else path))
        raise InputError(f"{place}: {printable(reason)}; fix that, or leave it out with --exclude")
    return files


def _is_submodule(folder: Path) -> bool:
    folder = folder.resolve()
    for parent in folder.parents:
        with suppress(OSError):
            line = rb"(?m)^\s*path\s*=\s*%b\s*$" % re.escape(os.fsencode(folder.relative_to(parent)))
            if re.search(line, (parent / ".gitmodules").read_bytes()):
                return True
    return False


def file_diff(change: KeyChange, secrets: Secrets, *, shows_private_keys: bool) -> Iterator[str]:
    """Yield the lines of a file's unified diff. Tabs stay, and other invisible characters are escaped."""
    name, values = printable(change.key), (change.old_value, change.value)
    present = [value for value in values if value is not None]
    if not shows_private_keys and any(whole_files.has_private_key(name, value) for value in present):
        yield f"# {name}: has a private key; --show-secrets shows the diff"
    elif any(b"\0" in value for value in present):
        yield f"# {name}: binary, {' -> '.join(str(len(value)) for value in present)} bytes"
    else:
        old, new = (_lines(secrets.masked(change.key, value or b"")) for value in values)
        names = ["/dev/null" if value is None else name for value in values]
        for line in unified_diff(old, new, *names):
            yield line.removesuffix("\n")
            if not line.endswith("\n"):
                yield "\\ No newline at end of file"
        yield from hidden_changes(name, change.key, values, secrets)


def _lines(content: bytes) -> list[str]:
    *whole, last = ("\t".join(map(printable, line.split(b"\t"))) for line in content.split(b"\n"))
    return [*(f"{line}\n" for line in whole), *filter(None, [last])]


def write_files(folder: Path, values: Mapping[str, bytes]) -> list[str]:
    """Write the files, and return the names of those with a plain private key.

    Raises InputError, before the first write if a name is unusable or a file in the folder differs.
    """
    executable, private = (
        whole_files.names_in(values.get(name, b"")) for name in (whole_files.EXECUTABLE, whole_files.PRIVATE)
    )
    values = {name: value for name, value in values.items() if name != whole_files.EXECUTABLE}
    met = {*values, *(str(parent) for name in values for parent in Path(name).parents)}
    try:
        present = (
            whole_files.read_files(folder, lambda name: name not in met).values if folder.is_dir() else {}
        )
        new = {name: value for name, value in values.items() if present.get(name) != value}
        for name in new:
            if fault := _obstacle(folder, name, values):
                raise InputError(
                    f"{printable(os.fsencode(f'{folder}/{name}'))}: {fault}; nothing was written"
                )
        folder.mkdir(parents=True, exist_ok=True)
        for name, value in new.items():
            is_private = name in private or whole_files.has_private_key(name, value)
            mode = (0o777 if name in executable else 0o666) & (0o700 if is_private else 0o777)
            _write_file(folder, name, value, mode)
    except OSError as error:
        raise InputError(f"{error.filename}: {error.strerror}") from None
    return [name for name, value in values.items() if has_plain_private_key(name, value)]


def _obstacle(folder: Path, name: str, values: Mapping[str, bytes]) -> str:
    """Return why a key cannot become a new file, or ""."""
    if fault := whole_files.name_fault(name):
        return fault
    if os.path.lexists(folder / name) or whole_files.leaves_folder(str(folder), name):
        return "it exists and differs; remove it, or export into a new directory"
    if any(str(parent) in values for parent in Path(name).parents):
        return "its directory is a key too"
    target = whole_files.link_target(values[name])
    return "" if target is None or target in values else "it is a link to a key that does not exist"


def _write_file(folder: Path, name: str, value: bytes, mode: int) -> None:
    path = folder / name
    path.parent.mkdir(parents=True, exist_ok=True)
    if (target := whole_files.link_target(value)) is not None:
        path.symlink_to(os.path.relpath(folder / target, path.parent))
    else:
        path.touch(mode, exist_ok=False)
        path.write_bytes(value)
