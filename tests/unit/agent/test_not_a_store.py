"""A maintenance page of a load balancer is not an empty store."""

from __future__ import annotations

import threading
from contextlib import closing
from dataclasses import replace
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path

import pytest

from etcd_agent.errors import StoreError
from etcd_agent.store.follower import Store
from tests.unit.agent.support import configure


class Maintenance(BaseHTTPRequestHandler):
    def do_POST(self) -> None:
        self.rfile.read(int(self.headers.get("Content-Length", 0)))
        self.send_response(200)
        self.send_header("Content-Length", "2")
        self.end_headers()
        self.wfile.write(b"{}")

    do_GET = do_POST


@pytest.mark.parametrize("tops", [["/a"], ["/a", "/b"]])
def test_an_answer_without_a_revision_is_an_error(tmp_path: Path, tops: list[str]) -> None:
    with HTTPServer(("127.0.0.1", 0), Maintenance) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        config = replace(configure(tmp_path, ""), nodes=(f"http://127.0.0.1:{server.server_port}",))
        try:
            with closing(Store(config)) as store, pytest.raises(StoreError, match="not that of a store"):
                store.read(tops)
        finally:
            server.shutdown()
