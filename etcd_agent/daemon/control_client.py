"""Asks the running agent through its control socket. It is apart from the server, which is slow to import."""

from __future__ import annotations

import http.client
import json
import os
import socket
from collections.abc import Mapping
from typing import Any
from urllib.parse import urlencode

from etcd_agent.errors import FilesError

CONTROL = "control.sock"


class reachable:
    """A short address for a socket's path, through the descriptor of its directory."""

    def __init__(self, path: str) -> None:
        self._directory, self._name = os.path.split(path)

    def __enter__(self) -> str:
        self._descriptor = os.open(self._directory, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
        return f"/proc/self/fd/{self._descriptor}/{self._name}"

    def __exit__(self, *exception: object) -> None:
        os.close(self._descriptor)


def order(state_dir: str, path: str, arguments: Mapping[str, str], limit_s: float) -> dict[str, Any]:
    """Send a POST request to the running agent's control socket, and return the decoded answer.

    ``path`` and ``arguments`` are the URL's path and query. Raises FilesError if the agent cannot be reached.
    """
    return _request(state_dir, "POST", f"{path}?{urlencode(arguments)}", limit_s)


def present_status(state_dir: str, limit_s: float) -> dict[str, Any]:
    """The status that the running agent has now. Raises FilesError if it does not answer."""
    return _request(state_dir, "GET", "/status", limit_s)


def _request(state_dir: str, method: str, target: str, limit_s: float) -> dict[str, Any]:
    connection = http.client.HTTPConnection("localhost", timeout=limit_s)
    try:
        connection.sock = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
        connection.sock.settimeout(limit_s)
        with reachable(f"{state_dir}/{CONTROL}") as address:
            connection.sock.connect(address)
        connection.request(method, target)
        answer = json.loads(connection.getresponse().read())
    except (OSError, http.client.HTTPException, ValueError) as error:
        raise FilesError(f"{state_dir}/{CONTROL}: the running agent does not answer: {error}") from error
    finally:
        connection.close()
    if not isinstance(answer, dict):
        raise FilesError(f"{state_dir}/{CONTROL}: the answer is not valid")
    return answer
