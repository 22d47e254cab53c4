"""Queries a DNS server to check that it answers with the addresses of a hosts file. Uses dnspython."""

from __future__ import annotations

from collections.abc import Mapping

from ..common import dns_query

MOST_NAMES = dns_query.MOST_QUESTIONS


def problem(server: str, wanted: Mapping[str, list[str]], timeout_s: float) -> str | None:
    """Why ``server`` (``address:port``) does not answer the names with these addresses, or None."""
    answers: dict[tuple[str, str], set[str]] = {}
    for name, addresses in wanted.items():
        for address in addresses:
            answers.setdefault((name, "AAAA" if ":" in address else "A"), set()).add(address)
    return dns_query.problem(server, answers, timeout_s)
