"""Prepares the Markdown of a tree for Sphinx: sources.py TREE FOLDER.

The pages are written for a git viewer, and have nothing of Sphinx in them. This copies docs/README.md and the
pages of the manual that links reach from there. It adds the navigation, which follows the sections of
docs/README.md, and adapts links and pictures. Sphinx then checks the anchors.
"""

from __future__ import annotations

import posixpath
import re
import shutil
import sys
from collections.abc import Iterable
from pathlib import Path

INDEX = "docs/README.md"
_MANUAL = re.compile(r"docs/(?!adr/)|plugins/|README|SECURITY|CHANGELOG")
"""The pages for users. Those for developers would crowd the search, and double the time of the build."""
_FENCE = r"^ *```.*\n(?:.*\n)*? *```$"
_LINK = r"(?P<image>!?)\[(?P<text>(?:`[^`]*`|\[[^][]*\]|[^][`])*)\]\((?P<target>[^)\s]+)\)"
_PIECE = re.compile(rf"{_FENCE}|{_LINK}|`[^`]*`", re.MULTILINE)
"""A link, or code in which nothing is one."""


class BrokenLink(Exception):
    """A page links to a file that does not exist."""


def place_of(path: str) -> str:
    """Return the path on the site of a file of the tree."""
    if path == INDEX:
        return "index.md"
    return path.removeprefix("docs/") if path.startswith("docs/") else f"repository/{path}"


def with_markdown_pictures(text: str) -> str:
    """Return a page with its pictures in Markdown instead of HTML, so that Sphinx copies them."""

    def attribute(name: str, html: str) -> str:
        return str(re.findall(rf' {name}="([^"]*)"', html)[0])

    def image(html: str, source: str = "src") -> str:
        return f"![{attribute('alt', html)}]({attribute(source, html)})"

    def by_theme(picture: re.Match[str]) -> str:
        return f"{image(picture[0])}{{.only-light}}\n{image(picture[0], 'srcset')}{{.only-dark}}"

    text = re.sub(r"<picture>.*?</picture>", by_theme, text, flags=re.DOTALL)
    return re.sub(r"<img [^>]*>", lambda found: image(found[0]), text)


def with_links_of_the_site(tree: Path, page: str, text: str) -> tuple[str, list[str]]:
    """Return a page with its links adapted, and the pages and pictures that it needs. Raises BrokenLink.

    Of a link to source code only the text stays, and of one to a page for developers also its path.
    """
    needed = []

    def adapt(piece: re.Match[str]) -> str:
        if piece["target"] is None or piece["target"].startswith(("http://", "https://", "mailto:", "#")):
            return piece[0]
        target, mark, anchor = piece["target"].partition("#")
        path = posixpath.normpath(posixpath.join(posixpath.dirname(page), target))
        if not (tree / path).exists():
            raise BrokenLink(f"{page}: there is no {piece['target']}")
        label = _PIECE.sub(adapt, piece["text"])
        if not (piece["image"] or path.endswith(".md")):
            return label
        if not (piece["image"] or _MANUAL.match(path)):
            return f"{label} (`{path}` in the source)"
        needed.append(path)
        return f"{piece['image']}[{label}]({_relative(path, page)}{mark}{anchor})"

    return _PIECE.sub(adapt, text), needed


def _relative(path: str, page: str) -> str:
    return posixpath.relpath(f"/{place_of(path)}", posixpath.dirname(f"/{place_of(page)}"))


def navigation(tree: Path) -> dict[str, dict[str, str]]:
    """Return the title of each page that begins a row of a table in the index, by the table's section."""
    sections = {}
    for section in re.split(r"^## ", (tree / INDEX).read_text(), flags=re.MULTILINE)[1:]:
        rows = re.findall(r"^\| \[([^]]+)\]\(([^)#]+\.md)\)", section, re.MULTILINE)
        sections[section.partition("\n")[0]] = {posixpath.normpath(f"docs/{to}"): title for title, to in rows}
    return sections


def _pages_below(tree: Path, page: str) -> dict[str, str]:
    """Return the titles of the pages in the folder that has the name of a page, such as those of plugins."""
    folder = tree / page.removesuffix(".md")
    return {path.relative_to(tree).as_posix(): path.stem for path in sorted(folder.glob("*.md"))}


def _toctree(titles: Iterable[tuple[str, str]], caption: str = "") -> str:
    entries = [f"{title.replace('`', '')} </{place_of(path)}>" for path, title in titles]
    options = [":hidden:", *([f":caption: {caption}"] if caption else [])]
    return "\n".join(["", "```{toctree}", *options, "", *entries, "```", ""]) if entries else ""


def prepare(tree: Path, folder: Path) -> None:
    """Write the sources of the site into a new folder. Raises BrokenLink."""
    sections = navigation(tree)
    waiting, seen = [INDEX], {INDEX}
    while waiting:
        path = waiting.pop()
        target = folder / place_of(path)
        target.parent.mkdir(parents=True, exist_ok=True)
        if not path.endswith(".md"):
            shutil.copyfile(tree / path, target)
            continue
        text, needed = with_links_of_the_site(tree, path, with_markdown_pictures((tree / path).read_text()))
        below = _pages_below(tree, path)
        text += _toctree(below.items())
        if path == INDEX:
            text += "".join(_toctree(titles.items(), caption) for caption, titles in sections.items())
        # "orphan" permits a page to be outside of the navigation. search.js does not use Sphinx's index.
        target.write_text(f"---\norphan: true\nnosearch: true\n---\n{text}")
        waiting += {*needed, *below} - seen
        seen.update(waiting)


if __name__ == "__main__":
    try:
        prepare(Path(sys.argv[1]), Path(sys.argv[2]))
    except BrokenLink as error:
        raise SystemExit(f"site: {error}") from None
