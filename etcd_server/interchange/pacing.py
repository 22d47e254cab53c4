"""Makes a process work in short steps, so that it keeps no processor from a member for long.

The operating system lets a process run for several milliseconds while requests of clients wait. A timer
interrupts any Python code instead, also imports, so this module imports nothing of the project.
"""

import signal
import time

STEP_S = 0.0002
PAUSE_S = 0.00025
MOST_SLOWDOWN = 5.0
"""No pause is made while the age of the process is more than this multiple of its CPU time. On a busy machine
it waits for a processor after each pause, and would take too long."""


def pause_s(passed_s: float, cpu_s: float) -> float:
    """The length of the next pause, after the process has used `cpu_s` within `passed_s`."""
    return PAUSE_S if passed_s < MOST_SLOWDOWN * cpu_s else 0.0


def begin() -> None:
    """Pause after each step from now on. End the process with `os._exit`: the timer is never stopped."""
    begun_s = time.monotonic()

    def pause(number: int, frame: object) -> None:
        if length_s := pause_s(time.monotonic() - begun_s, time.process_time()):
            time.sleep(length_s)
        signal.setitimer(signal.ITIMER_REAL, STEP_S)

    signal.signal(signal.SIGALRM, pause)
    signal.siginterrupt(signal.SIGALRM, False)
    signal.setitimer(signal.ITIMER_REAL, STEP_S)
