"""The program of a member's process for the console: it answers one question after the other.

It opens no connection and reads no profile. Each question gets a new client, whose calls go through the pipe
to the member, and no answer is kept for a later question.
"""

from __future__ import annotations

import json
import os
import resource
import signal
import sys
import time
from collections.abc import Callable
from contextlib import suppress
from importlib import import_module
from urllib.parse import urlsplit

from etcd_client import Client
from etcd_client.changeset import KeysChanged
from etcd_client.connection.session import NOTE
from etcd_client.connection.transport import Answer, Request
from etcd_client.errors import EtcdError, InputError, OutcomeUnknown, Unavailable
from etcd_common.display import printable
from etcd_common.frames import read_frame, write_frame
from etcd_ctl.commandline import Failure
from etcd_ctl.console.asking import Declined, Question, for_page
from etcd_fleet.operator.errors import FleetError
from etcd_fleet.operator.guarding import Refused
from etcd_fleet.protocol.wording import Wording, listed

LIMIT_S = 35
_MEMORY_BYTES = 1 << 30
_INVALID, _INTERNAL, _UNAVAILABLE = 3, 13, 14
"""Codes of gRPC."""
MODULES = {
    "steering": ("halt", "resume", "review", "promote", "undo", "earlier"),
    "restoring": ("restore", "diff"),
    "fleet": ("fleet",),
    "health": ("health",),
    "readers": ("readers", "effects"),
    "layers": ("layers",),
    "masks": ("mask",),
    "writes": ("check", "write", "plan"),
    "bulk": ("import", "revert"),
    "proposals": ("proposals", "proposal", "propose", "close"),
}
"""Each has a function `answer_NAME` for its questions. A process loads only those of its lane."""


class _Pipe:
    """A client transport that sends its calls through the pipe to the member, which makes them as the page's
    user.
    """

    def send(self, request: Request) -> Answer:
        path, note = urlsplit(request.url).path, request.headers.get(NOTE, "")
        write_frame(sys.stdout.buffer, request.body, path=path, note=note)
        fields, body = read_frame(sys.stdin.buffer)
        return Answer(fields["status"], body)

    def close(self) -> None:
        """Do nothing. The pipe to the parent process must stay open for the clients of later requests."""


def answerer(name: str) -> Callable[[Question], object]:
    """Import and return the function `answer_NAME`, which handles the web page's request of this name."""
    module = next(module for module, names in MODULES.items() if name in names)
    function: Callable[[Question], object] = getattr(
        import_module(f"{__package__}.{module}"), f"answer_{name}"
    )
    return function


def _respond(name: str, body: bytes) -> tuple[int, object]:
    """Handle one request of the web page, and return the HTTP status and the JSON document, also for an
    error.

    The field `costS` has the CPU time used, which tells the page how long to wait before it asks again.
    """
    function, began_s = answerer(name), time.process_time()
    try:
        fields = json.loads(body)
        # The token goes nowhere. It tells the library that the store has users, so it asks for the roles.
        with Client(transport=_Pipe(), token="page" if fields.get("user") else None) as client:
            answer = for_page(function(Question(client, fields)))
        return 200, {"answer": answer, "costS": time.process_time() - began_s}
    except Refused as error:
        refusals = [{**each._asdict(), "key": printable(each.key)} for each in error.refusals]
        return 400, {"code": _INVALID, "message": str(error), "refusals": refusals}
    except KeysChanged as error:
        phrase = Wording.KEYS_CHANGED(keys=listed(list(map(printable, error.keys)) or ["?"]))
        return 409, {"code": _INVALID, "message": phrase, "phrase": for_page(phrase), "isConflict": True}
    except Declined as error:
        return 400, {"code": _INVALID, "message": str(error), "phrase": for_page(error.args[0])}
    except EtcdError as error:
        code = _UNAVAILABLE if isinstance(error, Unavailable | OutcomeUnknown) else error.code or _INVALID
        return 400, {"code": code, "message": error.text}
    except (FleetError, InputError, Failure) as error:
        return 400, {"code": _INVALID, "message": str(error)}
    except MemoryError:
        return 400, {"code": _INVALID, "message": "the answer needs too much memory; use etcd-pyctl"}
    except Exception as error:  # The process goes on. The error's text could quote a value.
        text = f"the question `{name}` is not as expected ({type(error).__name__}); reload the page"
        return 400, {"code": _INTERNAL, "message": text}


def main() -> None:
    """Run the child process that answers the console's requests for a member of the store.

    It limits its own memory and time, reads each request from standard input, and writes the answer to
    standard output. It ends when the member closes the pipe.
    """
    with suppress(OSError):  # The filter of system calls in the systemd unit forbids it.
        os.nice(5)
    resource.setrlimit(resource.RLIMIT_AS, (_MEMORY_BYTES, _MEMORY_BYTES))
    signal.pthread_sigmask(signal.SIG_SETMASK, ())
    with suppress(EOFError):
        while True:
            fields, body = read_frame(sys.stdin.buffer)
            signal.alarm(LIMIT_S)
            status, document = _respond(fields["question"], body)
            write_frame(
                sys.stdout.buffer, json.dumps(document, separators=(",", ":")).encode(), status=status
            )
            signal.alarm(0)
