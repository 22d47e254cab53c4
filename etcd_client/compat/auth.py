"""`etcd_client.auth` is now `etcd_client.connection.auth`, whose `Tokens` has coroutines."""

from collections.abc import Callable

from etcd_client.connection import auth
from etcd_client.connection.auth import AUTHENTICATE, TOKEN_TEXTS, Credentials, header_of, is_about_the_token
from etcd_client.connection.runtime import finish
from etcd_client.types import Json

__all__ = ["AUTHENTICATE", "TOKEN_TEXTS", "Ask", "Credentials", "Tokens", "header_of", "is_about_the_token"]

Ask = Callable[[str, Json], Json]


class Tokens:
    """The token of one user, with calls that block. A session uses `inner`."""

    def __init__(self, credentials: Credentials) -> None:
        self.inner = auth.Tokens(credentials)

    def get(self, ask: Ask, timeout_s: float) -> str:
        return finish(self.inner.get(_as_coroutine(ask), timeout_s))

    def renew(self, refused: str | None, ask: Ask, timeout_s: float) -> str:
        return finish(self.inner.renew(refused, _as_coroutine(ask), timeout_s))


def _as_coroutine(ask: Ask) -> auth.Ask:
    async def call(path: str, body: Json) -> Json:
        return ask(path, body)

    return call
