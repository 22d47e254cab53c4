"""The keys that mark instances as drained. Pure.

The mark of `FOLDER/ID` is `FOLDER/_drained/ID`. A person's mark has no lease, so it outlasts the instance; an
agent's mark for a restart has one. The mark is inside the service's folder, so whoever follows the service
sees it without a further watch or permission. It also names the address, because some frameworks take a new
ID at each start.
"""

from __future__ import annotations

import json
from collections.abc import Iterable
from contextlib import suppress
from typing import NamedTuple

from etcd_client._discovery.formats import document_of

FOLDER = "_drained"


class Mark(NamedTuple):
    """instance: the key of the drained instance. address: empty if it was not known."""

    instance: str
    address: str

    @property
    def key(self) -> str:
        folder, slash, name = self.instance.rpartition("/")
        return f"{folder}{slash}{FOLDER}/{name}"

    @property
    def value(self) -> str:
        # Go's resolver, Kitex and older agents skip a value whose address is not a string.
        return json.dumps({"drained": self.address, "Addr": False, "address": False})

    def covers(self, key: str, address: object) -> bool:
        """Whether it drains the instance with this key and address."""
        folder, slash, _ = self.instance.rpartition("/")
        has_the_address = bool(self.address) and address == self.address
        return key == self.instance or (has_the_address and key.startswith(folder + slash))


def is_mark(key: str) -> bool:
    return key.split("/")[-2:-1] == [FOLDER]


def marks_in(pairs: Iterable[tuple[str, str]]) -> list[Mark]:
    """Return the marks among these keys and values. One with any other value drains by the ID alone."""
    marks = []
    for key, value in pairs:
        if is_mark(key):
            *folders, _, name = key.split("/")
            address = ""
            with suppress(ValueError):
                address = str(document_of(value).get("drained", ""))
            marks.append(Mark("/".join([*folders, name]), address))
    return marks


def is_drained(key: str, address: object, marks: Iterable[Mark]) -> bool:
    return any(mark.covers(key, address) for mark in marks)
