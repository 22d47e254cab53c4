"""Asks a DNS server whether it answers with the records of a file. Slow to import (dnspython)."""

from __future__ import annotations

import time
from collections.abc import Mapping, Set

import dns.exception
import dns.message
import dns.query
import dns.rcode

from etcd_agent import idle

MOST_QUESTIONS = 200
_TRY_S = 1.0

Answers = Mapping[tuple[str, str], Set[str]]
"""The data of records, by their name and type."""


def problem(server: str, wanted: Answers, timeout_s: float, *, allows_more: bool = False) -> str | None:
    """Return why ``server`` (``address:port``) does not give these answers, or None.

    At most MOST_QUESTIONS are asked, spread over all of them.
    """
    host, _, port = server.rpartition(":")
    deadline_s = time.monotonic() + timeout_s
    for name, kind in sorted(wanted)[:: max(1, -(-len(wanted) // MOST_QUESTIONS))]:
        left_s = deadline_s - time.monotonic()
        if left_s <= 0:
            return f"not all names were answered in {timeout_s:g} s"
        question = dns.message.make_query(name, kind)
        try:
            with idle():
                reply, _ = dns.query.udp_with_fallback(
                    question, host.strip("[]"), port=int(port), timeout=min(left_s, _TRY_S)
                )
        except (OSError, EOFError, dns.exception.DNSException) as error:
            return f"{name}: no answer: {type(error).__name__}"
        found = {
            str(data).lower() for records in reply.answer if records.rdtype.name == kind for data in records
        }
        expected = {data.lower() for data in wanted[name, kind]}
        if not (expected <= found if allows_more else expected == found):
            said = ", ".join(sorted(found)) or dns.rcode.to_text(reply.rcode())
            return f"{name}: answered with {said}, expected {', '.join(sorted(expected))}"
    return None
