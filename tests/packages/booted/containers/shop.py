"""`shop.py PORT [ADDRESS]` logs in to DATABASE_URL for each request, and answers with its name.

It crashes with the database "crash", and answers 500 with the database "sick". The login to both works.
"""

import http.server
import os
import signal
import sys

import psycopg2

NAME = os.environ["DATABASE_URL"].rpartition("/")[2].partition("?")[0]


class Handler(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        psycopg2.connect(os.environ["DATABASE_URL"]).close()
        self.send_response(500 if NAME == "sick" else 200)
        self.end_headers()
        self.wfile.write(NAME.encode())

    def log_message(self, *arguments):
        """Keep the journal short."""


if NAME == "crash":
    sys.exit("unknown schema")
signal.signal(signal.SIGTERM, lambda *_: os._exit(0))
ADDRESS = sys.argv[2] if sys.argv[2:] else "127.0.0.1"
http.server.HTTPServer((ADDRESS, int(sys.argv[1])), Handler).serve_forever()
