"""`sites.py NAME ...` asks nginx for each site NAME.example.com, and records which servers answer.

NAME=PORT asks the application at that port instead.
"""

import http.client
import sys
from contextlib import closing
from functools import partial

from records import poll

REQUESTS = 6
"""Twice as many as a site has servers, which take turns."""


def servers_of(site, port):
    found = set()
    for _ in range(1 if port else REQUESTS):
        with closing(http.client.HTTPConnection("127.0.0.1", int(port or 80))) as connection:
            connection.request("GET", "/", headers={"Host": f"{site}.example.com"})
            response = connection.getresponse()
            if response.status != 200:
                return "down"
            found.add(response.read().decode().strip())
    return ",".join(sorted(found))


for argument in sys.argv[1:]:
    name, _, port = argument.partition("=")
    poll(name, partial(servers_of, name, port), 0.25)
