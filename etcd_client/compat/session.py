"""`etcd_client.session` is now `etcd_client.connection.session`, where two more methods are coroutines."""

from typing import Any

from etcd_client.connection import session
from etcd_client.connection.runtime import finish
from etcd_client.connection.session import (
    Backoff,
    decode,
    no_answer,
    parse_endpoints,
    parsed,
    result_of_frame,
)
from etcd_client.connection.transport import Transport

__all__ = ["Backoff", "Session", "decode", "no_answer", "parse_endpoints", "parsed", "result_of_frame"]


class Session(session.Session):
    """A session all of whose calls block."""

    def __init__(
        self, endpoints: tuple[str, ...], transport: Transport, *, tokens: Any = None, **options: Any
    ) -> None:
        super().__init__(endpoints, transport, tokens=getattr(tokens, "inner", tokens), **options)

    def token(self, endpoint: str, *, instead_of: str | None = None) -> Any:
        return finish(self.token_async(endpoint, instead_of=instead_of))

    def open_stream(self, endpoint: str, path: str, body: Any, **options: Any) -> Any:
        """Returns the `Response` of the transport."""
        wrapped: Any = finish(self.open_stream_async(endpoint, path, body, **options))
        return wrapped._response
