"""What holds for all tests."""

from __future__ import annotations

import gc
import os

# The agent forks processes for rendering. Where a test has used grpcio in the same process before, grpcio's
# handlers of forks would hang or end the children.
os.environ.setdefault("GRPC_ENABLE_FORK_SUPPORT", "0")

# With the defaults, garbage collection takes a quarter of the CPU time of a process that runs tests.
gc.set_threshold(20_000)


def pytest_collection_finish() -> None:
    """The modules and the collected tests live until the end, so the garbage collector may skip them."""
    gc.freeze()
