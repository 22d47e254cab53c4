"""Makes a process work in short steps while a member has clients, so that it delays none of them for long.

The operating system lets a process run for several milliseconds while requests of clients wait. A timer
interrupts any Python code instead, also imports, so this module imports nothing of the project.

The member reports that it has clients by writing a byte to a pipe.
"""

import os
import signal
import time

STEP_S = 0.0002
PAUSE_S = 0.00025
IDLE_STEP_S = 0.002
"""Without clients the timer only looks for a report, and each interruption costs time."""
REPORT_HOLDS_S = 0.5
"""For this long after a report, more requests are expected."""
MOST_SLOWDOWN = 5.0
"""No pause is made while the age of the process is more than this multiple of its CPU time. On a busy machine
it waits for a processor after each pause, and would take too long."""


def pause_s(passed_s: float, cpu_s: float) -> float:
    """The length of the next pause, after the process has used `cpu_s` within `passed_s`."""
    return PAUSE_S if passed_s < MOST_SLOWDOWN * cpu_s else 0.0


def begin(reports: int) -> None:
    """Pause after each step while there are clients. End the process with `os._exit`: the timer never stops.

    reports: the end of the pipe for reading, which must not block.
    """
    begun_s = time.monotonic()
    expected_until_s = 0.0

    def pause(number: int, frame: object) -> None:
        nonlocal expected_until_s
        now = time.monotonic()
        if _has_report(reports):
            expected_until_s = now + REPORT_HOLDS_S
        has_clients = now < expected_until_s
        if has_clients and (length_s := pause_s(now - begun_s, time.process_time())):
            time.sleep(length_s)
        signal.setitimer(signal.ITIMER_REAL, STEP_S if has_clients else IDLE_STEP_S)

    signal.signal(signal.SIGALRM, pause)
    signal.siginterrupt(signal.SIGALRM, False)
    signal.setitimer(signal.ITIMER_REAL, STEP_S)


def _has_report(pipe: int) -> bool:
    try:
        return bool(os.read(pipe, 4096))
    except BlockingIOError:
        return False
