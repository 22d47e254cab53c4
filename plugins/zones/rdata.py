"""Reads the data of a DNS record, with dnspython."""

from __future__ import annotations

from functools import lru_cache

import dns.exception
import dns.name
import dns.rdata
import dns.rdataclass
import dns.rdatatype
from dns.rdtypes.ANY.TXT import TXT

_STRING_BYTES = 255
_origin = lru_cache(maxsize=1)(dns.name.from_text)


def parse(zone: str, owner: str, kind: str, text: str) -> tuple[str, dns.rdata.Rdata]:
    """The full name of the owner, and the data. Raises ValueError."""
    try:
        origin = _origin(zone)
        name = str(dns.name.from_text(owner, origin))
        if kind == "TXT":
            raw = text.encode()
            strings = [raw[at : at + _STRING_BYTES] for at in range(0, len(raw) or 1, _STRING_BYTES)]
            return name, TXT(dns.rdataclass.IN, dns.rdatatype.TXT, strings)
        data = dns.rdata.from_text("IN", kind, text, origin, relativize=False)
    except dns.exception.DNSException as error:
        raise ValueError(str(error)) from error
    if data.rdcomment is not None:
        raise ValueError("a semicolon outside of quotes")
    return name, data
