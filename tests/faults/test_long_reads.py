"""Large ranges do not delay other requests: reader threads serve them.

The test checks the order of the responses, not their times: when the event of a later put arrives, some of
the large ranges that were requested before it are still unanswered.
"""

from __future__ import annotations

from pathlib import Path

import requests

from etcd_server.api.proto import rpc_pb2
from tests.faults.test_large import fill
from tests.live import RANGE, LiveServer, WatchStream, assert_no_traceback, watch_request
from tests.waiting import WAIT_S, wait_until

KEYS = 20_000
READS = 40
ATTEMPTS = 10
EVERYTHING = rpc_pb2.RangeRequest(key=b"many/", range_end=b"many0")


def reads(server: LiveServer, kind: str) -> int:
    """The number of ranges that the server has started or answered."""
    page = requests.get(f"{server.url}/metrics", timeout=WAIT_S).text
    line = next(
        line
        for line in page.splitlines()
        if line.startswith(f"grpc_server_{kind}_total") and '"Range"' in line
    )
    return int(float(line.rpartition(" ")[2]))


def test_a_watch_event_does_not_wait_for_large_ranges(tmp_path: Path) -> None:
    server = LiveServer(tmp_path)
    server.start()
    with server.calls() as calls, server.calls() as others:
        revision = fill(calls, b"many/", KEYS, value=bytes(220))
        stream = WatchStream(others, watch_request(b"event"))
        stream.wait(lambda stream: stream.responses)
        range_ = calls.function(RANGE)
        # On a busy machine all ranges may end before this process sends its put; that proves nothing.
        for attempt in range(1, ATTEMPTS + 1):
            running = [range_.future(EVERYTHING, timeout=WAIT_S) for _ in range(READS)]
            wait_until(lambda wanted=attempt * READS: reads(server, "started") == wanted, "the ranges")
            others.put(b"event", b"v", 60)
            stream.wait(lambda stream, wanted=attempt: len(stream.events) == wanted)
            has_overtaken = reads(server, "handled") < attempt * READS
            for each in running:
                response = each.result()
                assert response.count == KEYS and response.header.revision - revision in (
                    attempt - 1,
                    attempt,
                )
                assert response.kvs[KEYS - 1].key == b"many/%06d" % (KEYS - 1)
            if has_overtaken:
                break
        assert has_overtaken
        stream.close()
    assert server.stop() == 0
    assert_no_traceback(server.output)
