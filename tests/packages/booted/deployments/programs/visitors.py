"""`visitors.py NAME=PORT ...` requests a page as a client that trusts /srv/roots.crt.

It records the serial number of the certificate.
"""

import socket
import ssl
import sys
from functools import partial

from records import poll


def serial_at(port):
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.load_verify_locations("/srv/roots.crt")
    with (
        socket.create_connection(("127.0.0.1", port)) as plain,
        context.wrap_socket(plain, server_hostname="www.example.com") as secure,
    ):
        serial = int(secure.getpeercert()["serialNumber"], 16)
        secure.sendall(b"GET / HTTP/1.0\r\nHost: www.example.com\r\n\r\n")
        return serial if b" 200 " in secure.recv(100) else "down"


for argument in sys.argv[1:]:
    name, _, port = argument.partition("=")
    poll(name, partial(serial_at, int(port)), 0.1)
