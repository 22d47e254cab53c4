"""`status_page.py [--test] FILE` is a service that no plugin knows. FILE has its status."""

import sys
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from signal import SIGHUP, signal
from socket import if_nameindex


class Handler(BaseHTTPRequestHandler):
    def do_GET(self):
        self.send_response_only(self.status)
        self.end_headers()


def load(*_):
    Handler.status = int(Path(sys.argv[-1]).read_text())


load()
if_nameindex()  # As unbound's check does. It needs netlink.
if "--test" not in sys.argv:
    signal(SIGHUP, load)
    ThreadingHTTPServer(("127.0.0.1", 8080), Handler).serve_forever()
