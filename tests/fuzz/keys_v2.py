"""/v2/keys with hostile paths, forms and bodies."""

from __future__ import annotations

import random
from urllib.parse import quote, quote_from_bytes

import requests

from tests.fuzz import http1
from tests.fuzz.client_port import TIDY_INTERVAL, ClientPort
from tests.waiting import WAIT_S

NAMES = (
    b"a", b"b", b"_c", b"", b".", b"..", b"%2F", b"\xff", b"\0", b"\xe2\x80", b"<&>", b"a b", b"a" * 5000,
    b"00000000000000000009", b"\n", b"?", b"#", b"a/" * 200,
)  # fmt: skip
FIELDS = (
    "value", "ttl", "dir", "recursive", "sorted", "quorum", "wait", "waitIndex", "stream", "prevExist",
    "prevValue", "prevIndex", "refresh", "noValueOnSuccess", "x", "",
)  # fmt: skip
TEXTS = (
    "1", "true", "false", "", "0", "-1", "x", "18446744073709551615", "18446744073709551616", "9" * 5000, "%",
    "%zz", "%ff", "%00", "a;b", "+", "=", "9223372036854775807", "9223372036", "5", "\u0663", "é",
    "%F0%9F%98%80",
)  # fmt: skip

FORM = "application/x-www-form-urlencoded"


def form(draw: random.Random) -> str:
    fields = [f"{draw.choice(FIELDS)}={draw.choice(TEXTS)}" for _ in range(draw.randrange(5))]
    return draw.choice(("&", "&", "&", "&&", ";")).join(fields)


def request(draw: random.Random) -> bytes:
    """One request; most are well-formed HTTP."""
    parts = [quote_from_bytes(draw.choice(NAMES), safe="%/<&>") for _ in range(draw.randrange(4))]
    target = "/v2/keys/" + "/".join(parts)
    if draw.random() < 0.5:
        target += "?" + form(draw)
    body = form(draw).encode() if draw.random() < 0.9 else draw.randbytes(draw.choice((1, 9, 5000)))
    kind = draw.choice((FORM, FORM, FORM, "text/plain", ";", "multipart/form-data"))
    method = draw.choice(("GET", "PUT", "PUT", "PUT", "POST", "DELETE", "HEAD"))
    headers = ("Host: a", f"Content-Type: {kind}", f"Content-Length: {len(body)}")
    text = "\r\n".join([f"{method} {target} HTTP/1.1", *headers, "", ""]).encode() + body
    return http1.damaged(draw, text) if draw.random() < 0.1 else text


def plain_request(draw: random.Random) -> bytes:
    """A read or a set without options, of one of few paths, so that the wire has often kept its answer."""
    target = "/v2/keys/" + "/".join(draw.choices(("a", "b", "_c", "é"), k=draw.randint(1, 2)))
    method, body = draw.choice((("GET", ""), ("GET", ""), ("PUT", f"value={draw.choice(TEXTS)}")))
    headers = ("Host: a", f"Content-Type: {FORM}", f"Content-Length: {len(body.encode())}")
    text = "\r\n".join([f"{method} {target} HTTP/1.1", *headers, "", body]).encode()
    return http1.damaged(draw, text) if draw.random() < 0.1 else text


def empty_tree(url: str) -> None:
    """Delete the nodes, so that the answers to recursive reads do not grow, and growing memory is a fault."""
    with requests.Session() as session:
        root = session.get(f"{url}/v2/keys/", timeout=WAIT_S).json()["node"]
        for path in ("/_c", *(node["key"] for node in root.get("nodes", ()))):
            session.delete(f"{url}/v2/keys{quote(path)}?recursive=true", timeout=WAIT_S)


class V2Port(ClientPort):
    """Requests of the v2 API, several on some connections. Watches end when their clients disconnect."""

    def feed(self, draw: random.Random) -> tuple[str, object]:
        self._given += 1
        if self._given % TIDY_INTERVAL == 0:
            empty_tree(self.server.url)
        text = b"".join(
            draw.choice((request, request, plain_request))(draw) for _ in range(draw.choice((1, 1, 3)))
        )
        self._connections.give(text)
        return "requests", text
