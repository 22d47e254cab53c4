"""`python -m tests.console.screenshots FOLDER` takes a picture of each view of the console."""

from __future__ import annotations

import io
import math
import sys
import tempfile
import time
from pathlib import Path

from PIL import Image
from playwright.sync_api import Page

from etcd_client import Client
from tests.console.showcase import ROOT_USER, showcase, tour
from tests.console.site import Site, chromium

WIDTH, HEIGHT = 1280, 920
COLOURS = 256
"""A picture with a palette has a third of the size."""
CHART_S = 60


def fill_charts(site: Site, page: Page) -> None:
    """Send a load that rises and falls."""
    with Client(list(site.urls), user=ROOT_USER[0], password=ROOT_USER[1]) as client:
        end_s = time.monotonic() + CHART_S
        while (left_s := end_s - time.monotonic()) > 0:
            for _ in range(round(6 + 4 * math.sin(left_s / 5))):
                client.put("/shop/visitors", str(left_s))
                client.get("/shop/database")
            page.wait_for_timeout(100)


def main(target: Path) -> None:
    target.mkdir(exist_ok=True)
    with (
        tempfile.TemporaryDirectory() as folder,
        chromium() as browser,
        showcase(browser, Path(folder)) as (site, _),
    ):
        page = site.new_page(viewport={"width": WIDTH, "height": HEIGHT})
        for name in tour(site, page):
            if name == "search":
                continue
            if name == "cluster":
                fill_charts(site, page)
            page.mouse.move(0, 0)
            content = page.locator("body").bounding_box()
            height = (
                HEIGHT if name in ("plan", "proposals") or not content else min(HEIGHT, content["height"])
            )
            taken = page.screenshot(clip={"x": 0, "y": 0, "width": WIDTH, "height": height})
            picture = Image.open(io.BytesIO(taken)).convert("RGB")
            path = target / f"console-{name}.png"
            picture.quantize(COLOURS, Image.Quantize.MEDIANCUT).save(path, optimize=True)
            print(f"{path}: {path.stat().st_size / 1024:.0f} KiB", flush=True)


if __name__ == "__main__":
    main(Path(sys.argv[1]))
