"""From files to the keys that they stand for. `etcd-pyctl apply` and the console's Import both run this.

It does no I/O: the caller reads the files, and answers the questions about the store.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from pathlib import PurePath
from typing import NamedTuple

from etcd_client._tools.key_prefix import below, covers
from etcd_client._tools.keyfiles import PARSERS
from etcd_client.errors import InputError
from etcd_common import textfiles
from etcd_common.display import printable


class Lookup(NamedTuple):
    """Questions to the store: whether one of some keys exists, and whether any key has a prefix."""

    has_any: Callable[[list[bytes]], bool]
    has_prefix: Callable[[bytes], bool]


def form_of(name: str) -> str:
    """The format of a file, by its name."""
    path = PurePath(name)
    return "env" if path.name == ".env" else path.suffix[1:].lower()


def keys_of(name: str, content: bytes, warn: Callable[[str], object]) -> dict[bytes, bytes]:
    """The keys of a file, as they are written. Warnings and InputError begin with the file's name."""
    form = form_of(name)
    if form not in PARSERS:
        raise InputError(f"{name}: expected the suffix {', '.join(PARSERS)}")
    try:
        text = textfiles.decode(content, allows_nul=form == "env").lstrip(textfiles.MARK)
        # Only between the quotes of a shell can a carriage return be a part of a value.
        text = text if form == "env" else textfiles.with_line_feeds(text)
        return PARSERS[form](text, lambda doubt: warn(f"{name}: {doubt}"))
    except ValueError as error:
        raise InputError(f"{name}: {error}") from None


def whole_keys(
    files: Mapping[str, Mapping[bytes, bytes]],
    prefix: bytes,
    kind: str | None,
    store: Lookup,
    warn: Callable[[str], object],
    folders: Mapping[str, bytes] | None = None,
) -> dict[bytes, bytes]:
    """The keys of all files, with the prefix. Raises InputError.

    files: the `keys_of` each file, by name. kind: "whole" if they have the prefix, "relative" if not, and
    None to find that out. folders: by file, what stands between the prefix and its relative keys.
    """
    found: dict[bytes, bytes] = {}
    sources: dict[bytes, str] = {}
    for file, keys in files.items():
        # `export` cuts the prefix from the names of variables, and from no other keys.
        is_relative = kind == "relative" or form_of(file) == "env"
        is_whole = not is_relative and (kind == "whole" or _are_whole(file, keys, prefix, store))
        if kind is None and not is_whole and (doubt := _two_slashes(keys, prefix)):
            warn(f"{file}: {doubt}")
        for key, value in keys.items():
            relative = (folders or {}).get(file, b"") + key
            start = prefix if relative[:1] in (b"", b"/") else below(prefix)
            name = key if is_whole else start + relative
            if not covers(prefix, name):
                raise InputError(f"{file}: {printable(key)} is not below {printable(prefix)}")
            if not name:
                raise InputError(f"{file}: a key is empty")
            if name in found:
                raise InputError(f"{file}: {printable(key)} is in another file, too: {sources[name]}")
            found[name], sources[name] = value, file
    return found


def _two_slashes(keys: Mapping[bytes, bytes], prefix: bytes) -> str | None:
    """The message for keys that would get two slashes after the prefix, or None.

    That happens when an export is applied below another prefix.
    """
    key = next((key for key in keys if key.startswith(b"/")), None)
    if key is None or not prefix.endswith(b"/"):
        return None
    return (
        f"{printable(key)} becomes {printable(prefix + key)}, with two slashes; "
        "give --prefix without its last slash, or --keys relative if that is meant"
    )


def _are_whole(file: str, keys: Mapping[bytes, bytes], prefix: bytes, store: Lookup) -> bool:
    """Whether the keys of a file have the prefix, as those of `export` do. Raises InputError if unclear."""
    inside = [key for key in keys if key.startswith(prefix)]
    if not prefix or not inside:
        return False
    is_mixed = len(inside) < len(keys)
    # /app/ before /app/db is never meant, but /prod before /products may be. The store then tells which.
    if not (prefix.startswith(b"/") and prefix.endswith(b"/")):
        as_whole = store.has_any(inside)
        is_directory = any(key == prefix or key.startswith(prefix + b"/") for key in inside)
        if prefix.startswith(b"/") and not is_directory:
            # Stored keys such as /web1 beside /web are meant as they are, and so are refused as not below it.
            return as_whole and not (is_mixed or store.has_prefix(prefix + b"/"))
        as_relative = store.has_any([prefix + key for key in inside if prefix + key not in keys])
        if not as_whole and (as_relative or is_mixed):
            return False
        if as_relative:
            raise InputError(
                f"{file}: {printable(inside[0])} may or may not have the prefix already; "
                "give --keys whole for a file of `export`, or --keys relative to put the prefix before it"
            )
    if is_mixed:
        other = next(key for key in keys if not key.startswith(prefix))
        text = f"{printable(inside[0])} begins with the prefix, but {printable(other)} does not"
        raise InputError(f"{file}: {text}; write all keys in one way, or give --keys relative")
    return True
