"""packaging/site/build.sh makes a site of plain Markdown, and refuses a broken link or anchor."""

from __future__ import annotations

import os
import re
import shutil
import subprocess
from pathlib import Path

import pytest
from playwright.sync_api import sync_playwright

from tests.markdown import ROOT
from tests.waiting import SCENARIO_S, WAIT_S

CHROMIUM = shutil.which("chromium-headless-shell") or shutil.which("chromium")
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


@pytest.fixture(scope="module")
def site(tmp_path_factory: pytest.TempPathFactory) -> Path:
    folder = tmp_path_factory.mktemp("manual")
    done = build(folder, PAGES)
    assert done.returncode == 0, done.stderr
    return folder / "site"


def test_the_pages(site: Path) -> None:
    page = (site / "a.html").read_text()
    assert re.search(r'caption-text">Start here<.*>First<.*href="a/b.html">b<', page, re.DOTALL)
    assert 'href="a/b.html#a-flag"' in page and re.search("notes .*DESIGN.md.* in the source", page)
    assert "and the source;" in page and "x[0](y)" in page
    assert 'class="only-dark" src="_images/dark.svg"' in page
    assert "Zebra --flag." in (site / "a/b.html").read_text()
    assert "Redistribution and use" in (site / "licenses.txt").read_text()
    assert "building" not in build(site.parent, PAGES).stderr


def test_the_search_works_from_files_alone(site: Path) -> None:
    requested: list[str] = []
    with sync_playwright() as playwright:
        page = playwright.chromium.launch(executable_path=CHROMIUM).new_page()
        page.set_default_timeout(WAIT_S * 1000)
        page.on("request", lambda request: requested.append(request.url))

        def found(query: str) -> list[str]:
            page.locator("input[name=q]").last.fill(query)
            with page.expect_navigation():
                page.keyboard.press("Enter")
            assert f"“{query}”" in page.inner_text("#found")
            return [" ".join(each.split()) for each in page.locator("#results li").all_inner_texts()]

        page.goto((site / "a/b.html").as_uri())
        assert found("giraffe") == found("<img src=nowhere>") == found("the") == []
        assert len(found("flag")) == 2
        assert [each.partition(" A flag ")[2] for each in found("zebras")] == ["Zebra --flag."]
        page.click("#results a")
        page.wait_for_url("**/a/b.html#a-flag")
    assert [url for url in requested if not url.startswith(site.as_uri())] == []


@pytest.mark.parametrize("target", ["c.md", "../gone.py", "a/b.md#gone"])
def test_a_broken_link(tmp_path: Path, target: str) -> None:
    done = build(tmp_path, PAGES | {"docs/a.md": f"# A page\n\n[Broken]({target})\n"})
    assert done.returncode != 0 and target.rpartition("#")[2] in done.stderr
    assert not (tmp_path / "site").exists()
