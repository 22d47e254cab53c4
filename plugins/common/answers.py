"""A request to one server, its answer, and which of two answers is worse. Pure."""

from __future__ import annotations

import enum
import json
import re
from collections.abc import Sequence
from dataclasses import dataclass
from functools import lru_cache
from urllib.parse import urljoin, urlsplit

OWN_RESOLVER = "dns@"
"""Before an address whose name the proxy resolves by itself. The host's resolver need not know that name."""
_PLAIN_HEAD_BYTES = 1000
_PLAIN_LINE = re.compile(rb"(?:HTTP/1\.[01] [0-9]{3}(?: [ -~]*)?|[\w-]+:[ -~]*)\r\n")
_PLAIN_FRAMING = re.compile(
    rb"(?:content-length: *[0-9]{1,15}|transfer-encoding: *chunked)\r\n", re.IGNORECASE
)


@dataclass(frozen=True, slots=True)
class Request:
    """An HTTP request. Without ``host`` it is one of HTTP/1.0.

    A proxy's own check of its servers has ``statuses``, a regular expression, and may expect a ``text``.
    """

    path: str = "/"
    host: str = "localhost"
    method: str = "GET"
    statuses: str = ""
    text: str = ""
    scheme: str = "https"
    """For X-Forwarded-Proto. In doubt https, because many applications would otherwise only redirect."""
    is_whole_site: bool = False
    """The proxy passes all paths of the site to the same servers."""
    lacks_login: bool = False
    """The proxy adds a login that the agent lacks, so a denial says nothing against a server."""
    buffer_size: str = ""
    """nginx's ``proxy_buffer_size``, unless that is the default."""

    def __str__(self) -> str:
        return f"{self.method} {self.path.partition('?')[0]}"  # A query may have a token.

    def path_after(self, location: str) -> str:
        """Return the path to which a redirect leads; "" if it leaves the site."""
        try:
            target = urlsplit(urljoin(f"https://{self.host}{self.path}", location))
        except ValueError:
            return ""
        if not location or target.netloc.lower() != self.host.lower():
            return ""
        return (target.path or "/") + (f"?{target.query}" if target.query else "")

    def is_sent_to_loopback(self, location: str) -> bool:
        """Whether a redirect leads each client to its own machine, although the request is for a site."""
        found = re.match(r"(?i)https?://(localhost|127[0-9.]+|\[::1\])(?:[:/]|$)", location)
        return found is not None and not self.host.startswith(found[1])

    def dump(self) -> str:
        """Return the form for ``Target.requests``."""
        return _dumped(self)

    @classmethod
    def load(cls, dumped: str) -> Request:
        return cls(**json.loads(dumped))


@lru_cache(maxsize=1 << 14)  # Each pass needs those of all upstreams.
def _dumped(request: Request) -> str:
    return json.dumps({name: getattr(request, name) for name in request.__dataclass_fields__})


@dataclass(frozen=True, slots=True)
class Question:
    """A connection to ``HOST:PORT`` or ``unix:PATH``, and the request to send, if any."""

    address: str
    request: Request | None = None
    is_tls: bool = False
    tls_name: str = ""
    may_be_mysql: bool = False
    follows_redirects: bool = False


class Grade(enum.IntEnum):
    """The kinds of answer, from the best to the worst."""

    GOOD = enum.auto()
    """A page, a redirect, or a connection if nothing more was asked."""
    BAD_REDIRECT = enum.auto()
    """It leads in a loop or to an error. That may be due to the agent's request, so it ranks high."""
    DENIED = enum.auto()
    NOT_FOUND = enum.auto()
    BAD_REQUEST = enum.auto()
    """This is also how a port for TLS answers plain HTTP."""
    ERROR = enum.auto()
    NO_HTTP = enum.auto()
    NO_CONNECTION = enum.auto()
    UNTRIED = enum.auto()
    """The agent's own fault, which says nothing about the server."""


@dataclass(frozen=True, slots=True)
class Answer:
    """``text`` is for people, and quotes nothing of the server but its status."""

    grade: Grade
    text: str = ""
    status: int = 0
    location: str = ""
    sets_cookie: bool = False
    unusual_path: str = ""
    """The path, perhaps behind a redirect, whose answer has headers that a proxy may reject."""

    def is_worse_than(self, other: Answer) -> bool:
        """Whether clients would lose by this answer. A rate limit says nothing about the page."""
        if (other.status, self.status) == (400, 404):  # The other server may only dislike the agent's Host.
            return True
        return other.grade < self.grade < Grade.UNTRIED and self.status != 429


def is_plain_head(lines: Sequence[bytes]) -> bool:
    """Whether the lines of a response's head are so short and regular that no proxy rejects them."""
    framing = [line for line in lines if line.lower().startswith((b"content-length", b"transfer-encoding"))]
    return (
        sum(map(len, lines)) <= _PLAIN_HEAD_BYTES
        and all(map(_PLAIN_LINE.fullmatch, lines))
        and len(framing) <= 1
        and all(map(_PLAIN_FRAMING.fullmatch, framing))
    )


def graded(request: Request, status: int, *, has_text: bool = True) -> Answer:
    """Return the answer for the status of a response."""
    text = f"answers {status} to {request}"
    if request.statuses and not re.search(request.statuses, str(status)):
        return Answer(Grade.ERROR, text, status)
    if not has_text:
        return Answer(Grade.ERROR, f"{text} without the expected text", status)
    if status == 400 and request.host:
        text += f" for the host {request.host}"
    if request.statuses or status < 400 or (request.lacks_login and status in (401, 403)):
        return Answer(Grade.GOOD, text, status)
    special = {400: Grade.BAD_REQUEST, 401: Grade.DENIED, 403: Grade.DENIED}
    return Answer(special.get(status, Grade.NOT_FOUND if status < 500 else Grade.ERROR), text, status)
