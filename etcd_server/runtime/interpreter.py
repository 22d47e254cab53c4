"""Settings of the interpreter and of protobuf that a server makes once, at its start."""

from __future__ import annotations

import gc
import resource
import sys

from google._upb import _message

from etcd_server.config.settings import ConfigError
from etcd_server.runtime.allocator import keep_some_memory
from etcd_server.runtime.readers import STACK_BYTES


def allow_deep_messages() -> None:
    """Let protobuf parse txns that are nested as deeply as etcd allows. Raises ConfigError.

    By default it parses at most 100 nested messages, which are 49 nested txns. The only other limit that it
    offers is 65,535. Parsing uses the stack, so the main thread first gets a stack that is large enough for
    requests of this depth. Each member requires this, because all members must be able to parse the same
    entries.
    """
    soft_bytes, hard_bytes = resource.getrlimit(resource.RLIMIT_STACK)
    if hard_bytes != resource.RLIM_INFINITY and hard_bytes < STACK_BYTES:
        raise ConfigError(
            f"the hard limit of the stack (ulimit -Hs, LimitSTACK=) is {hard_bytes} bytes: "
            f"expected at least {STACK_BYTES}"
        )
    if soft_bytes != resource.RLIM_INFINITY and soft_bytes < STACK_BYTES:
        resource.setrlimit(resource.RLIMIT_STACK, (STACK_BYTES, hard_bytes))
    _message.SetAllowOversizeProtos(True)


def tune_interpreter() -> None:
    """Set garbage collection, thread switches and the allocator for low latency.

    Reference cycles are rare, so the collector runs rarely, and it skips the objects that exist at the start.
    Threads release the interpreter lock sooner than by default, because each put waits for the log writer,
    which needs the lock only for microseconds.
    """
    gc.collect()
    gc.freeze()
    gc.set_threshold(50_000, 50, 100)
    sys.setswitchinterval(0.0005)
    keep_some_memory()
