"""Makes the serial of a zone file grow with each change, because secondary servers ignore any other. Pure."""

from __future__ import annotations

import re

_SERIAL = re.compile(rb"^(\S+ \d+ IN SOA \S+ \S+ )(\d+)", re.MULTILINE)
_COUNTED = b"; etcd-py-agent counts the serial.\n"
_SPACE = 2**32


def counted(content: bytes, present: bytes) -> bytes:
    """Return the zone file ``content`` with a serial number one above that of the ``present`` file.

    If both have the same records, ``present`` is returned. If it has no serial, ``content`` is returned
    unchanged.
    """
    serial = _serial(present)
    if serial is None:
        return content
    if _records(content) == _records(present):
        return present
    return _with_serial(content.removesuffix(_COUNTED), (serial + 1) % _SPACE) + _COUNTED


def is_counted(content: bytes) -> bool:
    """Whether the agent has chosen this zone file's serial number, as a marker at its end shows."""
    return content.endswith(_COUNTED)


def lacks_new_serial(content: bytes, present: bytes) -> bool:
    """Whether the zone file ``content`` has other records than the ``present`` file, but the same serial
    number.
    """
    return _serial(content) == _serial(present) and _records(content) != _records(present)


def _serial(content: bytes) -> int | None:
    found = _SERIAL.search(content)
    return int(found[2]) if found else None


def _with_serial(content: bytes, serial: int) -> bytes:
    return _SERIAL.sub(rb"\g<1>%d" % serial, content, count=1)


def _records(content: bytes) -> bytes:
    return _with_serial(content.removesuffix(_COUNTED), 0)
