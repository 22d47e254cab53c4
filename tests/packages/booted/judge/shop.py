"""A web application that reads /etc/shop/settings.json at its start: shop.py PORT

It answers with its currency. Like a real one, it cannot start with `limits` that are no JSON, answers 503
if its database would reject the password, and ends when a cache that is too large has filled the memory.
"""

import http.server
import json
import os
import sys
import threading
from pathlib import Path

PASSWORD, MEMORY_MB, FILLS_CACHE_S = "opensesame", 1000, 10

settings = json.loads(Path("/etc/shop/settings.json").read_text())
json.loads(settings["limits"])
if settings["cache_mb"] > MEMORY_MB:
    threading.Timer(FILLS_CACHE_S, os._exit, [1]).start()


class Handler(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        self.send_response(200 if settings["password"] == PASSWORD else 503)
        self.end_headers()
        self.wfile.write(settings["currency"].encode())

    def log_message(self, *arguments):
        """Keep the journal short."""


http.server.HTTPServer(("127.0.0.1", int(sys.argv[1])), Handler).serve_forever()
