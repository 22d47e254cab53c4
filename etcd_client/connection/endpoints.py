"""The endpoints of one cluster: which there are, and which one is asked next.

They are given, or found: by DNS, or by asking the members of a profile. That is done at the first call, and
again when all endpoints have failed.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Iterable
from math import inf
from urllib.parse import urlsplit

from etcd_client._fork import ProcessLock
from etcd_client.arguments import all_of
from etcd_client.errors import Unreachable

logger = logging.getLogger(__name__)

_PAUSE_S = 1.0
"""The least time between two queries of DNS."""
_LEAST_LIMIT_S = 1.0
"""Endpoints that do not answer can use up the time of a call; DNS is asked nevertheless."""
_AVOIDED_S = 30.0
"""A silent member is not asked for so long. It would hold up the calls that wait for the next leader."""

Find = Callable[[float], Iterable[str]]
"""The URLs that DNS has now. The argument is the time limit in seconds. Raises LookupError."""


def parse_endpoints(endpoints: str | Iterable[str]) -> tuple[str, ...]:
    """Parse a list or a comma-separated string of endpoints into `http(s)://host:port` URLs.

    A bare `host:port` means http. Raises ValueError for an invalid endpoint or if there is none, and
    TypeError for an item that is not a string.
    """
    parts = endpoints.split(",") if isinstance(endpoints, str) else all_of("endpoints", endpoints, str, "str")
    urls = tuple(dict.fromkeys(_endpoint_url(part.strip()) for part in parts if part.strip()))
    if not urls:
        raise ValueError("no endpoint given: expected at least one URL such as http://127.0.0.1:2379")
    return urls


def _endpoint_url(text: str) -> str:
    url = text if "://" in text else f"http://{text}"
    expected = "expected http://HOST:PORT, https://HOST:PORT or HOST:PORT"
    try:
        parts = urlsplit(url)
        port = parts.port
    except ValueError as error:
        raise ValueError(f"endpoint {text!r}: {error}; {expected}") from None
    if parts.scheme not in ("http", "https") or not parts.hostname or parts.query or parts.fragment:
        raise ValueError(f"endpoint {text!r}: {expected}")
    if parts.username is not None or parts.path not in ("", "/"):
        raise ValueError(f"endpoint {text!r}: {expected}, without user name or path")
    return f"{parts.scheme}://{parts.netloc}" if port else f"{parts.scheme}://{parts.netloc}:2379"


class Endpoints:
    """The endpoints of a client, and which of them have failed.

    Thread-safe. `known` is empty until DNS has answered.
    """

    def __init__(self, known: tuple[str, ...], find: Find | None, clock: Callable[[], float]) -> None:
        self.known = known
        self._find = find
        self._clock = clock
        self._lock = ProcessLock()
        self._asked_s = -inf
        self._preferred = ""
        self._failed: set[str] = set()
        self._silent_until_s: dict[str, float] = {}

    def in_order(self, limit_s: float) -> tuple[str, ...]:
        """Those that are not silent; first the last to answer. Raises Unreachable if DNS names none."""
        return self._beginning_with(self._preferred, self.known or self._first(limit_s))

    def _beginning_with(self, first: str, known: tuple[str, ...]) -> tuple[str, ...]:
        at = known.index(first) if first in known else 0
        ordered = known[at:] + known[:at]
        if not self._silent_until_s:
            return ordered
        now_s = self._clock()
        return tuple(each for each in ordered if self._silent_until_s.get(each, now_s) <= now_s) or ordered

    def avoid(self, silent: str, other: str) -> None:
        """Leave a silent endpoint out for a while. ``other`` has just answered."""
        self._silent_until_s.pop(other, None)
        if self.in_order(_LEAST_LIMIT_S)[0] == silent:
            self._preferred = other
        self._silent_until_s[silent] = self._clock() + _AVOIDED_S

    def prefer(self, endpoint: str) -> None:
        """Ask this endpoint first, until it fails."""
        self._preferred = endpoint

    def answered(self) -> None:
        """Forget earlier failures, because an endpoint has answered."""
        if self._failed:
            self._failed.clear()

    def failed(self, endpoint: str, limit_s: float) -> None:
        """Prefer the endpoint after this one, unless another thread has done so already.

        If all have failed since the last answer, asks DNS again, in one thread.
        """
        known = self.known
        if endpoint not in known:
            return
        order = self._beginning_with(self._preferred, known)
        if endpoint == order[0]:
            self._preferred = order[1 % len(order)]
        if self._find is None:
            return
        self._failed.add(endpoint)
        if not self._failed.issuperset(order) or self._clock() - self._asked_s < _PAUSE_S:
            return
        if self._lock.acquire(blocking=False):
            try:
                self._ask_again(self._find, max(limit_s, _LEAST_LIMIT_S))
            finally:
                self._lock.release()

    def _first(self, limit_s: float) -> tuple[str, ...]:
        assert self._find is not None
        with self._lock:
            if not self.known:
                try:
                    self.known = tuple(self._find(limit_s))
                except LookupError as error:
                    raise Unreachable(f"no endpoint: {error}") from error
                self._asked_s = self._clock()
            return self.known

    def _ask_again(self, find: Find, limit_s: float) -> None:
        try:
            found = tuple(find(limit_s))
        except LookupError as error:
            logger.info("%s; the endpoints stay", error)
            return
        finally:
            self._asked_s = self._clock()
        self._failed.clear()
        if set(found) != set(self.known):  # the order can change each time
            logger.warning("the endpoints are now %s", ", ".join(found))
            self.known = found
