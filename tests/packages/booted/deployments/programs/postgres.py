"""`postgres.py application` serves on port 8080. `postgres.py traffic` writes through it and both proxies.

The record WAY has the server that has taken a write, and WAY.runs the server that the running service names.
"""

import http.server
import os
import re
import select
import socket
import sys
import threading
import urllib.request

import psycopg2
from psycopg2.extensions import POLL_OK, POLL_READ
from records import poll

PATIENCE_S = 2
WRITE = "INSERT INTO visits DEFAULT VALUES RETURNING host(inet_server_addr())"
CONSOLE = "port=6432 user=etcd_py_agent dbname=pgbouncer passfile=/etc/etcd-py-agent/pgbouncer.pgpass"


class Session:
    """A connection that is kept until a query fails or takes too long."""

    def __init__(self, dsn):
        self._dsn, self._connection, self._lock = dsn, None, threading.Lock()

    def write(self):
        return self.rows(WRITE)[0][0]

    def rows(self, query):
        with self._lock:
            connection, self._connection = self._connection or psycopg2.connect(self._dsn, async_=True), None
            wait_for(connection)
            cursor = connection.cursor()
            cursor.execute(query)
            wait_for(connection)
            self._connection = connection
            return cursor.fetchall()


def wait_for(connection):
    while (state := connection.poll()) != POLL_OK:
        wanted = ([connection], []) if state == POLL_READ else ([], [connection])
        if not any(select.select(*wanted, [], PATIENCE_S)):
            connection.close()
            raise TimeoutError


class Application(http.server.BaseHTTPRequestHandler):
    session = Session(os.environ.get("DATABASE_URL", "dbname=none"))

    def do_GET(self):
        try:
            status, text = 200, os.environ["DATABASE_HOST"] if self.path == "/host" else self.session.write()
        except (psycopg2.Error, TimeoutError, KeyError) as error:
            status, text = 503, repr(error)
        self.send_response_only(status)
        self.end_headers()
        self.wfile.write(text.encode())


def page(path):
    with urllib.request.urlopen(f"http://127.0.0.1:8080{path}", timeout=PATIENCE_S) as response:
        return response.read().decode()


def server_of_haproxy():
    with socket.socket(socket.AF_UNIX) as admin:
        admin.connect("/run/haproxy/admin.sock")
        admin.sendall(b"show servers state postgres\n")
        return re.search(r" postgres \d+ \S+ (\S+)", admin.makefile().read())[1]


if sys.argv[1] == "application":
    http.server.ThreadingHTTPServer(("127.0.0.1", 8080), Application).serve_forever()
for way, port in (("pgbouncer", 6432), ("haproxy", 5000)):
    poll(way, Session(f"host=127.0.0.1 port={port} user=app password='secret of app'").write, 0.2)
poll("dsn", lambda: page("/"), 0.2)
console = Session(CONSOLE)
poll(
    "pgbouncer.runs", lambda: next(row[1] for row in console.rows("SHOW DATABASES") if row[0] == "app"), 0.05
)
poll("haproxy.runs", server_of_haproxy, 0.05)
poll("dsn.runs", lambda: page("/host"), 0.2)
