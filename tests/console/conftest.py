"""A browser and a single member for each file of tests. Tests that share them use different keys."""

from __future__ import annotations

from collections.abc import Iterator

import pytest
from playwright.sync_api import Browser

from tests.console.site import Site, chromium
from tests.live import LiveServer, assert_no_traceback


@pytest.fixture(scope="module")
def browser() -> Iterator[Browser]:
    with chromium() as browser:
        yield browser


@pytest.fixture(scope="module")
def server(tmp_path_factory: pytest.TempPathFactory) -> Iterator[LiveServer]:
    with LiveServer(tmp_path_factory.mktemp("server"), flags=("--max-txn-ops", "10000")) as server:
        yield server
    assert_no_traceback(server.output)


@pytest.fixture
def site(browser: Browser, server: LiveServer) -> Iterator[Site]:
    with Site(browser, [server.url]) as site:
        yield site
