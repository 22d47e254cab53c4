"""Requests to Docker's API, which podman's socket speaks too. Only the API takes a whole description."""

from __future__ import annotations

import contextlib
import json
import os
import socket
from collections.abc import Iterator
from typing import Any

from etcd_agent.containers import privileged
from etcd_agent.errors import BusyError, ReloadError
from etcd_agent.process import workers


def podman_socket() -> str:
    """Return the path of the socket through which Docker Compose uses podman."""
    given = os.environ.get("DOCKER_HOST", "")
    return given.removeprefix("unix://") if given.startswith("unix://") else "/run/podman/podman.sock"


def call(engine: str, method: str, path: str, body: Any = None) -> bytes:
    """Return the answer to a request. ``body`` is a tar archive, or is sent as JSON. Raises ReloadError."""
    import http.client  # slow to import

    kind = "x-tar" if isinstance(body, bytes) else "json"
    content = body if body is None or isinstance(body, bytes) else json.dumps(body).encode()
    request = f"{engine}: {method} {path.partition('?')[0]}"
    try:
        with workers.idle(), _connected(engine) as own:
            connection = http.client.HTTPConnection("engine")
            connection.sock = own
            connection.request(method, path, content, {"Content-Type": f"application/{kind}"})
            with connection.getresponse() as response:
                answer = response.read()
    except (OSError, http.client.HTTPException) as error:
        if engine == "docker" and isinstance(error, ConnectionError) and privileged.run((engine, "info")).ok:
            raise ReloadError(f"{request}: `docker system dial-stdio` does not work") from error
        cure = "; run `systemctl enable --now podman.socket`" if engine == "podman" else ""
        raise BusyError(f"{request}: no answer: {type(error).__name__}{cure}") from error
    if response.status >= http.HTTPStatus.MULTIPLE_CHOICES:
        raise ReloadError(f"{request}: {answer.decode(errors='replace').strip()}")
    return answer


@contextlib.contextmanager
def _connected(engine: str) -> Iterator[socket.socket]:
    if engine == "podman":
        with socket.socket(socket.AF_UNIX) as own:
            own.settimeout(privileged.ASK_LIMIT_S)
            own.connect(podman_socket())
            yield own
        return
    # Docker's client knows where its daemon is.
    client, own = privileged.start_connected((engine, "system", "dial-stdio"), privileged.ASK_LIMIT_S)
    with client:
        try:
            own.settimeout(privileged.ASK_LIMIT_S)
            yield own
        finally:
            own.close()
            client.kill()
