"""Collects the licence notices of the third-party code in the packages. It runs in the root of the source.

notices.py provides          prints a `Provides: bundled(crate(NAME))` for each linked crate
notices.py crates TAG        prints the notices of the linked crates, which are in vendor/
notices.py wheels TAG WHEEL  prints the notices of these wheels

`cargo tree` says which crates are linked, as for Fedora's %cargo_license, and the metadata of a wheel says
what it contains. TAG is the License of the spec; the build fails if that lacks a licence which is needed.
"""

from __future__ import annotations

import email
import re
import subprocess
import sys
import zipfile
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import NamedTuple

CRATES = ("wire", "rows")
NOTICE_FILE = re.compile(r"(licen[cs]e|copying|copyright|notice|unlicense)(?!.*\.(rs|py)$)", re.IGNORECASE)
NOTICES_FROM = {"mimalloc": "libmimalloc-sys"}
"""A crate without a licence file -> the crate from the same repository that has it."""


class Component(NamedTuple):
    name: str
    version: str
    licence: str
    """An SPDX expression; "" if the component states none."""
    texts: tuple[str, ...] = ()


def linked_crates() -> list[Component]:
    found = set()
    for crate in CRATES:
        command = ["cargo", "tree", "--locked", "--manifest-path", f"{crate}/Cargo.toml", "--prefix", "none"]
        command += ["--edges", "normal,no-proc-macro", "--format", "{p}|{l}|"]
        listed = subprocess.run(command, check=True, stdout=subprocess.PIPE, text=True).stdout
        # Our own crates have a path after their version, and so do not match.
        for name, version, licence in re.findall(r"^(\S+) v(\S+)\|(.*)\|", listed, re.MULTILINE):
            found.add(Component(name, version, re.sub(r" ?/ ?", " OR ", licence)))
    return sorted(found)


def crates_with_texts(vendor: Path) -> Iterator[Component]:
    for crate in linked_crates():
        folder = vendor / f"{NOTICES_FROM.get(crate.name, crate.name)}-{crate.version}"
        # Also in subfolders, because some crates contain a C library.
        files = sorted(path for path in folder.rglob("*") if path.is_file() and NOTICE_FILE.match(path.name))
        yield crate._replace(texts=tuple(path.read_text("utf-8", "replace") for path in files))


def wheel_with_texts(path: str) -> Component:
    with zipfile.ZipFile(path) as wheel:
        names = [name for name in wheel.namelist() if ".dist-info/" in name and not name.endswith("/")]
        metadata = email.message_from_bytes(wheel.read(next(n for n in names if n.endswith("/METADATA"))))
        files = [name for name in names if "/licenses/" in name or NOTICE_FILE.match(Path(name).name)]
        texts = tuple(wheel.read(name).decode("utf-8", "replace") for name in sorted(files))
    return Component(metadata["Name"], metadata["Version"], metadata.get("License-Expression", ""), texts)


def is_covered(expression: str, licences: set[str]) -> bool:
    """Whether the terms of an SPDX expression can be met with these licences."""
    while inner := re.search(r"\(([^()]*)\)", expression):
        met = min(licences) if is_covered(inner[1], licences) else "none"
        expression = expression.replace(inner[0], met)
    return any(set(choice.split(" AND ")) <= licences for choice in expression.split(" OR "))


def notices(components: Iterable[Component], tag: str) -> str:
    """The text of a file of notices; a licence text that several components have stands once."""
    index, users = [], dict[str, list[str]]()
    for each in components:
        title = f"{each.name} {each.version}"
        if not each.texts:
            raise SystemExit(f"notices: {title} has no licence file")
        if each.licence and not is_covered(each.licence, set(tag.split(" AND "))):
            raise SystemExit(f"notices: {title} is under {each.licence}; add that to License in the spec")
        index.append(f"{title}: {each.licence or 'see its text below'}\n")
        for text in dict.fromkeys(text.strip() for text in each.texts):
            users.setdefault(text, []).append(title)
    rule = "=" * 79
    sections = ("\n".join(["", rule, *titles, rule, "", text, ""]) for text, titles in users.items())
    return "".join(["This package contains the following third-party software.\n\n", *index, *sections])


def main(arguments: list[str]) -> None:
    match arguments:
        case ["provides"]:
            for crate in linked_crates():
                print(f"Provides: bundled(crate({crate.name})) = {crate.version.replace('-', '~')}")
        case ["crates", tag]:
            sys.stdout.buffer.write(notices(crates_with_texts(Path("vendor")), tag).encode())
        case ["wheels", tag, *wheels]:
            # The wheels of one distribution for several Pythons are one component.
            sys.stdout.buffer.write(notices(sorted(set(map(wheel_with_texts, wheels))), tag).encode())
        case _:
            raise SystemExit(__doc__)


if __name__ == "__main__":
    main(sys.argv[1:])
