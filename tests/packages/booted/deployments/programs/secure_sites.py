"""`secure_sites.py NAME=PORT ...` asks each port with TLS, and records which versions answer.

The clients come from several networks, and ask for pages that no cache has.
"""

import http.client
import ssl
import sys
import uuid
from contextlib import closing
from functools import partial

from records import poll

NETWORKS = 6
TLS = ssl.create_default_context(cafile="/srv/shop.crt")


def versions_at(port):
    found = set()
    for network in range(NETWORKS):
        source = (f"127.0.{network}.1", 0)
        with closing(
            http.client.HTTPSConnection("localhost", port, source_address=source, context=TLS)
        ) as client:
            client.request("GET", f"/{uuid.uuid4()}")
            response = client.getresponse()
            if response.status != 200:
                return "down"
            found.add(response.read().decode().strip())
    return ",".join(sorted(found))


for argument in sys.argv[1:]:
    name, _, port = argument.partition("=")
    poll(name, partial(versions_at, int(port)), 0.25)
