"""Refuses the files of `apply` before they are parsed, if a quick scan shows that they exceed a limit.

Parsing a large file takes many seconds. The scans never count more than the files have, so this refuses only
what `apply` would refuse afterwards.
"""

from __future__ import annotations

import os
from collections.abc import Sequence
from contextlib import suppress
from itertools import accumulate
from pathlib import Path

from etcd_client._tools.keyimport import form_of, keys_of
from etcd_client.changeset import MAX_CHANGES
from etcd_client.client import Client
from etcd_client.errors import InputError, PermissionDenied
from etcd_common import limits
from etcd_common.display.sizes import size
from etcd_common.textfiles import TextError
from etcd_common.textfiles.counting import Amount, least_amount
from etcd_ctl.commandline import Failure
from etcd_ctl.data.apply_record import Record
from etcd_ctl.data.changes import FEWER_OR_IN_PARTS, fits_one_request
from etcd_ctl.data.last_apply import record_key
from etcd_ctl.data.selection import Selection

_QUICKLY_PARSED_BYTES = 32 << 10
_QUICKLY_READ_BYTES = 10 << 20
"""Few keys of this total size are quickly parsed, and the refusal after that names the large value."""
_USUAL_REQUEST_BYTES = 2 << 20
"""A little more than the store takes by default."""
_SAME_FORMS = {"yml": "yaml", "jsonc": "json"}


def scan(top: Path, files: Sequence[Path]) -> Amount:
    """Return a lower bound for the number of keys and bytes in the files, without parsing them.

    The result is zero if the files together are small enough to be parsed quickly. Raises InputError if they
    have more keys than `apply` accepts. ``top`` is the file or directory to name in that error.
    """
    keys = size_bytes = 0
    with suppress(OSError):  # Reading the file reports it.
        is_large = any(total > _QUICKLY_PARSED_BYTES for total in accumulate(map(os.path.getsize, files)))
        for file in files if is_large else ():
            found = _amount_of(file)
            keys, size_bytes = keys + found.keys, size_bytes + found.size_bytes
            if keys > limits.MAX_KEYS:
                raise InputError(f"{top}: {limits.TOO_MANY_KEYS} in all files")
    return Amount(keys, size_bytes)


def refuse_too_large_commit(client: Client, selection: Selection, amount: Amount) -> None:
    """Raise Failure if the files would add more keys or bytes to the store than fit into one transaction.

    ``amount`` is the lower bound for the files' content that `scan` returns.
    """
    if amount.keys <= MAX_CHANGES and amount.size_bytes <= _QUICKLY_READ_BYTES:
        return
    with suppress(PermissionDenied):  # The user needs no more than the keys of the files.
        stored = client.get_prefix(selection.prefix, count_only=True).count
        applied = _applied_keys(client, selection.prefix)  # Those that somebody has deleted stay away.
        if (new := amount.keys - max(stored, applied)) > MAX_CHANGES:
            raise _too_large(f"{new} or more new keys")
        if selection.prefix and amount.size_bytes > _USUAL_REQUEST_BYTES and applied <= stored:
            kvs = client.get_prefix(selection.prefix).kvs
            new_bytes = amount.size_bytes - sum(len(kv.key) + len(kv.value) for kv in kvs)
            key = selection.prefix + b"/"
            if new_bytes > _USUAL_REQUEST_BYTES and not fits_one_request(client, key, new_bytes):
                raise _too_large(f"{size(new_bytes)} or more of new values")


def _amount_of(file: Path) -> Amount:
    form, content = file.suffix[1:].lower() or form_of(file.name), limits.read_file(file)
    form = _SAME_FORMS.get(form, form)
    if form == "env":  # Its parser is as quick as a scan.
        keys = keys_of(str(file), content, lambda doubt: None)
        return Amount(len(keys), sum(map(len, keys.values())))
    text = content.decode("utf-8-sig", "ignore")
    del content
    try:
        if form == "yaml":
            from etcd_common.textfiles.yaml_text import scan_yaml  # imported here: YAML is slow to load

            return scan_yaml(text)
        return least_amount(form, text)
    except TextError as error:
        raise InputError(f"{file}: {error}") from None


def _applied_keys(client: Client, prefix: bytes) -> int:
    with suppress(PermissionDenied):
        if found := client.get(record_key(prefix)):
            return len(Record.parse(found.value).values)
    return 0


def _too_large(what: str) -> Failure:
    return Failure(f"{what} do not fit into one transaction; nothing was changed. {FEWER_OR_IN_PARTS}")
