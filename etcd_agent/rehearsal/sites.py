"""What a plugin says about its web server, the requests to that server, and their answers. Pure."""

from __future__ import annotations

import enum
from collections.abc import Callable, Collection, Mapping, Sequence, Set
from dataclasses import dataclass, field
from typing import NamedTuple

NO_ANSWER, LOOP = 0, -1
"""They stand in the place of a status."""
REFUSALS = (401, 403)
SAMPLE = "etcd-py-any-file"
"""The stem of a file that exists only in a rehearsal, and stands for all files of its directory."""


class Listener(NamedTuple):
    """An address of the server, and what a client must send there before its request."""

    host: str
    port: int
    is_tls: bool = False
    has_proxy_protocol: bool = False


class Request(NamedTuple):
    """A ``GET``. ``path`` is escaped as in a URL."""

    listener: Listener
    host: str
    path: str = "/"

    @property
    def origin(self) -> str:
        scheme, usual_port = ("https", 443) if self.listener.is_tls else ("http", 80)
        host = f"[{self.host}]" if ":" in self.host else self.host
        return f"{scheme}://{host}" + (f":{self.listener.port}" if self.listener.port != usual_port else "")

    @property
    def url(self) -> str:
        return self.origin + self.path

    @property
    def front_page(self) -> Request:
        return self._replace(path="/")


class Fitness(enum.IntEnum):
    """What OpenSSL says about a certificate for the name in a request."""

    WRONG = 0
    UNTRUSTED = 1
    """Its name and its dates are right, but this host does not trust its CA."""
    TRUSTED = 2


class Answer(NamedTuple):
    """``end`` is the status after the redirects that stay on this server. It never has a body."""

    status: int = NO_ANSWER
    end: int = NO_ANSWER
    end_origin: str = ""
    """Where those redirects lead."""
    leaves_host: bool = False
    backend: str = ""
    """The address of the stub that was asked."""
    certificate: int | None = None
    """The least ``Fitness`` on the way."""
    is_folder: bool = False
    """The status 403 only means that a folder has no index."""
    is_maintenance: bool = False
    """It is a 503 with Retry-After, which announces a planned pause."""
    after_login: int | None = None
    """The status for a visitor who has the login that the site asks for, if a rehearsal can tell."""
    target: str = ""
    """The URL to which the last redirect leads, without its query."""
    backend_path: str = ""
    """The path for which the stub was asked."""
    etag: str = ""
    """It tells one static file from another."""
    names_script: bool | None = None
    """Whether the stub's request has named a script; None unless that was one of FastCGI."""

    @property
    def is_served(self) -> bool:
        return 200 <= self.end < 400

    @property
    def is_refused(self) -> bool:
        return self.end in REFUSALS and not self.is_folder


class Match(enum.IntEnum):
    """How a server chooses the site for a host name, or the location for a path."""

    DEFAULT = 0
    PATTERN = 1
    NAME = 2


class Site(NamedTuple):
    """The site that gets a request, and the real path of its file.

    Two sites are the same if they share one of their ``marks``. Without marks, their backends tell.
    """

    file: str
    match: Match
    marks: frozenset[object] = frozenset()


@dataclass(frozen=True, slots=True, kw_only=True)
class Program:
    """How to run a private copy of the server. ``user`` has a uid and the gids; it is empty for root."""

    command: Sequence[str]
    check_command: Sequence[str]
    user: Sequence[int] = ()
    variables: Mapping[str, str] = field(default_factory=dict)
    forks_when_ready: bool = False
    """It listens once it has a second process. Otherwise the command must end first."""
    own_files: Mapping[str, str] = field(default_factory=dict)
    """The texts of further files that the command names."""
    control_socket: str = ""
    control_commands: Sequence[str] = ()
    """They are sent to that socket after the start, twice."""
    written: Collection[str] = ()
    """Its logs and caches, which begin empty."""
    backend_ports: Collection[int] = ()
    backend_sockets: Collection[str] = ()
    asks_for_logins: bool = False
    """It may ask one backend for permission before it passes a request to another."""
    password_files: Collection[str] = ()
    """Files in nginx's format. The copies get a further user, who visits the pages behind the logins."""
    sample_files: Collection[str] = ()
    """Those that are named after ``SAMPLE`` are created, if their directories exist."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Sites:
    """The answer of ``agent_sites``: a web server with one set of files."""

    requests: Mapping[Request, str]
    """Each with the real path of the file that calls for it."""
    site_of: Callable[[Request], Site | None]
    bypasses: Callable[[], Sequence[Request]] = tuple
    """Returns requests that one rule takes from another that may refuse them. Only new ones are asked."""
    samples: Callable[[], Sequence[Request]] = tuple
    """Returns a request for a ``SAMPLE`` file in each location. Those whose file changes are asked."""
    file_of: Callable[[Request], str | None] = lambda request: None
    """The file that the server opens for a request: "" if it opens none, and None if that is unknown."""
    opens_file: Callable[[Request], bool] = lambda request: False
    """Whether the server first tries the file under the request's own path, in whichever directory."""
    withholding_match: Callable[[Request], Match | None] = lambda request: None
    """How the request's location is chosen, if that withholds its files from visitors.

    It then passes them to an application server such as one of FastCGI, or answers as if there were none.
    ``Match.DEFAULT`` stands for a prefix.
    """
    withholding_rules: Callable[[Request], Sequence[object]] = lambda request: ()
    """The rules by which the request's site decides which files it sends, if it withholds any."""
    program: Callable[[], Program] | None = None
    """None if the server cannot be run beside the real one."""
    backends: Mapping[str, str] = field(default_factory=dict)
    """The name of each backend's address in reports, such as that of its upstream."""
    limits_of: Callable[[Request], Collection[int]] = lambda request: ()
    """The statuses with which a rate limit may answer, when all requests come from this host."""
    looks_for_file: Callable[[Request], bool] = lambda request: False
    """Whether anyone would get the file at the request's path, if it existed."""
    password_files: Callable[[], Collection[str]] = tuple
    """Returns the real paths of the files that the server's workers open for a login."""
    site_files: Set[str] = frozenset()
    """The real paths of the files that define sites, and nothing that other sites could use."""
    unasked: Sequence[str] = ()
    """The sites and locations for which no request is known."""


def listeners_by_name(requests: Collection[Request]) -> dict[str, Listener]:
    """Return a table of the server address to connect to for each ``HOST:PORT`` in the requests.

    It also has an entry ``:PORT`` for each port, which serves for any other host name.
    """
    found: dict[str, Listener] = {}
    for listener, host, _ in requests:
        found.setdefault(f"{host}:{listener.port}", listener)
        found.setdefault(f":{listener.port}", listener)
    return found


def request_for(listeners: Mapping[str, Listener], scheme: str, host: str, port: int, path: str) -> Request:
    """Build the request for a URL that is given in parts. ``port`` is 0 for the scheme's default.

    The address to connect to comes from ``listeners``, a result of ``listeners_by_name``, or is 127.0.0.1.
    """
    port = port or (443 if scheme == "https" else 80)
    listener = listeners.get(f"{host}:{port}") or listeners.get(f":{port}") or Listener("127.0.0.1", port)
    return Request(listener._replace(is_tls=scheme == "https"), host, path or "/")
