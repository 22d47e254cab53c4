"""A plugin of pytest that appends the name of each page that a test reads to the file TEST_PAGES_READ."""

import os
import sys
from pathlib import Path

ROOT = f"{Path(__file__).resolve().parents[2]}/"


def is_page(name):
    """Whether a file of the repository is documentation."""
    return name.endswith(".md") or name.startswith("docs/")


def note_pages_in(record):
    noted = set()

    def note(event, arguments):
        if event != "open" or isinstance(arguments[0], int):
            return
        path = os.fsdecode(arguments[0])
        if not path.endswith(".md") and "docs/" not in path:
            return
        name = os.path.realpath(path).removeprefix(ROOT)
        if is_page(name) and not os.path.isabs(name) and name not in noted:
            noted.add(name)
            with open(record, "a") as file:
                file.write(f"{name}\n")

    sys.addaudithook(note)


if "TEST_PAGES_READ" in os.environ:
    note_pages_in(os.environ["TEST_PAGES_READ"])
