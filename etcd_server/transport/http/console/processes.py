"""The process that answers the console's questions with the code of `etcd-pyctl` (`etcd_ctl/console/`).

It gets no address, token, file name or variable of the member. Its only way to the store is its pipe, and the
member makes each call that comes from there as the caller who has asked the question.
"""

from __future__ import annotations

import os
import signal
import subprocess
import sys
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path

import etcd_server
from etcd_common.frames import read_frame, write_frame
from etcd_server.api.errors import Code
from etcd_server.transport.answers import JSON, HttpAnswer
from etcd_server.transport.http.protojson import dump

CallGateway = Callable[[str, bytes, str], HttpAnswer]
"""Takes the path and the body of a call of the JSON gateway, and the percent-encoded note of a change."""

NOT_STORED = ("Cache-Control", "no-store")
_PROGRAM = "import sys; sys.path[:] = sys.argv[1:]; from etcd_ctl.console.serving import main; main()"


def refusal(status: int, code: Code, text: str) -> HttpAnswer:
    """Return an HTTP error response with a gRPC code and a message, in the format of the JSON gateway."""
    return HttpAnswer(status, [JSON], dump({"code": int(code), "message": text}))


class Process:
    """The child process that answers the console's requests, one at a time.

    It is started for the first request, and again after a failure.
    """

    def __init__(self) -> None:
        self._child: subprocess.Popen[bytes] | None = None

    def answer(self, name: str, body: bytes, call: CallGateway) -> HttpAnswer:
        """Pass one request from the web console to the child process, and return the HTTP response.

        `name` is the kind of request, and `body` its JSON. Whenever the child needs to call the store, `call`
        does that on its behalf. If the child fails, as when it exceeds its time limit, it is ended and the
        response is a 503 error.
        """
        try:
            return self._converse(name, body, call)
        except Exception as error:  # It ends only this question, and not the member.
            status = self.end()
            cause = f"status {status}" if status else type(error).__name__
            cause = "it took too long" if status == -signal.SIGALRM else cause
            text = f"the member's process for the console has failed ({cause}); use etcd-pyctl"
            return refusal(503, Code.UNAVAILABLE, text)

    def _converse(self, name: str, body: bytes, call: CallGateway) -> HttpAnswer:
        if self._child is None or self._child.poll() is not None:
            self.end()
            self._child = _start()
        assert self._child.stdin and self._child.stdout
        write_frame(self._child.stdin, body, question=name)
        while True:
            fields, content = read_frame(self._child.stdout)
            if "status" in fields:
                return HttpAnswer(fields["status"], [JSON, NOT_STORED], content)
            result = call(fields["path"], content, fields["note"])
            write_frame(self._child.stdin, result.body, status=result.status)

    def end(self) -> int:
        """End the child process, and return its exit status. Returns 0 if no child has been started."""
        child, self._child = self._child, None
        if child is None:
            return 0
        with suppress(OSError), child:
            with suppress(subprocess.TimeoutExpired):
                child.wait(0.1)  # One that has closed its pipe is about to tell its own status.
            child.kill()
        return child.wait()


def _start() -> subprocess.Popen[bytes]:
    path = [str(Path(etcd_server.__file__).parents[1]), *map(os.path.abspath, sys.path)]
    return subprocess.Popen(
        [sys.executable, "-I", "-S", "-B", "-X", "utf8", "-c", _PROGRAM, *path],
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        stderr=subprocess.DEVNULL,
        cwd="/",
        env={name: value for name, value in os.environ.items() if name == "LD_LIBRARY_PATH"},
    )
