"""The files of the console, which `console/build.sh` has put into the folder `static`, compressed by gzip.

They are read for each request: browsers cache them, and a member without visitors holds none in memory.
"""

from __future__ import annotations

import gzip
import re
from collections.abc import Iterable
from pathlib import Path

from etcd_server.transport.answers import NO_SNIFF, Headers, HttpAnswer, error_text

STATIC = Path(__file__).with_name("static")
INDEX = "index.html"
NOT_BUILT = "the console was not built: install Node.js 26 or newer with npm, and run `make setup`"

_TYPES = {
    "html": "text/html; charset=utf-8",
    "js": "text/javascript; charset=utf-8",
    "css": "text/css; charset=utf-8",
    "svg": "image/svg+xml",
    "txt": "text/plain; charset=utf-8",
}
_NAME = re.compile(rf"[\w-]{{1,100}}\.({'|'.join(_TYPES)})", re.ASCII)
_HASHED = ("js", "css", "svg")
"""The names of these files change with their content."""
_POLICY = (
    "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; base-uri 'none'; "
    "form-action 'none'; frame-ancestors 'none'; require-trusted-types-for 'script'; trusted-types 'none'"
)


def policy(origins: Iterable[str]) -> str:
    """The Content-Security-Policy of a page that may also connect to these origins.

    A policy cannot name an IPv6 address, so such a member is permitted by its scheme and port.
    """
    sources = {re.sub(r"\[.*\]", "*", origin) for origin in origins}
    sockets = {source.replace("http", "ws", 1) for source in sources}
    return " ".join([f"{_POLICY}; connect-src 'self'", *sorted(sources | sockets)])


def answer(name: str, accepted_encodings: str, origins: Iterable[str], folder: Path = STATIC) -> HttpAnswer:
    """A file by its name. origins: those of the members. Raises OSError."""
    found = _NAME.fullmatch(name)
    path = folder / f"{name}.gz"
    if found is None or not path.is_file():
        return error_text(404, NOT_BUILT if name == INDEX else "404 page not found")
    headers: Headers = [
        ("Content-Type", _TYPES[found[1]]),
        ("Cache-Control", "max-age=31536000, immutable" if found[1] in _HASHED else "no-cache"),
        ("Content-Security-Policy", policy(origins if name == INDEX else ())),
        ("Cross-Origin-Opener-Policy", "same-origin"),
        ("Cross-Origin-Resource-Policy", "same-origin"),
        ("Referrer-Policy", "same-origin"),
        ("Vary", "Accept-Encoding"),
        NO_SNIFF,
    ]
    if "gzip" in accepted_encodings.replace(" ", "").split(","):
        return HttpAnswer(200, [*headers, ("Content-Encoding", "gzip")], path.read_bytes())
    return HttpAnswer(200, headers, gzip.decompress(path.read_bytes()))
