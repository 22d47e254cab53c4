"""The type of the table of HTTP routes, and the search in it. The table itself is in `front.py`."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from dataclasses import dataclass
from functools import cached_property

from etcd_server.services.turn.events import Batch
from etcd_server.transport.answers import HttpAnswer, Request, error_text
from etcd_server.transport.exchanges import Exchange

Handler = Callable[[Request, Exchange, Batch], None]
"""Answers a request through its exchange, at once or later. It adds the calls that it needs to the batch."""

ANY_PORT: tuple[str, ...] = ()
ANY_METHOD = ""


@dataclass(frozen=True)
class Route:
    """Which handler answers a request.

    ports: names of the listeners, or ANY_PORT. methods: as in the header Allow, "GET, HEAD", or ANY_METHOD.
    path: the whole path, or its beginning followed by "*". handler: None: the route is switched off.
    """

    ports: tuple[str, ...]
    methods: str
    path: str
    handler: Handler | None

    @cached_property
    def beginning(self) -> str:
        """The beginning of each path of this route."""
        return self.path.removesuffix("*")

    @cached_property
    def method_names(self) -> frozenset[str]:
        """The HTTP methods of this route. Empty for ANY_METHOD."""
        return frozenset(self.methods.replace(",", " ").split())


def find(table: Iterable[Route], port: str, method: str, path: str) -> Route | HttpAnswer:
    """The first route for a request. Without one: 405 if the path has routes for other methods, else 404."""
    allowed = []
    for route in table:
        if not path.startswith(route.beginning) or (route.path[-1] != "*" and path != route.path):
            continue
        if route.ports and port not in route.ports:
            continue
        if method in route.method_names or route.methods == ANY_METHOD:
            return route
        allowed.append(route.methods)
    if allowed:
        return error_text(405, "Method Not Allowed", ("Allow", ",".join(allowed)))
    return error_text(404, "404 page not found")
