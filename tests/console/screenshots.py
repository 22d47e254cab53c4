"""`python -m tests.console.screenshots FOLDER` takes the manual's pictures, from the first hour's story."""

from __future__ import annotations

import io
import sys
import tempfile
from pathlib import Path

from PIL import Image
from playwright.sync_api import Page, expect

from tests.console.site import Site, button, chromium, row
from tests.console.story import ANN, BROKEN, GREEN, SERVER, first_hour

WIDTH, HEIGHT = 1280, 920
COLOURS = 256
"""A picture with a palette has a third of the size."""
UNDONE = 8
"""The exit status of `--wait`."""


def take(page: Page, path: Path) -> None:
    """Save the page, without the empty space below it."""
    page.mouse.move(0, 0)
    content = page.locator("body").bounding_box()
    height = min(HEIGHT, content["height"]) if content else HEIGHT
    taken = page.screenshot(clip={"x": 0, "y": 0, "width": WIDTH, "height": height})
    picture = Image.open(io.BytesIO(taken)).convert("RGB")
    picture.quantize(COLOURS, Image.Quantize.MEDIANCUT).save(path, optimize=True)
    print(f"{path}: {path.stat().st_size / 1024:.0f} KiB", flush=True)


def main(target: Path) -> None:
    target.mkdir(exist_ok=True)
    with tempfile.TemporaryDirectory() as folder, first_hour(Path(folder)) as story:
        story.ctl("put", SERVER, GREEN, "-m", "move to the green server", "--wait")
        story.ctl("put", SERVER, BROKEN, "-m", "try the new release", "--wait", status=UNDONE)
        with chromium() as browser, Site(browser, story.urls, login=ANN) as site:
            page = site.open(page=site.new_page(viewport={"width": WIDTH, "height": HEIGHT}), key=SERVER)
            button(page, "History").click()
            expect(page.get_by_role("textbox", name="Revision")).to_have_count(2)
            take(page, target / "console-history.png")

            page.evaluate("location.hash = '#/overview'")
            expect(page.get_by_text("Voters that answer: 3 of 3")).to_be_visible()
            expect(row(page, "move to the green server")).to_be_visible()
            take(page, target / "console-overview.png")

            page.evaluate("location.hash = '#/fleet'")
            expect(row(page, "ROLLED_BACK")).to_be_visible()
            take(page, target / "console-fleet.png")


if __name__ == "__main__":
    main(Path(sys.argv[1]))
