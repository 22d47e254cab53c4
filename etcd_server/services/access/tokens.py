"""The tokens of users that have logged in: simple tokens and JSON Web Tokens.

A simple token is assigned by an entry of the log, so that every member knows it. On each member it expires
when it was not used there for `--auth-token-ttl`. A JSON Web Token (JWT) is signed and contains the user and
the revision of the auth store, so members do not store it.

Source: etcd server/auth/simple_token.go, jwt.go, options.go.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any, Protocol

from etcd_server.machine.auth.store import Session

SIGNING_METHODS = (
    *(f"{family}{bits}" for family in ("HS", "RS", "PS", "ES") for bits in (256, 384, 512)),
    "EdDSA",
)
LETTERS = "abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ"
TOKEN_LENGTH = 16
MAX_REVISION = 1 << 63

Known = tuple[str, int]
"""The user of a token, and the revision of the auth store at which the token was created."""


def random_letters(number: int) -> str:
    """The letters of a simple token, made from a random number of 128 bits."""
    letters = []
    for _ in range(TOKEN_LENGTH):
        number, letter = divmod(number, len(LETTERS))
        letters.append(LETTERS[letter])
    return "".join(letters)


class SignedTokens(Protocol):
    """The interface of `JsonWebTokens`. Times in seconds since 1970."""

    @property
    def can_sign(self) -> bool: ...

    def sign(self, user: str, revision: int, unix_time_s: int) -> str: ...

    def find(self, token: str, unix_time_s: int) -> Known | None: ...


class SimpleTokens:
    """The simple tokens that this member knows. `now`: seconds of the turn's clock."""

    def __init__(self, ttl_s: float) -> None:
        self._ttl_s = ttl_s
        self._tokens: dict[str, tuple[str, int, float]] = {}
        self._swept_s = 0.0

    def add(self, sessions: Iterable[Session], now: float) -> None:
        """Add the tokens that applied entries have assigned."""
        for token, user, revision in sessions:
            self._tokens[token] = (user, revision, now + self._ttl_s)

    def find(self, token: str, now: float) -> Known | None:
        """The user of a token, or None if the token is unknown or has expired. Restarts its TTL."""
        found = self._tokens.get(token)
        if found is None or found[2] <= now:
            return None
        user, revision, _ = found
        self._tokens[token] = (user, revision, now + self._ttl_s)
        return user, revision

    def sweep(self, now: float) -> None:
        """Remove expired tokens, ten times in each TTL."""
        if self._tokens and now - self._swept_s >= self._ttl_s / 10:
            self._swept_s = now
            self._tokens = {token: found for token, found in self._tokens.items() if found[2] > now}

    def __len__(self) -> int:
        return len(self._tokens)


class JsonWebTokens:
    """Signs and verifies JSON Web Tokens with the keys of `--auth-token=jwt,...`."""

    def __init__(self, method: str, private_key: bytes, public_key: bytes, ttl_s: float) -> None:
        """method: one of SIGNING_METHODS. Keys: PEM; for HS256 to HS512 any bytes, as the private key.
        Without a private key, tokens are only verified. Raises ValueError with one line."""
        # Imported only when needed, because the import takes longer than the rest of the start.
        from jwt import Key, PyJWTError

        if method not in SIGNING_METHODS:
            raise ValueError(f"sign-method {method!r}: expected one of {', '.join(SIGNING_METHODS)}")
        self._method = method
        self._ttl_s = ttl_s
        try:
            private: Any = Key.load(private_key, method) if private_key else None
            public: Any = Key.load(public_key, method) if public_key and method[0] != "H" else None
        except (PyJWTError, ValueError, TypeError) as error:
            raise ValueError(f"a key cannot be used for {method}: {error}") from None
        if private is None and public is None:
            raise ValueError("no key is given: expected priv-key, pub-key or both")
        self.can_sign = private is not None
        self._signing, self._verifying = private, public or private
        if private is not None and method[0] != "H":
            if not hasattr(private.prepared, "public_key"):
                raise ValueError("priv-key is not a private key")
            self._verifying = Key.load(private.prepared.public_key(), method)
            if public is not None and public.prepared != self._verifying.prepared:
                raise ValueError("public and private keys don't match")
        if self.can_sign:
            try:
                self.sign("", 0, 0)
            except (PyJWTError, ValueError, TypeError) as error:
                raise ValueError(f"a key cannot be used for {method}: {error}") from None

    def sign(self, user: str, revision: int, unix_time_s: int) -> str:
        """A token for a user. unix_time_s: now."""
        import jwt

        claims = {"username": user, "revision": revision, "exp": unix_time_s + int(self._ttl_s)}
        return jwt.encode(claims, self._signing, self._method)

    def find(self, token: str, unix_time_s: int) -> Known | None:
        """The user of a token; None if it is not valid now."""
        import jwt

        # Times are checked here, because the services read no clock.
        unchecked = dict.fromkeys(("exp", "nbf", "iat", "aud", "iss", "sub", "jti"), False)
        options: Any = {f"verify_{claim}": checked for claim, checked in unchecked.items()}
        try:
            claims: dict[str, Any] = jwt.decode(token, self._verifying, [self._method], options)
            user, revision = claims.get("username"), claims.get("revision", -1)
            expires, begins = claims.get("exp", unix_time_s + 1), claims.get("nbf", 0)
            if not isinstance(user, str) or not all(
                isinstance(number, int | float) for number in (revision, expires, begins)
            ):
                return None
            user.encode()  # raises ValueError for half a surrogate pair
        except (jwt.PyJWTError, ValueError, RecursionError):
            return None
        # Numbers can also be infinite or NaN.
        is_valid = 0 <= revision < MAX_REVISION and begins <= unix_time_s < expires
        return (user, int(revision)) if is_valid else None
