"""packaging/site/build.sh makes a site of plain Markdown, and refuses a broken link or anchor."""

from __future__ import annotations

import os
import re
import subprocess
from pathlib import Path

import pytest

from tests.markdown import ROOT
from tests.waiting import SCENARIO_S

PAGES = {
    "docs/README.md": "# Manual\n\n## Start here\n\n| page |\n| --- |\n| [First](a.md) |\n",
    "docs/a.md": """\
# A page

See [the `--flag` of b](a/b.md#a-flag), [notes](../DESIGN.md), and [the source](../a.py#main);
`x[0](y)` is code.

<picture>
  <source media="(prefers-color-scheme: dark)" srcset="dark.svg">
  <img alt="A figure" src="light.svg">
</picture>
""",
    "docs/a/b.md": "# B\n\n## A `flag`\n\nZebra --flag.\n",
    "DESIGN.md": "# Design\n\nGiraffe.\n",
    "a.py": "",
    "docs/dark.svg": "<svg/>",
    "docs/light.svg": "<svg/>",
}


def build(folder: Path, pages: dict[str, str]) -> subprocess.CompletedProcess[str]:
    for name, text in pages.items():
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        (folder / name).write_text(text)
    places = {"SOURCE": str(folder), "SITE": str(folder / "site")}
    return subprocess.run(
        [ROOT / "packaging/site/build.sh"], env=os.environ | places,
        capture_output=True, text=True, timeout=SCENARIO_S, check=False,
    )  # fmt: skip


def test_the_site(tmp_path: Path) -> None:
    done = build(tmp_path, PAGES)
    assert done.returncode == 0, done.stderr
    site = tmp_path / "site"
    page = (site / "a.html").read_text()
    assert re.search(r'caption-text">Start here<.*>First<.*href="a/b.html">b<', page, re.DOTALL)
    assert 'href="a/b.html#a-flag"' in page and 'href="repository/DESIGN.html"' in page
    assert "and the source;" in page and "x[0](y)" in page
    assert 'class="only-dark" src="_images/dark.svg"' in page
    assert "Zebra --flag." in (site / "a/b.html").read_text()
    words = (site / "searchindex.js").read_text()
    assert "zebra" in words and "giraff" not in words
    assert not re.search(r'<(script|link|img)[^>]*(src|href)="(https?:)?//', page)
    assert "Redistribution and use" in (site / "licenses.txt").read_text()
    assert "building" not in build(tmp_path, PAGES).stderr


@pytest.mark.parametrize("target", ["c.md", "../gone.py", "a/b.md#gone"])
def test_a_broken_link(tmp_path: Path, target: str) -> None:
    done = build(tmp_path, PAGES | {"docs/a.md": f"# A page\n\n[Broken]({target})\n"})
    assert done.returncode != 0 and target.rpartition("#")[2] in done.stderr
    assert not (tmp_path / "site").exists()
