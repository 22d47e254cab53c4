"""The helpers for real servers."""

import signal
import threading
from pathlib import Path

from tests.live import LiveServer


def test_the_first_call_waits_for_a_server_that_accepts_slowly(tmp_path: Path) -> None:
    with LiveServer(tmp_path) as server, server.calls() as calls:
        server.signal(signal.SIGSTOP)
        resume = threading.Timer(0.5, server.signal, [signal.SIGCONT])
        resume.start()
        try:
            assert calls.put(b"k", b"v").header.revision == 2
        finally:
            resume.join()
