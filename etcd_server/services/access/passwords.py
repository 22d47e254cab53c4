"""Hashing and checking of passwords. This takes a tenth of a second, so another thread does it.

The engine adds a `PasswordWork` to its effects, and receives the result in a later batch. `FailedLogins`
slows down the guessing of passwords. It counts by user and address, so that failed logins of an attacker do
not lock out the user at another address. Only different passwords count: a client that repeats an old one
learns nothing by it, and must not lock out the others behind the same proxy.

Source: etcd server/auth/store.go (CheckPassword); golang.org/x/crypto/bcrypt.
"""

from __future__ import annotations

from collections import OrderedDict
from hashlib import sha256
from typing import NamedTuple

from etcd_server.services.turn.events import PasswordResult, PasswordWork

MAX_PASSWORD_BYTES = 72
"""bcrypt ignores further bytes. etcd refuses to hash a longer password, but accepts one when checking."""
LARGEST_COST = 31
SMALLEST_COST = 4
_CHOSEN = "$2a$"

FREE_FAILURES = 5
LONGEST_WAIT_S = 60.0
MOST_REMEMBERED = 10_000


def perform(work: PasswordWork) -> PasswordResult:
    """Do the work, which blocks: call it in another thread. Returns False if the hash is not a bcrypt
    hash."""
    import bcrypt

    password = work.password[:MAX_PASSWORD_BYTES]
    if not work.password_hash:
        return bcrypt.hashpw(password, bcrypt.gensalt(work.cost)).decode()
    try:
        is_right = bcrypt.checkpw(password, work.password_hash.encode())
        if not is_right and cost_of(work.password_hash) < work.cost:
            # A quick refusal would reveal that the user exists.
            bcrypt.checkpw(password, unknown_user_hash(work.cost).encode())
    except ValueError:
        return False
    return is_right


def cost_of(password_hash: str) -> int:
    """The cost in a valid bcrypt hash."""
    return int(password_hash.split("$")[2])


def marked_as_chosen(password_hash: str) -> str:
    """The same hash with the prefix that etcd writes. Both prefixes stand for the same algorithm."""
    return _CHOSEN + password_hash[len(_CHOSEN) :]


def is_chosen(password_hash: str) -> bool:
    """Whether a hash is from `marked_as_chosen` or from etcd, and so not of an invitation's password."""
    return password_hash.startswith(_CHOSEN)


def unknown_user_hash(cost: int) -> str:
    """A hash that matches no password. Checking against it takes as long as for an existing user, so that the
    time of the answer does not reveal which users exist."""
    return f"$2b${cost:02d}${'.' * 53}"


def is_hash(text: str) -> bool:
    """Whether a text has the form of a bcrypt hash: `$2b$`, two digits for the cost, and 53 characters."""
    parts = text.split("$")
    if len(text) != 60 or len(parts) != 4 or parts[1] not in ("2a", "2b", "2y") or not parts[2].isdecimal():
        return False
    return SMALLEST_COST <= int(parts[2]) <= LARGEST_COST and parts[3].isascii()


class Attempt(NamedTuple):
    """A login, as digests. guesser: of the user and the address. guess: of these, the password and the hash
    against which it is checked."""

    guesser: bytes
    guess: bytes


def attempt_of(user: str, address: str, password: bytes, password_hash: str) -> Attempt:
    guesser = sha256(repr((user, address)).encode()).digest()
    guess = repr((password[:MAX_PASSWORD_BYTES], password_hash)).encode()
    return Attempt(guesser, sha256(guesser + guess).digest())


class FailedLogins:
    """Failed logins by user and address. After FREE_FAILURES, each failure doubles the delay before the next
    attempt."""

    def __init__(self) -> None:
        self._failures: OrderedDict[bytes, tuple[int, float]] = OrderedDict()
        self._wrong: OrderedDict[bytes, None] = OrderedDict()

    def is_refused(self, attempt: Attempt, now: float) -> bool:
        """Whether the delay before the next attempt has not passed yet. now: seconds of the turn's clock."""
        number, last_s = self._failures.get(attempt.guesser, (0, 0.0))
        return number >= FREE_FAILURES and now - last_s < _wait_s(number)

    def is_repeated(self, attempt: Attempt) -> bool:
        """Whether the same attempt has failed before. Ask `is_refused` first: otherwise the old passwords of
        others could be guessed without a delay."""
        if attempt.guess not in self._wrong:
            return False
        self._wrong.move_to_end(attempt.guess)
        return True

    def failed(self, attempt: Attempt, now: float) -> None:
        number, last_s = self._failures.pop(attempt.guesser, (0, now))
        if now - last_s > 2 * LONGEST_WAIT_S:
            number = 0
        self._failures[attempt.guesser] = (number + 1, now)
        self._wrong[attempt.guess] = None
        for remembered in (self._failures, self._wrong):
            if len(remembered) > MOST_REMEMBERED:
                remembered.popitem(last=False)

    def succeeded(self, attempt: Attempt) -> None:
        self._failures.pop(attempt.guesser, None)


def _wait_s(failures: int) -> float:
    return min(2.0 ** min(failures - FREE_FAILURES, 10), LONGEST_WAIT_S)
