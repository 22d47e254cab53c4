#!/usr/bin/python3
"""`shop SETTINGS` is an application on port 8080. Each page is a query of the database in DATABASE_URL.

It reads its settings only at its start, and answers 503 while it warms up. A negative rate ends it, and the
rate 0 makes it answer 500. Each start adds a line to /srv/starts/shop.
"""

import os
import socket
import sys
import time
from contextlib import closing
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

import psycopg2
import yaml

WARM_UP_S = 1.5
READY_AT_S = time.monotonic() + WARM_UP_S
RATE = yaml.safe_load(Path(sys.argv[1]).read_text())["limits"]["rate"]


def page():
    with closing(psycopg2.connect(os.environ["DATABASE_URL"])) as connection:
        cursor = connection.cursor()
        cursor.execute("SELECT user, name, price / %s FROM products", [RATE])
        user, product, _ = cursor.fetchone()
    return f"{socket.gethostname()} {user} {product} {RATE}"


class Handler(BaseHTTPRequestHandler):
    def do_GET(self):
        try:
            status, text = (200, page()) if time.monotonic() > READY_AT_S else (503, "warming up")
        except psycopg2.Error as error:
            status, text = 500, repr(error)
        # One write, so that a restart cuts no answer in two.
        self.wfile.write(f"HTTP/1.0 {status} -\r\nContent-Length: {len(text)}\r\n\r\n{text}".encode())


with open("/srv/starts/shop", "a") as starts:
    print(RATE, file=starts)
if RATE < 0:
    sys.exit("the rate is negative")
ThreadingHTTPServer(("", 8080), Handler).serve_forever()
