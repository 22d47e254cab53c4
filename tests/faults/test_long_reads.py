"""Large ranges do not delay other requests: reader threads serve them.

The test checks the order of the responses, not their times: the event of a later put arrives while the reader
threads are held, with all large ranges that were requested before it still unanswered.
"""

from __future__ import annotations

from pathlib import Path

from etcd_server.api.proto import rpc_pb2
from tests.faults.test_large import fill
from tests.live import RANGE, LiveServer, WatchStream, assert_no_traceback, watch_request
from tests.waiting import WAIT_S, wait_until

KEYS = 20_000
READS = 40
EVERYTHING = rpc_pb2.RangeRequest(key=b"many/", range_end=b"many0")
WITH_HELD_READERS = """
import sys, time
from pathlib import Path
from etcd_server.cli import main
from etcd_server.runtime.readers import Reader

def held(reader, request, read=Reader.read):
    while Path({hold!r}).exists():
        Path({hold!r}).with_name("held").touch()
        time.sleep(0.01)
    return read(reader, request)

Reader.read = held
sys.exit(main(sys.argv[1:]))
"""


def test_a_watch_event_does_not_wait_for_large_ranges(tmp_path: Path) -> None:
    server, hold = LiveServer(tmp_path), tmp_path / "hold"
    server.run_through("-c", WITH_HELD_READERS.format(hold=str(hold)))
    server.start()
    with server.calls() as calls, server.calls() as others:
        revision = fill(calls, b"many/", KEYS, value=bytes(220))
        stream = WatchStream(others, watch_request(b"event"))
        stream.wait(lambda stream: stream.responses)
        range_ = calls.function(RANGE)
        hold.touch()
        running = [range_.future(EVERYTHING, timeout=WAIT_S) for _ in range(READS)]
        wait_until((tmp_path / "held").exists, "the ranges")
        others.put(b"event", b"v")
        stream.wait(lambda stream: len(stream.events) == 1)
        assert not any(each.done() for each in running)
        hold.unlink()
        for each in running:
            response = each.result()
            assert response.count == KEYS and response.header.revision - revision in (0, 1)
            assert response.kvs[KEYS - 1].key == b"many/%06d" % (KEYS - 1)
        stream.close()
    assert server.stop() == 0
    assert_no_traceback(server.output)
