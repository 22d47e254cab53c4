"""Keeps records in /srv/records: a line with the time and the value, whenever a value changes.

All machines share the monotonic clock. As a program, `records.py NAME KEY` records the events of a key.
"""

import subprocess
import sys
import threading
import time


def record(name, value):
    with open(f"/srv/records/{name}", "a") as file:
        print(time.monotonic(), value, file=file)


def poll(name, ask, pause_s):
    """Record the answers of a function, in a thread. Any error is the answer "down"."""

    def run():
        last = None
        while True:
            try:
                answer = ask()
            except Exception as error:
                answer = "down"
                if last != answer:
                    print(name, repr(error), flush=True)
            if answer != last:
                record(name, last := answer)
            time.sleep(pause_s)

    threading.Thread(target=run).start()


if __name__ == "__main__":
    watch = subprocess.Popen(["etcd-pyctl", "watch", sys.argv[2]], stdout=subprocess.PIPE, text=True)
    for _kind, _key, text in zip(*[watch.stdout] * 3, strict=False):
        record(sys.argv[1], text.strip() or "deleted")
