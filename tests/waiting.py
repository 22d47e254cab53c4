"""How tests wait: one function that polls, one that calls, and the limits that end a test which hangs.

The limits are not measurements. No test that works comes near them, also on a loaded machine.
"""

import time
from concurrent.futures import Future
from threading import Thread

WAIT_S = 120.0
"""For one event: a response, a line in a log, the end of a process."""
SCENARIO_S = 700.0
"""For a build, or a whole scenario in a process of its own."""
FOREVER_S = 3600.0
"""For a wait of the product that must not happen: if it does, the test exceeds its own limit."""
_LONGEST_LOOK_S = 5.0


def wait_until(reached, what="the condition", limit_s=WAIT_S, longest_pause_s=0.05):
    """Poll until `reached` returns a true value, and return it.

    `what` is a text, or a function that gives one. Time in which the whole machine was paused does not count.
    """
    left_s, looked_s, pause_s = limit_s, time.monotonic(), longest_pause_s / 25
    while not (found := reached()):
        now_s = time.monotonic()
        left_s -= min(now_s - looked_s, _LONGEST_LOOK_S)
        looked_s = now_s
        assert left_s > 0, f"not in {limit_s} s: {what() if callable(what) else what}"
        time.sleep(pause_s)
        # A long wait leaves the processor to what it waits for.
        pause_s = min(pause_s * 1.2, longest_pause_s)
    return found


def result_of(function, *arguments):
    """Call a function that may block in compiled code, where pytest's time limit cannot interrupt it."""
    future = Future()

    def call():
        try:
            future.set_result(function(*arguments))
        except BaseException as error:
            future.set_exception(error)

    Thread(target=call, daemon=True).start()
    return future.result(WAIT_S)
