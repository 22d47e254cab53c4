"""Reads the file in which the author of whole files declares what URLs must answer. Pure."""

from __future__ import annotations

import re
from typing import NamedTuple

NAME = ".expected"
OTHER_SITE, CERTIFICATE, SOURCE, NO_SCRIPT = "other-site", "wrong-certificate", "source", "no-script"
_LINE = re.compile(
    r"(?P<scheme>https?)://(?P<host>[\w-]{1,63}(?:\.[\w-]{1,63})*|\[[0-9A-Fa-f:]+\])(?::(?P<port>[0-9]{1,5}))?"
    r"(?P<path>/[!-~]*)?[ \t]+(?P<answer>[2-5][0-9][0-9]|none|loop)"
    rf"(?:[ \t]+(?P<word>{OTHER_SITE}|{CERTIFICATE}|{SOURCE}|{NO_SCRIPT}))?",
    re.ASCII,
)
_COMMENT = re.compile(r"(?:\A|\s)#.*")


class Expectation(NamedTuple):
    """One line of the file of expected answers: a URL, and the status with which it must answer.

    ``number`` is the line number, and ``parts`` are the URL's scheme, host, port and path. ``word``, if any,
    declares that another site, a worse certificate, a file in place of an application, or a request of
    FastCGI without a script is intended.
    """

    number: int
    url: str
    parts: tuple[str, str, int, str]
    answer: str
    word: str

    @property
    def is_pattern(self) -> bool:
        return self.url.endswith("*")

    def covers(self, url: str) -> bool:
        return url.startswith(self.url[:-1]) if self.is_pattern else url == self.url


def parse(content: bytes) -> list[Expectation]:
    """Parse a file of expected answers, which has a URL and a status on each line.

    Raises ValueError for an invalid line, with a message that begins with its number.
    """
    found = []
    for number, line in enumerate(content.decode("utf-8-sig", "replace").split("\n"), start=1):
        if not (text := _COMMENT.sub("", line).strip()):
            continue
        match = _LINE.fullmatch(text)
        if match is None or not 0 < int(match["port"] or 1) < 2**16:
            raise ValueError(
                f"{number}: expected a URL, then a status, none or loop, and perhaps {OTHER_SITE}, "
                f"{CERTIFICATE}, {SOURCE} or {NO_SCRIPT}, as in `https://shop.example/old/ 410`"
            )
        scheme, host, path = match["scheme"], match["host"].lower(), match["path"] or "/"
        usual_port = 443 if scheme == "https" else 80
        port = int(match["port"] or usual_port)
        url = f"{scheme}://{host}{f':{port}' * (port != usual_port)}{path}"
        parts = (scheme, host.strip("[]"), port, path)
        found.append(Expectation(number, url, parts, match["answer"], match["word"] or ""))
    return found
