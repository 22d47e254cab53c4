"""`sites.py NAME ...` asks nginx for each site NAME.example.com, and records which servers answer."""

import http.client
import sys
from contextlib import closing
from functools import partial

from records import poll

REQUESTS = 6
"""Twice as many as a site has servers, which take turns."""


def servers_of(site):
    found = set()
    for _ in range(REQUESTS):
        with closing(http.client.HTTPConnection("127.0.0.1")) as connection:
            connection.request("GET", "/", headers={"Host": f"{site}.example.com"})
            response = connection.getresponse()
            if response.status != 200:
                return "down"
            found.add(response.read().decode().strip())
    return ",".join(sorted(found))


for name in sys.argv[1:]:
    poll(name, partial(servers_of, name), 0.25)
