"""Sends 20 requests a second to shop.example.com at the local nginx, whether or not earlier ones have ended.

The record `requests` gets a line for each: the page, or "down" and the reason.
"""

import http.client
import itertools
import threading
import time
from contextlib import closing

from records import record

PAUSE_S = 0.05
PATIENCE_S = 10
lock = threading.Lock()


def visit():
    try:
        with closing(http.client.HTTPConnection("127.0.0.1", 80, timeout=PATIENCE_S)) as connection:
            connection.request("GET", "/", headers={"Host": "shop.example.com"})
            response = connection.getresponse()
            answer = response.read().decode() if response.status == 200 else f"down {response.status}"
    except (OSError, http.client.HTTPException) as error:
        answer = f"down {error!r}"
    with lock:
        record("requests", answer)


for due_s in itertools.count(time.monotonic(), PAUSE_S):
    time.sleep(max(0, due_s - time.monotonic()))
    threading.Thread(target=visit).start()
