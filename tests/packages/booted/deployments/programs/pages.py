"""`pages.py NAME=PORT ...` requests the first page of example.com, and records its status."""

import http.client
import sys
from contextlib import closing
from functools import partial

from records import poll


def status_at(port):
    with closing(http.client.HTTPConnection("127.0.0.1", port)) as connection:
        connection.request("GET", "/", headers={"Host": "example.com"})
        status = connection.getresponse().status
        return status if status < 400 else "down"


for argument in sys.argv[1:]:
    name, _, port = argument.partition("=")
    poll(name, partial(status_at, int(port)), 0.2)
