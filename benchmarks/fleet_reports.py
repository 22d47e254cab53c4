"""Waits for the hosts of `make bench PARTS=fleet`, by their reports."""

from __future__ import annotations

import time
from collections.abc import Callable
from contextlib import suppress

import requests

from benchmarks.servers import BenchError
from etcd_client import Client, EtcdError

LIMIT_S = 600.0
REPORTS = "/_agents/status/"


def seconds_until(condition: Callable[[], bool], what: str) -> float:
    began_s = time.monotonic()
    while time.monotonic() - began_s < LIMIT_S:
        with suppress(EtcdError, requests.RequestException):  # the server is starting
            if condition():
                return time.monotonic() - began_s
        time.sleep(0.25)
    raise BenchError(f"not within {LIMIT_S:g} s: {what}")


def have_reported(client: Client, hosts: int) -> bool:
    """Each host has a key of its own and a report. They are counted first, which costs the store less."""
    if client.get_prefix(REPORTS, count_only=True).count < 2 * hosts:
        return False
    return sum(b'"APPLIED"' in kv.value for kv in client.get_prefix(REPORTS).kvs) == hosts
