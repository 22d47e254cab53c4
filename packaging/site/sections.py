"""Writes the text of each section of a built site to its file sections.js, for search.js: sections.py SITE.

It is a script and not JSON, because a page that is opened as a file may not fetch one.
"""

from __future__ import annotations

import json
import sys
from dataclasses import asdict, dataclass, field
from html.parser import HTMLParser
from pathlib import Path

_HEADINGS = {"h1", "h2", "h3", "h4", "h5", "h6"}
_WEIGHTS = {
    "repository/CHANGELOG": 0.5,
    "reference/client": 0.6,
    "reference/plugin-api": 0.5,
    "reference/": 0.85,
    "repository/": 0.85,
}
"""How much a match counts, by the first of these that begins the path. Most readers want a guide."""


@dataclass
class Section:
    """The text from one heading to the next. A line is a paragraph, a block of code, or a row of a table."""

    address: str
    weight: float
    page: str = ""
    heading: str = ""
    lines: list[str] = field(default_factory=list)


class _Page(HTMLParser):
    """Collects the sections of one page."""

    def __init__(self, path: str) -> None:
        super().__init__()
        self.sections: list[Section] = []
        self._path = path
        self._text = ""
        self._is_in_row = False
        self._depth = 0

    def handle_starttag(self, tag: str, attrs: list[tuple[str, str | None]]) -> None:
        if tag == "section":
            weight = next((each for start, each in _WEIGHTS.items() if self._path.startswith(start)), 1.0)
            self.sections.append(Section(f"{self._path}#{dict(attrs)['id']}", weight))
            self._depth += 1
        self._is_in_row |= tag == "tr"

    def handle_data(self, data: str) -> None:
        if self._depth:
            self._text += data

    def handle_endtag(self, tag: str) -> None:
        if not self._depth:
            return
        if tag == "section":
            self._depth -= 1
        elif tag in _HEADINGS:
            self.sections[-1].heading = self._taken().removesuffix("¶")
            self.sections[-1].page = self.sections[0].heading
        elif tag in ("td", "th"):
            self._text += " · " * (not self._text.rstrip().endswith("·"))
        elif tag == "tr" or (tag in ("p", "pre") and not self._is_in_row):
            self.sections[-1].lines.append(self._taken().strip("· "))
            self._is_in_row = False

    def _taken(self) -> str:
        text, self._text = self._text, ""
        return " ".join(text.split())


def main() -> None:
    site = Path(sys.argv[1])
    sections = []
    for path in sorted(site.rglob("*.html")):
        page = _Page(path.relative_to(site).as_posix())
        page.feed(path.read_text())
        sections += page.sections
    (site / "sections.js").write_text(f"const SECTIONS = {json.dumps(list(map(asdict, sections)))};\n")


if __name__ == "__main__":
    main()
