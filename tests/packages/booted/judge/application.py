"""An application for booted machines: application.py PORT SECONDS_TO_START ON_BAD_VALUE.

It answers with the variable VALUE. With a value that begins with "bad" it answers 503 ("sick"), or exits
with the given status. With port 0 it takes its socket from systemd.
"""

import http.server
import os
import socket
import sys
import time

port, start_s, on_bad_value = sys.argv[1:]
value = os.environ["VALUE"]
is_bad = value.startswith("bad")


class Handler(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        self.send_response(503 if is_bad else 200)
        self.end_headers()
        self.wfile.write(value.encode())

    def log_message(self, *arguments):
        return


time.sleep(float(start_s))
if is_bad and on_bad_value != "sick":
    sys.exit(int(on_bad_value))
is_socket_activated = port == "0"
server = http.server.HTTPServer(("127.0.0.1", int(port)), Handler, bind_and_activate=not is_socket_activated)
if is_socket_activated:
    server.socket = socket.socket(fileno=3)
if address := os.environ.get("NOTIFY_SOCKET"):
    socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM).sendto(b"READY=1", address)
server.serve_forever()
