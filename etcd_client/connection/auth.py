"""Who is asking: a user's token, obtained with the password by Authenticate and renewed when it is refused.

etcd's tokens end without notice: a simple token after a time without use (`--auth-token-ttl`) and with the
member's restart, a JWT at its `exp`, any of them when users or roles change ("revision of auth store is
old"). So nothing is predicted here: a call that is refused because of its token is sent once more with a new
one. That is safe for writes, too, because the server looks at the token before it does anything.

A server without authentication answers Authenticate with an error of its own; the calls then go without a
token, and the first one that is refused asks again. So authentication may be switched on and off meanwhile.

The password may be given as a function, which is called for each Authenticate: a rotated password file is
read anew. The token and the password are never logged and never in an error.
"""

from __future__ import annotations

import logging
from base64 import b64encode
from collections.abc import Awaitable, Callable
from contextlib import suppress
from dataclasses import dataclass, field

from etcd_client._fork import ProcessLock
from etcd_client.connection.runtime import THREADS, Condition, Runtime
from etcd_client.errors import (
    AtLearner,
    EtcdError,
    FailedPrecondition,
    Unauthenticated,
    Unavailable,
    Unsupported,
)
from etcd_client.types import Json

logger = logging.getLogger(__name__)

AUTHENTICATE = "/v3/auth/authenticate"
TOKEN_TEXTS = ("invalid auth token", "user name is empty", "revision of auth store is old")
Ask = Callable[[str, Json], Awaitable[Json]]
"""`ask(path, body)`: one POST without a token to the endpoint that is about to be called."""


@dataclass(frozen=True, slots=True)
class Credentials:
    """A user and the password, or a function that gives it."""

    user: str
    password: str | Callable[[], str] = field(repr=False)

    def current_password(self) -> str:
        """The password now. Raises Unauthenticated when it cannot be read."""
        if isinstance(self.password, str):
            return self.password
        try:
            return self.password()
        except (OSError, ValueError) as error:
            raise Unauthenticated(f"user {self.user!r}: the password cannot be read: {error}") from error


class Tokens:
    """The token of one user, shared by all threads of a client. `current` is "" when none is needed."""

    def __init__(self, credentials: Credentials, runtime: Runtime = THREADS) -> None:
        self._credentials = credentials
        self._lock = ProcessLock()
        self._released = Condition(runtime)
        self._token: str | None = None
        self._told = False
        self._refusal = ""

    @property
    def current(self) -> str:
        """The last token, without a request for one."""
        return self._token or ""

    def may_be_rotating(self, error: EtcdError) -> bool:
        """Whether a refusal can pass by itself: the password is a function, and a login has worked before.

        The store and the function cannot get a new password at the same instant. A deleted user gets the same
        answer from the store, so it looks the same.
        """
        is_about_login = isinstance(error, Unauthenticated) and not isinstance(error, CommonNameRefused)
        return is_about_login and callable(self._credentials.password) and self._token is not None

    async def get(self, ask: Ask, timeout_s: float) -> str:
        """The token; obtained first if there is none yet. Raises the errors of the call."""
        token = self._token
        return await self.renew(None, ask, timeout_s) if token is None else token

    def basic(self) -> dict[str, str]:
        """The HTTP header for the v2 API, which takes the password itself. Raises Unauthenticated."""
        return self.basic_logins()[-1]

    def basic_logins(self) -> list[dict[str, str]]:
        """Returns the header of `basic` for each form of the password, in the order to try them."""
        pairs = [f"{self._credentials.user}:{password}" for password in self._passwords()]
        return [{"Authorization": "Basic " + b64encode(pair.encode()).decode()} for pair in pairs]

    def _passwords(self) -> list[str]:
        """Returns the password without what an editor adds to a file, and then as it was given."""
        given = self._credentials.current_password()
        cleaned = given.removeprefix("\ufeff").rstrip("\r\n")
        return [given] if cleaned == given else [cleaned, given]

    async def renew(self, refused: str | None, ask: Ask, timeout_s: float) -> str:
        """Another token than `refused`, obtained by one thread for all that wait for it.

        Raises the errors of the call, and Unavailable when another thread needs longer than `timeout_s`.
        """
        if not await self._released.wait_for(lambda: self._lock.acquire(blocking=False), timeout_s):
            before = f"; the last answer was: {self._refusal}" if self._refusal else ""
            raise Unavailable(f"timed out while another thread authenticates{before}")
        try:
            if self._token is None or self._token == refused:
                self._token = await self._authenticate(ask)
            return self._token
        finally:
            self._lock.release()
            self._released.notify()

    async def _authenticate(self, ask: Ask) -> str:
        *cleaned, given = self._passwords()
        for password in cleaned:
            with suppress(Unauthenticated):
                return await self._log_in(ask, password)
        return await self._log_in(ask, given)

    async def _log_in(self, ask: Ask, password: str) -> str:
        credentials = self._credentials
        body = {"name": credentials.user, "password": password}
        try:
            token = (await ask(AUTHENTICATE, body)).get("token")
        except AtLearner:
            return ""  # it issues no token; a voter that refuses the call for that is asked for one
        except (FailedPrecondition, Unsupported) as error:
            if not self._told:
                self._told = True
                logger.warning("user %r: %s; going on without", credentials.user, error)
            return ""
        except Unauthenticated as error:
            text = self._refusal = f"user {credentials.user!r}: {error.text}"
            raise type(error)(text, code=error.code, endpoint=error.endpoint) from None
        self._told, self._refusal = False, ""
        return str(token or "")


class GivenToken(Tokens):
    """A token that the program was given. No other one can be obtained: a refusal is final."""

    def __init__(self, token: str) -> None:
        super().__init__(Credentials("", ""))
        self._token = token

    def basic_logins(self) -> list[dict[str, str]]:
        return [header_of(self._token or "")]

    async def renew(self, refused: str | None, ask: Ask, timeout_s: float) -> str:
        return self._token or ""


def is_about_the_token(error: EtcdError) -> bool:
    """Whether the call was refused because of its token alone (clientv3's shouldRefreshToken)."""
    return any(text in error.text for text in TOKEN_TEXTS)


def header_of(token: str) -> dict[str, str]:
    """The HTTP header that etcd's gateway takes a token from."""
    return {"Authorization": token} if token else {}


class CommonNameRefused(Unauthenticated):
    """The JSON gateway refuses the client's certificate, because it has a common name."""
