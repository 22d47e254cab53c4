"""A store of 1,000,000 keys: the page reads only what it shows. The first view is small."""

from __future__ import annotations

import re
from collections.abc import Iterator

from playwright.sync_api import Page, Response, expect

from etcd_server.api.proto import rpc_pb2
from tests.console.site import Site, editor, item
from tests.live import TXN, LiveServer

FOLDERS, CHILDREN = 100, 10_000


def transactions() -> Iterator[rpc_pb2.TxnRequest]:
    """One for each folder; replacing bytes is much faster than building a million messages."""
    puts = [{"request_put": {"key": b"/big/FFF/%05d" % child, "value": b"v"}} for child in range(CHILDREN)]
    pattern = rpc_pb2.TxnRequest(success=puts).SerializeToString()
    for folder in range(FOLDERS):
        yield rpc_pb2.TxnRequest.FromString(pattern.replace(b"FFF", b"%03d" % folder))


def responses_of(page: Page) -> list[Response]:
    found: list[Response] = []
    page.on("response", lambda response: found.append(response))
    return found


def size_bytes(responses: list[Response]) -> int:
    return sum(response.request.sizes()["responseBodySize"] for response in list(responses))


def test_the_first_view_is_under_200_kib_and_is_cached(site: Site) -> None:
    site.put("/first", "")
    page = site.new_page()
    responses = responses_of(page)
    expect(item(site.open(page=page), "first")).to_be_visible()
    # The editors are loaded by a timer, which may fire before the first view on a busy machine.
    first = [response for response in responses if "/editors-" not in response.url]
    assert size_bytes(first) < 200 * 1024
    (script,) = (response for response in first if re.search(r"/index-[\w-]{8}\.js$", response.url))
    assert script.headers["cache-control"] == "max-age=31536000, immutable"
    assert script.headers["content-encoding"] == "gzip"
    assert page.context.cookies() == []


def test_a_million_keys_are_browsed_without_loading_them(site: Site, server: LiveServer) -> None:
    with server.calls() as calls:
        for request in transactions():
            calls.call(TXN, request, 120)
    page = site.new_page()
    responses = responses_of(page)
    site.open(page=page)
    item(page, "big/").click()
    expect(item(page, "000/")).to_be_visible()
    for _ in range(2):
        shown = page.get_by_role("treeitem").count()
        item(page, "Show more").click()
        expect(page.get_by_role("treeitem")).not_to_have_count(shown)
    expect(item(page, "099/")).to_be_visible()
    expect(page.get_by_role("treeitem", level=3)).to_have_count(FOLDERS)

    item(page, "042/").click()
    expect(page.get_by_role("treeitem", level=4)).to_have_count(201)
    item(page, "Show more").click()
    item(page, "00399").click()
    expect(editor(page)).to_have_text("v")
    page.get_by_label("Prefix").fill("/big/042/0999")
    page.get_by_label("Prefix").press("Enter")
    expect(page.get_by_role("treeitem")).to_have_count(10)
    assert size_bytes([response for response in responses if "/v3/" in response.url]) < 1_000_000
