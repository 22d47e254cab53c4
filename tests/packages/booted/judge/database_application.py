"""A web application that logs in to DATABASE_URL for each request: database_application.py PORT

It answers with the login that has worked, or with the status 503.
"""

import http.server
import os
import sys
from urllib.parse import urlsplit

import pg8000.dbapi
import pymysql

url = urlsplit(os.environ["DATABASE_URL"])
driver = pg8000.dbapi if url.scheme.startswith("postgres") else pymysql
login = {
    "user": url.username,
    "password": url.password,
    "host": url.hostname,
    "port": url.port,
    "database": url.path[1:],
}


class Handler(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        try:
            with driver.connect(**login) as connection:
                connection.cursor().execute("SELECT 1")
        except (driver.Error, OSError):
            self.send_error(503)
            return
        self.send_response(200)
        self.end_headers()
        self.wfile.write(f"{url.netloc}{url.path}".encode())

    def log_message(self, *arguments):
        """Keep the journal short."""


http.server.HTTPServer(("127.0.0.1", int(sys.argv[1])), Handler).serve_forever()
