"""The log lines for what the wire refuses by itself. No other part of the server sees these requests."""

from __future__ import annotations

import logging

from etcd_server.transport.guard import SparingLog


class RefusalLog:
    """Logs refused handshakes and reset streams.

    Each kind has its own limit, so that a flood of one does not hide the other.
    """

    def __init__(self) -> None:
        self._handshakes = SparingLog()
        self._resets = SparingLog()

    def handshake(self, listener: str, peer: str, reason: str) -> None:
        """Log that a client was refused before its first request."""
        fields = {"remote-addr": peer, "error": reason}
        self._handshakes.write(logging.WARNING, f"rejected connection on {listener} endpoint", fields)

    def reset(self, listener: str, peer: str, stream: int, reason: str) -> None:
        """Log that a stream of HTTP/2 was reset. stream 0: the whole connection was ended."""
        fields: dict[str, object] = {"listener": listener, "remote-addr": peer, "error": reason}
        if stream:
            self._resets.write(logging.WARNING, "reset an HTTP/2 stream", {**fields, "stream": stream})
        else:
            self._resets.write(logging.WARNING, "closed an HTTP/2 connection", fields)
